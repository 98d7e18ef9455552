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
mod forgetting;
mod inspection;
mod key_index;
mod limits;
mod listing;
mod lost;
mod marks;
mod member_index;
mod members;
mod merge;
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
pub use copying::{CopiedPage, read_ahead};
pub use expiry::Expired;
pub use forgetting::Forgotten;
pub use inspection::Inspected;
pub use key_index::key_index_rows;
pub use limits::ReplicaLimits;
pub use marks::Chore;
pub use merge::{Durability, MergeError};
pub use quarantine::{drop_set_aside, mark_set_aside, quarantine_row};
pub use record::{decode_record, encode_record};
pub(crate) use rounds::PROMISED_AT_MOST;
pub use rounds::{Entry, Rounds, decode_entry, entry_key};
pub use scrub::Scrubbed;
pub use snapshot::{delete_snapshot, snapshot_rows};
pub use streaming::PAGE_OBJECTS;
pub use write::{MintError, Minted, Stamps, Write};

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

use cache::{ObjectCache, Summary, WHOLE_BYTES};
use changes::Cause;
use quarantine::Quarantine;
use scrub::Scrub;
use trees::{Before, Counts, Trees};

/// The replicas of one shard.
#[derive(Clone, Debug)]
pub struct Replica {
    /// Each partition has its own actor id.
    actors: Actors<Partition>,
    /// The newest state of every object that has an unsynced batch; none if the object was deleted.
    buffer: Buffer<(ObjectKey, Option<EncodedState>)>,
    cache: ObjectCache,
    /// The newest stamp of this shard, which a put into a hint also needs.
    pub stamps: Stamps,
    /// The shard's batches. All other writes of the shard go through the same order.
    pub commits: CommitQueue,
    limits: ReplicaLimits,
    trees: Trees,
    scrub: Scrub,
    lifecycles: Arc<Lifecycles>,
    key_indexes: key_index::KeyIndexes,
    member_indexes: member_index::MemberIndexes,
    marks: BTreeMap<(Chore, Partition), marks::Marks>,
    quarantine: Quarantine,
    /// The partitions that have no other owner.
    sole: BTreeSet<Partition>,
    /// The collection rounds of the shard's partitions (rule 13, collection).
    pub rounds: Rounds,
    unsynced_strong: strong::Unsynced,
    pub changes: ChangeLogs,
}

/// The state of an object after a write.
#[derive(Clone, Copy)]
struct After<'a> {
    encoded: &'a EncodedState,
    /// None if the state has a manifest, and nobody has had to decode it.
    decoded: Option<&'a ObjectState>,
}

impl<'a> After<'a> {
    const fn of(encoded: &'a EncodedState, state: &'a ObjectState) -> Self {
        Self { encoded, decoded: Some(state) }
    }

    fn summary(self, key: &ObjectKey) -> Summary {
        let values = || self.decoded.map_or(0, ObjectState::count_different_values);
        let manifest = self.encoded.manifest().copied();
        Summary::of(
            self.encoded,
            manifest.unwrap_or_else(|| Manifest::new(key, self.encoded, values())),
        )
    }
}

/// An object can't be read here, because its stored bytes are damaged or the engine failed. It is not
/// served, and readers get the answer "unknown" (rule 19, lost data).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

impl Unreadable {
    pub(crate) fn because(error: impl std::error::Error) -> Self {
        Self(error.to_string())
    }
}

impl Replica {
    /// The replicas of a shard that has just started. All actor ids will be new (rule 1). Objects are
    /// cached within `cache_bytes`.
    pub fn new(random: Random, cache_bytes: u64) -> Self {
        Self {
            actors: Actors::new(random),
            buffer: Buffer::default(),
            cache: ObjectCache::within(cache_bytes),
            stamps: Stamps::default(),
            commits: CommitQueue::default(),
            limits: ReplicaLimits::DEFAULT,
            trees: Trees::default(),
            scrub: Scrub::default(),
            lifecycles: Arc::default(),
            key_indexes: key_index::KeyIndexes::default(),
            member_indexes: member_index::MemberIndexes::within(cache_bytes),
            marks: BTreeMap::new(),
            quarantine: Quarantine::default(),
            sole: BTreeSet::new(),
            rounds: Rounds::default(),
            unsynced_strong: strong::Unsynced::default(),
            changes: ChangeLogs::default(),
        }
    }

    /// The actor id under which this node mints in a partition; none if it has minted nothing yet.
    pub fn actor(&self, partition: Partition) -> Option<ActorId> {
        self.actors.of(&partition)
    }

    /// Writes the new state of an object, or deletes the object if `after` is `None`. The tree, the
    /// cache and the change log change in the same step.
    fn write_state(
        &mut self,
        key: &ObjectKey,
        before: &Before,
        after: Option<After<'_>>,
        cause: Cause,
        out: &mut Effects,
    ) -> Ticket {
        let (at, mut batch) = (key.store_key(), Batch::new());
        let summary = after.map(|after| after.summary(key));
        let place = self.trees.place_of(key);
        // A row of a dropped bucket counts only for its tree.
        let is_dropped = self.lifecycles.is_dropped(key);
        let cause = if is_dropped { Cause::Upkeep } else { cause };
        if let Some((partition, leaf)) = place {
            self.unsave_tree(partition, &mut batch);
            let counted = Counts::before(key, before);
            let counts = summary.map_or_else(Counts::default, |it| Counts::summarised(key, &it));
            batch.freed = counted.map_or(0, |counted| counted.shrinks_to(counts));
            let bucket = if is_dropped { None } else { self.trees.buckets.number_of(key.bucket()) };
            if let Some(kept) = self.trees.kept.get_mut(&partition) {
                kept.changed((bucket, leaf), counted, counts);
            }
            if let Some(kept) = self.scrub.tree_with(partition, at) {
                kept.changed((bucket, leaf), counted, counts);
            }
        }
        let is_indexed = place.is_some() && !is_dropped && self.key_indexes.has(key);
        let (partition, mut entry) = (place.map(|(partition, _)| partition), None);
        if let Some((After { encoded, decoded }, summary)) = after.zip(summary) {
            batch.put(Keyspace::Objects, at.as_bytes().clone(), encode_record(at, key, encoded));
            let needs_state = encoded.as_bytes().len() > WHOLE_BYTES
                || is_indexed
                || self.quarantine.holds(at)
                || self.changes.is_logged(key.bucket());
            let late = (needs_state && decoded.is_none())
                .then(|| encoded.decode().ok().map(Box::new))
                .flatten();
            let state = decoded.or(late.as_deref()).filter(|_| needs_state);
            self.cache.insert(at, encoded, summary.known(), || Some(state?.clone().outline()));
            if let Some(state) = state {
                if is_indexed {
                    let is_new = matches!(before, Before::Nothing | Before::Unknown)
                        || self.quarantine.holds(at);
                    self.key_indexes.written((key, is_new), Some((encoded, state)), &mut batch);
                }
                self.quarantine.written(at, state);
                entry = self.changes.append(
                    (key, partition),
                    before,
                    Some((encoded, state)),
                    cause,
                    &mut batch,
                );
            }
        } else {
            batch.delete(Keyspace::Objects, at.as_bytes().clone());
            self.cache.remove(at);
            if is_indexed {
                self.key_indexes.written((key, false), None, &mut batch);
            }
            entry = self.changes.append((key, partition), before, None, cause, &mut batch);
        }
        if let Some(after) = after {
            self.mark_written(key, before, after);
        }
        if key.is_member() {
            self.member_indexes.written(key, before, after.map(|after| after.encoded));
        }
        let ticket = self.commits.write(batch, out);
        self.changes.written(ticket, entry);
        let after = after.map(|after| after.encoded.clone());
        self.buffer.insert(at.as_bytes().clone(), (key.clone(), after), ticket);
        ticket
    }

    /// Releases the buffered states of all batches up to `ticket`, which are now on disk. Returns their
    /// waiters.
    pub fn synced(&mut self, ticket: Ticket) -> Vec<Waiter> {
        self.buffer.release(ticket);
        self.key_indexes.synced = ticket;
        self.unsynced_strong.release(ticket);
        self.changes.synced(ticket);
        self.commits.synced(ticket)
    }

    /// The size and the hits of the object cache.
    pub fn cache_counts(&self) -> CacheCounts {
        self.cache.counts()
    }

    /// How many states are in memory because they are not on disk yet.
    pub fn unsynced(&self) -> usize {
        self.buffer.len()
    }
}

#[cfg(test)]
mod tests;
