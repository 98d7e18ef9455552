//! Judges a node's turns and disk, which no client can see, for the checker `bounds`.

use stator_core::encoded::EncodedState;
use stator_core::hints::Hint;
use stator_core::identity::NodeId;
use stator_core::object::{ConflictRule, Content, ObjectKey, ObjectState};
use stator_core::protocol::effect::{Effect, Input, Timer};
use stator_core::protocol::message::{Purpose, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::time::Stamp;

use super::World;
use super::reads::MayTell;
use crate::event::{Clock, Process};
use crate::history::WriteKind;
use crate::payload::CallId;
use crate::witness::{
    durable_object, durable_states, has_seen, hint_coming, hint_on, hints_written, tokens_written,
};

impl World {
    /// Collects, before a turn, what is needed to judge it.
    pub(super) fn watch(&self, at: Process, shard: u8, input: &Input) -> Watched {
        let node = at.node;
        let must_refuse = match input {
            Input::Peer { message: ShardMessage::Replicate { purpose, state, .. }, .. } => {
                *purpose != Purpose::Repair && self.says_reserve(node) && holds_value(state)
            }
            _ => false,
        };
        let core = &self.nodes[node].shards[usize::from(shard)];
        let unawaited = matches!(input, Input::Timer(timer) if !core.needs_timer(*timer));
        Watched { shard, may_tell: self.may_tell(at, shard, input), must_refuse, unawaited }
    }

    /// Reports what no turn may do: see the checker `bounds`.
    pub(super) fn judge_turn(&mut self, at: Process, watched: &Watched, effects: &[Effect]) {
        self.judge_told(at.node, &watched.may_tell, effects);
        if effects.iter().any(|effect| matches!(effect, Effect::Write { .. })) {
            self.forget_future_stamp(at, watched.shard, effects);
        }
        let mut amiss = Vec::new();
        if watched.must_refuse && effects.iter().any(|e| matches!(e, Effect::Write { .. })) {
            amiss.push("took a value into the reserve of its disk");
        }
        // In production, such a timer never fires.
        if watched.unawaited && !effects.iter().all(is_of_the_budget) {
            amiss.push("said that it does not await a timer, and did something when it came");
        }
        if hints_written(effects).any(|hint| self.forgets(at.node, &hint)) {
            amiss.push("put a state in a hint that had not seen what the hint held");
        }
        let (ring, me) = (self.layout.ring.clone(), self.layout.nodes[at.node]);
        // If rings change, the disks are checked instead, once everything is settled.
        if !self.is_elastic()
            && tokens_written(effects).any(|token| !ring.owns(me, ring.partition_of(token)))
        {
            amiss.push("keeps an object as its own that it is no replica of");
        }
        for effect in effects {
            let Effect::Observe(observation) = effect else { continue };
            match observation {
                Observation::TreeDrifted(_) => amiss.push("had a tree that drifted"),
                Observation::HintDelivered { key, owner }
                    if !self.is_home(at.node, key, *owner) =>
                {
                    amiss.push("deleted a hint that its owner does not have on disk");
                }
                Observation::Refilled(partition) => self.judge_refilled(at.node, *partition),
                Observation::DamageHealed { key } => self.judge_healed(at.node, key, effects),
                _ => {}
            }
        }
        for what in amiss {
            self.amiss(at.node, what);
        }
    }

    /// Records a violation by a node.
    pub(super) fn amiss(&mut self, node: usize, what: &str) {
        self.history.amiss.push(format!("n{} {what}, at {}", node + 1, Clock(self.now)));
    }

    /// Whether a new hint lacks something that the stored one has.
    fn forgets(&self, node: usize, hint: &Hint) -> bool {
        let before = hint_coming(&self.nodes[node].disk, &hint.key, hint.owner);
        let before = before.and_then(|state| state.decode().ok());
        let after = hint.state.decode().ok();
        before.zip(after).is_some_and(|(before, after)| !has_seen(&after, &before))
    }

    /// Whether the owner of a hint has the hint's content on its disk.
    fn is_home(&self, node: usize, key: &ObjectKey, owner: NodeId) -> bool {
        let place = self.layout.place_of(owner);
        // The owner may have had it before a fault destroyed it.
        let Some(hint) = hint_on(&self.nodes[node].disk, key, owner) else { return true };
        self.struck == Some(place)
            || self.nodes.iter().any(|node| node.view(&self.layout).lifecycles.is_dropped(key))
            || self.is_elastic() && self.is_passed_on(node, key, &hint)
            || self.victims.contains(&place)
            || durable_object(&self.nodes[place].disk, key)
                .is_some_and(|state| has_seen(&state, &hint))
    }

    /// Whether another node's disk has the content of a hint. A hint that its node may no longer keep is
    /// passed to a node that may.
    fn is_passed_on(&self, node: usize, key: &ObjectKey, hint: &ObjectState) -> bool {
        let others = self.nodes.iter().filter(|other| other.place != node);
        let mut states =
            others.flat_map(|other| durable_states(&other.disk, key, &self.layout.nodes));
        states.any(|state| has_seen(&state, hint))
    }

    /// Whether only the reserve of a node's disk is left, and all of its shards know.
    fn says_reserve(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.disk_reserved && node.shards.iter().all(|shard| shard.status().disk_reserved)
    }

    /// Checks that a last-write-wins version is newer than everything its writer was shown, whatever the wall clocks
    /// say (rule 7, last write wins).
    pub(super) fn judge_stamp(&mut self, at: Process, key: usize, call: CallId, stamp: Stamp) {
        self.judge_time_of_stamp(at, key, call, stamp);
        let history = &self.history.keys[key];
        let Some((_, place)) = self.history.write_of(call) else { return };
        let shown = history.writes[place].must.iter();
        let stamps = shown.filter_map(|shown| history.writes[shown].mints.first()?.stamp);
        if history.rule == ConflictRule::LastWriteWins && stamps.max() >= Some(stamp) {
            let what = format!("minted #{} not above what its writer had been shown", call.0);
            self.amiss(at.node, &what);
        }
    }

    /// Checks that a write is not minted after its client's deadline (rule 2, minted once).
    pub(super) fn judge_deadline(&mut self, node: usize, call: Option<CallId>) {
        let is_late = |call: &CallId| self.deadlines.get(call).is_some_and(|&at| at <= self.now);
        if let Some(call) = call.filter(is_late) {
            self.amiss(node, &format!("minted #{} after its deadline", call.0));
        }
    }

    /// Checks that a replica does not mint a sibling above its bucket's limit for a writer who has seen
    /// nothing that it could replace, a version older than what the replica has, or a value while the
    /// replica reports that only the disk's reserve is left.
    pub(super) fn judge_mint(
        &mut self,
        at: Process,
        key: usize,
        call: Option<CallId>,
        (is_there, siblings): (bool, usize),
    ) {
        let Some((_, place)) = call.and_then(|call| self.history.write_of(call)) else { return };
        let write = &self.history.keys[key].writes[place];
        let is_value = matches!(write.kind, WriteKind::Value(_));
        let is_blind = is_value && write.may.iter().next().is_none();
        let most = self.layout.properties(key).mutable.max_siblings as usize;
        let name = write.call.0;
        if is_blind && siblings > most {
            let amiss = format!("the put #{name} made {siblings} siblings, of {most} allowed");
            self.history.amiss.push(amiss);
        }
        if !is_there {
            let amiss = format!("the write #{name} is not in the state that it was minted into");
            self.history.amiss.push(amiss);
        }
        if is_value && self.says_reserve(at.node) {
            let amiss = format!("the put #{name} was minted into the reserve of a disk");
            self.history.amiss.push(amiss);
        }
    }
}

/// What was true before a turn.
pub(super) struct Watched {
    shard: u8,
    /// What the turn may tell a reader.
    may_tell: MayTell,
    /// Whether the turn is about a value that the disk has no room for.
    must_refuse: bool,
    /// Whether the turn is a timer that the shard does not await.
    unawaited: bool,
}

/// Whether an effect depends only on time, whatever the turn is about.
const fn is_of_the_budget(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::Observe(Observation::BudgetCut { .. } | Observation::BudgetRestored)
            | Effect::SetTimer { timer: Timer::Budget, .. }
    )
}

fn holds_value(state: &EncodedState) -> bool {
    state.decode().is_ok_and(|state| {
        state.siblings().iter().any(|sibling| sibling.content != Content::Tombstone)
    })
}
