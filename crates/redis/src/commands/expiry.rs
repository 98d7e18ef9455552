//! Commands on expiry. The time when a value expires is absolute and replicated with it, so that all replicas agree on it.

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::time::WallTime;

use crate::Arity::{AtLeast, Exactly};
use crate::call::Call;
use crate::command::CONDITIONAL;
use crate::time::{self, Form};
use crate::{Answer, Command, Failure, Reply};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("EXPIRE", AtLeast(3), "Sets when a key expires, in seconds from now", |call| {
        expire(call, Form::SecondsFromNow).boxed()
    }),
    Command::write(
        "PEXPIRE",
        AtLeast(3),
        "Sets when a key expires, in milliseconds from now",
        |call| expire(call, Form::MillisFromNow).boxed(),
    ),
    Command::write(
        "EXPIREAT",
        AtLeast(3),
        "Sets when a key expires, in seconds since 1970",
        |call| expire(call, Form::SecondsAbsolute).boxed(),
    ),
    Command::write(
        "PEXPIREAT",
        AtLeast(3),
        "Sets when a key expires, in milliseconds since 1970",
        |call| expire(call, Form::MillisAbsolute).boxed(),
    ),
    Command::write("PERSIST", Exactly(2), "Removes the expiry of a key", |call| {
        persist(call).boxed()
    }),
    Command::read("TTL", Exactly(2), "Returns the seconds until a key expires", |call| {
        expiry(call, Form::SecondsFromNow).boxed()
    }),
    Command::read("PTTL", Exactly(2), "Returns the milliseconds until a key expires", |call| {
        expiry(call, Form::MillisFromNow).boxed()
    }),
    Command::read(
        "EXPIRETIME",
        Exactly(2),
        "Returns when a key expires, in seconds since 1970",
        |call| expiry(call, Form::SecondsAbsolute).boxed(),
    ),
    Command::read(
        "PEXPIRETIME",
        Exactly(2),
        "Returns when a key expires, in milliseconds since 1970",
        |call| expiry(call, Form::MillisAbsolute).boxed(),
    ),
];

/// For which current expiries `EXPIRE` sets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the command")]
struct Conditions {
    only_without: bool,
    only_with: bool,
    only_later: bool,
    only_earlier: bool,
}

impl Conditions {
    fn parse(options: &[Bytes]) -> Result<Self, Failure> {
        let mut conditions = Self::default();
        for option in options {
            match &option.to_ascii_uppercase()[..] {
                b"NX" => conditions.only_without = true,
                b"XX" => conditions.only_with = true,
                b"GT" => conditions.only_later = true,
                b"LT" => conditions.only_earlier = true,
                _ => {
                    return Err(Failure::err(format!(
                        "Unsupported option {}",
                        String::from_utf8_lossy(option)
                    )));
                }
            }
        }
        let Self { only_without, only_with, only_later, only_earlier } = conditions;
        if only_without && (only_with || only_later || only_earlier) {
            return Err(Failure::err(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if only_later && only_earlier {
            return Err(Failure::err("GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Whether a value that expires at `old` may expire at `new`. One without an expiry lives for ever.
    fn allow(self, old: Option<WallTime>, new: WallTime) -> bool {
        (!self.only_without || old.is_none())
            && (!self.only_with || old.is_some())
            && (!self.only_later || old.is_some_and(|old| new > old))
            && (!self.only_earlier || old.is_none_or(|old| new < old))
    }
}

/// `EXPIRE key time [NX | XX | GT | LT]`, and the same with other forms of the time.
async fn expire(call: Call<'_>, form: Form) -> Answer {
    let conditions = Conditions::parse(call.rest(3))?;
    let at = time::any(form, call.arg(2), call.command.name, call.now())?;
    let found = call.find(call.arg(1)).await?;
    // Rate limiters set the expiry of a counter with `NX`. If two do so at once, either time is right.
    if let Some(option) = call.rest(3).first().filter(|_| !call.is_strong() && !found.merges()) {
        let option = String::from_utf8_lossy(option).to_ascii_uppercase();
        return Err(Failure::err(format!("{} {option} {CONDITIONAL}", call.command.name)));
    }
    let is_set = found.value.is_some() && conditions.allow(found.expires_at(), at);
    Ok(Reply::flag(is_set && call.db.expire(call.key()?, found, Some(at)).await?))
}

/// `PERSIST key`.
async fn persist(call: Call<'_>) -> Answer {
    let found = call.find(call.arg(1)).await?;
    let had_expiry = found.expires_at().is_some();
    Ok(Reply::flag(had_expiry && call.db.expire(call.key()?, found, None).await?))
}

/// `TTL key`, and the same with other forms of the time: -2 if there is no such key, -1 if it does not expire.
async fn expiry(call: Call<'_>, form: Form) -> Answer {
    let found = call.find(call.arg(1)).await?;
    let otherwise = if found.value.is_some() { -1 } else { -2 };
    Ok(Reply::Integer(found.expires_at().map_or(otherwise, |at| form.number(at, call.now()))))
}
