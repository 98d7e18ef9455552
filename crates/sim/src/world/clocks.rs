//! The fault `wrong_clock`, and the times that nodes act on (rule 7), for the checker `bounds`.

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

/// More than all other faults of clocks add up to, and far less than `wrong_clock`.
const FAR_AHEAD: Duration = Duration::from_hours(30 * 24);
/// A stamp just above another one may fall into the next millisecond.
const CARRY: Duration = Duration::from_millis(1);

impl World {
    /// Sets a clock a year ahead, if all others are right and can outvote it.
    pub(super) fn set_clock_wrong(&mut self, node: usize) -> bool {
        let is_member = self.view_of(node).is_some_and(|view| view.clock.origin.is_some());
        let is_first = self.nodes.iter().all(|node| !node.is_clock_wrong);
        if !(is_member && is_first && self.nodes[node].is_up() && self.outvotes_one()) {
            return false;
        }
        self.nodes[node].is_clock_wrong = true;
        let lasting = self.draw.wait(Duration::from_secs(20));
        self.after(lasting, Event::Recover(node));
        true
    }

    /// Puts a wrong clock right before its node may be the only member.
    pub(super) fn keep_clocks_in_minority(&mut self) {
        if !self.outvotes_one() {
            self.nodes.iter_mut().for_each(|node| node.is_clock_wrong = false);
        }
    }

    /// Advances jumped clocks to the fastest one. Without membership nobody compares them, so replicas would disagree on
    /// expired sessions for hours.
    pub(super) fn synchronize_clocks(&mut self) {
        if self.sessions.is_some() && !self.is_elastic() && self.faults.is_on(FaultKind::ClockJump)
        {
            let fastest =
                self.nodes.iter().map(|node| node.wall_ahead).max().expect("there are nodes");
            self.nodes.iter_mut().for_each(|node| node.wall_ahead = fastest);
        }
    }

    fn outvotes_one(&self) -> bool {
        self.rings_in_use().all(|ring| ring.members.len() > 1)
    }

    /// Forgets the last stamp of a shard that writes while its clock is behind that stamp. The shard does so at any mint,
    /// also one that is never answered, and does not recall the stamp when the clock has caught up.
    pub(super) fn forget_future_stamp(&mut self, at: Process, shard: u8, effects: &[Effect]) {
        let wall = self.nodes[at.node].wall(self.now);
        // A typed write may have raised the shard's stamp above the last one that was checked.
        let mint_time = self.mint_times.entry((at, shard)).or_insert(wall);
        let stamp_time = self.stamps.get(&(at, shard)).map_or(wall, |stamp| stamp.wall());
        if stamp_time.max(*mint_time) > wall.after(MAX_CLOCK_SKEW) {
            self.stamps.remove(&(at, shard));
            *mint_time = wall;
        }
        if effects
            .iter()
            .any(|effect| matches!(effect, Effect::Observe(Observation::Minted { .. })))
        {
            *mint_time = wall.max(*mint_time);
        }
    }

    /// Checks a new stamp: it is above its shard's last one, and from the future only if its key had such a stamp.
    pub(super) fn judge_time_of_stamp(
        &mut self,
        at: Process,
        key: usize,
        call: CallId,
        stamp: Stamp,
    ) {
        let shard = (at, self.layout.shard_of(at.node, &self.layout.keys[key]));
        let wall = self.nodes[at.node].wall(self.now);
        let is_timely = |stamp: &Stamp| stamp.wall() <= wall.after(MAX_CLOCK_SKEW);
        if self.stamps.remove(&shard).filter(is_timely).is_some_and(|last| last >= stamp) {
            self.amiss(at.node, &format!("minted #{} not above what it had minted last", call.0));
        }
        let of_key = self.key_stamps.entry(key).or_default();
        let limit = wall.after(MAX_CLOCK_SKEW).max(of_key.wall()).after(CARRY);
        *of_key = stamp.max(*of_key);
        if is_timely(&stamp) {
            self.stamps.insert(shard, stamp);
        }
        if stamp.wall() > limit {
            self.amiss(at.node, &format!("gave #{} a stamp from another key's future", call.0));
        }
        self.judge_time(at.node, stamp.wall());
    }

    /// Checks the time by which a node proposes changes of strong keys, and so lets them expire.
    pub(super) fn judge_proposals(&mut self, node: usize, effects: &[Effect]) {
        for effect in effects {
            if let Effect::Send { message: ShardMessage::Paxos { body: question, .. }, .. } = effect
                && let PaxosRequest::Accept { state, .. } = &**question
                && let Ok(state) = state.decode()
            {
                self.judge_time(node, state.written_at);
            }
        }
    }

    fn judge_time(&mut self, node: usize, time: WallTime) {
        if time > true_time(self.now).after(FAR_AHEAD) {
            self.amiss(node, "acted on the time of one wrong clock");
        }
    }
}
