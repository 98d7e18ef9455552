//! Commands that set values.
//!
//! A `SET` has no context. The replica that mints the write gives it a higher stamp than any that
//! this replica has seen, and the highest stamp wins on all replicas (rule 7).

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use stator_core::object::Content;
use stator_core::time::WallTime;

use super::super::batch::UnderWay;
use super::super::call::{AT_ONCE, Call, plain};
use super::super::failure::{Answer, Failure};
use super::super::reply::Reply;
use super::super::table::CONDITIONAL;
use super::moment::{self, Form};
use super::several::together;
use super::strong::{self, Draft};
use crate::clock;

/// When a new value expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    /// By its bucket's default.
    Usual,
    /// When the replaced value would have expired.
    Kept,
    At(WallTime),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Options {
    expiry: Expiry,
    returns_old: bool,
    /// Whether the key must exist, or must not.
    exists: Option<bool>,
}

impl Options {
    fn parse(arguments: &[Bytes]) -> Result<Self, Failure> {
        let mut options = Self { expiry: Expiry::Usual, returns_old: false, exists: None };
        let mut rest = arguments.iter();
        while let Some(word) = rest.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if is(b"NX") || is(b"XX") {
                if options.exists.replace(is(b"XX")).is_some_and(|before| before != is(b"XX")) {
                    return Err(Failure::syntax());
                }
                continue;
            }
            if is(b"GET") {
                options.returns_old = true;
                continue;
            }
            if options.expiry != Expiry::Usual {
                return Err(Failure::syntax());
            }
            options.expiry = if is(b"KEEPTTL") {
                Expiry::Kept
            } else {
                let form = Form::of_option(word).ok_or_else(Failure::syntax)?;
                let text = rest.next().ok_or_else(Failure::syntax)?;
                Expiry::At(moment::positive(form, text, "set")?)
            };
        }
        Ok(options)
    }
}

impl Options {
    fn needs_old(self) -> bool {
        self.returns_old || self.expiry == Expiry::Kept
    }
}

/// `SET` on a strong key.
pub(super) fn set_draft(draft: &mut Draft, bytes: Bytes, options: &[Bytes]) -> Answer {
    let options = Options::parse(options)?;
    let old = if options.returns_old { draft.shown()? } else { Reply::Null };
    let is_set = options.exists.is_none_or(|exists| draft.value().is_some() == exists);
    if is_set {
        let expires_at = match options.expiry {
            Expiry::At(at) => Some(at),
            Expiry::Usual => draft.usual(),
            Expiry::Kept => draft.value().and_then(|old| old.metadata.expires_at),
        };
        draft.put(bytes, expires_at)?;
    }
    Ok(match (options.returns_old, is_set) {
        (true, _) => old,
        (false, true) => Reply::OK,
        (false, false) => Reply::Null,
    })
}

/// `SET key value [NX | XX] [GET] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]`.
pub(crate) fn set(call: Call) -> UnderWay {
    Box::pin(async move {
        let options = Options::parse(call.arguments.get(3..).unwrap_or_default())?;
        if let Some(exists) = options.exists.filter(|_| !call.is_strong()) {
            let name = if exists { "XX" } else { "NX" };
            return Err(Failure::err(format!("SET {name} {CONDITIONAL}")));
        }
        let key = call.key(call.argument(1))?;
        let bytes = call.value(call.argument(2))?;
        if let Some(exists) = options.exists
            && !options.needs_old()
        {
            let expires_at = match options.expiry {
                Expiry::At(at) => Some(at),
                _ => call.usual_expiry(key.bucket()),
            };
            let value = new_value(bytes, expires_at);
            let is_set = strong::set_if(&call, key, exists, value).await?;
            return Ok(if is_set { Reply::OK } else { Reply::Null });
        }
        if options.needs_old() && call.is_strong() {
            return strong::alone(call.clone()).await;
        }
        if !options.returns_old && options.expiry != Expiry::Kept {
            let expires_at = match options.expiry {
                Expiry::At(at) => Some(at),
                _ => call.usual_expiry(key.bucket()),
            };
            call.store(key, None, new_value(bytes, expires_at)).await?;
            return Ok(Reply::OK);
        }
        let found = if options.returns_old {
            call.find_string(&key).await?
        } else {
            call.find(&key).await?
        };
        let expires_at = match options.expiry {
            Expiry::At(at) => Some(at),
            Expiry::Usual => call.usual_expiry(key.bucket()),
            Expiry::Kept => found.value.as_ref().and_then(|value| value.metadata.expires_at),
        };
        // Memory for the old value is reserved first: after the write, the reply must not fail.
        let old = match found.value.filter(|_| options.returns_old) {
            Some(old) => call.reply(old.bytes).await?,
            None => Reply::Null,
        };
        call.store(key, found.context, new_value(bytes, expires_at)).await?;
        Ok(if options.returns_old { old } else { Reply::OK })
    })
}

/// A value that expires at a time. If that time has passed, a tombstone is stored instead.
pub(super) fn new_value(bytes: Bytes, expires_at: Option<WallTime>) -> Content {
    match expires_at {
        Some(at) if at <= clock::now() => Content::Tombstone,
        at => plain(bytes, at),
    }
}

/// When a value expires that `SETEX` or `PSETEX` sets.
pub(super) fn time_of(command: &str, text: &Bytes) -> Result<WallTime, Failure> {
    match command {
        "SETEX" => moment::positive(Form::SecondsFromNow, text, "setex"),
        _ => moment::positive(Form::MillisFromNow, text, "psetex"),
    }
}

/// `SETEX key seconds value`.
pub(crate) fn setex(call: Call) -> UnderWay {
    Box::pin(async move { set_for(&call, "SETEX").await })
}

/// `PSETEX key milliseconds value`.
pub(crate) fn psetex(call: Call) -> UnderWay {
    Box::pin(async move { set_for(&call, "PSETEX").await })
}

async fn set_for(call: &Call, command: &str) -> Answer {
    let at = time_of(command, &call.argument(2))?;
    let key = call.key(call.argument(1))?;
    let bytes = call.value(call.argument(3))?;
    call.store(key, None, new_value(bytes, Some(at))).await?;
    Ok(Reply::OK)
}

/// `MSET key value …`. The keys are written independently, several at a time. If a key is repeated,
/// its last value counts.
pub(crate) fn mset(call: Call) -> UnderWay {
    Box::pin(async move {
        let pairs = call.arguments.get(1..).unwrap_or_default();
        if pairs.len() % 2 == 1 {
            return Err(Failure::wrong_number("mset"));
        }
        let mut values = std::collections::BTreeMap::new();
        for pair in pairs.chunks_exact(2) {
            values.insert(call.key(pair[0].clone())?, call.value(pair[1].clone())?);
        }
        let store = async |(key, bytes): (stator_core::object::ObjectKey, Bytes)| {
            let value = new_value(bytes, call.usual_expiry(key.bucket()));
            call.store(key, None, value).await.map(|()| true)
        };
        let outcomes: Vec<_> = stream::iter(values).map(store).buffered(AT_ONCE).collect().await;
        together(outcomes)?;
        Ok(Reply::OK)
    })
}
