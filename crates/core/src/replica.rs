//! The replicas of one shard: reading objects, minting and merging writes, listing keys (the paper, 4.4,
//! 4.5 and 6.1).
//!
//! This module enforces safety rules 1 to 7. A replica reads its current state of an object before minting a
//! write, and mints under an actor id generated since startup. A state changes only through a write or a
//! merge. Until a state is on disk, it is read from the object buffer. Each replica belongs to a single
//! shard, so all work on one key is serial.
//!
//! [`Replica`] is composed of parts that each own their state. Its methods implement the operations that span
//! several parts, and `write_state` updates all of them on every write.
//!
//! ```text
//! operations   read, write (with commands), merge, strong, listing, garbage, damage, dropped, maintenance, warmups
//! parts        actors, buffer, cache, commits, trees (with buckets), scrub, quarantine (with lost), rounds,
//!              expiry and collecting (with marks), recent_deletes, key_index, member_index, changes
//! views        rows (with copying and streaming), members
//! ```

mod actors;
mod buckets;
mod buffer;
mod cache;
mod changes;
mod collecting;
mod commands;
mod commits;
mod copying;
mod damage;
mod dropped;
pub(crate) mod duty;
mod expiry;
mod garbage;
mod key_index;
mod limits;
mod listing;
mod lost;
mod maintenance;
mod marks;
mod member_index;
mod members;
mod merge;
mod quarantine;
mod read;
pub mod readable;
mod recent_deletes;
mod record;
mod rounds;
mod rows;
pub mod salvage;
mod scrub;
mod streaming;
mod strong;
mod summary;
mod trees;
mod warmups;
mod write;

pub(crate) use actors::Actors;
pub(crate) use buffer::Buffer;
pub use changes::{ChangeLogs, LogSettings, change_log_rows};
pub use collecting::Candidates;
pub(crate) use commands::{
    CommandWrite, CommandWrites, MintedCommands, MintedRow, OpenRow, RowStore,
};
pub use commits::{CommitQueue, Waiter};
pub use copying::{CopyPage, warm_copy};
pub use dropped::InspectionStep;
pub use expiry::ExpiryOutcome;
pub use garbage::{Agreement, Decision};
pub use key_index::key_index_rows;
pub use limits::ReplicaLimits;
pub use maintenance::PurgeStep;
pub use merge::{Durability, MergeError};
pub use quarantine::{drop_lost_objects, mark_quarantined, quarantine_row, quarantine_rows};
pub use record::{decode_record, encode_record};
pub(crate) use rounds::MAX_BALLOT_LEAD;
pub use rounds::{
    LINEAGE_SPAN, RoundRecord, Rounds, decode_entry, entry_key, may_have_collected, round_to_record,
};
pub(crate) use rows::Rows;
pub use scrub::{ScrubPage, ScrubProgress};
pub use streaming::MAX_STREAM_OBJECTS;
pub use summary::summarize;
pub use trees::snapshot::{delete_snapshot, snapshot_rows};
pub(crate) use warmups::{
    InMemory, cached_versions, in_memory, index_progress, warm_changes, warm_keys, warm_list,
    warm_members,
};
pub use warmups::{Need, warm_objects, warm_tokens};
pub(crate) use write::merge_seen;
pub use write::{MAX_SIBLING_BYTES, MintError, MintedWrite, Stamps, Write};

pub use crate::object::StoreKey;

use std::collections::BTreeSet;
use std::sync::Arc;

use self::cache::{MAX_CACHED_STATE_BYTES, ObjectCache, Summary};
use self::changes::{LoggedWrite, WriteCause};
use self::collecting::Collector;
use self::expiry::Expiry;
use self::key_index::KeyIndexes;
use self::member_index::MemberIndexes;
use self::members::Members;
use self::quarantine::Quarantine;
use self::read::OldState;
use self::recent_deletes::RecentDeletes;
use self::rows::ObjectBuffer;
use self::scrub::Scrub;
use self::summary::summarize_state;
use self::trees::{ObjectCounts, Trees};
use crate::collections::KeyHasher;
use crate::encoded::{EncodedState, Manifest};
use crate::identity::ActorId;
use crate::lifecycle::Lifecycles;
use crate::object::{BucketName, ObjectKey, ObjectState};
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::status::CacheCounts;
use crate::protocol::store::{Batch, Keyspace, LARGE_VALUE_BYTES, ReadStore};
use crate::protocol::stored::StorageUsage;
use crate::random::Random;
use crate::time::Now;
use crate::token::{Partition, PartitionCount};

/// The replicas of one shard.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Each partition has its own actor id.
    actors: Actors<Partition>,
    buffer: ObjectBuffer,
    cache: ObjectCache,
    /// The shard's newest stamp. Also used when minting into a hint.
    pub stamps: Stamps,
    /// The queue that orders all of the shard's write batches.
    pub commits: CommitQueue,
    limits: ReplicaLimits,
    /// The time of the current step.
    now: Now,
    pub(crate) trees: Trees,
    pub(crate) scrub: Scrub,
    lifecycles: Arc<Lifecycles>,
    pub(crate) key_indexes: KeyIndexes,
    member_indexes: MemberIndexes,
    pub(crate) expiry: Expiry,
    pub(crate) collector: Collector,
    recent_deletes: RecentDeletes,
    pub(crate) quarantine: Quarantine,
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
    /// Creates the replicas of a starting shard, whose object cache and indexes share `cache_bytes`. All actor ids will be
    /// new (rule 1).
    pub fn new(random: Random, cache_bytes: u64) -> Self {
        let hasher = KeyHasher::new(&random);
        let cache = ObjectCache::new(cache_bytes, hasher);
        Self {
            actors: Actors::new(random),
            buffer: Buffer::new(hasher),
            stamps: Stamps::default(),
            commits: CommitQueue::default(),
            limits: ReplicaLimits::DEFAULT,
            trees: Trees::default(),
            scrub: Scrub::default(),
            lifecycles: Arc::default(),
            key_indexes: KeyIndexes::default(),
            member_indexes: MemberIndexes::with_capacity(cache.max_lent_bytes()),
            cache,
            expiry: Expiry::default(),
            collector: Collector::default(),
            recent_deletes: RecentDeletes::default(),
            quarantine: Quarantine::default(),
            now: Now::default(),
            rounds: Rounds::default(),
            unsynced_strong: strong::Unsynced::new(hasher),
            changes: ChangeLogs::default(),
        }
    }

    pub(crate) const fn loaded_bytes(&self) -> usize {
        self.cache.loaded_bytes
    }

    /// The actor id under which this node mints in a partition; none if it has minted nothing yet.
    pub fn actor(&self, partition: Partition) -> Option<ActorId> {
        self.actors.get(&partition)
    }

    pub const fn limits(&self) -> &ReplicaLimits {
        &self.limits
    }

    pub const fn set_limits(&mut self, limits: ReplicaLimits) {
        self.limits = limits;
        self.trees.set_max_buckets(limits.counted_buckets);
    }

    /// Sets the time of the step that is starting.
    pub const fn set_time(&mut self, now: Now) {
        self.now = now;
    }

    /// The time of the current or last step.
    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    /// Sets the partitions that this node is a replica of.
    pub fn set_owned(&mut self, partitions: PartitionCount, owned: BTreeSet<Partition>) {
        self.scrub.set_owned(&owned);
        self.expiry.set_owned(partitions, &owned);
        self.collector.set_owned(partitions, &owned);
        self.quarantine.set_partitions(partitions);
        self.member_indexes.retain(|head| owned.contains(&partitions.partition_of(head.token())));
        self.key_indexes.set_owned(self.trees.owned(), &owned);
        self.trees.set_owned(partitions, owned);
    }

    /// The objects in the store, overlaid with the unsynced writes.
    pub(crate) const fn rows<'a>(&'a self, store: &'a dyn ReadStore) -> Rows<'a> {
        Rows::new(&self.buffer, &self.quarantine, store)
    }

    const fn members<'a>(&'a self, store: &'a dyn ReadStore) -> Members<'a> {
        Members::new(self.rows(store), &self.quarantine, &self.limits)
    }

    /// Whether a bucket is known to have no rows in a partition. False if the partition has damaged rows,
    /// because the usage counts omit them.
    pub fn is_bucket_empty(&self, partition: Partition, bucket: &BucketName) -> bool {
        self.trees.bucket_usage(partition, bucket) == Some(StorageUsage::default())
            && self.trees.merkle(partition).is_some()
            && self.quarantine.count(partition) == 0
    }

    /// Calls [`Rounds::advance`] with this replica's commit queue.
    #[inline]
    pub fn advance_round(&mut self, partition: Partition, round: CollectRound, out: &mut Effects) {
        self.rounds.advance(partition, round, &mut self.commits, out);
    }

    /// Writes an object's new state, or deletes the object if `after` is `None`. Updates the tree, the cache
    /// and the change log in the same step.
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
            self.trees.invalidate_snapshot(partition, &mut batch);
            let old_counts = ObjectCounts::from_old_state(key, before);
            let new_counts = summary.map_or_else(ObjectCounts::default, |summary| {
                ObjectCounts::from_summary(key, &summary)
            });
            batch.freed_bytes =
                old_counts.map_or(0, |old_counts| old_counts.freed_bytes(new_counts));
            let bucket = if is_dropped { None } else { self.trees.track_bucket(key.bucket()) };
            if let Some(tree) = self.trees.get_mut(partition) {
                tree.on_write(bucket, leaf, old_counts, new_counts, self.now.wall);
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
            if encoded.as_bytes().len() >= LARGE_VALUE_BYTES {
                batch.summary =
                    summarize_state(key, encoded, summary.digest, summary.values, decoded);
            }
            let needs_state = encoded.as_bytes().len() > MAX_CACHED_STATE_BYTES
                || is_indexed
                || self.quarantine.contains(store_key)
                || self.changes.is_watched(key.bucket());
            let lazily_decoded = (needs_state && decoded.is_none())
                .then(|| encoded.decode().ok().map(Box::new))
                .flatten();
            let state = decoded.or(lazily_decoded.as_deref()).filter(|_| needs_state);
            self.cache.insert(
                store_key,
                key.bucket(),
                encoded,
                summary.digest,
                summary.sum_and_count(),
                || Some(state?.clone().outline()),
            );
            if let Some(state) = state {
                if is_indexed {
                    let is_new = matches!(before, OldState::Absent | OldState::Unknown)
                        || self.quarantine.contains(store_key);
                    self.key_indexes.on_write(key, is_new, Some((encoded, state)), &mut batch);
                }
                self.quarantine.on_write(store_key, state);
                let write =
                    LoggedWrite { key, partition, before, after: Some((encoded, state)), cause };
                entry = self.changes.append(self.now, write, &mut batch);
            }
        } else {
            batch.delete(Keyspace::Objects, store_key.as_bytes().clone());
            self.cache.remove(store_key);
            if is_indexed {
                self.key_indexes.on_write(key, false, None, &mut batch);
            }
            let write = LoggedWrite { key, partition, before, after: None, cause };
            entry = self.changes.append(self.now, write, &mut batch);
        }
        if let Some(after) = after {
            self.mark_written(key, before, after, batch.summary.as_ref());
        }
        if key.is_member() {
            self.member_indexes.on_write(
                key,
                before,
                after.map(|after| after.encoded),
                self.now.instant,
            );
            self.cache.lend(self.member_indexes.bytes());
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
        self.key_indexes.on_synced(ticket);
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

    /// Panics if any internal bookkeeping is inconsistent. Too slow for production.
    pub(crate) fn check_invariants(&self) {
        self.commits.check_invariants();
        self.buffer.check_invariants(&self.commits);
        self.cache.check_invariants();
        self.trees.check_invariants();
        self.expiry.marks().check_invariants();
        self.collector.marks().check_invariants();
        self.key_indexes.check_invariants();
        self.member_indexes.check_invariants();
        self.unsynced_strong.check_invariants();
        self.changes.check_invariants();
    }
}

#[cfg(test)]
mod tests;
