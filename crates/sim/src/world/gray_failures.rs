//! Injects the `hung_disk` fault, and checks that requests avoid partially failed nodes (rules 18 and 21).

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::object::ObjectKey;

use super::World;
use super::refusals::FAULT_GRACE;
use crate::event::{Event, Process};
use crate::faults::FaultKind;

/// How long a shard may keep forwarding to an unresponsive peer.
const MAX_DETECTION_TIME: Duration = Duration::from_secs(3);

impl World {
    pub(super) fn hang_disk(&mut self, node: usize) -> bool {
        if !self.nodes[node].is_up() || self.nodes[node].hung_until.is_some() {
            return false;
        }
        let until =
            self.now.after(self.rng.duration(Duration::from_secs(1), Duration::from_secs(20)));
        self.nodes[node].hung_until = Some(until);
        self.queue.push(until, Event::Recover(node));
        true
    }

    /// Checks the first node that a put is forwarded to. Client writes must not be used to probe a node with
    /// a hung disk while another primary is healthy.
    pub(super) fn check_forward_target(
        &mut self,
        process: Process,
        shard: u8,
        peer: usize,
        key: &ObjectKey,
    ) {
        let Some(until) = self.nodes[peer].hung_until else { return };
        if self.is_elastic() || self.has_lossy_links() || !self.is_stable(process.node, FAULT_GRACE)
        {
            return;
        }
        let first_sent_at =
            *self.hung_requests.entry((process, shard, peer, until)).or_insert(self.now);
        let Some(key) = self.layout.keys.iter().position(|name| name == key) else { return };
        let is_healthy = |owner: &NodeId| {
            let owner = self.layout.index_of(*owner);
            owner != process.node
                && self.has_stable_link(process.node, owner, FAULT_GRACE)
                && !self.nodes[process.node].suspected.contains_key(&owner)
        };
        // A new connection gives the peer another chance.
        let reconnected_at =
            self.link_faults_until.get(&(process.node.min(peer), process.node.max(peer)));
        if self.now.since(first_sent_at) >= MAX_DETECTION_TIME
            && reconnected_at.is_none_or(|at| at.after(FAULT_GRACE) < self.now)
            && self
                .layout
                .primaries_in(&self.layout.ring, self.layout.sites[process.node], key)
                .iter()
                .any(is_healthy)
        {
            let violation = format!("still forwards puts to n{}, whose disk hangs", peer + 1);
            self.report_violation(process.node, &violation);
        }
    }

    /// Whether healthy nodes may miss probes.
    pub(super) fn has_lossy_links(&self) -> bool {
        self.faults.is_enabled(FaultKind::Loss) || self.faults.is_enabled(FaultKind::HeavyTail)
    }

    /// Checks a strong request that was refused because too few owners were reachable. The refusal is a
    /// violation if the node had a stable link to an owner that in turn had stable links to a majority.
    pub(super) fn check_strong_refusal(&mut self, node: usize, key: &ObjectKey) {
        if self.is_elastic()
            || self.has_lossy_links()
            || self.faults.is_enabled(FaultKind::DiskFull)
            || self.limits.requests < 1_000
            || !self.is_stable(node, FAULT_GRACE)
        {
            return;
        }
        let owners: Vec<usize> =
            self.owners_of(key).into_iter().map(|owner| self.layout.index_of(owner)).collect();
        let can_reach =
            |from: usize, to: usize| from == to || self.has_stable_link(from, to, FAULT_GRACE);
        let has_majority = |from: usize| {
            owners.iter().filter(|&&to| can_reach(from, to)).count() > owners.len() / 2
        };
        if let Some(owner) =
            owners.iter().find(|&&owner| can_reach(node, owner) && has_majority(owner))
        {
            let violation =
                format!("refused a strong request that n{} has a majority for", owner + 1);
            self.report_violation(node, &violation);
        }
    }
}
