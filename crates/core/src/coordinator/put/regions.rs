//! Takes a put to the other regions (rule 32).
//!
//! Normally the put waits for none of them. Its state is delivered to their primaries once, and an exchange makes up
//! for a failure. With `region_confirms`, the put sends the state itself, and waits for their quorums.

use super::Put;
use super::plan::{Replicas, WritePlan};
use crate::bucket::BucketProperties;
use crate::identity::NodeId;
use crate::peers::delivery::DeliveryReason;
use crate::protocol::request::RequestError;
use crate::quorum::{QuorumMode, QuorumSettings, resolve_region_confirms};
use crate::ring::transfer::Placement;
use crate::ring::view::View;
use crate::ring::{RegionId, Ring};
use crate::step::StepContext;
use crate::token::Partition;

/// The number of regions in which a put needs its quorum.
#[inline]
pub fn region_confirms(
    view: &View,
    properties: &BucketProperties,
    requested: &QuorumSettings,
) -> Result<u8, RequestError> {
    let level = requested.region_confirms.or(properties.mutable.quorum.region_confirms);
    let Some((level, ring)) = level.zip(view.ring.as_ref()) else { return Ok(1) };
    let in_service = 1 + distant_regions(view).count() as u8;
    Ok(resolve_region_confirms(level, ring.regions.len() as u8, in_service)?)
}

/// The other regions that can confirm a put.
pub fn distant_regions(view: &View) -> impl Iterator<Item = RegionId> {
    let regions = view.ring.iter().flat_map(|ring| &ring.regions).map(|region| region.id);
    regions.filter(|&region| region != view.region && view.is_in_service(region))
}

/// Returns the number of regions that must confirm the put and, if that is more than one, the replicas in the others.
/// Fails if too few of them can be reached.
#[inline]
pub(super) fn plan_regions<'r>(
    plan: &WritePlan<'r>,
    requested: &QuorumSettings,
    ring: &'r Ring,
    cx: &StepContext<'r>,
) -> Result<(u8, Vec<Replicas<'r>>), RequestError> {
    let view = cx.view;
    let needed = region_confirms(view, &plan.properties, requested)?;
    if needed == 1 {
        return Ok((needed, Vec::new()));
    }
    let placement = view.placement(ring, plan.partition, None);
    let mut distant =
        distant_replicas(view, &placement, plan.partition, &plan.properties, requested);
    let reachable = count_reachable(view, &mut distant, |node| cx.peers.is_reachable(view, node));
    if reachable < needed {
        return Err(RequestError::NotEnoughRegions { needed, reachable });
    }
    Ok((needed, distant))
}

/// Whether enough regions can confirm a put with the bucket's quorum, if only the nodes that `accept` it respond.
pub(in crate::coordinator) fn has_enough_regions(
    view: &View,
    placement: &Placement<'_>,
    partition: Partition,
    properties: &BucketProperties,
    accepts: impl Fn(NodeId) -> bool,
) -> bool {
    let defaults = QuorumSettings::default();
    let mut distant = distant_replicas(view, placement, partition, properties, &defaults);
    region_confirms(view, properties, &defaults)
        .is_ok_and(|needed| count_reachable(view, &mut distant, accepts) >= needed)
}

/// The number of regions, this node's included, in which a write quorum can be reached.
fn count_reachable(
    view: &View,
    distant: &mut [Replicas<'_>],
    is_reachable: impl Fn(NodeId) -> bool,
) -> u8 {
    let has_quorum =
        |replicas: &mut Replicas<'_>| replicas.check_reachable(view.me, &is_reachable, 0).is_ok();
    let regions = distant.chunk_by_mut(|a, b| a.region == b.region);
    1 + regions.map(|sets| u8::from(sets.iter_mut().all(has_quorum))).sum::<u8>()
}

/// The primaries of each other region, in each ring. They have no fallbacks, since hints stay in their writer's region.
pub(super) fn distant_replicas<'r>(
    view: &View,
    placement: &Placement<'r>,
    partition: Partition,
    properties: &BucketProperties,
    requested: &QuorumSettings,
) -> Vec<Replicas<'r>> {
    let replicas = |ring: &'r Ring, region| {
        let primaries = ring.primaries(region, partition, properties.fixed.n).len() as u8;
        let strict =
            QuorumSettings { mode: Some(QuorumMode::Strict), ..requested.capped_to(primaries) };
        Replicas::new(ring, region, partition, properties, &strict).ok()
    };
    let in_all_rings =
        |region| placement.rings().map(|ring| replicas(ring, region)).collect::<Option<Vec<_>>>();
    distant_regions(view).filter_map(in_all_rings).flatten().collect()
}

impl Put {
    /// Sends the state to the primaries in other regions that the put doesn't wait for.
    pub(super) fn deliver_to_other_regions(&self, ring: &Ring, cx: &mut StepContext<'_>) {
        let placement = cx.view.placement(ring, self.partition, None);
        let primaries =
            placement.rings().flat_map(|ring| ring.all_primaries(self.partition, self.n));
        let mut primaries: Vec<_> = primaries.filter(|&node| !self.sets.is_primary(node)).collect();
        primaries.sort_unstable();
        primaries.dedup();
        let more_rows = self.more_rows();
        let reason = DeliveryReason::Region;
        for primary in primaries {
            let is_sent = cx.peers.is_healthy(cx.view, cx.now.instant, primary)
                && cx.deliver_rows(self.round, primary, &self.key, &self.state, &more_rows, reason);
            if !is_sent {
                cx.deliveries.record_missed(
                    (self.partition, primary),
                    cx.now.instant,
                    cx.now.instant,
                );
            }
        }
    }
}
