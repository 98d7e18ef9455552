//! Salvages the readable part of a damaged store before a node starts on it (rule 19, lost data; the
//! trap "damaged blocks").
//!
//! The rule: *if anything of a partition is unreadable, the whole partition is lost*. Its other owners
//! refill it, as they do after the loss of a whole store: a readable state may be older than an
//! unreadable one, with versions minted or tombstones collected since. All other partitions are kept.
//! Hints are kept as far as they are readable, since each stands alone. Without the node's own records
//! nothing can be relied on, and the whole store is lost.
//!
//! ```text
//! DATA/store            the damaged store, until the copy is complete and on disk
//! DATA/store.salvage    the incomplete copy: the next start deletes it
//! DATA/store.salvaged   the complete copy: takes the place of a missing store/
//! DATA/store.aside-N-M  the damaged store afterwards; nothing of it is deleted
//! ```

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, Store, StoreError};
use stator_core::replica::{StoreKey, change_log_rows, readable, snapshot_rows};
use stator_core::token::{Partition, PartitionCount, Token};
use stator_store::{DiskSettings, acquit, copy_range, is_readable, open_on_disk};

use crate::error::StartError;
use crate::identity::{DataDir, Identity};

/// How often progress is logged.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// How often an unreadable range of hints is halved, to keep its readable part.
const HALVINGS: u32 = 12;

/// What was found in a store.
#[derive(Debug, Default)]
struct Findings {
    /// The key ranges of fully readable partitions.
    whole: Vec<KeyRange>,
    lost: Vec<Partition>,
    hints: Vec<KeyRange>,
    /// The number of unreadable ranges of hints.
    hints_lost: u32,
    records: Records,
}

/// How much of the node's own records is readable.
#[derive(Debug, Default, PartialEq, Eq)]
enum Records {
    #[default]
    Lost,
    /// These ranges; the others can be rebuilt.
    Some(Vec<KeyRange>),
    All,
}

impl Findings {
    fn is_whole(&self) -> bool {
        self.lost.is_empty() && self.hints_lost == 0 && self.records == Records::All
    }
}

/// Reads through a suspect store and returns one that the node can start on: the same store if nothing
/// is damaged, otherwise a copy of the readable part or an empty store.
pub(crate) fn salvage(
    store: Arc<dyn Store>,
    why: &str,
    settings: &DiskSettings,
    data: &DataDir,
    identity: &Identity,
) -> Result<Arc<dyn Store>, StartError> {
    tracing::warn!(%why, "the store may be damaged: the node reads all of it before it starts");
    let failed = |source| StartError::Salvage { store: data.store(), source };
    let found = look_through(&*store, partitions(identity)).map_err(failed)?;
    if found.is_whole() {
        acquit(&data.store()).map_err(|error| failed(StoreError::Engine(error.to_string())))?;
        tracing::info!("the whole store can be read: it is used as it is");
        return Ok(store);
    }
    if found.records == Records::Lost {
        drop(store);
        let aside = data.set_store_aside(identity.store_boot)?;
        tracing::error!(
            aside = %aside.display(),
            "the node's own records can't be read: the store was set aside, not deleted; the node \
             starts with an empty one, which the other replicas refill"
        );
        return Ok(open_on_disk(&data.store(), settings)?.store);
    }
    copy_beside(&*store, &found, settings, data, identity)?;
    drop(store);
    let aside = data.finish_salvage(identity.store_boot)?;
    tracing::error!(
        aside = %aside.display(), lost = found.lost.len(), kept = found.whole.len(),
        hints_lost = found.hints_lost > 0,
        "the store is damaged: its readable part was copied to a new one, and the other replicas \
         refill the partitions that could not be read. The damaged store was set aside: delete it \
         once the node counts in reads again, and check the disk"
    );
    Ok(open_on_disk(&data.store(), settings)?.store)
}

/// Copies the readable part of a store to a new one, which is on disk afterwards. If that fails, the copy is
/// deleted: on a disk that it has filled, no later start would get far enough to do so.
fn copy_beside(
    store: &dyn Store,
    found: &Findings,
    settings: &DiskSettings,
    data: &DataDir,
    identity: &Identity,
) -> Result<(), StartError> {
    let failed = |source| StartError::Salvage { store: data.store(), source };
    let place = data.begin_salvage()?;
    let copied = open_on_disk(&place, settings).map_err(StartError::from).and_then(|copy| {
        copy_over(store, &*copy.store, found)
            .and_then(|()| mark_lost(&*copy.store, owned(&found.lost, identity)))
            .map_err(failed)
    });
    if copied.is_err()
        && let Err(error) = data.give_up_salvage()
    {
        tracing::warn!(%error, "the incomplete copy of the store is left behind");
    }
    copied
}

/// The partitions that this node is a replica of: only those can be refilled.
fn owned<'a>(
    partitions: &'a [Partition],
    identity: &'a Identity,
) -> impl Iterator<Item = Partition> + 'a {
    let facts = identity.cluster.as_ref().map(|(_, facts)| facts);
    let ring = facts.and_then(|facts| facts.ring.as_ref());
    let left = facts.and_then(|facts| facts.change_under_way()).map(|(_, left)| left);
    let owns = move |partition: &Partition| {
        let mut rings = ring.into_iter().chain(left);
        rings.any(|ring| ring.owns(identity.node, *partition))
    };
    partitions.iter().copied().filter(owns)
}

/// The number of partitions of the ring. A node that knows no ring has stored no objects.
fn partitions(identity: &Identity) -> Option<PartitionCount> {
    let (_, facts) = identity.cluster.as_ref()?;
    Some(facts.ring.as_ref()?.partitions)
}

fn look_through(
    store: &dyn Store,
    partitions: Option<PartitionCount>,
) -> Result<Findings, StoreError> {
    let mut found = Findings { records: readable_records(store)?, ..Findings::default() };
    let Some(partitions) = partitions else { return Ok(found) };
    let mut told = Instant::now();
    for partition in partitions.all() {
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            tracing::info!(?partition, of = partitions.get(), "checking the store");
        }
        let (first, last) = partitions.range_of(partition);
        let objects = StoreKey::range(first, last);
        if is_readable(store, Keyspace::Objects, &objects)? {
            found.whole.push(objects);
        } else {
            found.lost.push(partition);
        }
        look_through_hints(store, (first, last), HALVINGS, &mut found)?;
    }
    Ok(found)
}

fn look_through_hints(
    store: &dyn Store,
    (first, last): (Token, Token),
    halvings: u32,
    found: &mut Findings,
) -> Result<(), StoreError> {
    let range = StoreKey::range(first, last);
    if is_readable(store, Keyspace::Hints, &range)? {
        found.hints.push(range);
        return Ok(());
    }
    if halvings == 0 {
        found.hints_lost += 1;
        return Ok(());
    }
    let middle = Token::new(first.get() + (last.get() - first.get()) / 2);
    let above = Token::new(middle.get() + 1);
    look_through_hints(store, (first, middle), halvings - 1, found)?;
    look_through_hints(store, (above, last), halvings - 1, found)
}

/// The node's own records by their first byte. Saved Merkle trees and change logs may be lost; if any
/// other record is unreadable, all are considered lost.
fn readable_records(store: &dyn Store) -> Result<Records, StoreError> {
    if is_readable(store, Keyspace::Meta, &everything())? {
        return Ok(Records::All);
    }
    let mut readable = Vec::new();
    let dispensable = [snapshot_rows(), change_log_rows()];
    for first in 0..=u8::MAX {
        let range = KeyRange { from: vec![first].into(), to: vec![first].into() };
        if is_readable(store, Keyspace::Meta, &range)? {
            readable.push(range);
        } else if !dispensable.iter().any(|rows| rows.from.starts_with(&range.from)) {
            return Ok(Records::Lost);
        }
    }
    Ok(Records::Some(readable))
}

fn everything() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

fn copy_over(store: &dyn Store, copy: &dyn Store, found: &Findings) -> Result<(), StoreError> {
    let records = match &found.records {
        Records::Some(ranges) => ranges,
        Records::All | Records::Lost => &vec![everything()],
    };
    for range in records {
        copy_range(store, copy, Keyspace::Meta, range)?;
    }
    // A reader notices a missing change log, but not a missing entry.
    copy.drop_range(Keyspace::Meta, &change_log_rows())?;
    for range in &found.hints {
        copy_range(store, copy, Keyspace::Hints, range)?;
    }
    let mut told = Instant::now();
    for (done, range) in found.whole.iter().enumerate() {
        if told.elapsed() >= TELL_EVERY {
            told = Instant::now();
            tracing::info!(partitions = done, of = found.whole.len(), "copying the store");
        }
        copy_range(store, copy, Keyspace::Objects, range)?;
    }
    Ok(())
}

/// Marks the lost partitions in the copy, and makes the whole copy durable.
fn mark_lost(copy: &dyn Store, lost: impl Iterator<Item = Partition>) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    readable::mark_partitions_lost(&mut batch, lost);
    copy.write(&[batch])?;
    copy.sync()
}

#[cfg(test)]
mod tests;
