//! Tracks which nodes are running, so that clients can tell an injected outage from a hung node.

use std::time::Instant;

use parking_lot::Mutex;

use crate::harness::StallWatch;

/// The state of each node, by index.
#[derive(Debug)]
pub(super) struct Liveness {
    nodes: Mutex<Vec<State>>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Running since the given time.
    Running(Instant),
    /// Killed or stopped.
    Down,
}

impl Liveness {
    /// Starts with all nodes running.
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes: Mutex::new(vec![State::Running(Instant::now()); nodes]) }
    }

    /// Records that a node is about to be killed or stopped.
    pub(super) fn mark_down(&self, index: usize) {
        self.set(index, State::Down);
    }

    /// Records that a node is running again.
    pub(super) fn mark_up(&self, index: usize) {
        self.set(index, State::Running(Instant::now()));
    }

    /// Whether a node has run continuously since `watch` started, and the machine hasn't stalled.
    pub(super) fn ran_since(&self, index: usize, watch: &StallWatch) -> bool {
        let state = self.nodes.lock()[index];
        matches!(state, State::Running(start) if start < watch.0) && !watch.has_stalled()
    }

    /// The indexes of the running nodes.
    pub(super) fn running(&self) -> Vec<usize> {
        let states = self.nodes.lock();
        let is_running = |index: &usize| matches!(states[*index], State::Running(_));
        (0..states.len()).filter(is_running).collect()
    }

    fn set(&self, index: usize, state: State) {
        self.nodes.lock()[index] = state;
    }
}
