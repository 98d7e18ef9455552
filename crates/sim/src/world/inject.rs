//! Injects the recurring faults.

use std::time::Duration;

use stator_core::protocol::effect::{DiskLevel, Input};
use stator_core::time::MIN_FREEZE;

use super::World;
use crate::disk::CrashPoint;
use crate::event::Event;
use crate::faults::FaultKind;
use crate::network::Direction;
use crate::rng::Chance;

impl World {
    pub(super) fn schedule_fault(&mut self, kind: FaultKind) {
        let Some(&mean) = self.faults.intervals().get(&kind) else { return };
        let delay = self.rng.exponential(mean);
        self.schedule(delay, Event::InjectFault(kind));
    }

    pub(super) fn on_fault_due(&mut self, kind: FaultKind) {
        if self.healing {
            return;
        }
        if self.inject(kind) {
            self.faults.record(kind);
        }
        self.schedule_fault(kind);
    }

    /// Injects a fault and returns whether it took effect. Returns `false` for faults that are counted later.
    fn inject(&mut self, kind: FaultKind) -> bool {
        let node = self.rng.index(self.nodes.len());
        match kind {
            FaultKind::FullPartition => self.split(),
            FaultKind::PartialPartition => self.cut_pairs(),
            FaultKind::OneWayPartition => self.cut_one_way(node),
            FaultKind::Flapping => self.flap(),
            FaultKind::SlowNode => self.slow_down(node),
            FaultKind::SlowDisk => {
                self.nodes[node].disk_delay = self.random_delay(20, 2_000);
                let duration = self.rng.exponential(Duration::from_secs(10));
                self.schedule(duration, Event::Recover(node));
                true
            }
            FaultKind::Pause => self.pause(node),
            FaultKind::Crash => self.crash(node),
            FaultKind::CrashBeforeSync | FaultKind::CrashInRound => {
                self.armed_faults.insert(kind);
                false
            }
            FaultKind::CrashInTurn => {
                self.nodes[node].crash_after_effects = Some(self.rng.below(64) as usize);
                false
            }
            FaultKind::PowerFailure => {
                (0..self.nodes.len()).fold(false, |any, node| self.crash(node) | any)
            }
            FaultKind::ClockJump => self.jump_clock(node),
            FaultKind::FalseSuspicion => {
                let peer = self.rng.index(self.nodes.len());
                let is_possible = peer != node && self.nodes[node].is_up();
                if is_possible {
                    self.suspect(node, peer);
                }
                is_possible
            }
            FaultKind::Restart => {
                let process = self.nodes[node].process();
                self.schedule(Duration::ZERO, Event::Stop(process));
                self.nodes[node].is_up()
            }
            FaultKind::CorruptObject => self.corrupt(node),
            // A store restored from a backup is quarantined at startup, so it counts as lost.
            FaultKind::DiskWipe | FaultKind::OldBackup => self.lose_store(node),
            FaultKind::Rollback => self.take_snapshot(node),
            FaultKind::HungDisk => self.hang_disk(node),
            FaultKind::WrongClock => self.set_clock_wrong(node),
            FaultKind::DamagedBlock => self.lose_partition(node),
            FaultKind::DiskFull => self.fill_disk(node),
            FaultKind::RingChange => self.change_ring(),
            FaultKind::RegionCut => self.cut_region(),
            FaultKind::RegionChange => self.change_regions(),
            FaultKind::RegionLoss => self.lose_region(),
            _ => false,
        }
    }

    pub(super) fn skew_clocks(&mut self) {
        let max = self.faults.clock_skew.as_millis() as u32;
        if max == 0 {
            return;
        }
        for node in 0..self.nodes.len() {
            let skew = self.rng.plus_minus(max);
            self.nodes[node].clock_skew_ms = skew;
            self.faults.record(FaultKind::ClockSkew);
        }
    }

    fn jump_clock(&mut self, node: usize) -> bool {
        let max = *self.rng.pick(&[100, 10_000, 3_600_000]);
        let jump = self.rng.plus_minus(max);
        self.nodes[node].clock_skew_ms += jump;
        jump != 0
    }

    fn random_delay(&mut self, short_ms: u64, long_ms: u64) -> Duration {
        let max = if self.rng.roll(Chance::percent(70)) { short_ms } else { long_ms };
        Duration::from_millis(self.rng.between(1, max))
    }

    fn cut_links(&mut self, pairs: &[Direction]) {
        let mean = self.faults.max_cut().mul_f64(0.4);
        let duration = self.rng.exponential(mean).min(self.faults.max_cut());
        let until = self.now.after(duration);
        for &direction in pairs {
            self.schedule(Duration::ZERO, Event::Cut(direction, until));
        }
    }

    fn split(&mut self) -> bool {
        let sides: Vec<bool> =
            self.nodes.iter().map(|_| self.rng.roll(Chance::percent(50))).collect();
        let mut pairs = Vec::new();
        for from in 0..sides.len() {
            pairs.extend(
                (0..sides.len())
                    .filter(|&to| sides[to] != sides[from])
                    .map(|to| Direction { from, to }),
            );
        }
        self.cut_links(&pairs);
        !pairs.is_empty()
    }

    fn cut_pairs(&mut self) -> bool {
        let count = self.nodes.len();
        let mut pairs = Vec::new();
        for _ in 0..self.rng.between(1, 3) {
            let (a, b) = (self.rng.index(count), self.rng.index(count));
            if a != b {
                pairs.extend([Direction { from: a, to: b }, Direction { from: b, to: a }]);
            }
        }
        self.cut_links(&pairs);
        !pairs.is_empty()
    }

    fn cut_one_way(&mut self, from: usize) -> bool {
        let mut pairs = Vec::new();
        for to in 0..self.nodes.len() {
            if to != from && self.rng.roll(Chance::percent(60)) {
                pairs.push(Direction { from, to });
            }
        }
        self.cut_links(&pairs);
        !pairs.is_empty()
    }

    fn flap(&mut self) -> bool {
        let count = self.nodes.len();
        let (a, b) = (self.rng.index(count), self.rng.index(count));
        if a == b {
            return false;
        }
        let mut start = Duration::ZERO;
        for _ in 0..self.rng.between(5, 30) {
            let duration = self.rng.exponential(Duration::from_millis(300));
            let until = self.now.after(start + duration);
            for direction in [Direction { from: a, to: b }, Direction { from: b, to: a }] {
                self.schedule(start, Event::Cut(direction, until));
            }
            start += duration + self.rng.exponential(Duration::from_millis(300));
        }
        true
    }

    fn slow_down(&mut self, node: usize) -> bool {
        if !self.nodes[node].is_up() {
            return false;
        }
        self.nodes[node].send_delay = self.random_delay(50, 3_000);
        self.nodes[node].last_fault_at = self.now;
        let duration = self.rng.exponential(Duration::from_secs(10));
        self.schedule(duration, Event::Recover(node));
        true
    }

    fn pause(&mut self, node: usize) -> bool {
        if !self.nodes[node].is_up() || self.nodes[node].paused_until.is_some() {
            return false;
        }
        let duration = self.rng.pareto(Duration::from_millis(100), Duration::from_secs(30));
        self.pause_for(node, duration);
        true
    }

    pub(super) fn pause_for(&mut self, node: usize, duration: Duration) {
        let until = self.now.after(duration);
        self.nodes[node].paused_until = Some(until);
        self.queue.push(until, Event::Recover(node));
        if duration >= MIN_FREEZE {
            let process = self.nodes[node].process();
            for shard in 0..self.layout.shards[node] {
                self.queue.push(until, Event::step(process, shard, Input::Thawed));
            }
        }
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node).collect::<Vec<_>>() {
            self.schedule_link_checks(peer, node, Duration::ZERO);
        }
    }

    /// Ends a node's pause, slowdown, wrong clock, or disk fault.
    pub(super) fn recover(&mut self, node: usize) {
        let was_paused =
            self.nodes[node].paused_until.take_if(|until| *until <= self.now).is_some();
        self.nodes[node].hung_until.take_if(|until| *until <= self.now);
        self.nodes[node].is_clock_wrong = false;
        self.nodes[node].send_delay = Duration::ZERO;
        self.nodes[node].disk_delay = Duration::ZERO;
        if std::mem::take(&mut self.nodes[node].disk_reserved) && self.nodes[node].is_up() {
            self.broadcast_to_shards(node, &Input::Disk(DiskLevel::Enough));
        }
        self.nodes[node].last_fault_at = self.now;
        if was_paused {
            for peer in (0..self.nodes.len()).filter(|&peer| peer != node).collect::<Vec<_>>() {
                self.schedule_link_checks(peer, node, Duration::ZERO);
            }
        }
    }

    /// Kills a node's process and schedules its restart. Returns whether the node was up.
    pub(super) fn crash(&mut self, node: usize) -> bool {
        if !self.nodes[node].is_up() {
            return false;
        }
        let calls = self.nodes[node].crash(self.now);
        if let Some(member) = &mut self.nodes[node].member {
            let rng = &mut self.rng;
            member.crash(|unsynced| rng.below(unsynced as u64 + 1) as usize);
        }
        for call in calls {
            let delay = self.rng.duration(Duration::from_micros(100), Duration::from_millis(5));
            self.schedule(delay, Event::ConnectionLost(call));
        }
        self.lose_tail(node);
        for peer in (0..self.nodes.len()).filter(|&peer| peer != node).collect::<Vec<_>>() {
            self.schedule_link_checks(node, peer, Duration::ZERO);
        }
        let (min, max) = self.faults.outage();
        let downtime = self.rng.pareto(min, max);
        let downtime = if self.healing { Duration::from_millis(100) } else { downtime };
        self.schedule(downtime, Event::Start(node));
        true
    }

    fn lose_tail(&mut self, node: usize) {
        let unsynced = self.nodes[node].disk.unsynced();
        let mut point = CrashPoint { survivors: unsynced, torn: false };
        if unsynced > 0 && self.faults.is_enabled(FaultKind::LostTail) {
            point.survivors = self.rng.below(unsynced as u64 + 1) as usize;
            if point.survivors < unsynced {
                self.faults.record(FaultKind::LostTail);
                let may_tear = self.faults.is_enabled(FaultKind::TornTail);
                point.torn = may_tear && self.rng.roll(Chance::percent(50));
            }
        } else if unsynced > 0 && self.faults.is_enabled(FaultKind::TornTail) {
            point = CrashPoint { survivors: unsynced - 1, torn: true };
        }
        if point.torn {
            self.faults.record(FaultKind::TornTail);
        }
        self.nodes[node].disk.crash(point);
    }
}
