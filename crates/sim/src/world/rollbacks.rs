//! The fault `rollback`: a store is put back to a snapshot of the run that has just ended (rule 19, lost data).
//!
//! For all checkers, that store is lost. If a peer has seen it further on and can be asked, the node must find that out
//! itself. Otherwise nobody can know, and an operator declares the restore just before the node would use the store.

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
    /// The store has nothing beyond this mark.
    mark: Mark,
    /// The processes that have received an acknowledgement from beyond it.
    witnesses: BTreeSet<Process>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Taken(Backup),
    /// The node is down, and will start with the snapshot.
    Due(Backup),
    Restored,
}

impl World {
    /// Takes a snapshot of a running node's store. The fault is counted when the store is put back.
    pub(super) fn take_snapshot(&mut self, node: usize) -> bool {
        let (at, disk) = (self.nodes[node].process(), &self.nodes[node].disk);
        if self.is_current(at) && !self.snapshots.contains_key(&node) && !disk.is_damaged() {
            let (mark, stage) = (disk.mark(), Stage::Taken(disk.backup()));
            self.snapshots.insert(node, Snapshot { mark, witnesses: BTreeSet::new(), stage });
            let later = self.draw.heavy(Duration::from_millis(500), Duration::from_secs(40));
            self.after(later, Event::RollBack(at));
        }
        false
    }

    pub(super) fn roll_back(&mut self, at: Process) {
        let Some(snapshot) = self.snapshots.remove(&at.node) else { return };
        let Stage::Taken(backup) = snapshot.stage else { return };
        if !self.healing && self.is_current(at) && self.lose_store(at.node) {
            self.faults.count(FaultKind::Rollback);
            self.snapshots.insert(at.node, Snapshot { stage: Stage::Due(backup), ..snapshot });
        }
    }

    /// Puts a snapshot in the place of the lost store of a node that is about to start.
    pub(super) fn restore_snapshot(&mut self, node: usize) {
        let Some(snapshot) = self.snapshots.get_mut(&node) else { return };
        match &mut snapshot.stage {
            Stage::Due(backup) => {
                self.nodes[node].disk.restore(std::mem::take(backup));
                self.nodes[node].store_lost = false;
                snapshot.stage = Stage::Restored;
            }
            // Another fault has destroyed the restored store.
            Stage::Restored if self.nodes[node].store_lost => drop(self.snapshots.remove(&node)),
            Stage::Restored | Stage::Taken(_) => {}
        }
    }

    pub(super) fn note_witness(&mut self, at: Process, input: &Input) {
        if let Input::Peer { from, message: ShardMessage::Replicated { mark, .. } } = input
            && let Some(snapshot) = self.snapshots.get_mut(&self.layout.place_of(*from))
            && mark.boot == snapshot.mark.boot
            && *mark > snapshot.mark
        {
            snapshot.witnesses.insert(at);
        }
    }

    /// Judges a turn that accepts a restored store, and has the operator step in. Returns whether the turn is void.
    pub(super) fn declares_restore(&mut self, node: usize, effects: &[Effect]) -> bool {
        let accepts =
            |effect: &Effect| matches!(effect, Effect::Observe(Observation::StoreAccepted));
        let Some(snapshot) = self.restored(node).filter(|_| effects.iter().any(accepts)) else {
            return false;
        };
        let is_calm = !self.has_lossy_links()
            && self.nodes[node].troubled_at == self.nodes[node].world_time(Instant::default())
            && self.nodes[node].slowness.is_zero();
        let can_be_asked = |witness: &&Process| {
            self.is_current(**witness) && self.can_rely(node, witness.node, Duration::from_secs(5))
        };
        if let Some(witness) = snapshot.witnesses.iter().find(can_be_asked).filter(|_| is_calm) {
            let what = format!("accepted a store that n{} had seen further on", witness.node + 1);
            self.amiss(node, &what);
        }
        self.replace_restored(node);
        true
    }

    /// A node has found that its store went back in time.
    pub(super) fn set_store_aside(&mut self, node: usize) {
        if self.restored(node).is_none() {
            return self.amiss(node, "took its store for an older copy");
        }
        self.replace_restored(node);
    }

    fn restored(&self, node: usize) -> Option<&Snapshot> {
        self.snapshots.get(&node).filter(|snapshot| matches!(snapshot.stage, Stage::Restored))
    }

    fn replace_restored(&mut self, node: usize) {
        self.snapshots.remove(&node);
        self.crash(node);
        self.nodes[node].disk.wipe();
        self.nodes[node].store_lost = true;
    }
}
