//! Commands that delete all keys of a database. Others may write meanwhile, and such keys may or may not stay.
//! The connection drops such a command when its client leaves.

use std::ops::Range;

use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Permission;
use stator_core::protocol::request::ListEntry;
use stator_core::time::{MAX_CLOCK_SKEW, WallTime};
use stator_db::Scan;

use super::scan::is_live;
use super::several::count_changed;
use crate::Arity::AtLeast;
use crate::call::{CONCURRENT_KEYS, Call, is};
use crate::database::{self, DATABASES};
use crate::{Access, Answer, Command, Failure, Keys, Reply, Rights};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("FLUSHDB", AtLeast(1), "Deletes all keys of the database", |call| {
        flush(call, call.client.database..call.client.database + 1).boxed()
    })
    .keys(Keys::None)
    .access(Access::Clears)
    .rights(Rights::Database(&[Permission::List, Permission::Delete])),
    Command::write("FLUSHALL", AtLeast(1), "Deletes all keys of all databases", |call| {
        flush(call, 0..DATABASES).boxed()
    })
    .keys(Keys::None)
    .access(Access::Clears)
    .rights(Rights::AllDatabases(&[Permission::List, Permission::Delete])),
];

/// Keys requested from a partition at a time.
const PAGE: u32 = 256;
/// How many databases are emptied at a time.
const CONCURRENT_DATABASES: usize = 8;

/// `FLUSHDB` and `FLUSHALL [ASYNC | SYNC]`.
async fn flush(call: Call<'_>, databases: Range<u8>) -> Answer {
    let words = call.rest(1);
    if words.len() > 1 || !words.iter().all(|word| is(word, "ASYNC") || is(word, "SYNC")) {
        return Err(Failure::Syntax);
    }
    let began = call.now();
    let empty = |database| empty(call, database, began);
    let mut emptied = stream::iter(databases).map(empty).buffered(CONCURRENT_DATABASES);
    let (mut deleted, mut failed) = (0, None);
    while let Some((count, outcome)) = emptied.next().await {
        deleted += count;
        failed = failed.or(outcome.err());
    }
    match failed {
        None => Ok(Reply::OK),
        Some(failure) if deleted == 0 => Err(failure),
        Some(failure) => Err(Failure::Indeterminate(format!(
            "{deleted} keys were deleted, and others not, because: {failure}"
        ))),
    }
}

/// Deletes the keys of a database, and returns how many were deleted before an error.
async fn empty(call: Call<'_>, database: u8, began: WallTime) -> (usize, Result<(), Failure>) {
    let mut deleted = 0;
    let outcome = async {
        let view = call.db.node().view();
        let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
        let mut scan = Scan::new(ring, database::bucket(database), None);
        while !scan.is_done() {
            let (page, at) = (scan.page(call.db, PAGE).await?, call.now());
            let live: Vec<_> =
                page.entries.into_iter().filter(|entry| is_live(entry, at)).collect();
            let delete = |entry| delete_unless_newer(call, entry, began);
            let outcomes: Vec<_> =
                stream::iter(live).map(delete).buffered(CONCURRENT_KEYS).collect().await;
            deleted += outcomes.iter().filter(|outcome| matches!(outcome, Ok(true))).count();
            count_changed(outcomes)?;
        }
        Ok(())
    };
    let outcome = outcome.await;
    (deleted, outcome)
}

/// Spares a string that was set after the flush began, since the node can't always see that a client has left. Other values
/// may still contain older data, such as a counter's total.
async fn delete_unless_newer(
    call: Call<'_>,
    entry: ListEntry,
    began: WallTime,
) -> Result<bool, Failure> {
    let meanwhile = began.after(MAX_CLOCK_SKEW)..call.now().after(MAX_CLOCK_SKEW);
    if meanwhile.contains(&entry.outline.newest_stamp().wall())
        && !entry.key.bucket().is_strong()
        && !call.db.has_typed_value(&entry.key).await?
    {
        return Ok(false);
    }
    call.db.delete(entry.key, None).await?;
    Ok(true)
}
