//! Commands on expiry. The time when a value expires is a part of its version, absolute and
//! replicated, so that all replicas agree on it. A change of the expiry writes the value again, in
//! place of the one that was read. If another client has set a value meanwhile, that value stays.

use bytes::Bytes;
use stator_core::object::Value;
use stator_core::time::WallTime;

use super::super::batch::UnderWay;
use super::super::call::Call;
use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::super::table::CONDITIONAL;
use super::moment::{self, Form};
use super::strong::{self, Draft};
use crate::clock;

/// `EXPIRE key seconds`, `PEXPIRE key milliseconds`, `EXPIREAT` and `PEXPIREAT`, which take a time of day.
pub(crate) fn expire(call: Call) -> UnderWay {
    if call.is_strong() {
        strong::alone(call)
    } else {
        Box::pin(async move { expire_at(&call).await })
    }
}

/// How the command expresses the time.
fn form_of(command: &str) -> Form {
    match command {
        "expire" => Form::SecondsFromNow,
        "pexpire" => Form::MillisFromNow,
        "expireat" => Form::SecondsAbsolute,
        _ => Form::MillisAbsolute,
    }
}

async fn expire_at(call: &Call) -> Answer {
    let command = &String::from_utf8_lossy(&call.argument(0)).to_ascii_lowercase();
    let options = call.arguments.get(3..).unwrap_or_default();
    let limits = Limits::parse(options, command)?;
    let at = moment::any(form_of(command), &call.argument(2), command)?;
    let Some(key) = call.key_to_find(call.argument(1))? else { return Ok(Reply::Integer(0)) };
    let found = call.find(&key).await?;
    // Rate limiters set the expiry of a counter with `NX`. If two do so at once, either time is right.
    if let Some(option) = options.first().filter(|_| !found.is_typed) {
        return Err(option_of_expire(option, command));
    }
    let allows = |value: &Value| limits.allow(value.metadata.expires_at, at.unwrap_or_default());
    if !found.value.as_ref().is_some_and(allows) {
        return Ok(Reply::Integer(0));
    }
    match at {
        Some(_) => call.set_expiry(key, found, at).await?,
        None => call.delete(key, found).await?,
    }
    Ok(Reply::Integer(1))
}

fn option_of_expire(option: &Bytes, command: &str) -> Failure {
    let name = String::from_utf8_lossy(option);
    if ["NX", "XX", "GT", "LT"].iter().any(|known| name.eq_ignore_ascii_case(known)) {
        let (command, name) = (command.to_ascii_uppercase(), name.to_ascii_uppercase());
        return Failure::err(format!("{command} {name} {CONDITIONAL}"));
    }
    Failure::err(format!("Unsupported option {name}"))
}

/// For which present expiries `EXPIRE` sets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the command")]
struct Limits {
    only_without: bool,
    only_with: bool,
    only_later: bool,
    only_earlier: bool,
}

impl Limits {
    fn parse(options: &[Bytes], command: &str) -> Result<Self, Failure> {
        let mut limits = Self::default();
        for option in options {
            match &option.to_ascii_uppercase()[..] {
                b"NX" => limits.only_without = true,
                b"XX" => limits.only_with = true,
                b"GT" => limits.only_later = true,
                b"LT" => limits.only_earlier = true,
                _ => return Err(option_of_expire(option, command)),
            }
        }
        let Self { only_without, only_with, only_later, only_earlier } = limits;
        if only_without && (only_with || only_later || only_earlier) {
            let text = "NX and XX, GT or LT options at the same time are not compatible";
            return Err(Failure::err(text));
        }
        if only_later && only_earlier {
            let text = "GT and LT options at the same time are not compatible";
            return Err(Failure::err(text));
        }
        Ok(limits)
    }

    /// Whether a value that expires at `old` may expire at `new`. One without an expiry lives for ever.
    fn allow(self, old: Option<WallTime>, new: WallTime) -> bool {
        (!self.only_without || old.is_none())
            && (!self.only_with || old.is_some())
            && (!self.only_later || old.is_some_and(|old| new > old))
            && (!self.only_earlier || old.is_none_or(|old| new < old))
    }
}

/// `PERSIST key`.
pub(crate) fn persist(call: Call) -> UnderWay {
    Box::pin(async move {
        let Some(key) = call.key_to_find(call.argument(1))? else { return Ok(Reply::Integer(0)) };
        if call.is_strong() {
            return strong::alone(call).await;
        }
        let found = call.find(&key).await?;
        let expires = |value: &Value| value.metadata.expires_at.is_some();
        if !found.value.as_ref().is_some_and(expires) {
            return Ok(Reply::Integer(0));
        }
        call.set_expiry(key, found, None).await?;
        Ok(Reply::Integer(1))
    })
}

/// What `GETEX` does with the expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Nothing,
    Persist,
    At(WallTime),
}

impl Change {
    fn parse(arguments: &[Bytes]) -> Result<Self, Failure> {
        match arguments {
            [] => Ok(Self::Nothing),
            [word] if word.eq_ignore_ascii_case(b"PERSIST") => Ok(Self::Persist),
            [word, text] => {
                let form = Form::of_option(word).ok_or_else(Failure::syntax)?;
                moment::positive(form, text, "getex").map(Self::At)
            }
            _ => Err(Failure::syntax()),
        }
    }
}

/// `GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]`.
pub(crate) fn getex(call: Call) -> UnderWay {
    Box::pin(async move {
        let change = Change::parse(call.arguments.get(2..).unwrap_or_default())?;
        let Some(key) = call.key_to_find(call.argument(1))? else { return Ok(Reply::Null) };
        if call.is_strong() {
            return strong::alone(call).await;
        }
        let found = call.find_string(&key).await?;
        let Some(value) = &found.value else { return Ok(Reply::Null) };
        let reply = call.reply(value.bytes.clone()).await?;
        let expires = value.metadata.expires_at.is_some();
        match change {
            Change::At(at) if at <= clock::now() => call.delete(key, found).await?,
            Change::At(at) => call.set_expiry(key, found, Some(at)).await?,
            Change::Persist if expires => call.set_expiry(key, found, None).await?,
            Change::Persist | Change::Nothing => {}
        }
        Ok(reply)
    })
}

/// The commands on expiry for a strong key.
pub(super) fn run_on_draft(draft: &mut Draft, command: &str, arguments: &[Bytes]) -> Answer {
    let expiry = draft.value().map(|value| value.metadata.expires_at);
    match command {
        "TTL" => Ok(Reply::Integer(seconds(left(draft.value())))),
        "PTTL" => Ok(Reply::Integer(left(draft.value()).unwrap_or_else(|told| told))),
        "PERSIST" => {
            let had_one = expiry.flatten().is_some();
            if had_one {
                draft.expire(None);
            }
            Ok(Reply::Integer(had_one.into()))
        }
        "GETEX" => {
            let old = draft.shown()?;
            match Change::parse(arguments.get(2..).unwrap_or_default())? {
                Change::At(at) => draft.expire(Some(at)),
                Change::Persist if expiry.flatten().is_some() => draft.expire(None),
                Change::Persist | Change::Nothing => {}
            }
            Ok(old)
        }
        _ => {
            let command = &command.to_ascii_lowercase();
            let limits = Limits::parse(arguments.get(3..).unwrap_or_default(), command)?;
            let text = arguments.get(2).cloned().unwrap_or_default();
            let at = moment::any(form_of(command), &text, command)?.unwrap_or_default();
            let is_set = expiry.is_some_and(|old| limits.allow(old, at));
            if is_set {
                draft.expire(Some(at));
            }
            Ok(Reply::Integer(is_set.into()))
        }
    }
}

/// `TTL key`: -2 if there is no such key, -1 if it does not expire.
pub(crate) fn ttl(call: Call) -> UnderWay {
    Box::pin(async move {
        let key = call.key_to_find(call.argument(1))?;
        Ok(Reply::Integer(seconds(left(call.find_value(key.as_ref()).await?.as_ref()))))
    })
}

/// `PTTL key`: the same in milliseconds.
pub(crate) fn pttl(call: Call) -> UnderWay {
    Box::pin(async move {
        let key = call.key_to_find(call.argument(1))?;
        let left = left(call.find_value(key.as_ref()).await?.as_ref());
        Ok(Reply::Integer(left.unwrap_or_else(|told| told)))
    })
}

/// The milliseconds until a value expires, or else the number that replaces them in the reply.
fn left(value: Option<&Value>) -> Result<i64, i64> {
    let at = value.ok_or(-2)?.metadata.expires_at.ok_or(-1)?;
    let left = at.as_millis().saturating_sub(clock::now().as_millis());
    Ok(i64::try_from(left).unwrap_or(i64::MAX))
}

fn seconds(left: Result<i64, i64>) -> i64 {
    left.map_or_else(|told| told, |millis| millis.saturating_add(500) / 1000)
}
