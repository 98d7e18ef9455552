//! Publishes the view and the peers' addresses to shards, APIs and links whenever they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::catch_up::CatchUp;
use super::join::Joiner;
use super::shared::Shared;
use super::{moving, time};
use crate::feature::DataFormat;
use crate::identity::NodeId;
use crate::membership::effect::MembershipEffect;
use crate::ring::transfer::Transition;
use crate::ring::view::View;
use crate::ring::{RegionId, Ring};
use crate::time::Instant;

/// The last published view and addresses.
#[derive(Debug, Default)]
pub(super) struct PublishedView {
    view: Option<Arc<View>>,
    addresses: Arc<BTreeMap<NodeId, String>>,
    /// The facts revision and heartbeat round at which the addresses were last computed.
    cache_key: Option<(u64, Instant)>,
}

impl PublishedView {
    /// Publishes the view if it has changed. The ring, buckets and moves are published only once they are
    /// durable.
    pub(super) fn publish(&mut self, joiner: &Joiner, catch_up: &CatchUp, cx: &mut Shared) {
        let addresses_changed = self.update_addresses(cx);
        let hints_in_place = moving::are_hints_in_place(cx);
        let view = View {
            me: cx.config.me,
            ring: cx.disk.facts.ring.clone(),
            region: own_region(cx),
            suspected: Arc::clone(&cx.peers.suspected),
            buckets: Arc::clone(&cx.disk.facts.buckets),
            lifecycles: Arc::clone(&cx.disk.facts.lifecycles),
            access: Arc::clone(&cx.disk.facts.access),
            transition: cx.disk.facts.transition.clone(),
            dead: self.dead_for_view(joiner, cx),
            hints_in_place,
            uses_types: cx.facts.facts().uses_types,
            feature_levels: Arc::clone(&cx.peers.older_versions),
            format: cx.disk.facts.format,
            common_format: self.common_format(cx),
            clock: time::cluster_clock(cx),
            system_clocks: Some(Arc::clone(cx.time.clocks.measurements())),
            dissenting_clock: time::clock_dissent(cx),
            has_reached_only_minority: time::has_reached_only_minority(cx),
            set_back_from: cx.time.set_back_from,
            clock_lag: cx.time.clocks.lag(cx.live_peers()),
            is_catching_up: catch_up.is_waiting(),
            restored: cx.disk.facts.restored,
        };
        let same_view = match &self.view {
            Some(last_view) => views_equal(last_view, &view),
            None => false,
        };
        if same_view && !addresses_changed {
            return;
        }
        let view = Arc::new(view);
        self.view = Some(Arc::clone(&view));
        let addresses = Arc::clone(&self.addresses);
        cx.out.push(MembershipEffect::Publish { view, addresses });
    }

    /// The dead nodes to publish in the view. Includes this node if peers have reported its removal while its
    /// own ring still lists it as a member.
    fn dead_for_view(&self, joiner: &Joiner, cx: &Shared) -> Arc<BTreeSet<NodeId>> {
        let dead = &cx.disk.facts.dead;
        let me = cx.config.me;
        let is_member =
            cx.disk.facts.ring.as_ref().is_some_and(|ring| ring.members.contains_key(&me));
        // A graceful leaver is also a member of its durable ring until the new one is saved.
        let is_expelled = is_member && joiner.is_removed() && !cx.facts.facts().has_just_left(me);
        if !is_expelled || dead.contains(&me) {
            return Arc::clone(dead);
        }
        if let Some(last_view) = self.view.as_ref().filter(|last_view| last_view.dead.contains(&me))
        {
            return Arc::clone(&last_view.dead);
        }
        Arc::new(dead.iter().copied().chain([me]).collect())
    }

    /// Chooses the peers to connect to. Returns whether they or their addresses have changed.
    fn update_addresses(&mut self, cx: &mut Shared) -> bool {
        let cache_key = Some((cx.disk.revision, cx.peers.next_heartbeat));
        if self.cache_key == cache_key {
            return false;
        }
        self.cache_key = cache_key;
        if peer_addresses(cx).eq(self.addresses.iter()) {
            return false;
        }
        let addresses =
            peer_addresses(cx).map(|(&node, address)| (node, address.clone())).collect();
        self.addresses = Arc::new(addresses);
        true
    }

    /// The newest format that all members read. From the third on it never falls, although a ring may arrive before
    /// the facts of its new members.
    pub(super) fn common_format(&self, cx: &Shared) -> DataFormat {
        // Older releases may still join a cluster of the second format.
        let kept = self
            .view
            .as_ref()
            .map(|view| view.common_format)
            .filter(|&format| format >= DataFormat::THIRD);
        cx.facts.facts().common_format().max(kept.unwrap_or(DataFormat::FIRST))
    }
}

/// This node's region in the durable rings. A node that is in neither uses its configured region. Without one,
/// it can only be sure if the cluster has never had a second region.
fn own_region(cx: &Shared) -> RegionId {
    let Some(ring) = &cx.disk.facts.ring else { return RegionId::FIRST };
    let previous = cx.disk.facts.transition.as_deref().map(Transition::from);
    let region = [ring].into_iter().chain(previous).find_map(|ring| ring.region_of(cx.config.me));
    let configured = || match (&cx.config.region, &ring.regions[..]) {
        (Some(name), _) => ring.find_region(name),
        (None, [only]) if only.removals.is_none() => Some(only.id),
        (None, _) => None,
    };
    region.or_else(configured).unwrap_or(RegionId::NONE)
}

/// The peers to connect to, with their addresses.
fn peer_addresses(cx: &Shared) -> impl Iterator<Item = (&NodeId, &String)> {
    let nodes = cx.facts.facts().nodes.iter();
    let peers = nodes.filter(move |(node, _)| connects_to(**node, cx));
    let addresses = peers.map(|(node, fact)| (node, &fact.addresses.peer));
    addresses.filter(|(_, address)| !address.is_empty())
}

/// Whether this node keeps connections to `node`. Long-silent non-members are excluded, because their
/// addresses may have been reassigned.
fn connects_to(node: NodeId, cx: &Shared) -> bool {
    let facts = cx.facts.facts();
    let is_member = |ring: &Arc<Ring>| ring.members.contains_key(&node);
    // Without a ring, this node can't tell who is a member.
    let belongs = facts.ring.as_ref().is_none_or(is_member) || facts.has_just_left(node);
    node != cx.config.me && (belongs || cx.peers.may_be_alive(cx.now.instant, node))
}

/// Whether two views are equal. Rings are compared by version. Buckets and users are compared by pointer,
/// since they are only reallocated when they change.
fn views_equal(a: &View, b: &View) -> bool {
    let version = |view: &View| view.ring.as_ref().map(|ring| ring.version);
    (version(a), a.region) == (version(b), b.region)
        && a.suspected == b.suspected
        && (a.clock, a.dissenting_clock, a.clock_lag) == (b.clock, b.dissenting_clock, b.clock_lag)
        && (a.set_back_from, a.format, a.common_format)
            == (b.set_back_from, b.format, b.common_format)
        && a.has_reached_only_minority == b.has_reached_only_minority
        && (a.is_catching_up, a.restored) == (b.is_catching_up, b.restored)
        && a.system_clocks == b.system_clocks
        && Arc::ptr_eq(&a.feature_levels, &b.feature_levels)
        && Arc::ptr_eq(&a.buckets, &b.buckets)
        && Arc::ptr_eq(&a.lifecycles, &b.lifecycles)
        && Arc::ptr_eq(&a.access, &b.access)
        && Arc::ptr_eq(&a.dead, &b.dead)
        && (a.hints_in_place, a.uses_types) == (b.hints_in_place, b.uses_types)
        && match (&a.transition, &b.transition) {
            (None, None) => true,
            (Some(a), Some(b)) => Arc::ptr_eq(a, b),
            (None, Some(_)) | (Some(_), None) => false,
        }
}
