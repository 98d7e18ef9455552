//! Checks whether refused puts were rightly refused, for the checker `availability`.

use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::quorum::QuorumMode;
use stator_core::shard::Shard;

use super::World;
use crate::history::WriteKind;
use crate::payload::CallId;

/// How long after the end of a trouble other nodes may still act on it.
pub(super) const NOTICED: Duration = Duration::from_secs(10);
/// How long after the end of a trouble nodes need to reconnect.
const CONNECTED: Duration = Duration::from_secs(1);

impl World {
    /// Checks a put that was refused for lack of replicas: that is wrong if enough nodes could be relied
    /// on.
    pub(super) fn judge_refusal(&mut self, coordinator: usize, call: CallId) {
        let Some((key, place)) = self.history.write_of(call) else { return };
        let write = &self.history.keys[key].writes[place];
        let (needs, kind) = (write.needs, write.kind);
        // A delete without a context may have been refused because of its read.
        if self.is_elastic()
            || needs.mode == QuorumMode::Strict
            || kind == WriteKind::DeleteWhatIsRead
            || !self.is_reliable(coordinator, NOTICED)
        {
            return;
        }
        let ring = &self.layout.ring;
        let partition = ring.partition_of(self.layout.keys[key].token());
        let n = self.layout.properties(key).fixed.n;
        let primaries = ring.primaries(partition, n);
        let fallbacks = ring.fallbacks(partition, n);
        let places = |nodes: &[NodeId]| -> Vec<usize> {
            nodes.iter().map(|&node| self.layout.place_of(node)).collect()
        };
        let (primaries, fallbacks) = (places(primaries), places(fallbacks));
        // A node whose disk has reached its reserve accepts no new values.
        let takes_it =
            |node: usize| kind == WriteKind::Tombstone || !self.nodes[node].disk_reserved;
        let can_rely = |a: usize, b: usize| (a == b || self.can_rely(a, b, NOTICED)) && takes_it(b);
        let reaches_enough = |from: usize| {
            let reached =
                |nodes: &[usize]| nodes.iter().filter(|&&node| can_rely(from, node)).count() as u8;
            let of_primaries = reached(&primaries);
            of_primaries + reached(&fallbacks) >= needs.w && of_primaries >= needs.pw
        };
        // The minting replica must reach them too. If one replica refuses the put, others are asked.
        let may_mint = |&minter: &usize| can_rely(coordinator, minter) && reaches_enough(minter);
        if reaches_enough(coordinator) && primaries.iter().chain(&fallbacks).any(may_mint) {
            self.history.unavailable.push(call);
        }
    }

    /// Checks a put that was refused because its partition moves: that is wrong if all owners by any
    /// ring in use could be relied on. At each moment of a move, some owners accept the put.
    pub(super) fn judge_moving(&mut self, coordinator: usize, call: CallId) {
        let Some((key, _)) = self.history.write_of(call) else { return };
        if self.do_all_owners_rely(coordinator, key) {
            self.history.unavailable.push(call);
        }
    }

    /// Checks a put that was called indeterminate before its deadline: that is wrong if all nodes could
    /// be relied on, accepted values and hints, and had no damaged objects. Any obstacle would have passed.
    pub(super) fn judge_doubt(&mut self, call: CallId) {
        let Some((key, _)) = self.history.write_of(call) else { return };
        let partition = self.layout.ring.partition_of(self.layout.keys[key].token());
        let owners = self.owners_in_use(partition);
        let is_early = self.deadlines.get(&call).is_some_and(|&deadline| self.now < deadline);
        let counts =
            |node: &usize| !self.nodes[*node].is_away || owners.contains(&self.layout.nodes[*node]);
        let places = || (0..self.nodes.len()).filter(counts);
        let is_whole = |shard: &Shard| {
            shard.status().partitions.values().all(|status| status.quarantined == 0)
        };
        // Hints for an owner that was declared dead stay until its partitions have moved.
        let takes_hints = |shard: &Shard| {
            let held: u64 = shard.status().hints.values().map(|held| held.objects).sum();
            held < self.limits.hints.objects
        };
        let is_calm = |a: usize| {
            !self.nodes[a].disk_reserved
                && self.nodes[a].shards.iter().all(|shard| is_whole(shard) && takes_hints(shard))
                && self.is_reliable(a, NOTICED)
                && places().all(|b| a == b || self.can_rely(a, b, NOTICED))
        };
        if is_early && places().all(is_calm) {
            self.history.unavailable.push(call);
        }
    }

    /// Whether all owners of a key, by any ring in use, could recently rely on each other, and this node
    /// on them.
    fn do_all_owners_rely(&self, coordinator: usize, key: usize) -> bool {
        let partition = self.layout.ring.partition_of(self.layout.keys[key].token());
        let owners: Vec<usize> = self
            .owners_in_use(partition)
            .into_iter()
            .map(|node| self.layout.place_of(node))
            .collect();
        let relies = |from: usize| {
            self.is_reliable(from, CONNECTED)
                && owners
                    .iter()
                    .all(|&owner| owner == from || self.can_rely(from, owner, CONNECTED))
        };
        relies(coordinator) && owners.iter().all(|&owner| relies(owner))
    }

    /// Whether a node has run without trouble for this long.
    pub(super) fn is_reliable(&self, node: usize, long: Duration) -> bool {
        let node = &self.nodes[node];
        node.is_up()
            && node.paused_until.is_none()
            && node.hung_until.is_none()
            && node.slowness.is_zero()
            && node.troubled_at.after(long) < self.now
    }

    pub(super) fn can_rely(&self, a: usize, b: usize, long: Duration) -> bool {
        let troubled = self.troubled.get(&(a.min(b), a.max(b)));
        self.is_reliable(b, long)
            && self.network.passes(self.now, a, b)
            && troubled.is_none_or(|until| until.after(long) < self.now)
    }
}
