//! Commands that delete all keys of a database. Others may write meanwhile, and such keys may or may not stay.
//! The connection drops such a command when its client leaves.

use std::ops::Range;

use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Right;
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
    .rights(Rights::Database(&[Right::List, Right::Delete])),
    Command::write("FLUSHALL", AtLeast(1), "Deletes all keys of all databases", |call| {
        flush(call, 0..DATABASES).boxed()
    })
    .keys(Keys::None)
    .access(Access::Clears)
    .rights(Rights::AllDatabases(&[Right::List, Right::Delete])),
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
    let empty = |database| empty(call, database);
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
async fn empty(call: Call<'_>, database: u8) -> (usize, Result<(), Failure>) {
    let mut deleted = 0;
    let outcome = async {
        let view = call.db.node().view();
        let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
        let mut scan = Scan::new(ring, database::bucket(database), None);
        while !scan.is_done() {
            let (page, at) = (scan.page(call.db, PAGE).await?, call.now());
            let live = page.entries.into_iter().filter(|entry| is_live(entry, at));
            let keys: Vec<_> = live.map(|entry| entry.key).collect();
            let delete = |key| async move { Ok(call.db.delete(key, None).await.map(|_| true)?) };
            let outcomes: Vec<_> =
                stream::iter(keys).map(delete).buffered(CONCURRENT_KEYS).collect().await;
            deleted += outcomes.iter().filter(|outcome| outcome.is_ok()).count();
            count_changed(outcomes)?;
        }
        Ok(())
    };
    let outcome = outcome.await;
    (deleted, outcome)
}
