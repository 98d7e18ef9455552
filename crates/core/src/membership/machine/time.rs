//! Tracks cluster time ([`crate::membership::clocks`]), and reports when the system clock disagrees with it.

use super::shared::Shared;
use crate::identity::NodeId;
use crate::membership::clocks::Clocks;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::time::{ClockOrigin, ClusterClock, MAX_CLOCK_SKEW, Now, WallTime};

/// The members' clocks, and this node's own.
#[derive(Debug, Default)]
pub(super) struct Timekeeper {
    pub(super) clocks: Clocks,
    /// The uncorrected system time of the current step.
    pub(super) system_now: Now,
    /// See [`View::set_back_from`](crate::ring::view::View).
    pub(super) set_back_from: WallTime,
    /// Whether the system clock was last reported as skewed.
    is_wrong: bool,
}

/// Sets the time of the current step from the system clocks.
pub(super) fn set_time(system: Now, cx: &mut Shared) {
    let expected = cx.now.wall.after(system.instant.since(cx.now.instant));
    cx.time.system_now = system;
    cx.now = ClusterClock { origin: cx.time.clocks.origin(), is_checked: true }.correct(system);
    if cx.now.wall.after(MAX_CLOCK_SKEW) < expected {
        cx.time.set_back_from = cx.time.set_back_from.max(expected);
    }
}

pub(super) fn compare_clocks(cx: &mut Shared) {
    let members: Vec<NodeId> = members(cx).collect();
    cx.time.clocks.compare(cx.time.system_now, cx.config.me, &members);
    cx.time.clocks.compare_region(cx.time.system_now, cx.config.me, &region_members(cx));
    set_time(cx.time.system_now, cx);
    let is_wrong = cx.now != cx.time.system_now;
    if std::mem::replace(&mut cx.time.is_wrong, is_wrong) != is_wrong {
        let offset_millis = cluster_clock(cx).offset_millis(cx.time.system_now);
        cx.out.push(MembershipEffect::Observe(if is_wrong {
            MembershipObservation::ClockSkewed { offset_millis }
        } else {
            MembershipObservation::ClockRecovered
        }));
    }
}

/// The cluster clock to publish in the view.
pub(super) fn cluster_clock(cx: &Shared) -> ClusterClock {
    let is_awaited = |peer: NodeId| {
        peer != cx.config.me
            && !cx.time.clocks.has_measured(peer)
            && !cx.peers.suspected.contains_key(&peer)
    };
    let is_checked = cx.time.clocks.has_had_majority() || !members(cx).any(is_awaited);
    ClusterClock { origin: cx.time.clocks.origin(), is_checked }
}

/// See [`View::dissenting_clock`](crate::ring::view::View).
pub(super) fn clock_dissent(cx: &Shared) -> Option<ClockOrigin> {
    if !has_reached_only_minority(cx) {
        return cx.time.clocks.dissent(cx.live_peers());
    }
    if !cx.time.clocks.has_had_region_majority() {
        // All the clocks that this node has reached may be ahead, so dispute every expiry.
        return Some(ClockOrigin::UNKNOWN);
    }
    // This node keeps the time with which it started, so its own system clock may know better by now.
    cx.time.clocks.dissent(cx.live_peers().chain([cx.config.me]))
}

/// Whether this node has heard the clocks of only a minority of the members since it started.
pub(super) fn has_reached_only_minority(cx: &Shared) -> bool {
    let is_unknown = |peer: &NodeId| !cx.time.clocks.has_sample(*peer);
    !cx.time.clocks.has_had_majority()
        && 2 * cx.live_peers().filter(is_unknown).count() > cx.live_peers().count()
}

/// The members of this node's region. Empty if this node is not a member.
fn region_members(cx: &Shared) -> Vec<NodeId> {
    let Some(ring) = cx.ring_as_member() else { return Vec::new() };
    let region = ring.region_of(cx.config.me);
    members(cx).filter(|&node| ring.region_of(node) == region).collect()
}

pub(super) fn members(cx: &Shared) -> impl Iterator<Item = NodeId> {
    cx.facts.ring().into_iter().flat_map(|ring| ring.members.keys().copied())
}
