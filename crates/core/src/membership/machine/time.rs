//! Tracks cluster time ([`crate::membership::clocks`]), and reports when the system clock disagrees with it.

use super::Membership;
use crate::identity::NodeId;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::time::{ClockOrigin, ClusterClock, MAX_CLOCK_SKEW, Now};

impl Membership {
    /// Sets the time of the current step from the system clocks.
    pub(super) fn set_time(&mut self, system: Now) {
        let expected = self.now.wall.after(system.instant.since(self.now.instant));
        self.system_now = system;
        self.now = ClusterClock { origin: self.clocks.origin(), is_checked: true }.correct(system);
        if self.now.wall.after(MAX_CLOCK_SKEW) < expected {
            self.set_back_from = self.set_back_from.max(expected);
        }
    }

    pub(super) fn compare_clocks(&mut self) {
        let members: Vec<NodeId> = self.members().collect();
        self.clocks.compare(self.system_now, self.config.me, &members);
        self.clocks.compare_region(self.system_now, self.config.me, &self.region_members());
        self.set_time(self.system_now);
        let is_wrong = self.now != self.system_now;
        if std::mem::replace(&mut self.is_clock_wrong, is_wrong) != is_wrong {
            let offset_millis = self.cluster_clock().offset_millis(self.system_now);
            self.out.push(MembershipEffect::Observe(if is_wrong {
                MembershipObservation::ClockSkewed { offset_millis }
            } else {
                MembershipObservation::ClockRecovered
            }));
        }
    }

    /// The cluster clock to publish in the view.
    pub(super) fn cluster_clock(&self) -> ClusterClock {
        let is_awaited = |peer: NodeId| {
            peer != self.config.me
                && !self.clocks.has_measured(peer)
                && !self.peers.suspected.contains_key(&peer)
        };
        let is_checked = self.clocks.has_had_majority() || !self.members().any(is_awaited);
        ClusterClock { origin: self.clocks.origin(), is_checked }
    }

    /// See [`View::dissenting_clock`](crate::ring::view::View).
    pub(super) fn clock_dissent(&self) -> Option<ClockOrigin> {
        if !self.has_reached_only_minority() {
            return self.clocks.dissent(self.live_peers());
        }
        if !self.clocks.has_had_region_majority() {
            // All the clocks that this node has reached may be ahead, so dispute every expiry.
            return Some(ClockOrigin::UNKNOWN);
        }
        // This node keeps the time with which it started, so its own system clock may know better by now.
        self.clocks.dissent(self.live_peers().chain([self.config.me]))
    }

    /// Whether this node has heard the clocks of only a minority of the members since it started.
    pub(super) fn has_reached_only_minority(&self) -> bool {
        let is_unknown = |peer: &NodeId| !self.clocks.has_sample(*peer);
        !self.clocks.has_had_majority()
            && 2 * self.live_peers().filter(is_unknown).count() > self.live_peers().count()
    }

    pub(super) fn live_peers(&self) -> impl Iterator<Item = NodeId> {
        self.members()
            .filter(|node| *node != self.config.me && !self.disk.facts.dead.contains(node))
    }

    /// The members of this node's region. Empty if this node is not a member.
    fn region_members(&self) -> Vec<NodeId> {
        let Some(ring) = self.ring_as_member() else { return Vec::new() };
        let region = ring.region_of(self.config.me);
        self.members().filter(|&node| ring.region_of(node) == region).collect()
    }

    fn members(&self) -> impl Iterator<Item = NodeId> {
        self.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied())
    }
}
