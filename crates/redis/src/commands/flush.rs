//! Commands that delete all keys of a database. Keys written concurrently may or may not survive. The command
//! is cancelled if its client disconnects.

use std::ops::Range;

use futures_util::{FutureExt, StreamExt, stream};
use stator_core::access::Permission;
use stator_db::{BulkDelete, Scan};

use super::multi_key::count_changed;
use super::scan::is_live;
use crate::Arity::AtLeast;
use crate::call::{CONCURRENT_KEYS, Call, is_option};
use crate::database::{self, DATABASE_COUNT};
use crate::{Access, Command, CommandResult, Failure, KeySpec, Reply, RequiredPermissions};

pub(crate) const COMMANDS: &[Command] = &[
    Command::write("FLUSHDB", AtLeast(1), "Deletes all keys of the database", |call| {
        flush(call, call.client.database..call.client.database + 1).boxed()
    })
    .keys(KeySpec::None)
    .access(Access::Clears)
    .permissions(RequiredPermissions::Database(&[Permission::List, Permission::Delete])),
    Command::write("FLUSHALL", AtLeast(1), "Deletes all keys of all databases", |call| {
        flush(call, 0..DATABASE_COUNT).boxed()
    })
    .keys(KeySpec::None)
    .access(Access::Clears)
    .permissions(RequiredPermissions::AllDatabases(&[Permission::List, Permission::Delete])),
];

/// Keys requested from a partition at a time.
const PAGE_SIZE: u32 = 256;
/// The number of databases flushed concurrently.
const CONCURRENT_DATABASES: usize = 8;

/// `FLUSHDB` and `FLUSHALL [ASYNC | SYNC]`.
async fn flush(call: Call<'_>, databases: Range<u8>) -> CommandResult {
    let options = call.args_from(1);
    if options.len() > 1
        || !options.iter().all(|option| is_option(option, "ASYNC") || is_option(option, "SYNC"))
    {
        return Err(Failure::Syntax);
    }
    let deletion = BulkDelete::start(call.db);
    let flush_one = |database| flush_database(call, database, deletion);
    let mut results = stream::iter(databases).map(flush_one).buffered(CONCURRENT_DATABASES);
    let (mut deleted, mut first_failure) = (0, None);
    while let Some((count, outcome)) = results.next().await {
        deleted += count;
        first_failure = first_failure.or(outcome.err());
    }
    match first_failure {
        None => Ok(Reply::OK),
        Some(failure) if deleted == 0 => Err(failure),
        Some(failure) => Err(Failure::Indeterminate(format!(
            "{deleted} keys were deleted, and others not, because: {failure}"
        ))),
    }
}

/// Deletes all keys of a database. Returns the number deleted, even after an error.
async fn flush_database(
    call: Call<'_>,
    database: u8,
    deletion: BulkDelete,
) -> (usize, Result<(), Failure>) {
    let mut deleted = 0;
    let outcome = async {
        let view = call.db.node().view();
        let ring = view.ring.as_ref().ok_or_else(Failure::not_member)?;
        let bucket = database::bucket(database);
        let mut scan = Scan::new(ring, bucket, None);
        while !scan.is_done() {
            deletion.begin_page(call.db).await;
            let (page, now) = (scan.next_page(call.db, PAGE_SIZE).await?, call.now());
            let (entries, skipped): (Vec<_>, Vec<_>) =
                page.entries.into_iter().partition(|entry| is_live(entry, now));
            call.db.confirm_skipped(&skipped).await?;
            let delete = |entry| async move { Ok(deletion.delete(call.db, entry).await?) };
            let outcomes: Vec<_> =
                stream::iter(entries).map(delete).buffered(CONCURRENT_KEYS).collect().await;
            deleted += outcomes.iter().filter(|outcome| matches!(outcome, Ok(true))).count();
            count_changed(outcomes)?;
        }
        Ok(())
    };
    let outcome = outcome.await;
    (deleted, outcome)
}
