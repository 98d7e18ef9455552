//! The times that users write to choose a backup.

use std::time::SystemTime;

use stator_tool::backup::format::Time;

use crate::line;

pub fn parse_backup_time(text: &str) -> Result<Time, &'static str> {
    // A time without a zone is in UTC, like the times that Stator prints.
    let parse_utc = |suffix: &str| humantime::parse_rfc3339_weak(&format!("{text}{suffix}")).ok();
    let parse_relative = || {
        SystemTime::now().checked_sub(humantime::parse_duration(text.strip_suffix("ago")?).ok()?)
    };
    let time = line::parse_time(text)
        .or_else(|| ["", ":00", " 00:00:00"].into_iter().find_map(parse_utc))
        .or_else(parse_relative);
    time.map(Time::from_system_time)
        .ok_or("write a time such as 2026-12-23T08:05:49Z, '2026-12-23 09:05:00+01:00' or '2h ago'")
}
