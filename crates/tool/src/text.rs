//! Human-readable sizes, partition lists and TTLs.

use std::time::Duration;

use stator_client::human;

/// The maximum number of partition ranges to list.
const MAX_LISTED_RANGES: usize = 8;

/// Formats a byte count in binary units.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}

/// Formats partitions as `0-7, 12, 14 and 3 more`.
pub fn ranges(partitions: &[u32]) -> String {
    let mut ranges = partitions.chunk_by(|prev, next| prev + 1 == *next);
    let parts: Vec<String> = (ranges.by_ref().take(MAX_LISTED_RANGES))
        .map(|range| match range {
            [first, .., last] => format!("{first}-{last}"),
            single => single.iter().map(u32::to_string).collect(),
        })
        .collect();
    let remaining: usize = ranges.map(<[u32]>::len).sum();
    let suffix = if remaining == 0 { String::new() } else { format!(" and {remaining} more") };
    parts.join(", ") + &suffix
}

/// Parses a time to live, which is stored in whole seconds.
pub fn ttl(text: &str) -> Result<Duration, String> {
    human::duration(text, Duration::from_secs)
        .filter(|ttl| ttl.as_secs() > 0 && ttl.subsec_nanos() == 0)
        .ok_or_else(|| "write whole seconds, at least 1, such as 90, 30min or 7days".to_owned())
}
