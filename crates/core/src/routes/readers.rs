//! Replica selection for reads. The order is: this node if it is a replica, the fastest healthy primaries,
//! healthy fallbacks, and finally nodes that recently missed a deadline (rules 8 and 10).

use crate::collections::{Nodes, insert_at};
use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule};
use crate::protocol::request::RequestError;
use crate::quorum::{QuorumMode, QuorumSettings, Thresholds};
use crate::ring::transfer::{Epoch, Placement};
use crate::ring::view::View;
use crate::ring::{RegionId, Ring};
use crate::token::Partition;

use crate::peers::{Peers, RequestKind, TieBreak};
use crate::time::Instant;

/// The nodes that may serve a read of a partition, and the required quorum. Used by gets and by listings in
/// token and key order.
#[derive(Clone, Copy, Debug)]
pub struct ReadPlan<'a> {
    pub epoch: Epoch,
    /// The bucket's `n`.
    pub n: u8,
    pub primaries: &'a [NodeId],
    /// Other nodes whose responses count towards the quorum.
    pub fallbacks: &'a [NodeId],
    pub thresholds: Thresholds,
}

impl<'a> ReadPlan<'a> {
    #[inline]
    pub(crate) fn new(
        view: &View,
        placement: &Placement<'a>,
        region: RegionId,
        bucket: &BucketName,
        partition: Partition,
        options: &QuorumSettings,
    ) -> Result<Self, RequestError> {
        let properties = view.bucket(bucket);
        let n = properties.fixed.n;
        let primaries = placement.read_ring.primaries(region, partition, n);
        if primaries.is_empty() {
            // The region has left since the request began.
            return Err(RequestError::NotMember);
        }
        let quorum = properties.read_quorum(primaries.len() as u8, options)?;
        let fallbacks = match quorum.mode() {
            QuorumMode::Sloppy => placement.read_ring.fallbacks(region, partition, n),
            QuorumMode::Strict => &[],
        };
        Ok(Self { epoch: placement.epoch, n, primaries, fallbacks, thresholds: quorum.into() })
    }

    /// Plans a listing like a strict get, since hints can't be listed. Strong keys need a majority of all
    /// owners (rule 21).
    pub fn for_listing(
        view: &'a View,
        ring: &'a Ring,
        region: RegionId,
        bucket: &BucketName,
        partition: Partition,
        options: &QuorumSettings,
    ) -> Result<Self, RequestError> {
        let placement = view.placement(ring, partition, None);
        let strict = QuorumSettings { mode: Some(QuorumMode::Strict), ..*options };
        let mut plan = Self::new(view, &placement, region, bucket, partition, &strict)?;
        if bucket.is_strong() {
            let owners = &placement.read_ring.table[partition.index()];
            if placement.read_ring.has_several_regions() {
                // When the second region joined, all owners pulled the legacy objects.
                plan.primaries = owners;
            } else if view.bucket(bucket).fixed.conflicts == ConflictRule::Siblings {
                // The bucket was created as an ordinary bucket, so its legacy objects exist only on its
                // primaries.
                plan.thresholds.primaries = plan.thresholds.total;
            }
            plan.fallbacks = &owners[plan.primaries.len()..];
            plan.thresholds.total = plan.thresholds.total.max(owners.len() as u8 / 2 + 1);
        }
        Ok(plan)
    }
}

#[derive(Debug)]
pub(crate) struct ReadTargets {
    /// The nodes to contact immediately: as many as the quorum needs.
    pub(crate) initial: Nodes,
    /// The other reachable nodes, in order of preference. Used if an initial node fails or is slow.
    pub(crate) spare: Nodes,
}

impl ReadTargets {
    /// Chooses among the primaries, and then among the fallbacks. Fails if fewer nodes can be reached than
    /// the quorum needs.
    #[inline]
    pub(crate) fn choose(
        kind: RequestKind,
        plan: &ReadPlan<'_>,
        tie_break: TieBreak,
        view: &View,
        peers: &Peers,
        now: Instant,
    ) -> Result<Self, RequestError> {
        let ReadPlan { primaries, fallbacks, thresholds, .. } = *plan;
        let me = view.me;
        let mut initial = peers.healthy_by_speed(view, now, kind, primaries, tie_break);
        if primaries.contains(&me) {
            insert_at(&mut initial, 0, me);
        }
        let mut suspected = Nodes::new();
        if initial.len() < primaries.len() {
            suspected.extend(peers.doubted(view, now, primaries));
        }
        if initial.len() < usize::from(thresholds.primaries) {
            initial.append(&mut suspected);
        }
        let reachable = initial.len() as u8;
        if reachable < thresholds.primaries {
            return Err(RequestError::NotEnoughReplicas {
                needed: thresholds.primaries,
                reachable,
            });
        }
        for &node in fallbacks {
            if node == me || peers.is_healthy(view, now, node) {
                initial.push(node);
            } else if peers.is_reachable(view, node) {
                suspected.push(node);
            }
        }
        suspected.iter().for_each(|&node| initial.push(node));
        let reachable = initial.len() as u8;
        if reachable < thresholds.total {
            return Err(RequestError::NotEnoughReplicas { needed: thresholds.total, reachable });
        }
        let spare = Nodes::from_slice(&initial[usize::from(thresholds.total)..]);
        initial.truncate(usize::from(thresholds.total));
        Ok(Self { initial, spare })
    }
}
