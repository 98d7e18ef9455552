//! Tracks the data that nodes lose to faults, and verifies their claims to have restored it (safety rule 19).
//! Violations are reported under `bounds`.
//!
//! A replica that has lost a partition or an object becomes readable again after an exchange with all other
//! owners, or with those of its region and half of all. By then it has everything that they had on disk at the time of the loss. Before the exchange, it
//! waits out the longest request deadline: it may have acknowledged a write that no other node has yet, and
//! the coordinator may still be collecting responses.

use std::collections::{BTreeMap, BTreeSet};

use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::effect::Effect;
use stator_core::protocol::store::{Keyspace, WriteOp};
use stator_core::replica::{StoreKey, decode_record};
use stator_core::token::Partition;

use super::World;
use crate::history::{BitSet, CallOutcome};
use crate::inspect::{
    covered_writes, covers_write, durable_object, durable_states, is_collected, latest_object,
    write_ops,
};

/// A record of one node's data loss.
#[derive(Clone, Debug, Default)]
pub(super) struct Loss {
    /// For each key, the writes that the other owners had on disk at the time of the loss.
    peer_writes: BTreeMap<usize, BitSet>,
    /// Writes from the node's disk whose coordinators may have been waiting for more acknowledgements.
    pending_writes: BTreeSet<(usize, usize)>,
}

impl Loss {
    /// Merges an earlier, unrepaired loss of the key.
    fn merge(&mut self, key: usize, earlier: &Self) {
        self.peer_writes.entry(key).or_default().union_with(&earlier.peer_writes[&key]);
        self.pending_writes
            .extend(earlier.pending_writes.iter().filter(|(write_key, _)| *write_key == key));
    }
}

impl World {
    /// Captures the writes to these keys that a node is about to lose.
    pub(super) fn capture_loss(&self, node: usize, keys: impl IntoIterator<Item = usize>) -> Loss {
        let mut loss = Loss::default();
        for key in keys {
            let (history, owners) = (&self.history.keys[key], self.owners(key));
            let others = owners.iter().filter(|&&owner| owner != self.layout.nodes[node]);
            let mut peer_writes = BitSet::default();
            let others = others.map(|&owner| self.layout.index_of(owner));
            // A refill may leave out owners in other regions, as long as it reads half of all (rule 32).
            let max_unread = (owners.len() / 2).saturating_sub(1);
            let mut distant_copies = BTreeMap::<usize, usize>::new();
            for index in others.filter(|index| !self.victims.contains(index)) {
                let disk = &self.nodes[index].disk;
                let Some(state) = durable_object(disk, &history.name) else { continue };
                let is_local = self.layout.sites.get(index) == self.layout.sites.get(node);
                for write in covered_writes(history, &state).iter() {
                    let copies = distant_copies.entry(write).or_default();
                    *copies += usize::from(!is_local);
                    if is_local || *copies > max_unread {
                        peer_writes.insert(write);
                    }
                }
            }
            loss.peer_writes.insert(key, peer_writes);
            let is_pending = |index: &usize| {
                self.history.call(history.writes[*index].call).outcome == CallOutcome::Pending
            };
            let states = durable_states(&self.nodes[node].disk, &history.name, &owners);
            let local_writes = states
                .iter()
                .flat_map(|state| covered_writes(history, state).iter().collect::<Vec<_>>());
            loss.pending_writes.extend(local_writes.filter(is_pending).map(|index| (key, index)));
        }
        loss
    }

    /// Checks a partition that a node has made readable again.
    pub(super) fn check_refilled(&mut self, node: usize, partition: Partition) {
        let Some(loss) = self.lost_partitions.remove(&(node, partition)) else { return };
        for &key in loss.peer_writes.keys() {
            let name = &self.layout.keys[key];
            if self.is_quarantined(node, name) || self.is_damaged(node, name) {
                self.damaged.entry((node, key)).or_default().merge(key, &loss);
                continue;
            }
            // Include pending writes, which reach the disk before the partition is marked readable.
            let local_state = latest_object(&self.nodes[node].disk, &self.layout.keys[key]);
            let local_state = local_state.and_then(|state| state.decode().ok());
            self.check_restored(node, key, &loss, &local_state.unwrap_or_default());
        }
    }

    /// Checks an object that this step heals, before the step's effects are executed.
    pub(super) fn check_healed(&mut self, node: usize, name: &ObjectKey, effects: &[Effect]) {
        let Some(key) = self.layout.keys.iter().position(|key| key == name) else { return };
        let Some(loss) = self.damaged.get(&(node, key)).cloned() else { return };
        let store_key = StoreKey::for_object(name);
        let new_records = write_ops(effects).filter_map(|op| match op {
            WriteOp::Put { keyspace: Keyspace::Objects, key, value }
                if key == store_key.as_bytes() =>
            {
                Some(value)
            }
            _ => None,
        });
        let disk = &self.nodes[node].disk;
        let record =
            new_records.last().or_else(|| disk.latest(Keyspace::Objects, store_key.as_bytes()));
        let local_state =
            record.and_then(|record| decode_record(&store_key, record).ok()?.1.decode().ok());
        self.check_restored(node, key, &loss, &local_state.unwrap_or_default());
    }

    /// Checks that a restored object contains all required writes.
    fn check_restored(&mut self, node: usize, key: usize, loss: &Loss, local_state: &ObjectState) {
        let history = &self.history.keys[key];
        let is_missing = |&index: &usize| {
            !covers_write(history, index, local_state) && !is_collected(history, index)
        };
        let missing = loss.peer_writes[&key].iter().find(is_missing);
        let forgotten = loss
            .pending_writes
            .iter()
            .filter(|(write_key, index)| *write_key == key && is_missing(index));
        self.forgotten_writes.extend(forgotten.map(|&write| (write, node)));
        if let Some(index) = missing {
            let (name, write) = (&history.name, history.writes[index].call.0);
            let violation = format!("serves {name} again without #{write}, which others had");
            self.report_violation(node, &violation);
        }
    }

    /// Checks a write that is being acknowledged while `disks` owners have it. Its quorum must not rely on a
    /// node that has since lost the write and serves reads without it.
    pub(super) fn check_forgotten_ack(&mut self, key: usize, index: usize, disks: u8) {
        let Some(&node) = self.forgotten_writes.get(&(key, index)) else { return };
        let history = &self.history.keys[key];
        let local_state = durable_object(&self.nodes[node].disk, &history.name).unwrap_or_default();
        if disks < history.writes[index].quorum.dw && !covers_write(history, index, &local_state) {
            let write = history.writes[index].call.0;
            let violation = format!("serves reads without #{write}, which it had acknowledged");
            self.report_violation(node, &violation);
        }
    }
}
