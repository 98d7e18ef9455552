//! Publishes the view and the peers' addresses to shards, APIs and links whenever they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Membership;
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
    pub(super) fn common_format(&self) -> Option<DataFormat> {
        self.view.as_ref().map(|view| view.common_format)
    }
}

impl Membership {
    /// Publishes the view if it has changed. The ring, buckets and moves are published only once they are
    /// durable.
    pub(super) fn publish_view(&mut self) {
        let addresses_changed = self.update_addresses();
        let hints_in_place = self.are_hints_in_place();
        let view = View {
            me: self.config.me,
            ring: self.disk.facts.ring.clone(),
            region: self.own_region(),
            suspected: Arc::clone(&self.peers.suspected),
            buckets: Arc::clone(&self.disk.facts.buckets),
            lifecycles: Arc::clone(&self.disk.facts.lifecycles),
            access: Arc::clone(&self.disk.facts.access),
            transition: self.disk.facts.transition.clone(),
            dead: self.dead_for_view(),
            hints_in_place,
            uses_types: self.facts.facts().uses_types,
            feature_levels: Arc::clone(&self.peers.older_versions),
            format: self.disk.facts.format,
            common_format: self.common_format(),
            clock: self.cluster_clock(),
            system_clocks: Some(Arc::clone(self.clocks.measurements())),
            dissenting_clock: self.clock_dissent(),
            has_reached_only_minority: self.has_reached_only_minority(),
            set_back_from: self.set_back_from,
            clock_lag: self.clocks.lag(self.live_peers()),
        };
        let same_view = match &self.published.view {
            Some(last_view) => views_equal(last_view, &view),
            None => false,
        };
        if same_view && !addresses_changed {
            return;
        }
        let view = Arc::new(view);
        self.published.view = Some(Arc::clone(&view));
        let addresses = Arc::clone(&self.published.addresses);
        self.out.push(MembershipEffect::Publish { view, addresses });
    }

    /// This node's region in the durable rings. A node that is in neither uses its configured region. Without one,
    /// it can only be sure if the cluster has never had a second region.
    fn own_region(&self) -> RegionId {
        let Some(ring) = &self.disk.facts.ring else { return RegionId::FIRST };
        let previous = self.disk.facts.transition.as_deref().map(Transition::from);
        let region =
            [ring].into_iter().chain(previous).find_map(|ring| ring.region_of(self.config.me));
        let configured = || match (&self.config.region, &ring.regions[..]) {
            (Some(name), _) => ring.find_region(name),
            (None, [only]) if only.removals.is_none() => Some(only.id),
            (None, _) => None,
        };
        region.or_else(configured).unwrap_or(RegionId::NONE)
    }

    /// The dead nodes to publish in the view. Includes this node if peers have reported its removal while its
    /// own ring still lists it as a member.
    fn dead_for_view(&self) -> Arc<BTreeSet<NodeId>> {
        let dead = &self.disk.facts.dead;
        let me = self.config.me;
        let is_member =
            self.disk.facts.ring.as_ref().is_some_and(|ring| ring.members.contains_key(&me));
        // A graceful leaver is also a member of its durable ring until the new one is saved.
        let is_expelled = is_member && self.is_removed() && !self.facts.facts().has_just_left(me);
        if !is_expelled || dead.contains(&me) {
            return Arc::clone(dead);
        }
        if let Some(last_view) =
            self.published.view.as_ref().filter(|last_view| last_view.dead.contains(&me))
        {
            return Arc::clone(&last_view.dead);
        }
        Arc::new(dead.iter().copied().chain([me]).collect())
    }

    /// Chooses the peers to connect to. Returns whether they or their addresses have changed.
    fn update_addresses(&mut self) -> bool {
        let cache_key = Some((self.disk.revision, self.peers.next_heartbeat));
        if self.published.cache_key == cache_key {
            return false;
        }
        self.published.cache_key = cache_key;
        if self.peer_addresses().eq(self.published.addresses.iter()) {
            return false;
        }
        let addresses =
            self.peer_addresses().map(|(&node, address)| (node, address.clone())).collect();
        self.published.addresses = Arc::new(addresses);
        true
    }

    /// The peers to connect to, with their addresses.
    fn peer_addresses(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        let nodes = self.facts.facts().nodes.iter();
        let peers = nodes.filter(move |(node, _)| self.connects_to(**node));
        let addresses = peers.map(|(node, fact)| (node, &fact.addresses.peer));
        addresses.filter(|(_, address)| !address.is_empty())
    }

    /// Whether this node keeps connections to `node`. Long-silent non-members are excluded, because their
    /// addresses may have been reassigned.
    fn connects_to(&self, node: NodeId) -> bool {
        let facts = self.facts.facts();
        let is_member = |ring: &Arc<Ring>| ring.members.contains_key(&node);
        // Without a ring, this node can't tell who is a member.
        let belongs = facts.ring.as_ref().is_none_or(is_member) || facts.has_just_left(node);
        node != self.config.me && (belongs || self.peers.may_be_alive(self.now.instant, node))
    }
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
