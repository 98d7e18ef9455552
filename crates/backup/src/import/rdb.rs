//! Takes the keys out of an RDB file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use redis_protocol::redis_keyslot;
use stator_client::Expiry;
use stator_client::human::counted;
use stator_tool::failure::Failure;

use super::intake::BlockingIntake;
use super::redis::SLOTS;
use super::text::name_of;
use super::{Input, aof, keys};
use crate::rdb::{AofPart, Rdb, RdbError};

/// With fewer hash slots in use, numbered keys can leave a large gap by chance.
const MIN_SLOTS_TO_JUDGE: usize = 1000;

/// Which keys are imported, and where to.
pub struct Wanted {
    pub bucket: Bytes,
    /// The number of the database.
    pub db: u64,
    /// Whether lists and streams become JSON documents.
    pub as_json: bool,
}

/// Hands over the keys of one database.
pub(super) fn read(
    input: Input,
    path: &Path,
    wanted: &Wanted,
    intake: &BlockingIntake,
) -> Result<(), Failure> {
    let name = name_of(path);
    let unreadable = |error: RdbError| {
        Failure::new(format!("can't read {name} to its end: {error}")).try_next(
            "the keys before it are stored; save a new file, or import from the running server",
        )
    };
    let mut file = Rdb::open(input, wanted.as_json).map_err(unreadable)?;
    let mut others = BTreeMap::<u64, u64>::new();
    let mut slots = BTreeSet::new();
    while let Some(entry) = file.next().map_err(unreadable)? {
        if entry.db != wanted.db {
            *others.entry(entry.db).or_default() += 1;
            continue;
        }
        slots.insert(usize::from(redis_keyslot(&entry.key)));
        let at = entry.expires_at.map(|at| UNIX_EPOCH + Duration::from_millis(at));
        let expiry = at.map_or(Expiry::OfBucket, Expiry::At);
        let key = entry.key.into();
        intake.take(keys::record(&wanted.bucket, key, entry.value, expiry, wanted.as_json))?;
    }
    for (db, count) in others {
        let keys = counted(count, "key");
        intake.note(format!("database {db} has {keys} more: add --db {db} for those"))?;
    }
    let is_shard = file.origin().is_shard;
    if is_shard || has_gap(&slots) {
        let is = if is_shard { "is" } else { "looks like" };
        intake.note(format!(
            "{name} {is} one shard of a Redis Cluster: import the file of each other master too"
        ))?;
    }
    let is_base = file.origin().aof == Some(AofPart::Base);
    if file.has_tail().map_err(unreadable)? || is_base && !aof::is_listed_in_manifest(path) {
        return Err(aof::partly_imported(path));
    }
    Ok(())
}

/// Whether the keys avoid a third of the hash slots. That is the only sign of a shard before Redis 7.4.
fn has_gap(slots: &BTreeSet<usize>) -> bool {
    let next = slots.iter().skip(1).copied().chain(slots.first().map(|first| first + SLOTS));
    slots.len() >= MIN_SLOTS_TO_JUDGE
        && slots.iter().zip(next).any(|(slot, next)| next - slot > SLOTS / 3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_shard_leave_a_gap_in_the_slots() {
        let slots = |keys| {
            (0..keys).map(|key| usize::from(redis_keyslot(format!("user:{key}").as_bytes())))
        };
        for keys in [0, 1, 100, 1500, 10_000] {
            assert!(!has_gap(&slots(keys).collect()), "{keys}");
        }
        for own in [0..8192, 5461..10_923, 10_923..SLOTS] {
            assert!(has_gap(&slots(10_000).filter(|slot| own.contains(slot)).collect()), "{own:?}");
        }
    }
}
