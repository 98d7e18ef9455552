//! Imports the keys of an RDB file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use redis_protocol::redis_keyslot;
use stator_client::Expiry;
use stator_tool::failure::Failure;

use super::intake::BlockingIntake;
use super::redis::{SLOTS, describe_databases};
use super::text::display_name;
use super::{Input, aof, keys};
use crate::rdb::{AofPart, Rdb, RdbError};

/// The minimum number of used hash slots for a gap to be significant. With fewer, sequentially numbered keys
/// can leave a large gap by chance.
const MIN_SLOTS_FOR_GAP: usize = 1000;

/// Which keys to import, and into which bucket.
pub struct RdbOptions {
    pub bucket: Bytes,
    /// The database number, if the user has named one.
    pub db: Option<u64>,
    /// Whether lists and streams become JSON documents.
    pub as_json: bool,
}

/// Submits the keys of one database.
pub(super) fn read(
    input: Input,
    path: &Path,
    options: &RdbOptions,
    intake: &BlockingIntake,
) -> Result<(), Failure> {
    let name = display_name(path);
    let unreadable = |error: RdbError| {
        Failure::new(format!("can't read {name} to its end: {error}")).with_advice(
            "the keys before it are stored; save a new file, or import from the running server",
        )
    };
    let mut file = Rdb::open(input, options.as_json).map_err(unreadable)?;
    let mut other_dbs = BTreeMap::<u64, u64>::new();
    let mut slots = BTreeSet::new();
    while let Some(entry) = file.next().map_err(unreadable)? {
        if entry.db != options.db.unwrap_or(0) {
            *other_dbs.entry(entry.db).or_default() += 1;
            continue;
        }
        slots.insert(usize::from(redis_keyslot(&entry.key)));
        let expires_at =
            entry.expires_at.map(|expires_at| UNIX_EPOCH + Duration::from_millis(expires_at));
        let expiry = expires_at.map_or(Expiry::OfBucket, Expiry::At);
        let key = entry.key.into();
        intake.submit(keys::record(&options.bucket, key, entry.value, expiry, options.as_json))?;
    }
    let is_base = file.origin().aof == Some(AofPart::Base);
    if file.has_tail().map_err(unreadable)? || is_base && !aof::is_listed_in_manifest(path) {
        return Err(aof::partial_import_error(path));
    }
    if let Some(text) = describe_databases(other_dbs) {
        match options.db {
            Some(_) => intake.note(text)?,
            None => intake.gap(text, "import each database with --db N, including 0")?,
        }
    }
    let is_shard = file.origin().is_shard;
    if is_shard || has_gap(&slots) {
        let verb = if is_shard { "is" } else { "looks like" };
        let text = format!(
            "{name} {verb} one shard of a Redis Cluster, so the keys of the others are missing"
        );
        intake.gap(text, "import the file of each master with --partial")?;
    }
    Ok(())
}

/// Whether a contiguous third of the hash slots is unused. Before Redis 7.4, this is the only sign that a
/// file came from a cluster shard.
fn has_gap(slots: &BTreeSet<usize>) -> bool {
    let next = slots.iter().skip(1).copied().chain(slots.first().map(|first| first + SLOTS));
    slots.len() >= MIN_SLOTS_FOR_GAP
        && slots.iter().zip(next).any(|(slot, next)| next - slot > SLOTS / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shard_keys_leave_slot_gap() {
        let slots = |keys| {
            (0..keys).map(|key| usize::from(redis_keyslot(format!("user:{key}").as_bytes())))
        };
        for keys in [0, 1, 100, 1500, 10_000] {
            assert!(!has_gap(&slots(keys).collect()), "{keys}");
        }
        for shard in [0..8192, 5461..10_923, 10_923..SLOTS] {
            assert!(
                has_gap(&slots(10_000).filter(|slot| shard.contains(slot)).collect()),
                "{shard:?}"
            );
        }
    }
}
