//! Connections between nodes, and a simple failure detector.
//!
//! A node notices a broken connection after a delay, and reconnects once frames pass in both directions. If a
//! peer is unreachable or a shard's request to it times out, the peer is suspected until it is evaluated
//! again. Instead of using heartbeats like the production detector, this one observes the true state after a
//! delay.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use stator_core::membership::effect::MembershipInput;
use stator_core::protocol::effect::{Headroom, Input};
use stator_core::ring::view::Suspicion;
use stator_core::time::Instant;

use super::World;
use crate::event::{Event, Process};
use crate::faults::FaultKind;
use crate::network::Direction;
use crate::node::StopState;

/// How long a stopping node waits for its disk. Unlike a real one, it still reads its peers' requests, and those of
/// collection rounds can keep a slow disk busy for ever.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

impl World {
    pub(super) fn cut(&mut self, direction: Direction, until: Instant) {
        if self.healing {
            return;
        }
        self.network.cut(self.now, direction, until);
        self.record_link_fault(direction.from, direction.to, until);
        self.schedule_link_checks(direction.from, direction.to, Duration::ZERO);
        self.schedule_link_checks(direction.from, direction.to, until.since(self.now));
    }

    pub(super) fn check_all_links(&mut self) {
        for a in 0..self.nodes.len() {
            for b in a + 1..self.nodes.len() {
                self.schedule_link_checks(a, b, Duration::ZERO);
            }
        }
    }

    /// Schedules link and failure detector checks for a change between two nodes that happens after `delay`.
    /// Each node notices it at a different time.
    pub(super) fn schedule_link_checks(&mut self, a: usize, b: usize, delay: Duration) {
        for direction in [Direction { from: a, to: b }, Direction { from: b, to: a }] {
            let link_delay =
                self.rng.duration(Duration::from_millis(1), Duration::from_millis(800));
            self.schedule(delay + link_delay, Event::CheckLink(direction));
            let detect_delay =
                self.rng.duration(Duration::from_millis(200), Duration::from_secs(2));
            self.schedule(delay + detect_delay, Event::Detect(direction));
        }
    }

    pub(super) fn check_link(&mut self, direction: Direction) {
        let Direction { from, to } = direction;
        if !self.nodes[from].is_up() {
            return;
        }
        let boot = self.nodes[to].boot;
        let usable = self.nodes[to].is_up() && self.network.is_connected(self.now, from, to);
        let connected = self.nodes[from].connected.get(&to).copied();
        if connected.is_some_and(|peer_boot| peer_boot != boot || !usable) {
            self.nodes[from].connected.remove(&to);
            let peer = self.layout.nodes[to];
            self.broadcast_to_shards(from, &Input::LinkDown(peer));
            self.step_membership(from, MembershipInput::LinkDown(peer));
        }
        if !usable {
            self.broadcast_to_shards(from, &Input::Unreachable(self.layout.nodes[to]));
        }
        if usable && connected != Some(boot) {
            self.nodes[from].connected.insert(to, boot);
            self.broadcast_to_shards(from, &Input::LinkUp(self.layout.nodes[to]));
            let introduction =
                self.nodes[to].member.as_ref().map(|member| member.introduction(to, boot));
            if let Some(introduction) = introduction {
                self.introduce(from, introduction);
            }
        }
    }

    /// Makes a node suspect a peer, rightly or not. This doesn't count as a link fault, since suspicion alone
    /// never causes a request to be refused.
    pub(super) fn suspect(&mut self, node: usize, peer: usize) {
        if self.is_elastic() {
            let peer = self.layout.nodes[peer];
            return self.step_membership(node, MembershipInput::Suspect(peer));
        }
        let recheck_delay = self.rng.duration(Duration::from_secs(1), Duration::from_secs(4));
        self.schedule(recheck_delay, Event::Detect(Direction { from: node, to: peer }));
        if let Entry::Vacant(entry) = self.nodes[node].suspected.entry(peer) {
            entry.insert(Suspicion::Doubted);
            self.publish(node);
        }
    }

    pub(super) fn update_suspicion(&mut self, direction: Direction) {
        let Direction { from, to } = direction;
        if !self.nodes[from].is_up() || self.is_elastic() {
            return;
        }
        let is_paused = self.nodes[to].paused_until.is_some_and(|until| until > self.now);
        let reachable =
            self.nodes[to].is_up() && !is_paused && self.network.is_connected(self.now, from, to);
        let previous = if reachable {
            self.nodes[from].suspected.remove(&to)
        } else {
            self.nodes[from].suspected.insert(to, Suspicion::Down)
        };
        if previous != (!reachable).then_some(Suspicion::Down) {
            self.publish(from);
        }
    }

    /// Records that the link between two nodes is faulty until `until`, for use by the `availability`
    /// checker.
    pub(super) fn record_link_fault(&mut self, a: usize, b: usize, until: Instant) {
        let faulty_until = self.link_faults_until.entry((a.min(b), a.max(b))).or_default();
        *faulty_until = until.max(*faulty_until);
    }

    fn publish(&mut self, node: usize) {
        let view = Arc::new(self.nodes[node].view(&self.layout));
        self.broadcast_to_shards(node, &Input::View(view));
    }

    pub(super) fn broadcast_to_shards(&mut self, node: usize, input: &Input) {
        let process = self.nodes[node].process();
        for shard in 0..self.layout.shards[node] {
            let event = Event::step(process, shard, input.clone());
            self.schedule(Duration::ZERO, event);
        }
    }

    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].is_up() || self.nodes[node].is_absent {
            return;
        }
        self.restore_snapshot(node);
        if self.limits.varies_shards {
            self.layout.shards[node] = self.rng.between(1, 4) as u8;
        }
        let effects = self.nodes[node].start(self.now, &self.layout, self.limits, self.tuning);
        self.broadcast_to_shards(node, &Input::Started);
        if self.nodes[node].boot.is_multiple_of(2) {
            self.broadcast_to_shards(node, &Input::Headroom(Headroom::FULL));
        }
        self.apply_membership_effects(node, effects);
        let peers: BTreeSet<usize> = (0..self.nodes.len()).filter(|&peer| peer != node).collect();
        for peer in peers {
            self.schedule_link_checks(node, peer, Duration::ZERO);
        }
    }

    pub(super) fn stop(&mut self, process: Process) {
        if !self.is_current(process) {
            return;
        }
        if self.nodes[process.node].stop == StopState::Running {
            self.nodes[process.node].stop = StopState::Draining;
        }
        if self.nodes[process.node].pending_calls.is_empty()
            && self.nodes[process.node].stop == StopState::Draining
        {
            self.nodes[process.node].stop = StopState::ShardsNotified(self.now);
            self.delay_stop(process.node);
            self.broadcast_to_shards(process.node, &Input::Stopping);
            self.schedule(Duration::from_millis(20), Event::Stop(process));
            return;
        }
        let node = &self.nodes[process.node];
        let is_overdue =
            matches!(node.stop, StopState::ShardsNotified(at) if self.now.since(at) > STOP_TIMEOUT);
        if !node.disk.is_idle() && !is_overdue || !node.pending_calls.is_empty() {
            self.schedule(Duration::from_millis(20), Event::Stop(process));
            return;
        }
        self.crash(process.node);
        self.nodes[process.node].disk_delay = Duration::ZERO;
    }

    /// In runs with slow disks, slows down the stopping node's disk to prolong its shutdown while the other
    /// nodes keep running.
    fn delay_stop(&mut self, node: usize) {
        if self.faults.is_enabled(FaultKind::SlowDisk) {
            let name = format!("stop of n{node}, start {}", self.nodes[node].boot);
            let delay_ms = self.rng.child(&name).between(0, 3_000);
            self.nodes[node].disk_delay = Duration::from_millis(delay_ms);
        }
    }
}
