//! Takes the keys out of an RDB file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::Expiry;
use stator_client::human::counted;
use stator_tool::failure::Failure;

use super::intake::BlockingIntake;
use super::{Input, aof, keys};
use crate::rdb::{AofPart, Rdb, RdbError};

/// What is taken over, and where to.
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
    let unreadable = |error: RdbError| {
        Failure::new(format!("can't read {} to its end: {error}", path.display())).try_next(
            "the keys before it are stored; save a new file, or import from the running server",
        )
    };
    let mut file = Rdb::open(input, wanted.as_json).map_err(unreadable)?;
    let mut others = BTreeMap::<u64, u64>::new();
    while let Some(entry) = file.next().map_err(unreadable)? {
        if entry.db != wanted.db {
            *others.entry(entry.db).or_default() += 1;
            continue;
        }
        let at = entry.expires_at.map(|at| UNIX_EPOCH + Duration::from_millis(at));
        let expiry = at.map_or(Expiry::OfBucket, Expiry::At);
        let key = entry.key.into();
        intake.take(keys::record(&wanted.bucket, key, entry.value, expiry, wanted.as_json))?;
    }
    for (db, count) in others {
        let keys = counted(count, "key");
        intake.note(format!("database {db} has {keys} more: add --db {db} for those"))?;
    }
    if file.origin().is_shard {
        intake.note(format!(
            "{} is one shard of a Redis Cluster: import the file of each other master too",
            path.display()
        ))?;
    }
    let is_base = file.origin().aof == Some(AofPart::Base);
    if file.has_tail().map_err(unreadable)? || is_base && !aof::is_listed_in_manifest(path) {
        return Err(aof::partly_imported(path));
    }
    Ok(())
}
