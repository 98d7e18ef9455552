//! A shard's view of the cluster: an immutable snapshot, which membership publishes whenever something in
//! it changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use crate::access::Access;
use crate::bucket::{BucketFact, BucketProperties, LostChoice};
use crate::collections::NodeSet;
use crate::feature::{DataFormat, Feature, PeerVersion, supports};
use crate::identity::NodeId;
use crate::lifecycle::Lifecycles;
use crate::object::BucketName;
use crate::object::context::Context;
use crate::ring::transfer::{Epoch, MoveLevel, Placement, Transition};
use crate::ring::{Member, Region, RegionId, Ring, RingVersion};
use crate::time::{ClockOrigin, ClusterClock, EXPIRY_GRACE, MAX_CLOCK_SKEW, Now, WallTime};
use crate::token::Partition;

/// How the failure detector rates a peer that may have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Suspicion {
    /// A request to the peer recently went unanswered. The peer is used only if too few others are healthy.
    Doubted,
    /// The peer has sent or received nothing for much longer than usual. It is considered down.
    Down,
}

/// The cluster as one node sees it at one moment.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent conditions")]
pub struct View {
    pub me: NodeId,
    /// The newest known ring, or `None` until the node has founded or joined a cluster.
    pub ring: Option<Arc<Ring>>,
    /// The region whose replicas serve this node's requests (rule 32).
    pub region: RegionId,
    /// Peers that may have failed. Affects request routing, never ownership (rule 18, failure detection).
    pub suspected: Arc<BTreeMap<NodeId, Suspicion>>,
    /// All buckets that were created.
    pub buckets: Arc<BTreeMap<BucketName, BucketFact>>,
    pub lifecycles: Arc<Lifecycles>,
    pub access: Arc<Access>,
    /// The change that produced this ring, whether in progress or settled. `None` if it moves no partitions
    /// and has no leaver (safety rule 17).
    pub transition: Option<Arc<Transition>>,
    /// Nodes that an operator declared dead. Moves don't wait for them, and their messages are rejected.
    pub dead: Arc<BTreeSet<NodeId>>,
    /// Whether every member holds only the hints that this ring assigns to it. Until then, a collection round
    /// could miss a node that holds hints (safety rule 13).
    pub hints_in_place: bool,
    /// Whether all members are known to support typed objects (rule 24).
    pub uses_types: bool,
    /// The announced feature levels of peers that are at a lower level than this node.
    pub feature_levels: Arc<BTreeMap<NodeId, u32>>,
    /// The format number of this node's data directory.
    pub format: DataFormat,
    /// The newest format that every member has reported. None can be rolled back to a release without it (rule 29).
    pub common_format: DataFormat,
    pub clock: ClusterClock,
    /// The latest measurement of each node's system clock. `None` if the view was not built by membership, in
    /// which case the local clock is trusted.
    pub system_clocks: Option<Arc<BTreeMap<NodeId, ClockOrigin>>>,
    /// The slowest clock of any live member. Set only while no majority of the clocks agrees. Strong keys use
    /// [`Self::strong_dissent`] instead.
    pub dissenting_clock: Option<ClockOrigin>,
    /// Whether this node has heard the clocks of only a minority of the members since it started.
    pub has_reached_only_minority: bool,
    /// How far this node's clock is behind its fastest peer's. Zero once a majority has agreed on the time.
    pub clock_lag: Duration,
    /// The latest time from which this node's clock was set back. Older writes may have stamps up to it.
    pub set_back_from: WallTime,
    /// Whether this node has just started, and still waits for its peers' facts. It may know users that were removed.
    pub is_catching_up: bool,
    /// The newest ring under which a backup was restored.
    pub restored: RingVersion,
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
            region: RegionId::FIRST,
            suspected: Arc::default(),
            buckets: Arc::default(),
            lifecycles: Arc::default(),
            access: Arc::default(),
            transition: None,
            dead: Arc::default(),
            hints_in_place: true,
            uses_types: false,
            feature_levels: Arc::default(),
            format: DataFormat::FIRST,
            common_format: DataFormat::FIRST,
            clock: ClusterClock::SYSTEM,
            system_clocks: None,
            dissenting_clock: None,
            has_reached_only_minority: false,
            clock_lag: Duration::ZERO,
            set_back_from: WallTime::default(),
            is_catching_up: false,
            restored: RingVersion::NONE,
        }
    }

    /// Whether a peer supports `feature`. A peer is assumed to support everything until its first heartbeat
    /// arrives.
    pub fn supports(&self, peer: NodeId, feature: Feature) -> bool {
        let level = self.feature_levels.get(&peer);
        level.is_none_or(|&level| supports(PeerVersion::Level(level), feature))
    }

    /// The peers that are known to be missing the feature.
    pub fn peers_without(&self, feature: Feature) -> impl Iterator<Item = NodeId> {
        self.feature_levels.keys().copied().filter(move |&peer| !self.supports(peer, feature))
    }

    /// Whether [`Self::supports`] holds for every peer.
    pub fn all_support(&self, feature: Feature) -> bool {
        self.peers_without(feature).next().is_none()
    }

    /// The ring, if this node is a member of it.
    pub fn ring_as_member(&self) -> Option<&Arc<Ring>> {
        self.ring.as_ref().filter(|ring| ring.members.contains_key(&self.me))
    }

    /// Whether the members may go on without this node: it is outside the ring, and no move can be waiting for it.
    pub fn has_left(&self) -> bool {
        let serves_old_ring = |transition: &Arc<Transition>| {
            transition.moving().any(|(partition, level)| {
                level < MoveLevel::ReadNew && transition.old_owners(partition).contains(&self.me)
            })
        };
        self.ring.is_some()
            && self.ring_as_member().is_none()
            && !self.transition.as_ref().is_some_and(serves_old_ring)
    }

    /// Whether the cluster has had a forced recovery or a restore since it removed a member of this ring. Either
    /// starts a new history, in which only an operator can tell whether the member's data belongs (rule 33).
    pub fn has_new_history_since(&self, last_as_member: RingVersion) -> bool {
        // A node that is declared dead during a change stays in the ring until the next one.
        let last_before_removal = last_as_member.0.min(self.ring_version().0.saturating_sub(1));
        let forced = self.ring.iter().flat_map(|ring| &ring.forced);
        forced.chain([&self.restored]).any(|version| version.0 > last_before_removal)
    }

    /// Whether a restore that begins now must be recorded, since a removed node might still hand something over.
    pub fn must_record_restore(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            let has_removed = !ring.removed.is_empty() || !self.dead.is_empty();
            has_removed && self.restored < ring.restore_version(&self.dead)
        })
    }

    /// The part of the newest ring that lies in this node's region.
    pub fn local_ring(&self) -> Option<&Ring> {
        self.ring.as_ref()?.region(self.region)
    }

    /// Whether a node is, or has just been, a member in another region than this node.
    pub fn is_in_other_region(&self, node: NodeId) -> bool {
        let previous = self.transition.as_deref().map(Transition::from);
        let region = self.ring.iter().chain(previous).find_map(|ring| ring.region_of(node));
        region.is_some_and(|region| region != self.region)
    }

    /// Whether a region has all data: it is neither joining nor leaving, and has not left (rule 32).
    #[inline]
    pub fn is_in_service(&self, region: RegionId) -> bool {
        let change = self.transition.as_deref().filter(|change| !change.is_marked_settled());
        self.ring.as_ref().is_some_and(|ring| ring.is_complete_in(region))
            && change.is_none_or(|change| change.from().is_complete_in(region))
    }

    /// The region in which a context's members were read, unless that is this node's, or has left.
    pub fn distant_source(&self, context: Option<&Context>) -> Option<RegionId> {
        let region = context?.members.as_ref()?.region;
        let change = self.transition.as_deref().filter(|change| !change.is_marked_settled());
        let has_data = self.ring.as_ref().is_some_and(|ring| ring.is_complete_in(region))
            || change.is_some_and(|change| change.from().is_complete_in(region));
        (region != self.region && has_data).then_some(region)
    }

    /// The ring, if this node may coordinate its clients' requests.
    #[inline]
    pub fn ring_as_coordinator(&self) -> Option<&Arc<Ring>> {
        let ring = self.ring_as_participant()?;
        (!ring.awaits_members && self.is_in_service(self.region)).then_some(ring)
    }

    /// The part of the ring whose logs a change feed on this node follows. A node that has left has none, because it
    /// no longer learns of new members.
    pub fn ring_for_feed(&self) -> Option<&Ring> {
        self.ring_as_member().filter(|_| self.is_in_service(self.region))?.region(self.region)
    }

    /// The ring, if this node takes part in the cluster. Members do, as do nodes that left gracefully and own
    /// nothing. Nodes declared dead don't.
    pub fn ring_as_participant(&self) -> Option<&Arc<Ring>> {
        let takes_part = |ring: &&Arc<Ring>| {
            let is_known = ring.members.contains_key(&self.me) || ring.removed.contains(&self.me);
            is_known && !self.dead.contains(&self.me)
        };
        self.ring.as_ref().filter(takes_part)
    }

    /// The placement of a request in `ring`, which is the newest ring that this node knows. `min_epoch` is
    /// the minimum epoch that another node has demanded for the request, if any.
    pub fn placement<'a>(
        &'a self,
        ring: &'a Ring,
        partition: Partition,
        min_epoch: Option<Epoch>,
    ) -> Placement<'a> {
        let Some(transition) = self.transition_to(ring) else { return Placement::settled(ring) };
        let min_epoch = min_epoch.filter(|min_epoch| min_epoch.ring == ring.version);
        transition.placement(partition, min_epoch.map_or(MoveLevel::Old, |epoch| epoch.level))
    }

    /// Returns the strong voter sets for one ring: normally a single set of all owners. If fewer than a majority are
    /// alive, any survivor may hold the only copy of the last write. Each survivor then forms its own set, so
    /// that all must respond.
    pub(crate) fn voters_among(&self, owners: &[NodeId]) -> SmallVec<[NodeSet; 1]> {
        let live = owners.iter().copied().filter(|owner| !self.dead.contains(owner));
        if (1..=owners.len() / 2).contains(&live.clone().count()) {
            return live.map(|survivor| NodeSet::from_iter([survivor])).collect();
        }
        SmallVec::from_buf([owners.iter().copied().collect()])
    }

    fn transition_to(&self, ring: &Ring) -> Option<&Transition> {
        self.transition.as_deref().filter(|transition| transition.to().version == ring.version)
    }

    /// Includes a region that is leaving, since a cancellation relies on its owners having every write.
    #[inline]
    pub fn writes_to_several_regions(&self) -> bool {
        let old_ring = self.transition.as_ref().map(|transition| transition.from());
        self.ring.iter().chain(old_ring).any(|ring| ring.has_several_regions())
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

    /// Whether this node may hold hints for the partition, that is, whether it is a fallback (at any replica
    /// count) in a ring that receives writes.
    pub fn is_fallback(&self, partition: Partition) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            let placement = self.placement(ring, partition, None);
            placement.rings().any(|ring| ring.hint_holders(partition).contains(&self.me))
        })
    }

    /// Whether this node stores data for the partition, either as an owner or as a former owner that may
    /// still have to hand it over.
    pub fn has_data(&self, ring: &Ring, partition: Partition) -> bool {
        let was_owner = |transition: &Arc<Transition>| {
            transition.is_moving(partition) && transition.old_owners(partition).contains(&self.me)
        };
        ring.owns(self.me, partition) || self.transition.as_ref().is_some_and(was_owner)
    }

    /// Whether a partition moves and is not known to be settled.
    pub fn is_moving(&self, partition: Partition) -> bool {
        self.transition.as_ref().is_some_and(|transition| transition.is_moving(partition))
    }

    /// Returns this node's epoch if it refuses a write sent at `sender_epoch`.
    pub fn refuses_write(&self, partition: Partition, sender_epoch: Epoch) -> Option<Epoch> {
        self.refuses(partition, sender_epoch, |change| {
            change.refuses_write(self.me, partition, sender_epoch)
        })
    }

    /// Returns this node's epoch if it refuses a read sent at `sender_epoch`.
    pub fn refuses_read(&self, partition: Partition, sender_epoch: Epoch) -> Option<Epoch> {
        self.refuses(partition, sender_epoch, |change| {
            change.refuses_read(self.me, partition, sender_epoch)
        })
    }

    /// Returns this node's epoch if it refuses a request sent at `sender_epoch`.
    ///
    /// A sender that has not finished the previous change is refused even if nothing is moving now, because
    /// it may rely on owners that have dropped the partition, and this node can no longer identify them.
    fn refuses(
        &self,
        partition: Partition,
        sender_epoch: Epoch,
        transition_refuses: impl FnOnce(&Transition) -> bool,
    ) -> Option<Epoch> {
        let previous = RingVersion(self.ring_version().0.saturating_sub(1));
        let refuses = sender_epoch < Epoch::settled(previous)
            || self.transition.as_deref().is_some_and(transition_refuses);
        refuses.then(|| self.epoch(partition))
    }

    /// The cutoff for background deletion: only data that expired by this time may be deleted (safety rule
    /// 25). It is the earliest clock reading among the partition's owners and fallbacks, minus
    /// [`EXPIRY_GRACE`], or zero until all their clocks have been measured.
    pub fn safe_time(&self, partition: Partition, now: Now) -> WallTime {
        let Some((ring, clocks)) = self.ring.as_ref().zip(self.system_clocks.as_ref()) else {
            return now.wall.before(EXPIRY_GRACE);
        };
        let placement = self.placement(ring, partition, None);
        let nodes = placement.rings().flat_map(|ring| {
            let fallbacks =
                move |region: &Region| ring.fallbacks(region.id, partition, ring.replicas);
            ring.table[partition.index()].iter().chain(ring.regions.iter().flat_map(fallbacks))
        });
        let read_clock = |node| clocks.get(node).map(|clock| clock.wall_at(now.instant));
        let live_nodes = nodes.filter(|node| !self.dead.contains(node));
        let earliest = live_nodes.map(read_clock).fold(Some(now.wall), Option::min);
        earliest.unwrap_or_default().before(EXPIRY_GRACE)
    }

    /// Whether `time` has passed on this node's clock (`now`), but not on the dissenting clock (rule 25).
    pub fn is_disputed(&self, time: WallTime, now: WallTime) -> bool {
        self.is_disputed_by(self.dissenting_clock, time, now)
    }

    /// Like [`Self::is_disputed`], for a write to a bucket that may be strong.
    pub fn is_disputed_in(&self, bucket: &BucketName, time: WallTime, now: WallTime) -> bool {
        let dissent =
            if bucket.is_strong() { self.strong_dissent() } else { self.dissenting_clock };
        self.is_disputed_by(dissent, time, now)
    }

    fn is_disputed_by(&self, clock: Option<ClockOrigin>, time: WallTime, now: WallTime) -> bool {
        time <= now
            && self.lag_of(clock).is_some_and(|lag| now.before(lag).after(MAX_CLOCK_SKEW) < time)
    }

    /// The dissenting clock for strong keys. One region's clocks aren't enough to end a lock (rule 25).
    pub const fn strong_dissent(&self) -> Option<ClockOrigin> {
        if self.has_reached_only_minority {
            Some(ClockOrigin::UNKNOWN)
        } else {
            self.dissenting_clock
        }
    }

    /// Whether this node refuses to delete some expired values that aren't strong, because of the clocks.
    pub fn refuses_expired_keys(&self) -> bool {
        self.is_refusing(self.dissenting_clock)
    }

    /// Like [`Self::refuses_expired_keys`], for strong keys.
    pub fn refuses_expired_strong_keys(&self) -> bool {
        self.is_refusing(self.strong_dissent())
    }

    fn is_refusing(&self, dissent: Option<ClockOrigin>) -> bool {
        self.ring_as_member().is_some()
            && self.lag_of(dissent).is_some_and(|lag| lag > MAX_CLOCK_SKEW)
    }

    /// How far `clock` is behind this node's time, if it is.
    fn lag_of(&self, clock: Option<ClockOrigin>) -> Option<Duration> {
        let (own, other) = self.clock.origin.zip(clock)?;
        (other < own).then(|| own.distance(other))
    }

    /// The live peers whose slow or unmeasured clocks hold back [`Self::safe_time`].
    pub fn lagging_clocks(&self) -> impl Iterator<Item = &Member> {
        let is_in_sync = |clock: &ClockOrigin| {
            self.clock
                .origin
                .is_none_or(|time| *clock >= time || clock.distance(time) <= MAX_CLOCK_SKEW)
        };
        let is_lagging = move |node: &NodeId| {
            *node != self.me
                && !self.dead.contains(node)
                && self
                    .system_clocks
                    .as_ref()
                    .is_some_and(|clocks| !clocks.get(node).is_some_and(is_in_sync))
        };
        let members = self.ring.iter().flat_map(|ring| &ring.members);
        members.filter(move |(node, _)| is_lagging(node)).map(|(_, member)| member)
    }

    /// Whether the given Redis database (0 to 15) is strong.
    pub fn is_strong_database(&self, database: u8) -> bool {
        self.lifecycles.strong_databases.contains(database)
            || self.ring.as_ref().is_some_and(|ring| ring.strong_databases)
    }

    /// Whether this is the ordinary bucket of a strong database, which Redis clients don't see. It takes no values, but
    /// any that it has can be read and deleted.
    #[inline]
    pub fn is_hidden(&self, bucket: &BucketName) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.strong_databases)
            && bucket.redis_database().is_some()
    }

    /// The acknowledged choices of `n` and `conflicts` that have lost to an earlier creation (rule 7).
    pub fn lost_choices(&self) -> impl Iterator<Item = (&BucketName, LostChoice)> {
        self.ring.iter().flat_map(move |ring| {
            self.buckets.iter().flat_map(move |(name, fact)| {
                fact.lost_choices(ring).map(move |choice| (name, choice))
            })
        })
    }

    /// A bucket's properties, or the defaults if it doesn't exist. While `replicas` changes, `n` is the
    /// larger of the two rings' values, and is capped by each ring's owner lists.
    pub fn bucket(&self, name: &BucketName) -> BucketProperties {
        let Some(newest) = self.ring.as_deref() else { return BucketProperties::defaults(name, 1) };
        let old = self
            .transition
            .as_deref()
            .filter(|change| !change.is_marked_settled())
            .map(Transition::from);
        let ring = old.filter(|old| old.replicas > newest.replicas).map_or(newest, Arc::as_ref);
        match self.buckets.get(name) {
            Some(fact) => fact.properties(ring),
            None => BucketProperties::defaults(name, ring.replicas),
        }
    }
}
