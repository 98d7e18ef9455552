//! Chooses the replicas and the quorum of a get, and keeps that route for later gets of the partition.
//!
//! Invariant: a kept route equals a fresh one, except for the order of equally healthy primaries. That order follows
//! their speed, which changes a little with every response.

mod readers;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

pub use self::readers::ReadPlan;
pub(crate) use self::readers::ReadTargets;
use crate::collections::{Nodes, Table};
use crate::identity::NodeId;
use crate::object::{BucketName, ObjectKey};
use crate::peers::{Changes, Peers, RequestKind, TieBreak};
use crate::protocol::request::RequestError;
use crate::quorum::{QuorumSettings, Thresholds};
use crate::ring::transfer::Epoch;
use crate::ring::view::View;
use crate::ring::{RegionId, Ring};
use crate::time::Instant;
use crate::token::Partition;

/// Routes are dropped after this time, so that they follow small changes of speed, and return to a peer that has recovered.
const MAX_AGE: Duration = Duration::from_secs(1);
/// Bounds the search among the routes of a partition. Further ones aren't kept.
const MAX_PER_PARTITION: usize = 16;

/// Whom a get asks, and how many must respond.
#[derive(Debug)]
pub(crate) struct Route {
    /// The epoch (ring version and move level) at which the get runs.
    pub(crate) epoch: Epoch,
    pub(crate) partition: Partition,
    /// The bucket's N.
    pub(crate) n: u8,
    /// The primaries in the ring that serves reads (rule 17, moving partitions), so that a fallback can't become one
    /// while its response is in flight. There are fewer than `n` in a small cluster.
    pub(crate) primaries: Nodes,
    pub(crate) thresholds: Thresholds,
    pub(crate) targets: ReadTargets,
    /// The peer to ask, if the quorum is this node and one peer, and both are primaries.
    pub(crate) partner: Option<NodeId>,
}

/// Everything about a get that decides its route.
#[derive(Clone, Copy)]
pub(crate) struct Lookup<'a> {
    pub(crate) partition: Partition,
    pub(crate) bucket: &'a BucketName,
    pub(crate) quorum: &'a QuorumSettings,
    pub(crate) tie_break: TieBreak,
}

impl<'a> Lookup<'a> {
    pub(crate) fn new(key: &'a ObjectKey, quorum: &'a QuorumSettings, ring: &Ring) -> Self {
        let partition = ring.partition_of(key.token());
        Self { partition, bucket: key.bucket(), quorum, tie_break: TieBreak::from(key) }
    }
}

impl Route {
    /// Chooses a route in `region`, at no earlier than `required_epoch`.
    pub(crate) fn choose(
        lookup: Lookup<'_>,
        region: RegionId,
        required_epoch: Option<Epoch>,
        view: &View,
        peers: &Peers,
        now: Instant,
    ) -> Result<Self, RequestError> {
        let Lookup { partition, bucket, quorum, tie_break } = lookup;
        let newest_ring = view.ring.as_ref().ok_or(RequestError::NotMember)?;
        let placement = view.placement(newest_ring, partition, required_epoch);
        let plan = ReadPlan::new(view, &placement, region, bucket, partition, quorum)?;
        let targets = ReadTargets::choose(RequestKind::Read, &plan, tie_break, view, peers, now)?;
        let ReadPlan { epoch, n, primaries, thresholds, .. } = plan;
        let are_primaries = targets.initial.iter().all(|node| primaries.contains(node));
        let partner = match targets.initial[..] {
            [first, second] if first == view.me && are_primaries => Some(second),
            _ => None,
        };
        let primaries = Nodes::from_slice(primaries);
        Ok(Self { epoch, partition, n, primaries, thresholds, targets, partner })
    }

    /// Whether the routes differ at most in the order of equally healthy primaries.
    fn is_equivalent(&self, other: &Self, view: &View, peers: &Peers, now: Instant) -> bool {
        // This node and the fallbacks must keep their places.
        let standing = |node: NodeId| {
            let is_ranked = self.primaries.contains(&node) && peers.is_healthy(view, now, node);
            if is_ranked { Ok(peers.probes.is_slow(node)) } else { Err(node) }
        };
        self.epoch == other.epoch
            && self.n == other.n
            && self.primaries == other.primaries
            && self.thresholds == other.thresholds
            && self.nodes().map(standing).eq(other.nodes().map(standing))
            && self.nodes().all(|node| other.nodes().any(|other_node| other_node == node))
    }

    fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.targets.initial.iter().chain(&self.targets.spare).copied()
    }
}

/// The routes of a shard's recent gets.
#[derive(Clone, Default)]
pub struct Routes {
    kept: Table<Partition, Vec<KeptRoute>>,
    /// [`Peers::changes`] when the first of them was chosen.
    peer_changes: Changes,
    expires_at: Instant,
}

#[derive(Clone, Debug)]
struct KeptRoute {
    bucket: BucketName,
    quorum: QuorumSettings,
    tie_break: TieBreak,
    /// The number of other primaries, among which `tie_break` rotates.
    peer_count: u64,
    route: Arc<Route>,
}

impl KeptRoute {
    #[inline]
    fn serves(&self, lookup: Lookup<'_>) -> bool {
        self.tie_break.rotation(self.peer_count) == lookup.tie_break.rotation(self.peer_count)
            && self.bucket == *lookup.bucket
            && self.quorum == *lookup.quorum
    }

    fn check(&self, partition: Partition, view: &View, peers: &Peers, now: Instant) {
        let Self { bucket, quorum, tie_break, route, .. } = self;
        let lookup = Lookup { partition, bucket, quorum, tie_break: *tie_break };
        let fresh = Route::choose(lookup, view.region, None, view, peers, now);
        assert!(
            fresh.as_ref().is_ok_and(|fresh| route.is_equivalent(fresh, view, peers, now)),
            "a kept route is stale: {:?}, but a fresh one has {:?}",
            route.targets,
            fresh.map(|fresh| fresh.targets),
        );
    }
}

impl Routes {
    /// Drops all routes. Call this when the view changes.
    pub(crate) fn clear(&mut self) {
        self.expires_at = Instant::default();
    }

    fn is_current(&self, peers: &Peers, now: Instant) -> bool {
        now < self.expires_at && self.peer_changes == peers.changes()
    }

    #[inline]
    pub(crate) fn get(
        &mut self,
        lookup: Lookup<'_>,
        view: &View,
        peers: &Peers,
        now: Instant,
    ) -> Result<Arc<Route>, RequestError> {
        if self.is_current(peers, now)
            && let Some(kept) = self.kept.get(&lookup.partition)
            && let Some(kept) = kept.iter().find(|kept| kept.serves(lookup))
        {
            if cfg!(debug_assertions) {
                kept.check(lookup.partition, view, peers, now);
            }
            return Ok(Arc::clone(&kept.route));
        }
        self.choose(lookup, view, peers, now)
    }

    #[inline(never)]
    fn choose(
        &mut self,
        lookup: Lookup<'_>,
        view: &View,
        peers: &Peers,
        now: Instant,
    ) -> Result<Arc<Route>, RequestError> {
        if !self.is_current(peers, now) {
            self.kept.take();
            self.peer_changes = peers.changes();
            let max_age = now.after(MAX_AGE);
            self.expires_at = peers.next_suspicion_end(now).map_or(max_age, |end| end.min(max_age));
        }
        let route = Arc::new(Route::choose(lookup, view.region, None, view, peers, now)?);
        let mut kept = self.kept.remove(&lookup.partition).unwrap_or_default();
        if kept.len() < MAX_PER_PARTITION {
            kept.push(KeptRoute {
                bucket: lookup.bucket.detached(),
                quorum: *lookup.quorum,
                tie_break: lookup.tie_break,
                peer_count: route.primaries.iter().filter(|&&node| node != view.me).count() as u64,
                route: Arc::clone(&route),
            });
        }
        self.kept.insert(lookup.partition, kept);
        Ok(route)
    }

    /// Panics if a kept route differs from a fresh one.
    pub(crate) fn check_invariants(&self, view: &View, peers: &Peers, now: Instant) {
        if !self.is_current(peers, now) {
            return;
        }
        for (partition, routes) in self.kept.sorted(|_| true) {
            for kept in routes {
                kept.check(partition, view, peers, now);
            }
        }
    }
}

/// Hides the routes, because the simulator's state exploration compares states by their `Debug` output.
impl fmt::Debug for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Routes")
    }
}

#[cfg(test)]
mod tests;
