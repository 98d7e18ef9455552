//! The final check of a small world: reads the key from all replicas and runs the checkers.

use std::time::Duration;

use stator_core::protocol::request::Operation;

use super::cluster::Cluster;
use super::scenario::FaultBudget;
use crate::checkers::{Violation, check};
use crate::client::read_all_quorum;
use crate::history::Seen;
use crate::payload::CallId;

/// The coordinator of the final read: the last node in the preference list.
const COORDINATOR: usize = 2;

impl Cluster {
    /// Checks the history so far, which may include pending calls.
    pub(super) fn violation(&self) -> Option<Violation> {
        check(&self.history).into_iter().next()
    }

    /// Reads the key from all replicas after suspicions have expired. The state must be quiescent, so any
    /// remaining frames are from dead processes and are dropped.
    pub(super) fn read_all(&mut self) {
        self.now = self.now.after(Duration::from_hours(1));
        self.budget = FaultBudget::default();
        self.in_final_read = true;
        self.frames.clear();
        for call in self.callers.iter().filter_map(|call| call.pending_call).collect::<Vec<_>>() {
            self.history_mut().unanswered.push(call);
        }
        let quorum = read_all_quorum();
        let key = self.config.layout.keys[0].clone();
        let call = CallId(self.history.calls.len() as u64);
        let start = self.call_start(usize::MAX, COORDINATOR);
        let operation = Operation::Get { key, quorum, with_context: true, members: None };
        self.log(|| format!("at the end n{} reads from all replicas", COORDINATOR + 1));
        self.record_call(start, &operation, &Seen::default());
        self.history_mut().final_reads.push(call);
        self.arrive(call, COORDINATOR, operation);
        while let Some(&choice) = self.choices().first() {
            self.apply(choice);
        }
    }
}
