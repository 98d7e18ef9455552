//! Publishes the view and the peers' addresses to shards, APIs and links whenever they change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::effect::MembershipEffect;
use crate::ring::Ring;
use crate::ring::view::View;
use crate::time::Instant;

/// What was last published.
#[derive(Debug, Default)]
pub(super) struct Shown {
    view: Option<Arc<View>>,
    addresses: Arc<BTreeMap<NodeId, String>>,
    /// The edition of the facts, and the heartbeat interval, for which the addresses were last chosen.
    chosen: Option<(u64, Instant)>,
}

impl Membership {
    /// Publishes what has changed. Ring, buckets and moves are published only once they are durable.
    pub(super) fn show(&mut self) {
        let new_addresses = self.take_addresses();
        let hints_in_place = self.are_hints_in_place();
        let view = View {
            me: self.config.me,
            ring: self.disk.facts.ring.clone(),
            suspected: Arc::clone(&self.peers.suspected),
            buckets: Arc::clone(&self.disk.facts.buckets),
            lifecycles: Arc::clone(&self.disk.facts.lifecycles),
            access: Arc::clone(&self.disk.facts.access),
            transition: self.disk.facts.transition.clone(),
            dead: self.dead_to_show(),
            hints_in_place,
            uses_types: self.facts.facts().uses_types,
            outdated: Arc::clone(&self.peers.outdated),
            clock: self.cluster_clock(),
            system_clocks: Some(Arc::clone(self.clocks.measurements())),
            dissent: self.clock_dissent(),
        };
        let same_view = match &self.shown.view {
            Some(shown) => is_same(shown, &view),
            None => false,
        };
        if same_view && !new_addresses {
            return;
        }
        let view = Arc::new(view);
        self.shown.view = Some(Arc::clone(&view));
        let addresses = Arc::clone(&self.shown.addresses);
        self.out.push(MembershipEffect::Publish { view, addresses });
    }

    /// The nodes that no move waits for. If other nodes have said that this node was removed, it is included,
    /// since it would still be a member by the ring that it knows.
    fn dead_to_show(&self) -> Arc<BTreeSet<NodeId>> {
        let dead = &self.disk.facts.dead;
        let me = self.config.me;
        let is_member =
            self.disk.facts.ring.as_ref().is_some_and(|ring| ring.members.contains_key(&me));
        if !is_member || !self.is_removed() || dead.contains(&me) {
            return Arc::clone(dead);
        }
        if let Some(shown) = self.shown.view.as_ref().filter(|shown| shown.dead.contains(&me)) {
            return Arc::clone(&shown.dead);
        }
        Arc::new(dead.iter().copied().chain([me]).collect())
    }

    /// Chooses the peers to connect to. Returns whether they or their addresses have changed.
    fn take_addresses(&mut self) -> bool {
        let now = Some((self.disk.edition, self.peers.next_beat));
        if self.shown.chosen == now {
            return false;
        }
        self.shown.chosen = now;
        if self.to_connect().eq(self.shown.addresses.iter()) {
            return false;
        }
        let addresses = self.to_connect().map(|(&node, address)| (node, address.clone())).collect();
        self.shown.addresses = Arc::new(addresses);
        true
    }

    /// The peers to connect to, with their addresses.
    fn to_connect(&self) -> impl Iterator<Item = (&NodeId, &String)> {
        let nodes = self.facts.facts().nodes.iter();
        let peers = nodes.filter(move |(node, _)| self.connects_to(**node));
        let addresses = peers.map(|(node, fact)| (node, &fact.addresses.peer));
        addresses.filter(|(_, address)| !address.is_empty())
    }

    /// Whether this node keeps connections to another. A node that is no member may have given up long ago, and
    /// its address may be another node's by now.
    fn connects_to(&self, node: NodeId) -> bool {
        let facts = self.facts.facts();
        let is_member = |ring: &Arc<Ring>| ring.members.contains_key(&node);
        // Without a ring, this node can't tell who is a member.
        let belongs = facts.ring.as_ref().is_none_or(is_member) || facts.has_just_left(node);
        node != self.config.me && (belongs || self.peers.may_be_there(self.now.instant, node))
    }
}

/// Whether two views are equal. Rings are compared by version, and buckets and users by pointer, since these
/// are created anew only when one of them has changed.
fn is_same(one: &View, other: &View) -> bool {
    let version = |view: &View| view.ring.as_ref().map(|ring| ring.version);
    version(one) == version(other)
        && one.suspected == other.suspected
        && (one.clock, one.dissent) == (other.clock, other.dissent)
        && one.system_clocks == other.system_clocks
        && Arc::ptr_eq(&one.outdated, &other.outdated)
        && Arc::ptr_eq(&one.buckets, &other.buckets)
        && Arc::ptr_eq(&one.lifecycles, &other.lifecycles)
        && Arc::ptr_eq(&one.access, &other.access)
        && Arc::ptr_eq(&one.dead, &other.dead)
        && (one.hints_in_place, one.uses_types) == (other.hints_in_place, other.uses_types)
        && match (&one.transition, &other.transition) {
            (None, None) => true,
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (None, Some(_)) | (Some(_), None) => false,
        }
}
