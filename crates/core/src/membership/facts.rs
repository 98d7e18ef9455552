//! The facts spread by gossip. They are grow-only and can be merged in any order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::access::Access;
use crate::bucket::BucketFact;
use crate::feature::DataFormat;
use crate::identity::{BootNonce, BootNumber, NodeId};
use crate::lifecycle::{ConversionFact, Converting, Databases, DropTimes, Generations, Lifecycles};
use crate::object::{BucketName, Generation};
use crate::ring::transfer::{MoveReport, hash_nodes};
use crate::ring::{Ring, RingVersion, ShardCounts};
use crate::ring::{StageSlot, StagedChange};
use crate::time::Stamp;

/// The addresses of a node, as `host:port`, for other nodes and clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Addresses {
    pub peer: String,
    pub http: String,
    /// The Redis protocol address. Empty if the node doesn't serve that protocol.
    pub resp: String,
}

/// The version of a [`NodeFact`]. The highest version wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FactVersion {
    /// The boot in which the node published the fact.
    pub boot: BootNumber,
    /// Counts the versions within that boot.
    pub sequence: u64,
}

/// The state that a node publishes about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFact {
    pub version: FactVersion,
    /// Distinguishes two processes that run on copies of one identity (rule 19, lost data).
    pub nonce: BootNonce,
    pub name: String,
    /// The zone from the node's configuration, or empty if that names none. For a member, the ring's entry takes precedence.
    pub zone: String,
    /// The region from the node's configuration, if it has one.
    pub region: Option<String>,
    pub addresses: Addresses,
    /// The node's shard count, used for planning. 0 if its release doesn't report it.
    pub shards: u8,
    /// The newest ring that the node knows.
    pub ring: RingVersion,
    /// How many votes the node has cast on ring changes. Peers use it to detect a rollback (rule 19).
    pub votes: u64,
    /// The node's progress in a ring change that moves partitions (rule 17).
    pub progress: MoveReport,
    /// The node's progress in making Redis databases strong (rule 28).
    pub conversion: ConversionFact,
    /// The format number on the node's disk. It never decreases (rule 29).
    pub format: DataFormat,
}

/// The staged change for one node and slot. The latest stamp wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedFact {
    /// When and by which node this was staged or discarded.
    pub at: (Stamp, NodeId),
    /// The change; `None` if it was discarded.
    pub change: Option<StagedChange>,
}

/// Facts about the change that led to the newest ring (rule 17).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeFacts {
    /// The ring before the newest one; `None` if it is unknown.
    pub previous: Option<Arc<Ring>>,
    /// The newest ring whose moves are all known to be settled.
    pub settled: RingVersion,
    /// The newest ring whose change was halted, until that ring or a later one is settled.
    pub halted: RingVersion,
    /// Members that an operator has declared dead. No move waits for them.
    pub dead: BTreeSet<NodeId>,
    /// The newest ring under which buckets were restored, imported or emptied in bulk (rule 33).
    pub restored: RingVersion,
}

impl ChangeFacts {
    pub fn digest(&self) -> ChangeDigest {
        let previous = self.previous.as_ref().map(|ring| ring.version);
        ChangeDigest {
            previous,
            settled: self.settled,
            halted: self.halted,
            dead: hash_nodes(&self.dead),
            restored: self.restored,
        }
    }

    /// Merges another node's facts, except for `previous`. Returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = (self.settled, self.halted, self.dead.len(), self.restored);
        self.settled = self.settled.max(other.settled);
        let halted = self.halted.max(other.halted);
        self.halted = if halted > self.settled { halted } else { RingVersion::NONE };
        self.dead.extend(&other.dead);
        self.restored = self.restored.max(other.restored);
        before != (self.settled, self.halted, self.dead.len(), self.restored)
    }
}

/// A summary of a node's [`ChangeFacts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangeDigest {
    /// The version of the ring before the newest one, if that is known.
    pub previous: Option<RingVersion>,
    /// The newest ring that is known to be settled.
    pub settled: RingVersion,
    /// See [`ChangeFacts::halted`].
    pub halted: RingVersion,
    /// A hash of the nodes that were declared dead.
    pub dead: u64,
    /// See [`ChangeFacts::restored`].
    pub restored: RingVersion,
}

pub fn finalize_u64(hasher: &blake3::Hasher) -> u64 {
    let mut bits = [0; 8];
    hasher.finalize_xof().fill(&mut bits);
    u64::from_be_bytes(bits)
}

/// A full or partial set of gossiped facts.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Facts {
    pub ring: Option<Arc<Ring>>,
    /// The change that led to the newest ring.
    pub change: ChangeFacts,
    /// Each node's own published state.
    pub nodes: BTreeMap<NodeId, NodeFact>,
    pub staged: BTreeMap<(NodeId, StageSlot), StagedFact>,
    pub buckets: BTreeMap<BucketName, BucketFact>,
    /// The generation of each entry in `buckets`. The two are always sent together (rule 27).
    pub generations: Generations,
    /// Sent together with `generations`.
    pub drop_times: DropTimes,
    /// Redis databases that were made strong after the cluster was founded (safety rule 28).
    pub strong_databases: Databases,
    /// Empty, unless it belongs to the newest ring.
    pub converting: Converting,
    pub access: Access,
    /// Whether typed objects may exist, in which case every member must support them (rule 24).
    pub uses_types: bool,
}

impl Facts {
    pub fn generation(&self, bucket: &BucketName) -> Generation {
        self.generations.get(bucket).copied().unwrap_or_default()
    }

    /// The format number that a node has reported.
    pub fn format_of(&self, node: NodeId) -> DataFormat {
        self.nodes.get(&node).map_or(DataFormat::FIRST, |fact| fact.format)
    }

    /// The newest format that all members have reported, apart from those that were declared dead.
    pub fn common_format(&self) -> DataFormat {
        let members = self.ring.iter().flat_map(|ring| ring.members.keys());
        let alive = members.filter(|node| !self.change.dead.contains(node));
        alive.map(|&node| self.format_of(node)).min().unwrap_or(DataFormat::FIRST)
    }

    /// The value of [`ChangeFacts::restored`] for a restore that begins now. Only nodes of the fourth format hand
    /// anything over, so there is nothing to record before it.
    pub fn restore_version(&self) -> RingVersion {
        match &self.ring {
            Some(ring) if self.common_format() >= DataFormat::FOURTH => {
                ring.restore_version(&self.change.dead)
            }
            _ => RingVersion::NONE,
        }
    }

    pub fn shard_counts(&self) -> ShardCounts {
        self.nodes.iter().map(|(&node, fact)| (node, fact.shards)).collect()
    }

    pub fn lifecycles(&self) -> Lifecycles {
        let conversions = self
            .nodes
            .values()
            .filter_map(|fact| fact.conversion.leading)
            .chain(self.converting.conversions())
            .collect();
        Lifecycles {
            generations: self.generations.clone(),
            drop_times: self.drop_times.clone(),
            strong_databases: self.strong_databases,
            conversions,
        }
    }

    /// Returns facts with only `buckets` and their current generations.
    pub fn for_buckets(&self, buckets: BTreeMap<BucketName, BucketFact>) -> Self {
        let generations =
            buckets.keys().filter_map(|name| Some((name.clone(), *self.generations.get(name)?)));
        let drop_times =
            buckets.keys().filter_map(|name| Some((name.clone(), *self.drop_times.get(name)?)));
        let (generations, drop_times) = (generations.collect(), drop_times.collect());
        Self { buckets, generations, drop_times, ..Self::default() }
    }

    /// Whether the change in progress removes `node` from the ring. The node keeps participating until the
    /// change settles.
    pub fn is_leaving(&self, node: NodeId) -> bool {
        let Some((ring, previous)) = self.active_change() else { return false };
        previous.members.contains_key(&node) && !ring.members.contains_key(&node)
    }

    /// Whether the last change removed `node` without declaring it dead. The node owns nothing but still
    /// coordinates requests, so its peers must be able to reach it.
    pub fn has_just_left(&self, node: NodeId) -> bool {
        let (Some(ring), Some(previous)) = (&self.ring, &self.change.previous) else {
            return false;
        };
        previous.members.contains_key(&node)
            && !ring.members.contains_key(&node)
            && !ring.dead.contains(&node)
            && !self.change.dead.contains(&node)
    }

    /// The newest ring and the one before it, unless the change is known to be settled.
    pub fn active_change(&self) -> Option<(&Arc<Ring>, &Arc<Ring>)> {
        let (ring, previous) = (self.ring.as_ref()?, self.change.previous.as_ref()?);
        (!self.is_settled(ring.version)).then_some((ring, previous))
    }

    /// Whether all moves of a ring are known to be settled. A later ring is no proof, since it may cancel them.
    pub fn is_settled(&self, version: RingVersion) -> bool {
        self.change.settled >= version
    }

    /// The nodes that were removed as dead or have been declared dead since. Moves don't wait for them.
    pub fn dead(&self) -> BTreeSet<NodeId> {
        let removed_as_dead = self.ring.iter().flat_map(|ring| &ring.dead);
        self.change.dead.iter().chain(removed_as_dead).copied().collect()
    }
}

/// A summary of a node's facts, sent to start a gossip exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FactsDigest {
    /// The node's newest ring; `None` if it knows none.
    pub ring: Option<RingVersion>,
    /// A summary of the change that led to that ring.
    pub change: ChangeDigest,
    /// The version of each known [`NodeFact`].
    pub nodes: BTreeMap<NodeId, FactVersion>,
    /// A hash of all staged changes. If it differs, all of them are sent.
    pub staged: u64,
    /// A hash of the facts about all buckets. If it differs, all of them are sent.
    pub buckets: u64,
    /// A hash of all users and limits. If it differs, all of them are sent.
    pub access: u64,
    pub uses_types: bool,
}
