//! Expiry commands. The expiry time is absolute and is replicated with the value, so all replicas agree on
//! it.

use bytes::Bytes;
use futures_util::FutureExt;
use stator_core::time::WallTime;

use crate::Arity::{AtLeast, Exactly};
use crate::call::Call;
use crate::command::REQUIRES_STRONG;
use crate::time::{self, TimeFormat};
use crate::{Command, CommandResult, Failure, Reply, parse_integer};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("EXPIRE", AtLeast(3), "Sets when a key expires, in seconds from now", |call| {
        expire(call, TimeFormat::SecondsFromNow).boxed()
    }),
    Command::write(
        "PEXPIRE",
        AtLeast(3),
        "Sets when a key expires, in milliseconds from now",
        |call| expire(call, TimeFormat::MillisFromNow).boxed(),
    ),
    Command::write(
        "EXPIREAT",
        AtLeast(3),
        "Sets when a key expires, in seconds since 1970",
        |call| expire(call, TimeFormat::SecondsAbsolute).boxed(),
    ),
    Command::write(
        "PEXPIREAT",
        AtLeast(3),
        "Sets when a key expires, in milliseconds since 1970",
        |call| expire(call, TimeFormat::MillisAbsolute).boxed(),
    ),
    Command::write("PERSIST", Exactly(2), "Removes the expiry of a key", |call| {
        persist(call).boxed()
    }),
    Command::read("TTL", Exactly(2), "Returns the seconds until a key expires", |call| {
        ttl(call, TimeFormat::SecondsFromNow).boxed()
    }),
    Command::read("PTTL", Exactly(2), "Returns the milliseconds until a key expires", |call| {
        ttl(call, TimeFormat::MillisFromNow).boxed()
    }),
    Command::read(
        "EXPIRETIME",
        Exactly(2),
        "Returns when a key expires, in seconds since 1970",
        |call| ttl(call, TimeFormat::SecondsAbsolute).boxed(),
    ),
    Command::read(
        "PEXPIRETIME",
        Exactly(2),
        "Returns when a key expires, in milliseconds since 1970",
        |call| ttl(call, TimeFormat::MillisAbsolute).boxed(),
    ),
];

/// The `NX`, `XX`, `GT` and `LT` options of `EXPIRE`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of the command")]
struct Conditions {
    if_no_expiry: bool,
    if_has_expiry: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    fn parse(options: &[Bytes]) -> Result<Self, Failure> {
        let mut conditions = Self::default();
        for option in options {
            match &option.to_ascii_uppercase()[..] {
                b"NX" => conditions.if_no_expiry = true,
                b"XX" => conditions.if_has_expiry = true,
                b"GT" => conditions.if_later = true,
                b"LT" => conditions.if_earlier = true,
                _ => {
                    return Err(Failure::err(format!(
                        "Unsupported option {}",
                        String::from_utf8_lossy(option)
                    )));
                }
            }
        }
        let Self { if_no_expiry, if_has_expiry, if_later, if_earlier } = conditions;
        if if_no_expiry && (if_has_expiry || if_later || if_earlier) {
            return Err(Failure::err(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if if_later && if_earlier {
            return Err(Failure::err("GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Whether the expiry may change from `old` to `new`. A key without an expiry is treated as having an
    /// infinite TTL.
    fn allow(self, old: Option<WallTime>, new: WallTime) -> bool {
        (!self.if_no_expiry || old.is_none())
            && (!self.if_has_expiry || old.is_some())
            && (!self.if_later || old.is_some_and(|old| new > old))
            && (!self.if_earlier || old.is_none_or(|old| new < old))
    }
}

/// `EXPIRE key time [NX | XX | GT | LT]` and its variants.
async fn expire(call: Call<'_>, format: TimeFormat) -> CommandResult {
    let conditions = Conditions::parse(call.args_from(3))?;
    // A time to live of zero or less deletes the key, whatever the peers' clocks say.
    let start = if parse_integer(call.arg(2)) > Some(0) { call.db.ttl_start() } else { call.now() };
    let expires_at = time::parse(format, call.arg(2), call.command.name, start)?;
    let current = call.find(call.arg(1)).await?;
    // Allow conditions on mergeable values, since rate limiters use `NX` on counters. If two such calls race,
    // either time is acceptable.
    if let Some(option) =
        call.args_from(3).first().filter(|_| !call.is_strong() && !current.is_mergeable())
    {
        let option = String::from_utf8_lossy(option).to_ascii_uppercase();
        return Err(Failure::err(format!("{} {option} {REQUIRES_STRONG}", call.command.name)));
    }
    let should_set = !call.arg(1).is_empty() && conditions.allow(current.expires_at(), expires_at);
    Ok(Reply::flag(should_set && call.db.expire(call.key()?, current, Some(expires_at)).await?))
}

/// `PERSIST key`.
async fn persist(call: Call<'_>) -> CommandResult {
    let current = call.find(call.arg(1)).await?;
    let had_expiry = current.expires_at().is_some();
    if !had_expiry {
        current.require_whole()?;
    }
    Ok(Reply::flag(had_expiry && call.db.expire(call.key()?, current, None).await?))
}

/// `TTL key` and its variants. Returns -2 if the key doesn't exist, and -1 if it has no expiry.
async fn ttl(call: Call<'_>, format: TimeFormat) -> CommandResult {
    let current = call.find(call.arg(1)).await?;
    let fallback = if current.value.is_some() { -1 } else { -2 };
    Ok(Reply::Integer(current.expires_at().map_or(fallback, |at| format.encode(at, call.now()))))
}
