//! The end of a small world: the key is read from all replicas, and the checkers judge.

use std::time::Duration;

use stator_core::protocol::request::Operation;

use super::cluster::Cluster;
use super::scenario::Budget;
use crate::checkers::{Violation, check};
use crate::client::from_all;
use crate::history::Seen;
use crate::payload::CallId;

/// The node that coordinates the final read: the last of the preference list.
const THROUGH: usize = 2;

impl Cluster {
    /// Judges the calls so far, some of which may not have ended.
    pub(super) fn violation(&self) -> Option<Violation> {
        check(&self.history).into_iter().next()
    }

    /// Reads the key from all replicas once suspicions have expired. Only for a state at rest: the
    /// remaining frames belong to dead processes and never arrive.
    pub(super) fn read_all(&mut self) {
        self.now = self.now.after(Duration::from_hours(1));
        self.budget = Budget::default();
        self.last = true;
        self.flights.clear();
        for caller in self.callers.iter().filter_map(|caller| caller.waits).collect::<Vec<_>>() {
            self.history().unanswered.push(caller);
        }
        let quorum = from_all();
        let key = self.setting.layout.keys[0].clone();
        let call = CallId(self.history.calls.len() as u64);
        let begun = self.begun(usize::MAX, THROUGH);
        let operation = Operation::Get { key, quorum, with_context: true };
        self.note(|| format!("at the end n{} reads from all replicas", THROUGH + 1));
        self.begin(begun, &operation, &Seen::default());
        self.history().last_reads.push(call);
        self.arrive(call, THROUGH, operation);
        while let Some(&choice) = self.choices().first() {
            self.apply(choice);
        }
    }
}
