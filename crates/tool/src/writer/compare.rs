//! Checks whether a value is already stored, so that an import or restore can skip it.

use std::time::{Duration, SystemTime};

use stator_client::{Expiry, StoredValue};

/// The content type that servers report for a value without one.
pub const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// Expiry times within this tolerance count as equal, because clocks differ and Redis only reports a relative
/// TTL.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(5);

/// Whether `stored` is equivalent to `incoming`. `has_ttl` is true if the bucket has a default TTL.
pub(crate) fn is_same(stored: &StoredValue, incoming: &StoredValue, has_ttl: bool) -> bool {
    fn content_type(value: &StoredValue) -> &str {
        value.content_type.as_deref().unwrap_or(DEFAULT_CONTENT_TYPE)
    }
    let is_close = |a: SystemTime, b: SystemTime| {
        a.duration_since(b).unwrap_or_else(|error| error.duration()) <= EXPIRY_TOLERANCE
    };
    let same_expiry = match (stored.expiry, incoming.expiry) {
        (Expiry::At(stored), Expiry::At(incoming)) => is_close(stored, incoming),
        (Expiry::At(at), Expiry::After(ttl)) => {
            let written_at = stored.written_at.as_deref();
            let written_at =
                written_at.and_then(|written_at| humantime::parse_rfc3339(written_at).ok());
            written_at
                .and_then(|written_at| written_at.checked_add(ttl))
                .is_some_and(|end| is_close(at, end))
        }
        (Expiry::At(_), Expiry::OfBucket) => has_ttl,
        (Expiry::Never, Expiry::OfBucket | Expiry::Never) => true,
        _ => false,
    };
    same_expiry
        && stored.value == incoming.value
        && content_type(stored) == content_type(incoming)
        && stored.meta == incoming.meta
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: &'static [u8], content_type: &str) -> StoredValue {
        let content_type = Some(content_type.to_owned());
        StoredValue { value: bytes.into(), content_type, ..StoredValue::default() }
    }

    #[test]
    fn is_same_compares_expiry_content_and_type() {
        let at = |millis| Expiry::At(SystemTime::UNIX_EPOCH + Duration::from_millis(millis));
        let written_at = Some("1970-01-01T00:00:10Z".to_owned());
        let stored = |expiry| StoredValue {
            expiry,
            written_at: written_at.clone(),
            ..value(b"x", "text/plain")
        };
        let incoming = |expiry| StoredValue { expiry, ..value(b"x", "text/plain") };
        let hour = Expiry::After(Duration::from_hours(1));
        for (stored_expiry, incoming_expiry, has_ttl, expected) in [
            (at(100_000), at(101_000), false, true),
            (at(100_000), at(200_000), false, false),
            (at(3_610_000), hour, false, true),
            (at(100_000), hour, false, false),
            (Expiry::Never, hour, false, false),
            (Expiry::Never, Expiry::OfBucket, false, true),
            (at(100_000), Expiry::OfBucket, false, false),
            (at(100_000), Expiry::OfBucket, true, true),
            (at(100_000), Expiry::Never, true, false),
        ] {
            let actual = is_same(&stored(stored_expiry), &incoming(incoming_expiry), has_ttl);
            assert_eq!(actual, expected, "{stored_expiry:?}, {incoming_expiry:?}");
        }
        for other in [value(b"y", "text/plain"), value(b"x", "application/json")] {
            assert!(!is_same(&stored(Expiry::Never), &other, false));
        }
    }
}
