//! The state of a small world and its transitions.

use std::rc::Rc;
use std::sync::Arc;

use stator_core::protocol::effect::Input;
use stator_core::protocol::mark::Mark;
use stator_core::time::Instant;

use super::choice::Choice;
use super::frame::Frame;
use super::host::Host;
use super::scenario::{DiskModel, FaultBudget, Scenario};
use super::{Fingerprint, fingerprint_of};
use crate::client::SavedContext;
use crate::disk::WriterState;
use crate::history::{CallOutcome, History};
use crate::layout::Layout;
use crate::payload::CallId;

/// The number of nodes in a small world.
const NODES: usize = 3;

/// The frozen time of a small world.
const NOW: Instant = Instant::from_micros(1_000_000);

/// The configuration shared by all states of a world.
#[derive(Debug)]
pub(super) struct WorldConfig {
    pub(super) layout: Layout,
    pub(super) scenario: Scenario,
}

/// A client's progress through its script.
#[derive(Clone, Debug, Default)]
pub(super) struct Caller {
    /// The index of the client's next step.
    pub(super) next_step: usize,
    /// The client's outstanding call.
    pub(super) pending_call: Option<CallId>,
    /// The context from the client's last successful get or put.
    pub(super) saved: Option<SavedContext>,
}

/// One state of a small world. Clones share their data copy-on-write.
#[derive(Clone, Debug)]
pub(super) struct Cluster {
    pub(super) config: Arc<WorldConfig>,
    pub(super) now: Instant,
    pub(super) hosts: Vec<Rc<Host>>,
    host_fingerprints: Vec<Fingerprint>,
    /// In-flight frames, sorted by fingerprint.
    pub(super) frames: Vec<Arc<Frame>>,
    pub(super) callers: Vec<Caller>,
    pub(super) history: Arc<History>,
    history_fingerprint: Fingerprint,
    pub(super) budget: FaultBudget,
    /// Whether the final reads are in progress. They belong to no client.
    pub(super) in_final_read: bool,
    /// A readable log of events, if tracing is enabled.
    trace: Option<Vec<String>>,
}

impl Cluster {
    /// The initial state: every node is running and connected to the others.
    pub(super) fn new(scenario: &Scenario) -> Self {
        let layout = Layout::minimal(NODES);
        let hosts: Vec<_> = (0..NODES).map(|index| Rc::new(Host::new(index, &layout))).collect();
        let history = History { keys: layout.histories(), ..History::default() };
        let mut cluster = Self {
            now: NOW,
            host_fingerprints: vec![0; NODES],
            hosts,
            frames: Vec::new(),
            callers: vec![Caller::default(); scenario.scripts.len()],
            history: Arc::new(history),
            history_fingerprint: 0,
            budget: scenario.budget,
            in_final_read: false,
            trace: None,
            config: Arc::new(WorldConfig { layout, scenario: scenario.clone() }),
        };
        for (a, b) in PAIRS {
            cluster.connect(a, b);
        }
        for index in 0..NODES {
            cluster.rehash_host(index);
        }
        cluster.history_fingerprint = fingerprint_of(&cluster.history);
        cluster
    }

    /// Like [`Self::new`], but with tracing enabled.
    pub(super) fn with_trace(scenario: &Scenario) -> Self {
        Self { trace: Some(Vec::new()), ..Self::new(scenario) }
    }

    /// Returns the recorded trace lines.
    pub(super) fn into_trace(self) -> Vec<String> {
        self.trace.unwrap_or_default()
    }

    /// Appends a line to the trace, if tracing is enabled.
    pub(super) fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }

    /// The hash of the whole state.
    pub(super) fn fingerprint(&self) -> Fingerprint {
        let frames: Vec<Fingerprint> = self.frames.iter().map(|frame| frame.fingerprint).collect();
        fingerprint_of(&(
            &self.host_fingerprints,
            frames,
            &self.callers,
            self.history_fingerprint,
            self.budget,
        ))
    }

    /// The hash of the history, which is the checkers' only input.
    pub(super) const fn history_fingerprint(&self) -> Fingerprint {
        self.history_fingerprint
    }

    /// Updates the hash of a node that has changed.
    fn rehash_host(&mut self, index: usize) {
        self.host_fingerprints[index] = fingerprint_of(&self.hosts[index]);
    }

    /// Returns a mutable reference to a node, cloning the node first if other states share it.
    pub(super) fn host_mut(&mut self, index: usize) -> &mut Host {
        Rc::make_mut(&mut self.hosts[index])
    }

    /// Returns a mutable reference to the history, cloning it first if other states share it.
    pub(super) fn history_mut(&mut self) -> &mut History {
        Arc::make_mut(&mut self.history)
    }

    /// Returns all transitions enabled in this state.
    pub(super) fn choices(&self) -> Vec<Choice> {
        let mut choices = self.fair_choices();
        if choices.is_empty() || self.budget.early_timers > 0 {
            choices.extend(self.timers());
        }
        let orphaned = self.frames.iter().filter(|frame| !self.is_sender_alive(frame));
        choices.extend(orphaned.map(|frame| Choice::Deliver(frame.fingerprint)));
        if self.budget.losses > 0 {
            let live_frames = self.frames.iter().filter(|frame| self.is_sender_alive(frame));
            choices.extend(live_frames.map(|frame| Choice::Lose(frame.fingerprint)));
        }
        if self.budget.crashes > 0 {
            for host in self.hosts.iter().filter(|host| host.is_up()) {
                let survivors = 0..=host.disk.unsynced();
                choices.extend(
                    survivors.map(|survivors| Choice::Crash { node: host.index, survivors }),
                );
            }
        }
        choices
    }

    /// Whether no work remains: all frames from live processes have arrived, all disks have synced, all nodes
    /// are running and all calls have ended.
    pub(super) fn is_quiescent(&self) -> bool {
        self.fair_choices().is_empty() && self.timers().is_empty()
    }

    /// Whether the frame's sender is still running. If not, the frame may still arrive, but doesn't have to.
    fn is_sender_alive(&self, frame: &Frame) -> bool {
        self.hosts[frame.from.node].is_running(frame.from)
    }

    /// Returns the choices that must happen eventually, excluding timers.
    fn fair_choices(&self) -> Vec<Choice> {
        let mut choices = Vec::new();
        let live_frames = self.frames.iter().filter(|frame| self.is_sender_alive(frame));
        choices.extend(live_frames.map(|frame| Choice::Deliver(frame.fingerprint)));
        for host in &self.hosts {
            match (host.is_up(), host.disk.writer()) {
                (false, _) => choices.push(Choice::Start(host.index)),
                (true, WriterState::Idle) if host.disk.has_work() => {
                    choices.push(Choice::Commit(host.index));
                }
                (true, WriterState::Syncing) => choices.push(Choice::Sync(host.index)),
                (true, WriterState::Idle | WriterState::Committing) => {}
            }
        }
        for (a, b) in PAIRS {
            if self.hosts[a].is_up() && self.hosts[b].is_up() && !self.are_connected(a, b) {
                choices.push(Choice::Connect(a, b));
            }
            for (node, peer) in [(a, b), (b, a)] {
                if self.hosts[node].is_up() && self.has_stale_link(node, peer) {
                    choices.push(Choice::Disconnect { node, peer });
                }
            }
        }
        for (client, caller) in self.callers.iter().enumerate() {
            let script = &self.config.scenario.scripts[client];
            if caller.pending_call.is_none()
                && caller.next_step < script.len()
                && !self.in_final_read
            {
                choices.push(Choice::Call(client));
            }
        }
        choices
    }

    fn timers(&self) -> Vec<Choice> {
        let host_timers = |host: &Rc<Host>| {
            let index = host.index;
            host.timers.keys().map(move |&timer| Choice::Fire(index, timer)).collect::<Vec<_>>()
        };
        self.hosts.iter().flat_map(host_timers).collect()
    }

    /// Whether a node still has a connection to a dead process of a peer.
    fn has_stale_link(&self, node: usize, peer: usize) -> bool {
        let peer = &self.hosts[peer];
        let peer_boot = self.hosts[node].connected.get(&peer.index);
        peer_boot.is_some_and(|&boot| !peer.is_up() || boot != peer.boot)
    }

    fn are_connected(&self, a: usize, b: usize) -> bool {
        let has_link = |from: usize, to: usize| {
            self.hosts[from].connected.get(&to) == Some(&self.hosts[to].boot)
        };
        has_link(a, b) && has_link(b, a)
    }

    /// Applies a choice to this state.
    pub(super) fn apply(&mut self, choice: Choice) {
        let old_history = Arc::clone(&self.history);
        let hosts = self.hosts.clone();
        if !matches!(choice, Choice::Deliver(_) | Choice::Lose(_) | Choice::Call(_)) {
            self.log(|| choice.to_string());
        }
        match choice {
            Choice::Deliver(fingerprint) => self.deliver(fingerprint),
            Choice::Lose(fingerprint) => self.lose(fingerprint),
            Choice::Commit(node) => self.commit(node),
            Choice::Sync(node) => self.sync(node),
            Choice::Crash { node, survivors } => self.crash(node, survivors),
            Choice::Start(node) => {
                let config = Arc::clone(&self.config);
                self.host_mut(node).start(&config.layout);
            }
            Choice::Disconnect { node, peer } => self.disconnect(node, peer),
            Choice::Connect(a, b) => self.connect(a, b),
            Choice::Call(client) => self.call(client),
            Choice::Fire(node, timer) => {
                if !self.is_blocked() {
                    self.budget.early_timers -= 1;
                }
                self.host_mut(node).timers.remove(&timer);
                self.dispatch(node, Input::Timer(timer), None);
            }
        }
        self.drop_stale_responses();
        for (index, host) in hosts.iter().enumerate() {
            if !Rc::ptr_eq(host, &self.hosts[index]) {
                self.rehash_host(index);
            }
        }
        if !Arc::ptr_eq(&old_history, &self.history) {
            self.history_fingerprint = fingerprint_of(&self.history);
        }
    }

    /// Drops responses to finished requests, as if they had arrived immediately, to reduce the state space.
    /// They could at most clear a suspicion.
    fn drop_stale_responses(&mut self) {
        let hosts = &self.hosts;
        self.frames.retain(|frame| {
            let request = frame.message.request_id().to_bits();
            !frame.message.is_response() || hosts[frame.to.node].requests.contains_key(&request)
        });
    }

    fn is_blocked(&self) -> bool {
        self.fair_choices().is_empty()
    }

    /// Removes an in-flight frame.
    fn take(&mut self, fingerprint: Fingerprint) -> Arc<Frame> {
        let position = self.frames.binary_search_by_key(&fingerprint, |frame| frame.fingerprint);
        self.frames.remove(position.expect("only in-flight frames are chosen"))
    }

    fn deliver(&mut self, fingerprint: Fingerprint) {
        let frame = self.take(fingerprint);
        self.log(|| frame.to_string());
        let from = self.config.layout.nodes[frame.from.node];
        let input = Input::Peer { from, message: frame.message.clone() };
        self.dispatch(frame.to.node, input, frame.call);
    }

    fn lose(&mut self, fingerprint: Fingerprint) {
        let frame = self.take(fingerprint);
        self.budget.losses -= 1;
        self.log(|| format!("{frame} is LOST"));
    }

    fn commit(&mut self, node: usize) {
        let disk = &mut self.host_mut(node).disk;
        disk.start_commit();
        disk.commit();
        if self.config.scenario.disks == DiskModel::Lying {
            let tickets = self.hosts[node].disk.clone().sync();
            self.notify_synced(node, tickets.into_values());
        }
    }

    fn sync(&mut self, node: usize) {
        let tickets = self.host_mut(node).disk.sync();
        self.notify_synced(node, tickets.into_values());
    }

    fn notify_synced(
        &mut self,
        node: usize,
        tickets: impl Iterator<Item = stator_core::protocol::effect::Ticket>,
    ) {
        for ticket in tickets {
            self.dispatch(node, Input::Synced(ticket, Mark::default()), None);
        }
    }

    fn crash(&mut self, node: usize, survivors: usize) {
        self.budget.crashes -= 1;
        let process = self.hosts[node].process();
        self.frames.retain(|frame| frame.to != process);
        for call in self.host_mut(node).crash(survivors) {
            self.finish_call(call, CallOutcome::Indeterminate("the node died".to_owned()));
        }
    }

    fn disconnect(&mut self, node: usize, peer: usize) {
        self.host_mut(node).connected.remove(&peer);
        let peer = self.config.layout.nodes[peer];
        self.dispatch(node, Input::LinkDown(peer), None);
        // Mark the peer unreachable until it reconnects, because requests waiting for a connection would only
        // multiply the interleavings.
        self.dispatch(node, Input::Unreachable(peer), None);
    }

    fn connect(&mut self, a: usize, b: usize) {
        for (node, peer) in [(a, b), (b, a)] {
            if self.has_stale_link(node, peer) {
                self.disconnect(node, peer);
            }
            let boot = self.hosts[peer].boot;
            if self.host_mut(node).connected.insert(peer, boot).is_none() {
                let peer = self.config.layout.nodes[peer];
                self.dispatch(node, Input::LinkUp(peer), None);
            }
        }
        // Deliver the first probes as part of the handshake, since they would otherwise multiply the
        // interleavings.
        while let Some(probe) = self.frames.iter().find(|frame| frame.message.is_probe()) {
            self.deliver(probe.fingerprint);
        }
    }
}

/// The pairs of nodes.
const PAIRS: [(usize, usize); 3] = [(0, 1), (0, 2), (1, 2)];
