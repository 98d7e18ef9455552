//! A shard's view of the cluster: an immutable snapshot, which membership publishes whenever something in
//! it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::access::Access;
use crate::bucket::{BucketFact, BucketProperties};
use crate::identity::NodeId;
use crate::lifecycle::Lifecycles;
use crate::object::BucketName;
use crate::ring::transfer::{Epoch, MoveLevel, Placement, Transition};
use crate::ring::{Member, Ring, RingVersion};
use crate::time::{ClockOrigin, ClusterClock, EXPIRY_GRACE, MAX_CLOCK_SKEW, Now, WallTime};
use crate::token::Partition;

/// How the failure detector rates a peer that may have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suspicion {
    /// A request has recently waited for the peer in vain. The peer is asked only if there are too few
    /// healthy ones.
    Doubted,
    /// The peer has sent or received nothing for much longer than usual. It is considered down.
    Down,
}

/// The cluster as one node sees it at one moment.
#[derive(Clone, Debug)]
pub struct View {
    pub me: NodeId,
    /// The newest ring that the node knows; none until it has founded or joined a cluster.
    pub ring: Option<Arc<Ring>>,
    /// Peers that may have failed. This decides which nodes are asked, never which ones own data (rule 18,
    /// failure detection).
    pub suspected: Arc<BTreeMap<NodeId, Suspicion>>,
    /// All buckets that were created.
    pub buckets: Arc<BTreeMap<BucketName, BucketFact>>,
    pub lifecycles: Arc<Lifecycles>,
    pub access: Arc<Access>,
    /// The change that led to this ring, if any partition moves or has moved with it (rule 17).
    pub transition: Option<Arc<Transition>>,
    /// Nodes that an operator declared dead. No move waits for them, and nothing is accepted from them.
    pub dead: Arc<BTreeSet<NodeId>>,
    /// Whether every member keeps only hints that this ring allows it to keep. Only then do collection
    /// rounds ask everybody who may have one (rule 13).
    pub hints_in_place: bool,
    /// Whether all members have been found to know typed objects (rule 24).
    pub uses_types: bool,
    /// Peers whose release answers no probes, and neither sends marks nor compares clocks.
    pub outdated: Arc<BTreeSet<NodeId>>,
    pub clock: ClusterClock,
    /// The last measurement of each node's system clock. None in a view without membership, which trusts the local clock.
    pub system_clocks: Option<Arc<BTreeMap<NodeId, ClockOrigin>>>,
    /// While no majority of the clocks agrees: the slowest clock of a living member.
    pub dissent: Option<ClockOrigin>,
}

impl View {
    pub fn ring_version(&self) -> RingVersion {
        self.ring.as_ref().map_or(RingVersion::NONE, |ring| ring.version)
    }

    /// The view of a node that knows no other node yet.
    pub fn alone(me: NodeId) -> Self {
        Self {
            me,
            ring: None,
            suspected: Arc::default(),
            buckets: Arc::default(),
            lifecycles: Arc::default(),
            access: Arc::default(),
            transition: None,
            dead: Arc::default(),
            hints_in_place: true,
            uses_types: false,
            outdated: Arc::default(),
            clock: ClusterClock::SYSTEM,
            system_clocks: None,
            dissent: None,
        }
    }

    /// The ring, if this node is a member of it.
    pub fn ring_as_member(&self) -> Option<&Arc<Ring>> {
        self.ring.as_ref().filter(|ring| ring.members.contains_key(&self.me))
    }

    /// The ring, if this node may coordinate requests. Members may, and so may nodes that left in an
    /// orderly way, though they own nothing. Nodes that were declared dead may not.
    pub fn ring_as_coordinator(&self) -> Option<&Arc<Ring>> {
        let may = |ring: &&Arc<Ring>| {
            let knows = ring.members.contains_key(&self.me) || ring.removed.contains(&self.me);
            knows && !self.dead.contains(&self.me)
        };
        self.ring.as_ref().filter(may)
    }

    /// Which replicas a request for a partition involves in `ring`, the newest that this node knows. `told`
    /// is the epoch at which another node asked to continue, if any.
    pub fn placement<'a>(
        &'a self,
        ring: &'a Ring,
        partition: Partition,
        told: Option<Epoch>,
    ) -> Placement<'a> {
        let Some(transition) = self.transition_to(ring) else { return Placement::settled(ring) };
        let told = told.filter(|told| told.ring == ring.version);
        transition.placement(partition, told.map_or(MoveLevel::Old, |told| told.level))
    }

    /// The previous ring, if it has this version.
    pub fn old_ring(&self, version: RingVersion) -> Option<Arc<Ring>> {
        let from = self.transition.as_ref()?.from();
        (from.version == version).then(|| Arc::clone(from))
    }

    fn transition_to(&self, ring: &Ring) -> Option<&Transition> {
        self.transition.as_deref().filter(|transition| transition.to().version == ring.version)
    }

    /// This node's epoch for a partition.
    pub fn epoch(&self, partition: Partition) -> Epoch {
        let version = self.ring_version();
        self.transition
            .as_ref()
            .map_or(Epoch::settled(version), |transition| transition.epoch(partition))
    }

    /// Whether this node is an owner of the partition in a ring that writes go to, and so has its own copy
    /// of the data.
    pub fn is_replica(&self, partition: Partition) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            ring.owns(self.me, partition)
                || self.placement(ring, partition, None).owns(self.me, partition)
        })
    }

    /// Whether this node may keep hints for the partition: in a ring that writes go to, it is a fallback
    /// for some number of replicas.
    pub fn stands_in(&self, partition: Partition) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            let place = self.placement(ring, partition, None);
            place.rings().any(|ring| ring.hint_holders(partition).contains(&self.me))
        })
    }

    /// Whether this node has data of the partition, perhaps only to hand it over: it is an owner, or was
    /// one before the last change of the ring.
    pub fn keeps(&self, ring: &Ring, partition: Partition) -> bool {
        let left = |transition: &Arc<Transition>| {
            transition.is_moving(partition) && transition.old_owners(partition).contains(&self.me)
        };
        ring.owns(self.me, partition) || self.transition.as_ref().is_some_and(left)
    }

    /// Whether a partition moves and is not known to be settled.
    pub fn is_moving(&self, partition: Partition) -> bool {
        self.transition.as_ref().is_some_and(|transition| transition.is_moving(partition))
    }

    /// Whether this node refuses a write from a sender at the epoch `of`. If so, returns this node's own
    /// epoch.
    pub fn refuses_write(&self, partition: Partition, of: Epoch) -> Option<Epoch> {
        self.refuses(partition, of, |change| change.refuses_write(self.me, partition, of))
    }

    /// Whether this node refuses a read from a sender at the epoch `of`. If so, returns this node's own
    /// epoch.
    pub fn refuses_read(&self, partition: Partition, of: Epoch) -> Option<Epoch> {
        self.refuses(partition, of, |change| change.refuses_read(self.me, partition, of))
    }

    /// A sender that has not finished the previous change is refused even if nothing moves now. It may count on owners that
    /// have dropped the partition, and this node no longer knows which ones those are.
    fn refuses(
        &self,
        partition: Partition,
        of: Epoch,
        by_move: impl FnOnce(&Transition) -> bool,
    ) -> Option<Epoch> {
        let previous = RingVersion(self.ring_version().0.saturating_sub(1));
        let refuses =
            of < Epoch::settled(previous) || self.transition.as_deref().is_some_and(by_move);
        refuses.then(|| self.epoch(partition))
    }

    /// Background work may destroy data of a partition only if it has expired by this time (rule 25). That is the earliest
    /// clock of its owners and fallbacks, less [`EXPIRY_GRACE`]. It is 0 until all of them have been measured.
    pub fn safe_time(&self, partition: Partition, now: Now) -> WallTime {
        let Some((ring, clocks)) = self.ring.as_ref().zip(self.system_clocks.as_ref()) else {
            return now.wall.before(EXPIRY_GRACE);
        };
        let placement = self.placement(ring, partition, None);
        let nodes = placement.rings().flat_map(|ring| {
            ring.table[partition.index()].iter().chain(ring.fallbacks(partition, ring.replicas))
        });
        let reading = |node| clocks.get(node).map(|clock| clock.wall_at(now.instant));
        let living = nodes.filter(|node| !self.dead.contains(node));
        let earliest = living.map(reading).fold(Some(now.wall), Option::min);
        earliest.unwrap_or_default().before(EXPIRY_GRACE)
    }

    /// Whether a time has passed by this node's clock, which shows `now`, but not by a dissenting one (rule 25).
    pub fn disputes(&self, time: WallTime, now: WallTime) -> bool {
        let lag = self
            .clock
            .origin
            .zip(self.dissent)
            .filter(|(own, slowest)| slowest < own)
            .map(|(own, slowest)| own.distance(slowest));
        time <= now && lag.is_some_and(|lag| now.before(lag).after(MAX_CLOCK_SKEW) < time)
    }

    /// The living peers that hold [`Self::safe_time`] back in their partitions: their clocks are slow or unmeasured.
    pub fn lagging_clocks(&self) -> impl Iterator<Item = &Member> {
        let is_timely = |clock: &ClockOrigin| {
            self.clock
                .origin
                .is_none_or(|time| *clock >= time || clock.distance(time) <= MAX_CLOCK_SKEW)
        };
        let lags = move |node: &NodeId| {
            *node != self.me
                && !self.dead.contains(node)
                && self
                    .system_clocks
                    .as_ref()
                    .is_some_and(|clocks| !clocks.get(node).is_some_and(is_timely))
        };
        let members = self.ring.iter().flat_map(|ring| &ring.members);
        members.filter(move |(node, _)| lags(node)).map(|(_, member)| member)
    }

    /// Whether one of the Redis databases 0 to 15 is strong.
    pub fn is_strong_database(&self, database: u8) -> bool {
        self.lifecycles.strong_databases.contains(database)
            || self.ring.as_ref().is_some_and(|ring| ring.strong_databases)
    }

    /// The properties of a bucket; the defaults if nobody has created it. While `replicas` changes, `n` is the larger
    /// of the two rings' numbers, and each ring's lists limit it.
    pub fn bucket(&self, name: &BucketName) -> BucketProperties {
        let Some(newest) = self.ring.as_deref() else { return BucketProperties::defaults(name, 1) };
        let old =
            self.transition.as_deref().filter(|change| !change.is_over()).map(Transition::from);
        let ring = old.filter(|old| old.replicas > newest.replicas).map_or(newest, Arc::as_ref);
        match self.buckets.get(name) {
            Some(fact) => fact.properties(ring),
            None => BucketProperties::defaults(name, ring.replicas),
        }
    }
}
