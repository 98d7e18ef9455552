//! The status that a shard reports. Operators, `stator verify` and the simulator's checkers all use it.

use std::collections::{BTreeMap, BTreeSet};

use crate::encoded::EncodedState;
use crate::identity::{ActorId, NodeId};
use crate::merkle::TreeSum;
use crate::object::BucketName;
use crate::protocol::collect::CollectRound;
use crate::protocol::stored::BucketPart;
use crate::ring::RegionId;
use crate::staleness::WriteDelays;
use crate::time::{Instant, WallTime};
use crate::token::Partition;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardStatus {
    /// The replicas that this shard keeps.
    pub partitions: BTreeMap<Partition, PartitionStatus>,
    /// For each partition, the other owners that may be missing writes: those that are unreachable, or have
    /// not completed an exchange with this node since they returned.
    pub lagging_owners: BTreeMap<Partition, BTreeSet<NodeId>>,
    /// For each peer in this region, the time of the oldest write that it may lack: one in a hint, one with a single copy,
    /// or any since the peer has stopped answering.
    pub behind_since: BTreeMap<NodeId, Instant>,
    /// The partitions that all owners had lost, until an operator acknowledges that (rule 19, lost data).
    pub lost_partitions: BTreeSet<Partition>,
    /// The replication to each other region.
    pub regions: BTreeMap<RegionId, RegionStatus>,
    /// The hints stored on this shard, by owner.
    pub hints: BTreeMap<NodeId, HintStats>,
    /// Whether the shard is still counting the hints that it found at startup. While this is set, `hints` is
    /// incomplete.
    pub counting_hints: bool,
    /// Whether the shard may hold hints that belong on other nodes, for example after a ring change.
    pub misplaced_hints: bool,
    pub background: BackgroundCounts,
    /// Number of tombstones, stripped values and removed members awaiting collection.
    pub garbage: u64,
    /// The current rate limit for background work, in bytes per second (rule 20, background budget).
    pub budget: u64,
    /// Whether new values are refused because the disk is down to its reserve.
    pub disk_reserved: bool,
    /// Sampled stage latencies of this shard's puts.
    pub writes: WriteDelays,
    pub cache: CacheCounts,
    /// This node's usage of each bucket that has a size limit.
    pub stored: BTreeMap<BucketName, BucketPart>,
}

impl ShardStatus {
    pub(crate) fn record_behind(&mut self, peer: NodeId, since: Instant) {
        let oldest = self.behind_since.entry(peer).or_insert(since);
        *oldest = since.min(*oldest);
    }

    /// Adds the status of another shard of the same node.
    pub fn merge(&mut self, other: Self) {
        self.partitions.extend(other.partitions);
        self.lagging_owners.extend(other.lagging_owners);
        for (peer, since) in other.behind_since {
            self.record_behind(peer, since);
        }
        self.lost_partitions.extend(other.lost_partitions);
        for (region, status) in other.regions {
            self.regions.entry(region).or_default().merge(status);
        }
        for (owner, stats) in other.hints {
            self.hints.entry(owner).or_default().merge(stats);
        }
        self.counting_hints |= other.counting_hints;
        self.misplaced_hints |= other.misplaced_hints;
        self.background.merge(other.background);
        self.garbage += other.garbage;
        self.budget += other.budget;
        self.disk_reserved |= other.disk_reserved;
        self.writes.merge(&other.writes);
        self.cache.merge(other.cache);
        for (bucket, part) in other.stored {
            let total = self.stored.entry(bucket).or_default();
            *total = total.plus(part);
        }
    }
}

/// The part of the status that the history samples each second. Unlike the rest, it takes no pass over the partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    pub background: BackgroundCounts,
    /// The number of hints, by owner.
    pub hints: BTreeMap<NodeId, u64>,
    /// Whether any partition doesn't count in reads yet.
    pub is_filling: bool,
}

impl Activity {
    /// Adds the activity of another shard of the same node.
    pub fn merge(&mut self, other: Self) {
        self.background.merge(other.background);
        for (owner, count) in other.hints {
            *self.hints.entry(owner).or_default() += count;
        }
        self.is_filling |= other.is_filling;
    }
}

/// How far another region is behind this node (rule 32).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegionStatus {
    /// The copies of writes that did not reach the region directly, and were left to exchanges.
    pub undelivered: u64,
    /// When the stalest pair of replicas that this node compares was last in sync. `None` if it compares none.
    pub compared_at: Option<Instant>,
    /// When this node took the oldest write that a primary there may lack.
    pub behind_since: Option<Instant>,
}

impl RegionStatus {
    pub fn merge(&mut self, other: Self) {
        self.undelivered += other.undelivered;
        self.compared_at = self.compared_at.into_iter().chain(other.compared_at).min();
        self.behind_since = self.behind_since.into_iter().chain(other.behind_since).min();
    }
}

/// One node's local copy of an object, read without contacting peers so that copies can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnCopy {
    pub partition: Partition,
    /// Whether the node is a replica of the partition.
    pub is_replica: bool,
    /// Whether reads may use this copy (rule 19, lost data).
    pub is_readable: bool,
    /// The node's collection round for the partition.
    pub round: CollectRound,
    /// The full state, or the read error; `None` if the node has never seen the object.
    pub state: Result<Option<EncodedState>, String>,
    /// Hints for the object by owner, or the read error.
    pub hints: Result<BTreeMap<NodeId, EncodedState>, String>,
}

/// The aggregated status of a node's shards.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NodeStatus {
    pub shards: u8,
    /// Number of shards that did not respond. They are not included in `total`.
    pub silent_shards: u8,
    pub total: ShardStatus,
}

impl NodeStatus {
    /// Aggregates the statuses reported by some or all of a node's `shards`.
    pub fn from_shards(shards: u8, statuses: impl IntoIterator<Item = ShardStatus>) -> Self {
        let mut node = Self { shards, silent_shards: shards, total: ShardStatus::default() };
        for shard in statuses {
            node.silent_shards = node.silent_shards.saturating_sub(1);
            node.total.merge(shard);
        }
        node
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionStatus {
    /// The root of the Merkle tree; none while the tree is being built.
    pub root: Option<TreeSum>,
    /// False while the replica is being refilled after losing its store (safety rule 19).
    pub is_readable: bool,
    /// The actor id under which the replica mints; none if it has minted nothing since the node started.
    pub actor: Option<ActorId>,
    /// Number of damaged objects awaiting replacement from peers.
    pub quarantined: u32,
    /// Total size of the states tracked by the tree.
    pub bytes: u64,
    pub round: CollectRound,
    /// Statistics from the partition's last scrub.
    pub scrub_stats: ScrubStats,
    /// When the last scrub ended; `None` if there has been none since startup.
    pub scrubbed_at: Option<Instant>,
    /// When the replica was last known to be equal to the other owners' replicas.
    pub last_comparison: LastComparison,
}

/// Garbage statistics, which a scrub gathers and writes keep up to date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// The number of rows without a value.
    pub tombstones: u64,
    /// The write time of the oldest tombstone, or the time of a round that has dropped some since the last scrub. `None` if
    /// there are no tombstones, or if they were counted before the node restarted.
    pub oldest_tombstone: Option<WallTime>,
    /// The length of the longest version vector.
    pub longest_vector: u32,
}

/// When a replica was last known to match the other owners. Each pair of owners has a fixed initiator for
/// exchanges ([`crate::repair::exchange::is_initiator`]), and only the initiator learns the result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LastComparison {
    /// The other owners initiate all exchanges, or there are no other owners.
    #[default]
    ByPeers,
    /// At least one owner has not been compared successfully since the node started.
    Pending,
    /// Every owner has been compared. Holds the start time of the last exchange with the least recently
    /// compared owner.
    At(Instant),
}

/// Object cache size, and hit counts since startup.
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
    pub const fn merge(&mut self, other: Self) {
        self.bytes += other.bytes;
        self.hits += other.hits;
        self.misses += other.misses;
    }
}

/// Statistics of the hints stored for one owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HintStats {
    pub objects: u64,
    /// The size of all states.
    pub bytes: u64,
    /// The local wall-clock time at which the oldest hint was stored.
    pub oldest: Option<WallTime>,
}

impl HintStats {
    pub(crate) fn merge(&mut self, other: Self) {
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
    /// Damaged objects healed from peers.
    pub refilled_objects: u64,
    /// Scrubs that found a tree that did not match its objects.
    pub tree_drifts: u64,
    /// Tombstones dropped by collection.
    pub collected: u64,
    /// Version vectors pruned by collection.
    pub pruned: u64,
    /// Background bytes read and sent, as charged to the budget (safety rule 20).
    pub budgeted_bytes: u64,
    /// Encoded bytes of exchange requests and responses sent. The shell counts this and `repair_bytes_sent`,
    /// since only the shell encodes messages.
    pub exchange_bytes_sent: u64,
    /// Encoded bytes of the states sent to stale replicas by exchanges, read repair and hint delivery.
    pub repair_bytes_sent: u64,
}

impl BackgroundCounts {
    fn merge(&mut self, other: Self) {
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
