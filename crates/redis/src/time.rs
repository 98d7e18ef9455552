//! When a value expires, as commands express it: in seconds or milliseconds, from now or absolute.

use bytes::Bytes;
use stator_core::time::WallTime;

use crate::{Failure, integer};

/// How a number expresses a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    SecondsFromNow,
    MillisFromNow,
    SecondsAbsolute,
    MillisAbsolute,
}

impl Form {
    /// The form that belongs to an option of a command.
    pub(crate) fn of_option(option: &[u8]) -> Option<Self> {
        let named: [(&[u8], Self); 4] = [
            (b"EX", Self::SecondsFromNow),
            (b"PX", Self::MillisFromNow),
            (b"EXAT", Self::SecondsAbsolute),
            (b"PXAT", Self::MillisAbsolute),
        ];
        let mut named = named.into_iter();
        named.find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|(_, form)| form)
    }

    /// A time in this form. Seconds are rounded, and a time that has passed is 0 from now.
    pub(crate) fn number(self, at: WallTime, now: WallTime) -> i64 {
        let from_now = at.as_millis().saturating_sub(now.as_millis());
        let seconds = |millis: u64| millis.saturating_add(500) / 1000;
        let number = match self {
            Self::SecondsFromNow => seconds(from_now),
            Self::MillisFromNow => from_now,
            Self::SecondsAbsolute => seconds(at.as_millis()),
            Self::MillisAbsolute => at.as_millis(),
        };
        i64::try_from(number).unwrap_or(i64::MAX)
    }

    /// The time in milliseconds since the epoch, if Redis could express it.
    fn millis(self, number: i64, now: WallTime) -> Option<i64> {
        let now = i64::try_from(now.as_millis()).ok()?;
        match self {
            Self::SecondsFromNow => number.checked_mul(1000)?.checked_add(now),
            Self::MillisFromNow => number.checked_add(now),
            Self::SecondsAbsolute => number.checked_mul(1000),
            Self::MillisAbsolute => Some(number),
        }
    }
}

/// The time in an option of `command`, whose number must be above 0.
pub(crate) fn positive(
    form: Form,
    text: &Bytes,
    command: &str,
    now: WallTime,
) -> Result<WallTime, Failure> {
    if integer(text).is_some_and(|number| number <= 0) {
        return Err(invalid(command));
    }
    any(form, text, command, now)
}

/// The time in an argument of `command`. One before 1970 counts as 1970.
pub(crate) fn any(
    form: Form,
    text: &Bytes,
    command: &str,
    now: WallTime,
) -> Result<WallTime, Failure> {
    let number = integer(text).ok_or(Failure::NotAnInteger)?;
    let millis = form.millis(number, now).ok_or_else(|| invalid(command))?;
    Ok(WallTime::from_millis(u64::try_from(millis).unwrap_or(0)))
}

fn invalid(command: &str) -> Failure {
    Failure::err(format!("invalid expire time in '{}' command", command.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests;
