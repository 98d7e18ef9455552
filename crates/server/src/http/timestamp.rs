//! Timestamp formats for HTTP headers and JSON.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stator_client::human;
use stator_core::time::WallTime;

fn system_time(at: WallTime) -> SystemTime {
    human::clamp_time(UNIX_EPOCH + Duration::from_millis(at.as_millis()))
}

/// Formats a time as an HTTP date, for `Last-Modified`.
pub(super) fn http_date(at: WallTime) -> httpdate::HttpDate {
    system_time(at).into()
}

/// Formats a time for JSON: RFC 3339 in UTC, with millisecond precision.
pub(super) fn rfc3339(at: WallTime) -> String {
    human::rfc3339(system_time(at))
}

/// Parses an RFC 3339 timestamp.
pub(super) fn parse(text: &str) -> Option<WallTime> {
    let since = humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(WallTime::from_millis(u64::try_from(since.as_millis()).ok()?))
}

#[cfg(test)]
mod tests;
