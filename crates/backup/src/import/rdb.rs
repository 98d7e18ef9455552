//! Takes the keys out of an RDB file.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use stator_client::Expiry;
use stator_client::human::counted;
use stator_tool::failure::Failure;
use tokio::runtime::Handle;

use super::Input;
use super::intake::{Closed, Intake};
use super::keys;
use crate::rdb::{Rdb, RdbError};

/// What is taken over, and where to.
pub struct Wanted {
    pub bucket: Bytes,
    /// The number of the database.
    pub db: u64,
    /// Whether lists and streams become JSON documents.
    pub as_json: bool,
}

/// Hands over the keys of one database.
pub(super) async fn read(
    input: Input,
    shown: String,
    wanted: Wanted,
    intake: Intake,
) -> Result<(), Failure> {
    let read = tokio::task::spawn_blocking(move || {
        hand_over(input, &wanted, &intake).map_err(|error| {
            Failure::new(format!("can't read {shown} to its end: {error}")).try_next(
                "the keys before it are stored; save a new file, or import from the running server",
            )
        })
    });
    read.await.unwrap_or_else(|error| Err(Failure::new(error)))
}

fn hand_over(input: Input, wanted: &Wanted, intake: &Intake) -> Result<(), RdbError> {
    let runtime = Handle::current();
    let mut file = Rdb::open(input, wanted.as_json)?;
    let mut others = BTreeMap::<u64, u64>::new();
    while let Some(entry) = file.next()? {
        if entry.db != wanted.db {
            *others.entry(entry.db).or_default() += 1;
            continue;
        }
        let at = entry.expires_at.map(|at| UNIX_EPOCH + Duration::from_millis(at));
        let expiry = at.map_or(Expiry::OfBucket, Expiry::At);
        let taken =
            keys::taken(&wanted.bucket, entry.key.into(), entry.value, expiry, wanted.as_json);
        if let Err(Closed) = runtime.block_on(taken.give(intake)) {
            return Ok(());
        }
    }
    for (db, count) in others {
        let keys = counted(count, "key");
        runtime.block_on(
            intake.note(format!("database {db} has {keys} more: add --db {db} for those")),
        );
    }
    Ok(())
}
