//! Says whether a value is stored already, so that an import or a restore can skip it.

use std::time::{Duration, SystemTime};

use stator_client::{Expiry, StoredValue};

use crate::files::UNTYPED;

/// How far apart two times may be that mean the same: clocks differ, and Redis tells how long a key has left.
const CLOSE: Duration = Duration::from_secs(5);

/// Whether a stored value is the given one. `has_ttl` says whether values of its bucket expire by default.
pub(crate) fn is_same(stored: &StoredValue, given: &StoredValue, has_ttl: bool) -> bool {
    fn kind(value: &StoredValue) -> &str {
        value.content_type.as_deref().unwrap_or(UNTYPED)
    }
    let is_close = |one: SystemTime, other: SystemTime| {
        one.duration_since(other).unwrap_or_else(|error| error.duration()) <= CLOSE
    };
    let expires_alike = match (stored.expiry, given.expiry) {
        (Expiry::At(stored), Expiry::At(given)) => is_close(stored, given),
        (Expiry::At(at), Expiry::After(ttl)) => {
            let written = stored.written_at.as_deref();
            let written = written.and_then(|written| humantime::parse_rfc3339(written).ok());
            written
                .and_then(|written| written.checked_add(ttl))
                .is_some_and(|end| is_close(at, end))
        }
        (Expiry::At(_), Expiry::OfBucket) => has_ttl,
        (Expiry::Never, Expiry::OfBucket | Expiry::Never) => true,
        _ => false,
    };
    expires_alike
        && stored.value == given.value
        && kind(stored) == kind(given)
        && stored.meta == given.meta
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(bytes: &'static [u8], content_type: &str) -> StoredValue {
        let content_type = Some(content_type.to_owned());
        StoredValue { value: bytes.into(), content_type, ..StoredValue::default() }
    }

    #[test]
    fn a_value_is_the_same_if_nothing_of_it_differs() {
        let at = |millis| Expiry::At(SystemTime::UNIX_EPOCH + Duration::from_millis(millis));
        let written_at = Some("1970-01-01T00:00:10Z".to_owned());
        let stored = |expiry| StoredValue {
            expiry,
            written_at: written_at.clone(),
            ..value(b"x", "text/plain")
        };
        let given = |expiry| StoredValue { expiry, ..value(b"x", "text/plain") };
        let hour = Expiry::After(Duration::from_hours(1));
        for (there, wanted, has_ttl, expected) in [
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
            let found = is_same(&stored(there), &given(wanted), has_ttl);
            assert_eq!(found, expected, "{there:?}, {wanted:?}");
        }
        for other in [value(b"y", "text/plain"), value(b"x", "application/json")] {
            assert!(!is_same(&stored(Expiry::Never), &other, false));
        }
    }
}
