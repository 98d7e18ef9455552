//! The status that a shard reports. Operators, `stator verify` and the simulator's checkers all use it.

use std::collections::{BTreeMap, BTreeSet};

use crate::encoded::EncodedState;
use crate::identity::{ActorId, NodeId};
use crate::merkle::TreeSum;
use crate::object::BucketName;
use crate::protocol::collect::CollectRound;
use crate::protocol::stored::BucketPart;
use crate::staleness::WriteDelays;
use crate::time::{Instant, WallTime};
use crate::token::Partition;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardStatus {
    /// The replicas that this shard keeps.
    pub partitions: BTreeMap<Partition, PartitionStatus>,
    /// For each of these partitions, the other owners that may lack writes: those that can't be reached,
    /// and those that were away and have not been compared successfully with this node since.
    pub behind: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// The hints that this shard keeps, by the node that they are for.
    pub hints: BTreeMap<NodeId, HeldHints>,
    /// Whether the shard is still counting the hints that it had when it started. Until then, `hints` is
    /// incomplete.
    pub counting_hints: bool,
    /// Whether the shard may have hints that belong on other nodes, as after a change of the ring.
    pub misplaced_hints: bool,
    pub upkeep: BackgroundCounts,
    /// How many tombstones, stripped values and removed members wait for collection.
    pub garbage: u64,
    /// How much background work is allowed at present, in bytes per second (rule 20, background budget).
    pub budget: u64,
    /// Whether new values are refused because only the disk's reserve is left.
    pub disk_reserved: bool,
    /// How long the steps of this shard's puts took, as far as they were measured.
    pub writes: WriteDelays,
    pub cache: CacheCounts,
    /// This node's part of each bucket whose size is limited.
    pub stored: BTreeMap<BucketName, BucketPart>,
}

impl ShardStatus {
    /// Adds the status of another shard of the same node.
    pub fn absorb(&mut self, other: Self) {
        self.partitions.extend(other.partitions);
        self.behind.extend(other.behind);
        for (owner, held) in other.hints {
            self.hints.entry(owner).or_default().absorb(held);
        }
        self.counting_hints |= other.counting_hints;
        self.misplaced_hints |= other.misplaced_hints;
        self.upkeep.absorb(other.upkeep);
        self.garbage += other.garbage;
        self.budget += other.budget;
        self.disk_reserved |= other.disk_reserved;
        self.writes.absorb(&other.writes);
        self.cache.absorb(other.cache);
        for (bucket, part) in other.stored {
            let all = self.stored.entry(bucket).or_default();
            *all = all.plus(part);
        }
    }
}

/// One node's own copy of an object. No other node is asked, so that copies can be compared side by side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCopy {
    pub partition: Partition,
    /// Whether the node is a replica of the partition.
    pub is_replica: bool,
    /// Whether reads may use this copy (rule 19, lost data).
    pub is_readable: bool,
    /// The node's collection round for the partition.
    pub round: CollectRound,
    /// The whole state, or why it can't be read; none if the node has never seen the object.
    pub state: Result<Option<EncodedState>, String>,
    /// Hints for the object, by the node that they are for, or why they can't be read.
    pub hints: Result<BTreeMap<NodeId, EncodedState>, String>,
}

/// The status of a node: that of its shards, added up.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeStatus {
    pub shards: u8,
    /// How many shards have not answered. `whole` does not include them.
    pub silent_shards: u8,
    pub whole: ShardStatus,
}

impl NodeStatus {
    /// The status of a node with this many shards, from the answers of some or all of them.
    pub fn of(shards: u8, answered: impl IntoIterator<Item = ShardStatus>) -> Self {
        let mut node = Self { shards, silent_shards: shards, whole: ShardStatus::default() };
        for shard in answered {
            node.silent_shards = node.silent_shards.saturating_sub(1);
            node.whole.absorb(shard);
        }
        node
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionStatus {
    /// The root of the Merkle tree; none while the tree is being built.
    pub root: Option<TreeSum>,
    /// Whether the replica is readable. After the loss of a store, it is not until its data is restored
    /// (rule 19).
    pub is_readable: bool,
    /// The actor id under which the replica mints; none if it has minted nothing since the node started.
    pub actor: Option<ActorId>,
    /// How many objects are set aside as damaged, until peers' states replace them.
    pub quarantined: u32,
    /// The size of all states, as far as the tree knows them.
    pub bytes: u64,
    pub round: CollectRound,
    /// What the last scrub of the partition found.
    pub found: Found,
    /// When that scrub ended; none if there was none since the node started.
    pub scrubbed: Option<Instant>,
    /// When the replica was last known to be equal to the other owners' replicas.
    pub compared: Compared,
}

/// What a scrub has found for collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// How many objects consisted only of tombstones and expired values when they were read.
    pub tombstones: u64,
    /// When the oldest of them was written, by the wall clock of its coordinator. None if there are none,
    /// or if they were counted before the node restarted.
    pub oldest_tombstone: Option<WallTime>,
    /// The length of the longest version vector.
    pub longest_vector: u32,
}

/// When a replica was last known to be equal to those of the other owners. Of two owners, always the same
/// one begins their exchanges ([`crate::repair::exchange::begins`]), and only that one knows the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compared {
    /// The other owners begin all exchanges, or there are no other owners.
    #[default]
    ByOthers,
    /// An exchange with some owner has not yet succeeded since the node started.
    NotYet,
    /// Every owner has been compared. Of the last exchange with each of them, the oldest began then.
    Last(Instant),
}

/// The size of an object cache and its hits, since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    pub bytes: u64,
    /// How many requested objects were in the cache.
    pub hits: u64,
    /// How many objects had to be read from the store.
    pub misses: u64,
}

impl CacheCounts {
    /// Adds the counts of another shard.
    pub const fn absorb(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.hits += other.hits;
        self.misses += other.misses;
    }
}

/// The hints that are kept for one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeldHints {
    pub objects: u64,
    /// The size of all states.
    pub bytes: u64,
    /// When the oldest hint was stored, by this node's wall clock.
    pub oldest: Option<WallTime>,
}

impl HeldHints {
    pub(crate) fn absorb(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
    }
}

/// Background work since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackgroundCounts {
    /// Hints accepted.
    pub hints_stored: u64,
    /// Hints delivered, acknowledged and deleted.
    pub hints_delivered: u64,
    /// Hints refused because the space for hints was used up.
    pub hints_refused: u64,
    /// States sent to replicas that a read found to be behind.
    pub read_repairs: u64,
    /// Exchanges after which both replicas were equal.
    pub exchanges: u64,
    /// Exchanges that were aborted, because the peer was unreachable or not ready.
    pub exchanges_failed: u64,
    /// Objects that exchanges transferred in either direction.
    pub exchanged_objects: u64,
    /// Bytes of states that exchanges transferred.
    pub exchanged_bytes: u64,
    /// Objects found damaged.
    pub damaged: u64,
    /// Damaged objects that the states of peers have replaced.
    pub refilled_objects: u64,
    /// Scrubs that found a tree that did not match its objects.
    pub tree_drifts: u64,
    /// Tombstones dropped by collection.
    pub collected: u64,
    /// Version vectors pruned by collection.
    pub pruned: u64,
    /// Bytes read and sent in the background, as the budget counts them (rule 20).
    pub budgeted_bytes: u64,
    /// Encoded bytes of exchange messages sent, both questions and answers. The shell counts this and
    /// `repair_bytes_sent`, since only the shell encodes messages.
    pub exchange_bytes_sent: u64,
    /// Encoded bytes of states sent to replicas that lacked them, by exchanges, read repair and delivered
    /// hints.
    pub repair_bytes_sent: u64,
}

impl BackgroundCounts {
    fn absorb(&mut self, other: Self) {
        // Destructured, so that the compiler reports any new counter that is missing here.
        let Self {
            hints_stored,
            hints_delivered,
            hints_refused,
            read_repairs,
            exchanges,
            exchanges_failed,
            exchanged_objects,
            exchanged_bytes,
            damaged,
            refilled_objects,
            tree_drifts,
            collected,
            pruned,
            budgeted_bytes,
            exchange_bytes_sent,
            repair_bytes_sent,
        } = other;
        self.hints_stored += hints_stored;
        self.hints_delivered += hints_delivered;
        self.hints_refused += hints_refused;
        self.read_repairs += read_repairs;
        self.exchanges += exchanges;
        self.exchanges_failed += exchanges_failed;
        self.exchanged_objects += exchanged_objects;
        self.exchanged_bytes += exchanged_bytes;
        self.damaged += damaged;
        self.refilled_objects += refilled_objects;
        self.tree_drifts += tree_drifts;
        self.collected += collected;
        self.pruned += pruned;
        self.budgeted_bytes += budgeted_bytes;
        self.exchange_bytes_sent += exchange_bytes_sent;
        self.repair_bytes_sent += repair_bytes_sent;
    }
}

#[cfg(test)]
mod tests;
