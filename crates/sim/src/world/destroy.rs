//! Faults that destroy durable copies, and the limit on how much they may destroy.
//!
//! Once a fault has destroyed copies on one node, no other node loses any until all primaries are back in
//! sync, so a write with `dw` durable copies keeps at least `dw - 1`. If a write's only durable copy is
//! destroyed (it used dw=1, its bucket has one replica, or the cluster has shrunk to one node), its outcome
//! becomes indeterminate. The only copy of a strong key is never destroyed.

use std::collections::BTreeMap;

use stator_core::identity::NodeId;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{DiskLevel, Input};
use stator_core::protocol::store::{Batch, Keyspace};
use stator_core::replica::{StoreKey, readable};
use stator_core::token::Partition;
use stator_core::version::VersionVector;
use std::time::Duration;

use super::World;
use crate::event::Event;
use crate::faults::FaultKind;
use crate::history::{BitSet, CallOutcome};
use crate::inspect::{covered_writes, durable_object, durable_states};
use crate::rng::Chance;

impl World {
    /// Whether faults may destroy copies on this node now.
    pub(super) fn may_destroy(&mut self, node: usize) -> bool {
        if !self.victims.is_empty() {
            return self.victims.contains(&node);
        }
        // A region that has shrunk to one node acknowledges writes with one copy.
        let has_one_copy = self
            .rings_in_use()
            .flat_map(|ring| ring.region_rings())
            .any(|ring| ring.table.iter().any(|owners| owners.len() == 1));
        if has_one_copy && (self.strong.is_enabled() || self.has_typed_objects()) {
            return false;
        }
        if self.data_loss_node.is_some_and(|victim| victim != node || self.lost_site.is_some())
            && self.pending_repairs().is_empty()
            && self.divergent_keys().is_empty()
        {
            (self.data_loss_node, self.lost_site) = (None, None);
        }
        self.lost_site.is_none() && self.data_loss_node.is_none_or(|victim| victim == node)
    }

    /// Crashes a node and wipes its disk. Returns `false` if `may_destroy` forbids it.
    pub(super) fn lose_store(&mut self, node: usize) -> bool {
        if !self.may_destroy(node) {
            return false;
        }
        (self.data_loss_node, self.data_loss_at) = (Some(node), self.now);
        if self.is_elastic() {
            self.destroy_node(node);
            self.nodes[node].store_lost = true;
            return true;
        }
        self.record_lost_rounds(node, self.layout.ring.partitions.all());
        self.crash(node);
        for key in 0..self.layout.keys.len() {
            self.mark_destroyed(key, node);
        }
        let (me, ring) = (self.layout.nodes[node], self.layout.ring.clone());
        for partition in ring.partitions.all().filter(|partition| ring.owns(me, *partition)) {
            self.record_partition_loss(node, partition);
        }
        self.nodes[node].disk.wipe();
        self.nodes[node].store_lost = true;
        self.damage_other_victim(node);
        true
    }

    /// Permanently removes a node and its disk.
    pub(super) fn destroy_node(&mut self, node: usize) {
        (self.data_loss_node, self.data_loss_at) = (Some(node), self.now);
        self.crash(node);
        for key in 0..self.layout.keys.len() {
            self.mark_destroyed(key, node);
        }
        self.nodes[node].disk.wipe();
    }

    /// After one of two victims has lost its store, corrupts half of the objects that now exist only on the
    /// other.
    fn damage_other_victim(&mut self, lost_node: usize) {
        let Some(&other) = self.victims.iter().find(|&&victim| victim != lost_node) else { return };
        for key in 0..self.layout.keys.len() {
            if self.has_only_copy(other, key) && self.rng.roll(Chance::percent(50)) {
                let store_key = StoreKey::for_object(&self.layout.keys[key]).as_bytes().clone();
                if self.nodes[other].disk.corrupt_key(&store_key) {
                    self.faults.record(FaultKind::CorruptObject);
                    let loss = self.capture_loss(other, [key]);
                    self.damaged.insert((other, key), loss);
                }
            }
        }
    }

    /// Whether a node's replica of `key` contains a write that is on no other disk.
    fn has_only_copy(&self, node: usize, key: usize) -> bool {
        let (history, owners) = (&self.history.keys[key], self.owners(key));
        let Some(local_state) = durable_object(&self.nodes[node].disk, &history.name) else {
            return false;
        };
        let others = self.nodes.iter().filter(|other| other.index != node);
        let states = others.flat_map(|other| durable_states(&other.disk, &history.name, &owners));
        let mut other_copies = BitSet::default();
        states.for_each(|state| other_copies.union_with(&covered_writes(history, &state)));
        covered_writes(history, &local_state).first_missing_in(&other_copies).is_some()
    }

    /// Simulates a crash that leaves one of the node's partitions unreadable. As with `salvage` in
    /// production, it loses some or all rows and is marked as lost. Returns `false` if `may_destroy`
    /// forbids it or the node doesn't own the chosen partition.
    pub(super) fn lose_partition(&mut self, node: usize) -> bool {
        if !self.may_destroy(node) {
            return false;
        }
        let (me, ring) = (self.layout.nodes[node], &self.layout.ring);
        let partition = ring.partition_of(self.rng.pick(&self.layout.keys).token());
        // A salvage uses the ring that its node has saved.
        let saved_ring = self.nodes[node].member.as_ref().and_then(|member| member.rings().0);
        if self.nodes[node].is_absent || !saved_ring.unwrap_or(ring).owns(me, partition) {
            return false;
        }
        let (first, last) = ring.partitions.range_of(partition);
        (self.data_loss_node, self.data_loss_at) = (Some(node), self.now);
        self.crash(node);
        for key in 0..self.layout.keys.len() {
            if self.layout.ring.partition_of(self.layout.keys[key].token()) == partition {
                self.mark_destroyed(key, node);
            }
        }
        if !self.is_elastic() {
            self.record_lost_rounds(node, [partition]);
            self.record_partition_loss(node, partition);
        }
        let mut marks = Batch::new();
        readable::mark_partitions_lost(&mut marks, [partition]);
        let disk = &mut self.nodes[node].disk;
        let range = StoreKey::range(first, last);
        let rows = disk.keys(Keyspace::Objects).filter(|row| range.contains(row));
        let every = 1 + (partition.index() + node) % 3;
        let damaged = disk.damaged_objects().filter(|row| range.contains(row));
        disk.drop_objects(&rows.step_by(every).chain(damaged).cloned().collect::<Vec<_>>());
        disk.write_now(marks);
        true
    }

    /// Corrupts a stored object. Returns `false` if `may_destroy` forbids it or no intact object was found.
    pub(super) fn corrupt(&mut self, node: usize) -> bool {
        if !self.may_destroy(node) {
            return false;
        }
        let nth = self.rng.below(1 << 20) as usize;
        // Prefer hot keys, since damage is most dangerous when it races with a write.
        let hot = self.rng.index(self.layout.hot_keys.min(self.layout.keys.len()));
        let hot = self.rng.roll(Chance::percent(60)).then(|| &self.layout.keys[hot]);
        let hot = hot.map(|name| StoreKey::for_object(name).as_bytes().clone());
        let disk = &mut self.nodes[node].disk;
        let damaged =
            hot.filter(|store_key| disk.corrupt_key(store_key)).or_else(|| disk.corrupt(nth));
        let Some(store_key) = damaged else { return false };
        (self.data_loss_node, self.data_loss_at) = (Some(node), self.now);
        let is_damaged_key = |name| *StoreKey::for_object(name).as_bytes() == store_key;
        if let Some(key) = self.layout.keys.iter().position(is_damaged_key) {
            self.mark_destroyed(key, node);
            if !self.is_elastic() {
                let loss = self.capture_loss(node, [key]);
                self.damaged.insert((node, key), loss);
            }
        }
        true
    }

    /// Records the contents of a node's replica of a partition just before it is lost.
    fn record_partition_loss(&mut self, node: usize, partition: Partition) {
        let ring = &self.layout.ring;
        let names = self.layout.keys.iter().enumerate();
        let partition_keys = names.filter(|(_, name)| ring.partition_of(name.token()) == partition);
        let loss = self.capture_loss(node, partition_keys.map(|(key, _)| key));
        self.lost_partitions.insert((node, partition), loss);
    }

    /// Temporarily fills a disk up to its reserve, or so far that it also refuses repairs.
    pub(super) fn fill_disk(&mut self, node: usize) -> bool {
        if !self.nodes[node].is_up() || self.nodes[node].disk_reserved {
            return false;
        }
        self.nodes[node].disk_reserved = true;
        // Only the life `all` has sessions.
        let is_critical = self.sessions.is_some() && self.rng.roll(Chance::percent(40));
        let level = if is_critical { DiskLevel::Critical } else { DiskLevel::Reserve };
        self.broadcast_to_shards(node, &Input::Disk(level));
        let duration = self.rng.exponential(Duration::from_secs(20));
        if is_critical {
            self.critical_disk_until = self.critical_disk_until.max(Some(self.now.after(duration)));
        }
        self.schedule(duration, Event::Recover(node));
        true
    }

    /// The owners of a key, which are also the targets of its hints.
    pub(super) fn owners(&self, key: usize) -> Vec<NodeId> {
        self.owners_of(&self.layout.keys[key])
    }

    /// Like `owners`, but takes the key's name instead of its index.
    pub(super) fn owners_of(&self, name: &ObjectKey) -> Vec<NodeId> {
        let ring = &self.layout.ring;
        let partition = ring.partition_of(name.token());
        if self.is_elastic() {
            return self.owners_in_use(partition);
        }
        ring.table[partition.index()].clone()
    }

    /// Marks a key's writes as destroyed if only `node` has them. Writes acknowledged with two or more copies
    /// are not marked and must survive, since faults destroy at most one copy. The exception is a cluster
    /// that has shrunk to one node.
    fn mark_destroyed(&mut self, key: usize, node: usize) {
        let has_one_copy = self.min_replicas(key) == 1;
        let (name, owners) = (&self.layout.keys[key], self.owners(key));
        let mut other_copies = VersionVector::new();
        for other in self.nodes.iter().filter(|other| other.index != node) {
            for state in durable_states(&other.disk, name, &owners) {
                other_copies.join(state.vector());
            }
        }
        let is_lost = |write: &crate::history::Write| {
            let copies = write.quorum.dw.min(write.replicas_at_ack);
            let is_done = self.history.call(write.call).outcome == CallOutcome::Done;
            let is_safe = copies > 1 && is_done && !has_one_copy;
            !is_safe && write.mints.first().is_some_and(|mint| !other_copies.covers(mint.dot))
        };
        let writes = self.history.keys[key].writes.iter().enumerate();
        let lost_writes: Vec<usize> =
            writes.filter(|(_, write)| is_lost(write)).map(|(index, _)| index).collect();
        for index in lost_writes {
            self.history.record_destroyed(key, index);
        }
    }

    /// Lists the repairs that the cluster still needs: replicas that differ or await a refill, damaged
    /// objects, and hints. Checks both the nodes' status and their disks.
    pub(super) fn pending_repairs(&self) -> Vec<String> {
        let mut reasons = self.pending_drops();
        let mut roots: BTreeMap<Partition, BTreeMap<u128, Vec<usize>>> = BTreeMap::new();
        if self.is_elastic() {
            reasons.extend(self.unsettled_reasons());
        }
        for node in self.nodes.iter().filter(|node| !node.is_absent) {
            let name = format!("n{}", node.index + 1);
            if !node.is_up() {
                reasons.push(format!("{name} is down"));
            }
            if node.disk.is_damaged() {
                reasons.push(format!("{name} has damaged objects"));
            }
            for status in node.shards.iter().map(stator_core::shard::Shard::status) {
                for (owner, hints) in status.hints {
                    let (objects, owner) = (hints.objects, self.layout.index_of(owner) + 1);
                    reasons.push(format!("{name} holds {objects} hints for n{owner}"));
                }
                for (partition, status) in status.partitions {
                    let p = partition.get();
                    match status.root {
                        Some(root) => {
                            let nodes_by_root = roots.entry(partition).or_default();
                            nodes_by_root.entry(root.to_bits()).or_default().push(node.index + 1);
                        }
                        None => reasons.push(format!("{name} has no tree of partition {p}")),
                    }
                    if !status.is_readable {
                        reasons.push(format!("partition {p} is not readable at {name}"));
                    }
                    if status.quarantined > 0 {
                        reasons.push(format!("{name} has quarantined objects in partition {p}"));
                    }
                }
            }
        }
        for (partition, nodes_by_root) in
            roots.into_iter().filter(|(_, nodes_by_root)| nodes_by_root.len() > 1)
        {
            let sides: Vec<String> =
                nodes_by_root.values().map(|nodes| format!("{nodes:?}")).collect();
            let p = partition.get();
            reasons.push(format!("the owners of partition {p} differ: {}", sides.join(" / ")));
        }
        reasons
    }

    /// Describes each key whose primaries have different states on disk.
    pub(super) fn divergent_keys(&self) -> Vec<String> {
        let mut reasons = Vec::new();
        for (key, name) in self.layout.keys.iter().enumerate() {
            let states: Vec<_> = (0..=self.layout.spare_site())
                .flat_map(|site| self.layout.primaries_in(&self.layout.ring, site, key))
                .map(|&owner| &self.nodes[self.layout.index_of(owner)].disk)
                .map(|disk| durable_object(disk, name))
                .collect();
            if states.windows(2).any(|pair| pair[0] != pair[1]) {
                reasons.push(format!("the primaries of {name} have different states"));
            }
        }
        reasons
    }
}
