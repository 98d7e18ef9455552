//! Human-readable times, sizes and names. The command line, the settings and the servers share these parsers.

use std::cmp::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The last second that RFC 3339 and HTTP dates can express: the end of the year 9999.
const MAX_SINCE_EPOCH: Duration = Duration::from_secs(253_402_300_799);

/// Parses a duration such as `250ms`, `1.5s`, `1h` or `2 days`. `default_unit`, for example
/// [`Duration::from_secs`], converts a bare number.
pub fn duration(text: &str, default_unit: fn(u64) -> Duration) -> Option<Duration> {
    let text = text.trim();
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok().map(default_unit);
    }
    humantime::parse_duration(text).ok().or_else(|| parse_fractional(text))
}

/// Parses a fraction such as `1.5h`, the one form that `humantime` does not accept.
fn parse_fractional(text: &str) -> Option<Duration> {
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(end);
    let one_unit = humantime::parse_duration(&format!("1{}", unit.trim())).ok()?;
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * one_unit.as_secs_f64()).ok()
}

/// Clamps a time to the years 1970 to 9999, because formatting panics outside that range and Redis allows
/// much later expiries.
pub fn clamp_time(at: SystemTime) -> SystemTime {
    at.clamp(UNIX_EPOCH, UNIX_EPOCH + MAX_SINCE_EPOCH)
}

/// Caps a duration at 8,000 years, so that adding it to the current time can't overflow. Callers pass
/// [`Duration::MAX`] or a huge number for "no timeout".
pub fn clamp_duration(duration: Duration) -> Duration {
    duration.min(MAX_SINCE_EPOCH)
}

/// Formats a time as RFC 3339 in UTC, with millisecond precision. Applies [`clamp_time`] first.
pub fn rfc3339(at: SystemTime) -> String {
    humantime::format_rfc3339_millis(clamp_time(at)).to_string()
}

/// Parses a size in bytes: `64MB` (64,000,000), `64MiB`, `1.5 GiB`, or plain digits.
pub fn bytes(text: &str) -> Option<u64> {
    parse_size::parse_size(text.trim()).ok()
}

/// Returns the known name closest to a misspelt one.
pub fn closest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let normalize = |name: &str| name.to_lowercase().replace('-', "_");
    let name = normalize(name);
    // Allow one edit per three letters, and one in a two-letter name.
    let max_distance = match name.chars().count() {
        0 | 1 => 0,
        letters => (letters / 3).max(1),
    };
    known
        .into_iter()
        .map(|known| (strsim::osa_distance(&name, &normalize(known)), known))
        .filter(|&(distance, _)| distance <= max_distance)
        .min_by_key(|&(distance, _)| distance)
        .map(|(_, known)| known)
}

/// Returns ` (did you mean NAME?)`, or an empty string if no known name is close enough.
pub fn did_you_mean<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    closest(name, known).map_or_else(String::new, |known| format!(" (did you mean {known}?)"))
}

/// Formats a count and pluralises its noun: `1 partition`, `2 partitions`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Compares names, ordering embedded numbers by value, so that `n2` comes before `n10`.
pub fn natural_order(a: &str, b: &str) -> Ordering {
    natural_key(a).cmp(natural_key(b)).then_with(|| a.cmp(b))
}

/// Splits a name into characters and digit runs. Runs compare by length first, so they never need to be
/// parsed.
fn natural_key(name: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
    runs.map(|run| {
        if !run[0].is_ascii_digit() {
            return (run[0], 0, run);
        }
        let digits = &run[run.iter().take_while(|digit| **digit == b'0').count()..];
        (b'0', digits.len(), digits)
    })
}

/// Sorts names in [natural order](natural_order) and joins them with commas.
pub fn name_list(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<_> = names.into_iter().collect();
    let mut names: Vec<&str> = names.iter().map(AsRef::as_ref).collect();
    names.sort_by(|a, b| natural_order(a, b));
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_in_names_sort_numerically() {
        let sorted = [
            "",
            "10.0.0.9",
            "10.0.0.10",
            "db-2-b",
            "db-10-a",
            "n",
            "n0",
            "n01",
            "n1",
            "n1a",
            "n2",
            "n10",
            "n99999999999999999999998",
            "n100000000000000000000000",
            "na",
            "nö2",
            "nö10",
        ];
        for (i, a) in sorted.iter().enumerate() {
            for (j, b) in sorted.iter().enumerate() {
                assert_eq!(natural_order(a, b), i.cmp(&j), "{a} and {b}");
            }
        }
        assert_eq!(name_list(["n10", "n2", "n1"]), "n1, n2, n10");
    }

    #[test]
    fn out_of_range_times_are_clamped() {
        let offset = Duration::from_secs(999_999_999_999);
        assert_eq!(rfc3339(UNIX_EPOCH + offset), "9999-12-31T23:59:59.000Z");
        assert_eq!(rfc3339(UNIX_EPOCH - offset), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(UNIX_EPOCH + Duration::from_millis(1_500)), "1970-01-01T00:00:01.500Z");
    }

    #[test]
    fn durations_parse_with_or_without_unit() {
        let millis = |text| duration(text, Duration::from_millis).map(|time| time.as_millis());
        for (text, expected) in [
            ("250", 250),
            ("250ms", 250),
            (" 2s ", 2_000),
            ("1.5s", 1_500),
            ("0.5 h", 1_800_000),
            ("1h 30m", 5_400_000),
            ("2 days", 172_800_000),
            ("0", 0),
        ] {
            assert_eq!(millis(text), Some(expected), "{text}");
        }
        assert_eq!(duration("90", Duration::from_secs), Some(Duration::from_secs(90)));
        for text in ["", "soon", "-1s", "1.5", "+5", "5 parsecs", "99999999999999999999", "1..5s"] {
            assert_eq!(millis(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_parse_decimal_and_binary_units() {
        for (text, expected) in [
            ("64MB", 64_000_000),
            ("64MiB", 64 << 20),
            ("64M", 64_000_000),
            ("64Mi", 64 << 20),
            ("1.5 GiB", 3 << 29),
            ("8388608", 8 << 20),
            ("8_388_608", 8 << 20),
            (" 10 kb ", 10_000),
        ] {
            assert_eq!(bytes(text), Some(expected), "{text}");
        }
        for text in ["", "much", "-1", "64 MBit", "99999999999999999999"] {
            assert_eq!(bytes(text), None, "{text}");
        }
    }

    #[test]
    fn closest_corrects_typos() {
        let known = ["name", "data", "max_object_bytes", "r", "w", "timeout", "replicas"];
        for (typo, expected) in [
            ("nmae", Some("name")),
            ("max-object-size", Some("max_object_bytes")),
            ("W", Some("w")),
            ("timout", Some("timeout")),
            ("replica", Some("replicas")),
            ("x", None),
            ("wait", None),
            ("colour", None),
        ] {
            assert_eq!(closest(typo, known), expected, "{typo}");
        }
    }

    #[test]
    fn one_is_singular() {
        let texts = [0, 1, 2].map(|number| counted(number, "hint"));
        assert_eq!(texts, ["0 hints", "1 hint", "2 hints"]);
    }
}
