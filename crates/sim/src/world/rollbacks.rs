//! The `rollback` fault: a node crashes, and its store is rolled back to a snapshot taken since its last
//! start (safety rule 19).
//!
//! The checkers treat the store as lost. If a reachable peer has seen a later sync mark, the node must detect
//! the rollback itself. Otherwise the rollback is undetectable, so an operator declares the restore just
//! before the node would use the store.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::observe::Observation;
use stator_core::time::Instant;

use super::World;
use crate::disk::Backup;
use crate::event::{Event, Process};
use crate::faults::FaultKind;

#[derive(Debug)]
pub(super) struct Snapshot {
    /// The store's sync mark when the snapshot was taken. The snapshot contains nothing newer.
    mark: Mark,
    /// The processes that have received an acknowledgement with a later mark.
    witnesses: BTreeSet<Process>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Taken(Backup),
    /// The node is down, and will start with the snapshot.
    Pending(Backup),
    Restored,
}

impl World {
    /// Takes a snapshot of a running node's store and schedules the rollback. Always returns `false`, because
    /// the fault is counted when the rollback happens.
    pub(super) fn take_snapshot(&mut self, node: usize) -> bool {
        let (process, disk) = (self.nodes[node].process(), &self.nodes[node].disk);
        if self.is_current(process) && !self.snapshots.contains_key(&node) && !disk.is_damaged() {
            let (mark, stage) = (disk.mark(), Stage::Taken(disk.backup()));
            self.snapshots.insert(node, Snapshot { mark, witnesses: BTreeSet::new(), stage });
            let delay = self.rng.pareto(Duration::from_millis(500), Duration::from_secs(40));
            self.schedule(delay, Event::RollBack(process));
        }
        false
    }

    pub(super) fn roll_back(&mut self, process: Process) {
        let Some(snapshot) = self.snapshots.remove(&process.node) else { return };
        let Stage::Taken(backup) = snapshot.stage else { return };
        if !self.healing && self.is_current(process) && self.lose_store(process.node) {
            self.faults.record(FaultKind::Rollback);
            self.snapshots
                .insert(process.node, Snapshot { stage: Stage::Pending(backup), ..snapshot });
        }
    }

    /// Replaces the lost store of a starting node with its snapshot.
    pub(super) fn restore_snapshot(&mut self, node: usize) {
        let Some(snapshot) = self.snapshots.get_mut(&node) else { return };
        match &mut snapshot.stage {
            Stage::Pending(backup) => {
                self.nodes[node].disk.restore(std::mem::take(backup));
                self.nodes[node].store_lost = false;
                snapshot.stage = Stage::Restored;
            }
            // Another fault has destroyed the restored store.
            Stage::Restored if self.nodes[node].store_lost => drop(self.snapshots.remove(&node)),
            Stage::Restored | Stage::Taken(_) => {}
        }
    }

    pub(super) fn record_witness(&mut self, process: Process, input: &Input) {
        if let Input::Peer { from, message: ShardMessage::Replicated { mark, .. } } = input
            && let Some(snapshot) = self.snapshots.get_mut(&self.layout.index_of(*from))
            && mark.boot == snapshot.mark.boot
            && *mark > snapshot.mark
        {
            snapshot.witnesses.insert(process);
        }
    }

    /// If a step accepts a restored store, checks that the rollback was undetectable, and has the operator
    /// declare the restore. Returns whether the step must be discarded.
    pub(super) fn intercept_restore(&mut self, node: usize, effects: &[Effect]) -> bool {
        let accepts =
            |effect: &Effect| matches!(effect, Effect::Observe(Observation::StoreAccepted));
        let Some(snapshot) = self.restored_snapshot(node).filter(|_| effects.iter().any(accepts))
        else {
            return false;
        };
        let is_fault_free = !self.has_lossy_links()
            && self.nodes[node].last_fault_at == self.nodes[node].world_time(Instant::default())
            && self.nodes[node].send_delay.is_zero();
        let is_reachable = |witness: &&Process| {
            self.is_current(**witness)
                && self.has_stable_link(node, witness.node, Duration::from_secs(5))
        };
        if let Some(witness) =
            snapshot.witnesses.iter().find(is_reachable).filter(|_| is_fault_free)
        {
            let violation =
                format!("accepted a store that n{} had seen at a later mark", witness.node + 1);
            self.report_violation(node, &violation);
        }
        self.replace_restored(node);
        true
    }

    /// Handles a node's report that its store was rolled back.
    pub(super) fn on_rollback_detected(&mut self, node: usize) {
        if self.restored_snapshot(node).is_none() {
            return self.report_violation(node, "falsely detected a rollback");
        }
        self.replace_restored(node);
    }

    fn restored_snapshot(&self, node: usize) -> Option<&Snapshot> {
        self.snapshots.get(&node).filter(|snapshot| matches!(snapshot.stage, Stage::Restored))
    }

    fn replace_restored(&mut self, node: usize) {
        self.snapshots.remove(&node);
        self.crash(node);
        self.nodes[node].disk.wipe();
        self.nodes[node].store_lost = true;
    }
}
