//! Delays readiness until the node has dialled every member, and every reachable member has connected back.
//! Responses travel on connections that the responder dials, so requests sent before then would time out.
//!
//! Once open, the gate stays open: a member that fails or joins later is no reason to take a node out of
//! service.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use stator_core::identity::NodeId;
use stator_core::ring::view::View;

/// A flag that membership sets and readiness checks read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadinessGate(Arc<AtomicBool>);

impl ReadinessGate {
    pub(crate) fn is_open(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Opens the gate if every other ring member is in `tried`, and either has dialled this node or is
    /// suspected.
    pub(super) fn check(
        &self,
        view: &View,
        tried: &BTreeSet<NodeId>,
        dialled_by: &BTreeSet<NodeId>,
    ) {
        let Some(ring) = view.ring_as_member() else { return };
        let reaches_us =
            |node: &NodeId| dialled_by.contains(node) || view.suspected.contains_key(node);
        let is_contacted =
            |node: &NodeId| *node == view.me || tried.contains(node) && reaches_us(node);
        if ring.members.keys().all(is_contacted) {
            self.0.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use stator_core::ring::view::Suspicion;

    use super::*;
    use crate::me::tests::{member, ring};

    #[test]
    fn opens_once_all_members_are_contacted_and_stays_open() {
        let (me, peer) = (NodeId::new(1), NodeId::new(2));
        let mut ring = ring(me);
        ring.members.insert(peer, member("n2"));
        let gate = ReadinessGate::default();
        let (no_peers, all_peers) = (BTreeSet::new(), BTreeSet::from([peer]));
        gate.check(&View::alone(me), &all_peers, &all_peers);
        assert!(!gate.is_open(), "no ring");
        let view = View { ring: Some(Arc::new(ring)), ..View::alone(me) };
        gate.check(&view, &no_peers, &all_peers);
        assert!(!gate.is_open(), "a member was not tried");
        gate.check(&view, &all_peers, &no_peers);
        assert!(!gate.is_open(), "the member has not connected back");
        gate.check(&view, &all_peers, &all_peers);
        assert!(gate.is_open());
        gate.check(&view, &no_peers, &no_peers);
        assert!(gate.is_open(), "stays open");

        let gate = ReadinessGate::default();
        let suspected = Arc::new([(peer, Suspicion::Doubted)].into());
        gate.check(&View { suspected, ..view }, &all_peers, &no_peers);
        assert!(gate.is_open(), "a suspected member doesn't block the gate");
    }
}
