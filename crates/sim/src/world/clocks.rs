//! Injects the `wrong_clock` fault, and checks the timestamps that nodes use (safety rule 7). Violations are
//! reported under `bounds`.

use std::time::Duration;

use stator_core::protocol::effect::Effect;
use stator_core::protocol::message::ShardMessage;
use stator_core::protocol::observe::Observation;
use stator_core::strong::PaxosRequest;
use stator_core::time::{MAX_CLOCK_SKEW, Stamp, WallTime};

use super::World;
use crate::clock::true_time;
use crate::event::{Event, Process};
use crate::faults::FaultKind;
use crate::payload::CallId;

/// How far ahead of the true time a timestamp may be: more than all other clock faults combined, but far less
/// than `wrong_clock`.
const MAX_TIME_AHEAD: Duration = Duration::from_hours(30 * 24);
/// Incrementing a stamp may carry into the next millisecond.
const CARRY: Duration = Duration::from_millis(1);

impl World {
    /// Sets a clock a year ahead, if all other clocks are correct and can outvote it.
    pub(super) fn set_clock_wrong(&mut self, node: usize) -> bool {
        let is_member = self.view_of(node).is_some_and(|view| view.clock.origin.is_some());
        let is_first = self.nodes.iter().all(|node| !node.is_clock_wrong);
        if !(is_member && is_first && self.nodes[node].is_up() && self.can_outvote_clock()) {
            return false;
        }
        self.nodes[node].is_clock_wrong = true;
        let duration = self.rng.exponential(Duration::from_secs(20));
        self.schedule(duration, Event::Recover(node));
        true
    }

    /// Corrects a wrong clock before its node can become the only member.
    pub(super) fn keep_clocks_in_minority(&mut self) {
        if !self.can_outvote_clock() {
            self.nodes.iter_mut().for_each(|node| node.is_clock_wrong = false);
        }
    }

    /// Advances all clocks to the fastest one, unless a majority can outvote the others. Each node would otherwise
    /// keep its own time, and replicas would disagree about expired sessions for hours.
    pub(super) fn synchronize_clocks(&mut self) {
        if self.sessions.is_some()
            && self.faults.is_enabled(FaultKind::ClockJump)
            && !self.has_clock_majority()
        {
            let fastest =
                self.nodes.iter().map(|node| node.clock_skew_ms).max().expect("there are nodes");
            self.nodes.iter_mut().for_each(|node| node.clock_skew_ms = fastest);
        }
    }

    /// Whether most members' clocks agree, with a margin for errors of measurement. Without membership, clocks are
    /// never compared.
    fn has_clock_majority(&self) -> bool {
        let skew = |node: usize| self.nodes[node].clock_skew_ms;
        let mut skews: Vec<i64> = self.live_members().into_iter().map(skew).collect();
        skews.sort_unstable();
        let agree = |skews: &[i64]| {
            Duration::from_millis(skews[0].abs_diff(skews[skews.len() - 1])) <= MAX_CLOCK_SKEW / 2
        };
        self.is_elastic() && skews.windows(self.layout.ring.members.len() / 2 + 1).any(agree)
    }

    fn can_outvote_clock(&self) -> bool {
        self.rings_in_use().all(|ring| ring.members.len() > 1)
    }

    /// Forgets a shard's last stamp if it is ahead of the clock. The shard does the same whenever it mints
    /// or forwards a put, and doesn't restore the stamp when the clock catches up.
    pub(super) fn forget_future_stamp(&mut self, process: Process, shard: u8, effects: &[Effect]) {
        let wall = self.nodes[process.node].wall(self.now);
        // A typed write may have raised the shard's stamp above the last one that was checked.
        let mint_time = self.mint_times.entry((process, shard)).or_insert(wall);
        let stamp_time = self.stamps.get(&(process, shard)).map_or(wall, |stamp| stamp.wall());
        if stamp_time.max(*mint_time) > wall.after(MAX_CLOCK_SKEW) {
            self.stamps.remove(&(process, shard));
            *mint_time = wall;
        }
        if effects
            .iter()
            .any(|effect| matches!(effect, Effect::Observe(Observation::Minted { .. })))
        {
            *mint_time = wall.max(*mint_time);
        }
    }

    /// Checks that a new stamp exceeds its shard's previous stamp, and that it lies in the future only if its
    /// key already had a future stamp.
    pub(super) fn check_stamp_time(
        &mut self,
        process: Process,
        key: usize,
        call: CallId,
        stamp: Stamp,
    ) {
        let shard = (process, self.layout.shard_of(process.node, &self.layout.keys[key]));
        let wall = self.nodes[process.node].wall(self.now);
        let is_timely = |stamp: &Stamp| stamp.wall() <= wall.after(MAX_CLOCK_SKEW);
        if self.stamps.remove(&shard).filter(is_timely).is_some_and(|last| last >= stamp) {
            self.report_violation(
                process.node,
                &format!("minted #{} with a stamp not above its previous one", call.0),
            );
        }
        // After a stall, a shard works off its backlog before it gets its node's corrected time.
        let system = self.nodes[process.node].now(self.now);
        let shard_wall =
            self.shard_clocks.get(&shard).map_or(wall, |clock| clock.correct(system).wall);
        let key_stamp = self.key_stamps.entry(key).or_default();
        let limit = wall.max(shard_wall).after(MAX_CLOCK_SKEW).max(key_stamp.wall()).after(CARRY);
        *key_stamp = stamp.max(*key_stamp);
        if is_timely(&stamp) {
            self.stamps.insert(shard, stamp);
        }
        if stamp.wall() > limit {
            self.report_violation(
                process.node,
                &format!("gave #{} a stamp from another key's future", call.0),
            );
        }
        self.check_time(process.node, stamp.wall());
    }

    /// Checks the timestamps in a node's proposals, which determine when strong keys expire.
    pub(super) fn check_proposals(&mut self, node: usize, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Send { message: ShardMessage::Paxos { body, .. }, .. } = effect
                && let PaxosRequest::Accept { state, .. } = &**body
                && let Ok(state) = state.decode()
            {
                self.check_time(node, state.written_at);
            }
        }
    }

    fn check_time(&mut self, node: usize, time: WallTime) {
        if time > true_time(self.now).after(MAX_TIME_AHEAD) {
            self.report_violation(node, "acted on the time of one wrong clock");
        }
    }
}
