//! The replicas of one shard: reading objects, minting and merging writes, listing keys (the paper, 4.4,
//! 4.5 and 6.1).
//!
//! Rules 1 to 7 hold here. A write is minted after its replica has read its own current state of the
//! object, under an actor id drawn since the node started. A state changes only by a write or a merge.
//! Until a state is on disk, it is read from the object buffer. Each replica belongs to a single shard, so
//! all work on one key is serial.

mod actors;
mod buckets;
mod buffer;
mod cache;
mod changes;
mod collecting;
mod commits;
mod copying;
mod dropped;
mod expiry;
mod inspection;
mod key_index;
mod limits;
mod listing;
mod lost;
mod marks;
mod member_index;
mod members;
mod merge;
mod purge;
mod quarantine;
mod read;
pub mod readable;
mod record;
mod rounds;
mod rows;
pub mod salvage;
mod scrub;
mod snapshot;
mod streaming;
mod strong;
mod trees;
mod write;

pub(crate) use actors::Actors;
pub(crate) use buffer::Buffer;
pub use changes::{ChangeLogs, LogSettings, change_log_rows};
pub use collecting::{Agreement, Candidates};
pub use commits::{CommitQueue, Waiter};
pub use copying::{CopyPage, read_ahead};
pub use expiry::ExpiryOutcome;
pub use inspection::InspectionStep;
pub use key_index::key_index_rows;
pub use limits::ReplicaLimits;
pub use marks::GcTask;
pub use merge::{Durability, MergeError};
pub use purge::PurgeStep;
pub use quarantine::{drop_lost_objects, mark_quarantined, quarantine_row};
pub use record::{decode_record, encode_record};
pub(crate) use rounds::MAX_BALLOT_LEAD;
pub use rounds::{RoundRecord, Rounds, decode_entry, entry_key};
pub use scrub::ScrubProgress;
pub use snapshot::{delete_snapshot, snapshot_rows};
pub use streaming::MAX_STREAM_OBJECTS;
pub use write::{MintError, MintedWrite, Stamps, Write};

pub use crate::object::StoreKey;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::encoded::{EncodedState, Manifest};
use crate::identity::ActorId;
use crate::lifecycle::Lifecycles;
use crate::object::{ObjectKey, ObjectState};
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::status::CacheCounts;
use crate::protocol::store::{Batch, Keyspace};
use crate::random::Random;
use crate::token::Partition;

use cache::{MAX_CACHED_STATE_BYTES, ObjectCache, Summary};
use changes::WriteCause;
use quarantine::Quarantine;
use scrub::Scrub;
use trees::{ObjectCounts, OldState, Trees};

/// The replicas of one shard.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Each partition has its own actor id.
    actors: Actors<Partition>,
    /// The newest state of every object that has an unsynced batch; none if the object was deleted.
    buffer: Buffer<(ObjectKey, Option<EncodedState>)>,
    cache: ObjectCache,
    /// The shard's newest stamp. Also used when minting into a hint.
    pub stamps: Stamps,
    /// The queue that orders all of the shard's write batches.
    pub commits: CommitQueue,
    limits: ReplicaLimits,
    trees: Trees,
    scrub: Scrub,
    lifecycles: Arc<Lifecycles>,
    key_indexes: key_index::KeyIndexes,
    member_indexes: member_index::MemberIndexes,
    marks: BTreeMap<(GcTask, Partition), marks::GcMarks>,
    quarantine: Quarantine,
    /// The partitions that have no other owner.
    sole_owned: BTreeSet<Partition>,
    /// The collection rounds of the shard's partitions (rule 13, collection).
    pub rounds: Rounds,
    unsynced_strong: strong::Unsynced,
    pub changes: ChangeLogs,
}

/// The state of an object after a write.
#[derive(Clone, Copy)]
struct NewState<'a> {
    encoded: &'a EncodedState,
    /// `None` if the state has a manifest and didn't need decoding.
    decoded: Option<&'a ObjectState>,
}

impl<'a> NewState<'a> {
    const fn new(encoded: &'a EncodedState, state: &'a ObjectState) -> Self {
        Self { encoded, decoded: Some(state) }
    }

    fn summary(self, key: &ObjectKey) -> Summary {
        let value_count = || self.decoded.map_or(0, ObjectState::count_distinct_values);
        let manifest = self.encoded.manifest().copied();
        Summary::new(
            self.encoded,
            manifest.unwrap_or_else(|| Manifest::new(key, self.encoded, value_count())),
        )
    }
}

/// An object can't be read locally, because it is damaged or the engine failed. It is not served, and reads
/// get an "unknown" response (rule 19, lost data).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

impl Unreadable {
    pub(crate) fn from_error(error: impl std::error::Error) -> Self {
        Self(error.to_string())
    }
}

impl Replica {
    /// Creates the replicas of a starting shard, with an object cache of `cache_bytes`. All actor ids will be
    /// new (rule 1).
    pub fn new(random: Random, cache_bytes: u64) -> Self {
        Self {
            actors: Actors::new(random),
            buffer: Buffer::default(),
            cache: ObjectCache::with_capacity(cache_bytes),
            stamps: Stamps::default(),
            commits: CommitQueue::default(),
            limits: ReplicaLimits::DEFAULT,
            trees: Trees::default(),
            scrub: Scrub::default(),
            lifecycles: Arc::default(),
            key_indexes: key_index::KeyIndexes::default(),
            member_indexes: member_index::MemberIndexes::with_capacity(cache_bytes),
            marks: BTreeMap::new(),
            quarantine: Quarantine::default(),
            sole_owned: BTreeSet::new(),
            rounds: Rounds::default(),
            unsynced_strong: strong::Unsynced::default(),
            changes: ChangeLogs::default(),
        }
    }

    /// The actor id under which this node mints in a partition; none if it has minted nothing yet.
    pub fn actor(&self, partition: Partition) -> Option<ActorId> {
        self.actors.get(&partition)
    }

    /// Writes the new state of an object, or deletes the object if `after` is `None`. The tree, the
    /// cache and the change log change in the same step.
    fn write_state(
        &mut self,
        key: &ObjectKey,
        before: &OldState,
        after: Option<NewState<'_>>,
        cause: WriteCause,
        out: &mut Effects,
    ) -> Ticket {
        let (store_key, mut batch) = (key.store_key(), Batch::new());
        let summary = after.map(|after| after.summary(key));
        let location = self.trees.locate(key);
        // A row of a dropped bucket only affects the Merkle tree.
        let is_dropped = self.lifecycles.is_dropped(key);
        let cause = if is_dropped { WriteCause::Maintenance } else { cause };
        if let Some((partition, leaf)) = location {
            self.invalidate_snapshot(partition, &mut batch);
            let old_counts = ObjectCounts::from_old_state(key, before);
            let new_counts = summary.map_or_else(ObjectCounts::default, |summary| {
                ObjectCounts::from_summary(key, &summary)
            });
            batch.freed_bytes =
                old_counts.map_or(0, |old_counts| old_counts.freed_bytes(new_counts));
            let bucket =
                if is_dropped { None } else { self.trees.buckets.get_or_assign(key.bucket()) };
            if let Some(tree) = self.trees.by_partition.get_mut(&partition) {
                tree.update(bucket, leaf, old_counts, new_counts);
            }
            if let Some(tree) = self.scrub.tree_covering(partition, store_key) {
                tree.update(bucket, leaf, old_counts, new_counts);
            }
        }
        let is_indexed = location.is_some() && !is_dropped && self.key_indexes.covers(key);
        let (partition, mut entry) = (location.map(|(partition, _)| partition), None);
        if let Some((NewState { encoded, decoded }, summary)) = after.zip(summary) {
            batch.put(
                Keyspace::Objects,
                store_key.as_bytes().clone(),
                encode_record(store_key, key, encoded),
            );
            let needs_state = encoded.as_bytes().len() > MAX_CACHED_STATE_BYTES
                || is_indexed
                || self.quarantine.contains(store_key)
                || self.changes.is_logged(key.bucket());
            let lazily_decoded = (needs_state && decoded.is_none())
                .then(|| encoded.decode().ok().map(Box::new))
                .flatten();
            let state = decoded.or(lazily_decoded.as_deref()).filter(|_| needs_state);
            self.cache.insert(store_key, encoded, summary.digest, summary.sum_and_count(), || {
                Some(state?.clone().outline())
            });
            if let Some(state) = state {
                if is_indexed {
                    let is_new = matches!(before, OldState::Absent | OldState::Unknown)
                        || self.quarantine.contains(store_key);
                    self.key_indexes.on_write(key, is_new, Some((encoded, state)), &mut batch);
                }
                self.quarantine.on_write(store_key, state);
                entry = self.changes.append(
                    (key, partition),
                    before,
                    Some((encoded, state)),
                    cause,
                    &mut batch,
                );
            }
        } else {
            batch.delete(Keyspace::Objects, store_key.as_bytes().clone());
            self.cache.remove(store_key);
            if is_indexed {
                self.key_indexes.on_write(key, false, None, &mut batch);
            }
            entry = self.changes.append((key, partition), before, None, cause, &mut batch);
        }
        if let Some(after) = after {
            self.mark_written(key, before, after);
        }
        if key.is_member() {
            self.member_indexes.on_write(key, before, after.map(|after| after.encoded));
        }
        let ticket = self.commits.write(batch, out);
        self.changes.on_written(ticket, entry);
        let after = after.map(|after| after.encoded.clone());
        self.buffer.insert(store_key.as_bytes().clone(), (key.clone(), after), ticket);
        ticket
    }

    /// Releases the buffered states of all batches up to `ticket`, which are now on disk. Returns their
    /// waiters.
    pub fn on_synced(&mut self, ticket: Ticket) -> Vec<Waiter> {
        self.buffer.release(ticket);
        self.key_indexes.synced = ticket;
        self.unsynced_strong.release(ticket);
        self.changes.on_synced(ticket);
        self.commits.on_synced(ticket)
    }

    /// Object cache statistics.
    pub fn cache_counts(&self) -> CacheCounts {
        self.cache.counts()
    }

    /// Number of buffered states that are not on disk yet.
    pub fn unsynced_count(&self) -> usize {
        self.buffer.len()
    }
}

#[cfg(test)]
mod tests;
