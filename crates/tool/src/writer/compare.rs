//! Compares values and their versions, so that a command can tell what is already stored, and by whom.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stator_client::types::json;
use stator_client::{Context, Expiry, StoredObject, StoredValue};
use stator_core::object::context;

use super::collection::{into_members, is_typed};

/// The content type that servers report for a value without one.
pub const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";

/// Expiry times within this tolerance count as equal, because clocks differ and Redis only reports a relative
/// TTL.
const EXPIRY_TOLERANCE: Duration = Duration::from_secs(5);

pub(crate) fn content_type(value: &StoredValue) -> &str {
    value.content_type.as_deref().filter(|kind| !kind.is_empty()).unwrap_or(DEFAULT_CONTENT_TYPE)
}

/// Whether `stored` is equivalent to `incoming`. `has_ttl` is true if the bucket has a default TTL.
pub(crate) fn is_same(stored: &StoredValue, incoming: &StoredValue, has_ttl: bool) -> bool {
    has_same_expiry(stored, incoming, has_ttl)
        && stored.value == incoming.value
        && content_type(stored) == content_type(incoming)
        && stored.meta == incoming.meta
}

pub(crate) fn has_same_expiry(stored: &StoredValue, incoming: &StoredValue, has_ttl: bool) -> bool {
    let is_close = |a: SystemTime, b: SystemTime| {
        a.duration_since(b).unwrap_or_else(|error| error.duration()) <= EXPIRY_TOLERANCE
    };
    match (stored.expiry, incoming.expiry) {
        (Expiry::At(stored), Expiry::At(incoming)) => is_close(stored, incoming),
        (Expiry::At(at), Expiry::After(ttl)) => written_at(stored)
            .and_then(|written_at| written_at.checked_add(ttl))
            .is_some_and(|end| is_close(at, end)),
        (Expiry::At(_), Expiry::OfBucket) => has_ttl,
        (Expiry::Never, Expiry::OfBucket | Expiry::Never) => true,
        _ => false,
    }
}

pub(crate) fn written_at(value: &StoredValue) -> Option<SystemTime> {
    humantime::parse_rfc3339(value.written_at.as_ref()?).ok()
}

pub(crate) fn unix_millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// When the last of these values expires, in milliseconds since 1970; 0 if there is none.
pub(crate) fn last_expiry(values: &[StoredValue]) -> u64 {
    let expiry = |value: &StoredValue| {
        if let Expiry::At(at) = value.expiry { unix_millis(at) } else { u64::MAX }
    };
    values.iter().map(expiry).max().unwrap_or(0)
}

/// Whether `part` is a collection with only members of `whole`, as after an interrupted write.
pub(crate) fn is_subset(part: &StoredValue, whole: &StoredValue) -> bool {
    let members = |value: &StoredValue| {
        is_typed(value).then(|| json::read(&value.value).ok().map(into_members)).flatten()
    };
    members(whole).zip(members(part)).is_some_and(|(whole, part)| {
        !part.is_empty() && part.iter().all(|(name, value)| whole.get(name) == Some(value))
    })
}

/// Whether `whole` has all the values and members of `part`.
pub(crate) fn contains(whole: &[StoredValue], part: &[StoredValue]) -> bool {
    part.iter()
        .all(|part| whole.iter().any(|whole| whole.value == part.value || is_subset(part, whole)))
}

/// A strong key's version, or 0 if it has no value.
pub fn strong_version(object: &StoredObject) -> u64 {
    object.etag.as_ref().and_then(|tag| tag.trim_matches('"').parse().ok()).unwrap_or(0)
}

/// The versions that a node's context covers.
pub(crate) fn parse_context(Context(text): &Context) -> Option<context::Context> {
    stator_db::context::decode(text.as_bytes())?.parse_unverified()
}

/// Hashes a list of byte strings.
pub(crate) fn hash(parts: &[&[u8]]) -> u128 {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes()).update(part);
    }
    u128::from_le_bytes(*hasher.finalize().as_bytes().first_chunk().expect("it has 32 bytes"))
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
