//! Expiry times in commands: in seconds or milliseconds, relative or absolute.

use bytes::Bytes;
use stator_core::time::WallTime;

use crate::{Failure, parse_integer};

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TimeFormat {
    SecondsFromNow,
    MillisFromNow,
    SecondsAbsolute,
    MillisAbsolute,
}

impl TimeFormat {
    /// The format selected by an option such as `EX`.
    pub(crate) fn from_option(option: &[u8]) -> Option<Self> {
        let options: [(&[u8], Self); 4] = [
            (b"EX", Self::SecondsFromNow),
            (b"PX", Self::MillisFromNow),
            (b"EXAT", Self::SecondsAbsolute),
            (b"PXAT", Self::MillisAbsolute),
        ];
        let mut options = options.into_iter();
        options.find(|(name, _)| option.eq_ignore_ascii_case(name)).map(|(_, format)| format)
    }

    /// Expresses `at` in this format. Seconds are rounded, and a relative time in the past is 0.
    pub(crate) fn encode(self, at: WallTime, now: WallTime) -> i64 {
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

    /// Converts `number` to Unix milliseconds. Returns `None` if that would overflow in Redis.
    fn to_unix_millis(self, number: i64, now: WallTime) -> Option<i64> {
        let now = i64::try_from(now.as_millis()).ok()?;
        match self {
            Self::SecondsFromNow => number.checked_mul(1000)?.checked_add(now),
            Self::MillisFromNow => number.checked_add(now),
            Self::SecondsAbsolute => number.checked_mul(1000),
            Self::MillisAbsolute => Some(number),
        }
    }
}

/// Like [`parse`], but the number must be positive.
pub(crate) fn parse_positive(
    format: TimeFormat,
    text: &Bytes,
    command: &str,
    now: WallTime,
) -> Result<WallTime, Failure> {
    if parse_integer(text).is_some_and(|number| number <= 0) {
        return Err(invalid(command));
    }
    parse(format, text, command, now)
}

/// Parses a time argument of `command`. Times before 1970 are clamped to 1970.
pub(crate) fn parse(
    format: TimeFormat,
    text: &Bytes,
    command: &str,
    now: WallTime,
) -> Result<WallTime, Failure> {
    let number = parse_integer(text).ok_or(Failure::NotAnInteger)?;
    let millis = format.to_unix_millis(number, now).ok_or_else(|| invalid(command))?;
    Ok(WallTime::from_millis(u64::try_from(millis).unwrap_or(0)))
}

fn invalid(command: &str) -> Failure {
    Failure::err(format!("invalid expire time in '{}' command", command.to_ascii_lowercase()))
}

#[cfg(test)]
mod tests;
