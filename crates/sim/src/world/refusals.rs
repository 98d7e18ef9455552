//! Checks that puts are refused only with good reason. Violations are reported under `availability`.

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::quorum::QuorumMode;
use stator_core::shard::Shard;

use super::World;
use crate::history::WriteKind;
use crate::payload::CallId;

/// How long other nodes may keep reacting to a fault after it has ended.
pub(super) const FAULT_GRACE: Duration = Duration::from_secs(10);
/// How long nodes need to reconnect after a fault ends.
const RECONNECT_TIME: Duration = Duration::from_secs(1);

impl World {
    /// Checks a put that was refused for lack of replicas. It is a violation if enough nodes were reliably
    /// reachable.
    pub(super) fn check_refusal(&mut self, coordinator: usize, call: CallId) {
        let Some((key, index)) = self.history.write_of(call) else { return };
        let write = &self.history.keys[key].writes[index];
        let (quorum, kind) = (write.quorum, write.kind);
        // A delete without a context may have been refused because of its read.
        if self.is_elastic()
            || quorum.mode == QuorumMode::Strict
            || kind == WriteKind::BlindDelete
            || !self.is_stable(coordinator, FAULT_GRACE)
        {
            return;
        }
        let ring = &self.layout.ring;
        let partition = ring.partition_of(self.layout.keys[key].token());
        let n = self.layout.properties(key).fixed.n;
        let region = ring.members[&self.layout.nodes[coordinator]].region;
        let primaries = ring.primaries(region, partition, n);
        let fallbacks = ring.fallbacks(region, partition, n);
        let indices = |nodes: &[NodeId]| -> Vec<usize> {
            nodes.iter().map(|&node| self.layout.index_of(node)).collect()
        };
        let (primaries, fallbacks) = (indices(primaries), indices(fallbacks));
        // A node whose disk has reached its reserve accepts no new values.
        let accepts_write =
            |node: usize| kind == WriteKind::Tombstone || !self.nodes[node].disk_reserved;
        let is_usable = |a: usize, b: usize| {
            (a == b || self.has_stable_link(a, b, FAULT_GRACE)) && accepts_write(b)
        };
        let reaches_enough = |from: usize| {
            let count_usable =
                |nodes: &[usize]| nodes.iter().filter(|&&node| is_usable(from, node)).count() as u8;
            let usable_primaries = count_usable(&primaries);
            usable_primaries + count_usable(&fallbacks) >= quorum.w && usable_primaries >= quorum.pw
        };
        // The minting replica must also reach enough nodes. Any replica will do, because the coordinator
        // tries another if one refuses.
        let may_mint = |&minter: &usize| is_usable(coordinator, minter) && reaches_enough(minter);
        if reaches_enough(coordinator) && primaries.iter().chain(&fallbacks).any(may_mint) {
            self.history.unavailable.push(call);
        }
    }

    /// Checks a put that was refused because its partition is moving. It is a violation if all owners in the
    /// rings in use were reliably reachable, since some owners accept the put at every stage of a move.
    pub(super) fn check_moving(&mut self, coordinator: usize, call: CallId) {
        let Some((key, _)) = self.history.write_of(call) else { return };
        if self.are_owners_connected(coordinator, key) {
            self.history.unavailable.push(call);
        }
    }

    /// Checks a put that was reported as indeterminate before its deadline. It is a violation if all nodes
    /// were reliably reachable, accepted values and hints, and had no damaged objects, since any remaining
    /// obstacle is transient.
    pub(super) fn check_indeterminate(&mut self, call: CallId) {
        let Some((key, index)) = self.history.write_of(call) else { return };
        let partition = self.layout.ring.partition_of(self.layout.keys[key].token());
        // A put with w=3 that is in flight when `replicas` drops to 2 can never succeed (seed 285 of `all`).
        let w = usize::from(self.history.keys[key].writes[index].quorum.w);
        let regions = || self.rings_in_use().flat_map(|ring| ring.region_rings());
        let owner_counts = || regions().map(|ring| ring.table[partition.index()].len());
        if owner_counts().any(|count| count < w) && owner_counts().any(|count| count >= w) {
            return;
        }
        // Nor can a put whose region has just been told to leave (seed 14 of `regions`).
        if self.layout.region_in(&self.layout.ring, self.history.call(call).site).is_none() {
            return;
        }
        // Nor one that waits for such a region (seeds 156 and 200).
        let most_regions = self.rings_in_use().map(|ring| ring.regions.len()).max().unwrap_or(1);
        let needed_regions = if self.all_regions_calls.contains(&call) {
            most_regions
        } else {
            usize::from(self.history.keys[key].writes[index].quorum.regions)
        };
        if (self.layout.ring.regions.len() + 1..=most_regions).contains(&needed_regions) {
            return;
        }
        let owners = self.owners_in_use(partition);
        let is_early = self.deadlines.get(&call).is_some_and(|&deadline| self.now < deadline);
        let is_relevant = |node: &usize| {
            !self.nodes[*node].is_absent || owners.contains(&self.layout.nodes[*node])
        };
        let relevant_nodes = || (0..self.nodes.len()).filter(is_relevant);
        let is_intact = |shard: &Shard| {
            shard.status().partitions.values().all(|status| status.quarantined == 0)
        };
        // Hints for an owner that was declared dead stay until its partitions have moved.
        let accepts_hints = |shard: &Shard| {
            let hints: u64 = shard.status().hints.values().map(|hints| hints.objects).sum();
            hints < self.limits.hints.objects
        };
        let is_healthy = |a: usize| {
            !self.nodes[a].disk_reserved
                && self.nodes[a].shards.iter().all(|shard| is_intact(shard) && accepts_hints(shard))
                && self.is_stable(a, FAULT_GRACE)
                && relevant_nodes().all(|b| a == b || self.has_stable_link(a, b, FAULT_GRACE))
        };
        if is_early && relevant_nodes().all(is_healthy) {
            self.history.unavailable.push(call);
        }
    }

    /// Whether a key's owners, across all rings in use, have stable links to each other and to the
    /// coordinator.
    fn are_owners_connected(&self, coordinator: usize, key: usize) -> bool {
        let partition = self.layout.ring.partition_of(self.layout.keys[key].token());
        let owners: Vec<usize> = self
            .owners_in_use(partition)
            .into_iter()
            .map(|node| self.layout.index_of(node))
            .collect();
        let reaches_owners = |from: usize| {
            self.is_stable(from, RECONNECT_TIME)
                && owners.iter().all(|&owner| {
                    owner == from || self.has_stable_link(from, owner, RECONNECT_TIME)
                })
        };
        reaches_owners(coordinator) && owners.iter().all(|&owner| reaches_owners(owner))
    }

    /// Whether a node has been free of faults for `duration`.
    pub(super) fn is_stable(&self, node: usize, duration: Duration) -> bool {
        let node = &self.nodes[node];
        node.is_up()
            && node.paused_until.is_none()
            && node.hung_until.is_none()
            && node.send_delay.is_zero()
            && node.last_fault_at.after(duration) < self.now
    }

    pub(super) fn has_stable_link(&self, a: usize, b: usize, duration: Duration) -> bool {
        let faulty_until = self.link_faults_until.get(&(a.min(b), a.max(b)));
        self.is_stable(b, duration)
            && self.network.is_connected(self.now, a, b)
            && faulty_until.is_none_or(|until| until.after(duration) < self.now)
    }
}
