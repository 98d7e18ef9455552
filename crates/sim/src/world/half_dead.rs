//! The fault `hung_disk`, and whether requests find their way around nodes that are only partly there (rules 18 and 21).

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::object::ObjectKey;

use super::World;
use super::refusals::NOTICED;
use crate::event::{Event, Process};
use crate::faults::FaultKind;

/// How long a shard may go on forwarding to a peer that leaves its requests unanswered.
const AVOIDED_WITHIN: Duration = Duration::from_secs(3);

impl World {
    pub(super) fn hang_disk(&mut self, node: usize) -> bool {
        if !self.nodes[node].is_up() || self.nodes[node].hung_until.is_some() {
            return false;
        }
        let until =
            self.now.after(self.draw.duration(Duration::from_secs(1), Duration::from_secs(20)));
        self.nodes[node].hung_until = Some(until);
        self.queue.push(until, Event::Recover(node));
        true
    }

    /// Checks the first node that a put is forwarded to. Clients' writes must not be used to probe a node whose disk hangs,
    /// while another primary is well.
    pub(super) fn judge_target(
        &mut self,
        (at, shard): (Process, u8),
        peer: usize,
        key: &ObjectKey,
    ) {
        let Some(until) = self.nodes[peer].hung_until else { return };
        if self.is_elastic() || self.has_lossy_links() || !self.is_reliable(at.node, NOTICED) {
            return;
        }
        let first = *self.asked_in_vain.entry((at, shard, peer, until)).or_insert(self.now);
        let Some(key) = self.layout.keys.iter().position(|name| name == key) else { return };
        let is_well = |owner: &NodeId| {
            let owner = self.layout.place_of(*owner);
            owner != at.node
                && self.can_rely(at.node, owner, NOTICED)
                && !self.nodes[at.node].suspected.contains_key(&owner)
        };
        // A new connection gives the peer another chance.
        let reconnected = self.troubled.get(&(at.node.min(peer), at.node.max(peer)));
        if self.now.since(first) >= AVOIDED_WITHIN
            && reconnected.is_none_or(|at| at.after(NOTICED) < self.now)
            && self.owners(key)[..usize::from(self.layout.replicas(key))].iter().any(is_well)
        {
            let what = format!("still forwards puts to n{}, whose disk hangs", peer + 1);
            self.amiss(at.node, &what);
        }
    }

    /// Whether nodes that are well may miss probes.
    pub(super) fn has_lossy_links(&self) -> bool {
        self.faults.is_on(FaultKind::Loss) || self.faults.is_on(FaultKind::HeavyTail)
    }

    /// Checks a strong request that was refused for lack of owners: that is wrong if the node could rely on an owner that
    /// could rely on a majority.
    pub(super) fn judge_strong_refusal(&mut self, node: usize, key: &ObjectKey) {
        if self.is_elastic()
            || self.has_lossy_links()
            || self.faults.is_on(FaultKind::DiskFull)
            || self.limits.requests < 1_000
            || !self.is_reliable(node, NOTICED)
        {
            return;
        }
        let owners: Vec<usize> =
            self.owners_of(key).into_iter().map(|it| self.layout.place_of(it)).collect();
        let relies = |from: usize, on: usize| from == on || self.can_rely(from, on, NOTICED);
        let has_majority =
            |from: usize| owners.iter().filter(|&&on| relies(from, on)).count() > owners.len() / 2;
        if let Some(owner) =
            owners.iter().find(|&&owner| relies(node, owner) && has_majority(owner))
        {
            let what = format!("refused a strong request that n{} has a majority for", owner + 1);
            self.amiss(node, &what);
        }
    }
}
