//! Chooses a put's replicas from one ring, or from two while the partition moves (safety rule 17). This
//! module checks the quorum, ownership and disk space, and `mint` checks the object. Nothing is written until
//! all checks have passed (safety rule 9, three outcomes).

use crate::bucket::BucketProperties;
use crate::identity::NodeId;
use crate::protocol::request::{PutRequest, RequestError};
use crate::quorum::Thresholds;
use crate::quorum::{QuorumMode, QuorumSettings, WriteQuorum};
use crate::ring::transfer::{Epoch, Placement};
use crate::ring::view::View;
use crate::ring::{RegionId, Ring, RingVersion};
use crate::step::StepContext;
use crate::token::Partition;

/// The replicas of a put, and the quorum that it needs.
pub(super) struct WritePlan<'a> {
    pub(super) partition: Partition,
    pub(super) epoch: Epoch,
    /// The replicas in the ring that serves reads. They suffice unless the partition is moving.
    pub(super) serving: Replicas<'a>,
    /// The replicas in the other ring, while the partition moves.
    pub(super) other: Option<Replicas<'a>>,
    pub(super) minter: MinterRole,
    pub(super) properties: BucketProperties,
}

/// The replicas of a partition in one ring and region, and the quorum that the put needs among them.
#[derive(Clone, Debug)]
pub(super) struct Replicas<'a> {
    pub(super) ring: RingVersion,
    pub(super) region: RegionId,
    pub(super) primaries: &'a [NodeId],
    /// Fallback candidates, in order of preference. Empty for a strict quorum.
    pub(super) fallbacks: Vec<NodeId>,
    pub(super) quorum: WriteQuorum,
}

/// The primary that the minting node stands in for in each ring where it is a fallback.
#[derive(Clone, Copy, Debug)]
pub(super) struct MinterRole {
    /// The owner of the hint that the node mints into. Set only if the node is a primary in neither ring.
    pub(super) hint_owner: Option<NodeId>,
    /// The primary that the node substitutes for in the other ring, if it is a fallback there.
    pub(super) other_ring_owner: Option<NodeId>,
}

impl MinterRole {
    /// Chooses the primaries that `me` stands in for.
    ///
    /// A hint is delivered to a single node, so its owner should be a primary in both rings if possible. A
    /// node that stores its own copy instead stands in for the other ring's first primary. It and that
    /// primary count as one copy, so that a read from only the new owners still finds the write.
    pub(super) fn new(me: NodeId, serving: &Replicas<'_>, other: Option<&Replicas<'_>>) -> Self {
        let other_primaries = other.map_or(&[][..], |other| other.primaries);
        let is_primary = serving.primaries.contains(&me) || other_primaries.contains(&me);
        let shared = serving.primaries.iter().find(|node| other_primaries.contains(node));
        let preferred = shared.or(serving.primaries.first()).copied();
        let hint_owner = if is_primary { None } else { preferred };
        let is_other_fallback = other.is_some_and(|other| other.fallbacks.contains(&me));
        let shared_owner = hint_owner.filter(|owner| other_primaries.contains(owner));
        let other_ring_owner =
            shared_owner.or(other_primaries.first().copied()).filter(|_| is_other_fallback);
        Self { hint_owner, other_ring_owner }
    }
}

/// Determines where the put goes, or why it can't be started.
pub(super) fn plan_write<'r>(
    request: &PutRequest,
    ring: &'r Ring,
    cx: &StepContext<'r>,
) -> Result<WritePlan<'r>, RequestError> {
    let view: &'r View = cx.view;
    let partition = ring.partition_of(request.key.token());
    let placement = view.placement(ring, partition, None);
    let properties = view.bucket(request.key.bucket());
    let (mut serving, mut other) =
        write_replicas(&placement, view.region, partition, &properties, &request.quorum)?;
    if !cx.disk.fits(request) {
        return Err(RequestError::DiskReserve);
    }
    let minter = check_minter(view.me, partition, &mut serving, other.as_mut(), |node| {
        cx.peers.is_reachable(view, node)
    })?;
    Ok(WritePlan { partition, epoch: placement.epoch, serving, other, minter, properties })
}

/// The replicas in the ring that serves reads and, while the partition moves, in the other one.
#[inline]
fn write_replicas<'r>(
    placement: &Placement<'r>,
    region: RegionId,
    partition: Partition,
    properties: &BucketProperties,
    options: &QuorumSettings,
) -> Result<(Replicas<'r>, Option<Replicas<'r>>), RequestError> {
    let mut serving = Replicas::new(placement.read_ring, region, partition, properties, options)?;
    let other = placement
        .second_ring
        .map(|ring| Replicas::new(ring, region, partition, properties, options));
    let mut other = other.transpose()?;
    if let Some(other) = &mut other {
        // While a cluster grows, one of the two rings may have fewer nodes than the put needs.
        let (serving_count, other_count) = (serving.primaries.len(), other.primaries.len());
        if serving_count != other_count {
            let smaller = if serving_count < other_count { &mut serving } else { other };
            let primary_count = smaller.primaries.len() as u8;
            let options = options.capped_to(primary_count);
            smaller.quorum = properties.write_quorum(primary_count, &options)?;
        }
    }
    Ok((serving, other))
}

/// Checks that `me` may mint the put, and reaches its quorum in each ring.
#[inline]
fn check_minter<'r>(
    me: NodeId,
    partition: Partition,
    serving: &mut Replicas<'r>,
    other: Option<&mut Replicas<'r>>,
    reaches: impl Fn(NodeId) -> bool,
) -> Result<MinterRole, RequestError> {
    let is_primary =
        std::iter::once(&*serving).chain(other.as_deref()).any(|set| set.primaries.contains(&me));
    if !is_primary && !serving.fallbacks.contains(&me) {
        return Err(RequestError::Moving { partition });
    }
    // While a partition moves, this node may be a fallback in both rings, and its copy counts once in each.
    let mut minter = MinterRole::new(me, serving, other.as_deref());
    let is_reachable = |node: NodeId| node != me && reaches(node);
    serving.check_reachable(me, is_reachable, usize::from(!is_primary))?;
    if let Some(other) = other {
        if is_primary && let Some(owner) = &mut minter.other_ring_owner {
            // Standing in for a reachable primary would add no copy.
            *owner = other.primaries.iter().copied().find(|&node| !reaches(node)).unwrap_or(*owner);
        }
        other.check_reachable(me, is_reachable, usize::from(minter.other_ring_owner.is_some()))?;
    }
    Ok(minter)
}

/// Whether the nodes for which `accepts` holds are enough for a put with the bucket's quorum.
pub(in crate::coordinator) fn has_write_quorum(
    placement: &Placement<'_>,
    region: RegionId,
    partition: Partition,
    properties: &BucketProperties,
    accepts: impl Fn(NodeId) -> bool,
) -> bool {
    let Ok((serving, other)) =
        write_replicas(placement, region, partition, properties, &QuorumSettings::default())
    else {
        return false;
    };
    let primaries = std::iter::once(&serving).chain(&other).flat_map(|set| set.primaries);
    let mut minters = primaries.chain(&serving.fallbacks).filter(|&&node| accepts(node));
    minters.any(|&node| {
        check_minter(node, partition, &mut serving.clone(), other.clone().as_mut(), &accepts)
            .is_ok()
    })
}

impl<'a> Replicas<'a> {
    /// Looks up the partition's replicas in `ring` and resolves the request's quorum against them.
    pub(super) fn new(
        ring: &'a Ring,
        region: RegionId,
        partition: Partition,
        properties: &BucketProperties,
        options: &QuorumSettings,
    ) -> Result<Self, RequestError> {
        let n = properties.fixed.n;
        let primaries = ring.primaries(region, partition, n);
        if primaries.is_empty() {
            return Err(RequestError::NotMember);
        }
        let quorum = properties.write_quorum(primaries.len() as u8, options)?;
        let fallbacks = match quorum.mode() {
            QuorumMode::Sloppy => ring.fallbacks(region, partition, n).to_vec(),
            QuorumMode::Strict => Vec::new(),
        };
        Ok(Self { ring: ring.version, region, primaries, fallbacks, quorum })
    }

    /// Removes unreachable fallbacks, and fails if too few nodes remain for the quorum. `local_fallbacks` is
    /// 1 if this node is itself a fallback in this ring, and 0 otherwise.
    pub(super) fn check_reachable(
        &mut self,
        me: NodeId,
        is_reachable: impl Fn(NodeId) -> bool,
        local_fallbacks: usize,
    ) -> Result<(), RequestError> {
        self.fallbacks.retain(|&node| is_reachable(node));
        let remote_primaries = self.primaries.iter().filter(|&&node| is_reachable(node)).count();
        let thresholds = Thresholds::from(self.quorum);
        let primaries = remote_primaries + usize::from(self.primaries.contains(&me));
        let reachable = (local_fallbacks + primaries + self.fallbacks.len()) as u8;
        if reachable < thresholds.total {
            return Err(RequestError::NotEnoughReplicas { needed: thresholds.total, reachable });
        }
        if primaries < usize::from(thresholds.primaries) {
            let (needed, reachable) = (thresholds.primaries, primaries as u8);
            return Err(RequestError::NotEnoughReplicas { needed, reachable });
        }
        Ok(())
    }
}
