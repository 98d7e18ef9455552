//! Checks each step of a node against invariants that clients can't observe. Violations are reported under
//! `bounds`.

use stator_core::encoded::EncodedState;
use stator_core::hints::Hint;
use stator_core::identity::NodeId;
use stator_core::object::{ConflictRule, Content, ObjectKey, ObjectState};
use stator_core::protocol::effect::{Effect, Input, Timer};
use stator_core::protocol::message::{Purpose, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::time::Stamp;

use super::World;
use super::reads::AllowedRead;
use crate::event::{DisplayTime, Process};
use crate::history::WriteKind;
use crate::inspect::{
    committed_hint, durable_object, durable_states, has_seen, hints_written, latest_hint,
    tokens_written,
};
use crate::payload::CallId;

impl World {
    /// Captures the state needed to check a step, before it runs.
    pub(super) fn before_step(&self, process: Process, shard: u8, input: &Input) -> PreStep {
        let node = process.node;
        let must_refuse = match input {
            Input::Peer { message: ShardMessage::Replicate { purpose, state, .. }, .. } => {
                *purpose != Purpose::Repair && self.is_at_disk_reserve(node) && holds_value(state)
            }
            _ => false,
        };
        let core = &self.nodes[node].shards[usize::from(shard)];
        let is_stale_timer = matches!(input, Input::Timer(timer) if !core.needs_timer(*timer));
        PreStep {
            shard,
            allowed_read: self.allowed_read(process, shard, input),
            must_refuse,
            is_stale_timer,
        }
    }

    /// Checks a step's effects against the invariants listed in the `bounds` checker.
    pub(super) fn check_step(&mut self, process: Process, pre_step: &PreStep, effects: &[Effect]) {
        self.check_read_responses(process.node, &pre_step.allowed_read, effects);
        let uses_stamp = |effect: &Effect| {
            matches!(
                effect,
                Effect::Write { .. }
                    | Effect::Send { message: ShardMessage::ForwardPut { .. }, .. }
            )
        };
        if effects.iter().any(uses_stamp) {
            self.forget_future_stamp(process, pre_step.shard, effects);
        }
        let mut violations = Vec::new();
        if pre_step.must_refuse && effects.iter().any(|e| matches!(e, Effect::Write { .. })) {
            violations.push("stored a value in its disk reserve");
        }
        // A stale timer must have no effect, because it would never fire in production.
        if pre_step.is_stale_timer && !effects.iter().all(is_budget_effect) {
            violations.push("acted on a timer that it claimed not to await");
        }
        if hints_written(effects).any(|hint| self.hint_loses_data(process.node, &hint)) {
            violations.push("overwrote a hint with a state that doesn't cover it");
        }
        let (ring, me) = (self.layout.ring.clone(), self.layout.nodes[process.node]);
        // If rings change, the disks are checked instead, once everything is settled.
        if !self.is_elastic()
            && tokens_written(effects).any(|token| !ring.owns(me, ring.partition_of(token)))
        {
            violations.push("stored an object that it doesn't own");
        }
        for effect in effects {
            let Effect::Observe(observation) = effect else { continue };
            match observation {
                Observation::TreeDrifted(_) => violations.push("had a tree that drifted"),
                Observation::HintDelivered { key, owner }
                    if !self.is_hint_delivered(process.node, key, *owner) =>
                {
                    violations.push("deleted a hint that its owner does not have on disk");
                }
                Observation::Refilled(partition) => self.check_refilled(process.node, *partition),
                Observation::DamageHealed { key } => self.check_healed(process.node, key, effects),
                _ => {}
            }
        }
        for violation in violations {
            self.report_violation(process.node, violation);
        }
    }

    /// Records a violation by a node.
    pub(super) fn report_violation(&mut self, node: usize, message: &str) {
        self.history.violations.push(format!(
            "n{} {message}, at {}",
            node + 1,
            DisplayTime(self.now)
        ));
    }

    /// Whether `hint` fails to cover a version in the stored hint that it replaces.
    fn hint_loses_data(&self, node: usize, hint: &Hint) -> bool {
        let before = latest_hint(&self.nodes[node].disk, &hint.key, hint.owner);
        let before = before.and_then(|state| state.decode().ok());
        let after = hint.state.decode().ok();
        before.zip(after).is_some_and(|(before, after)| !has_seen(&after, &before))
    }

    /// Whether the hint's owner has durably stored its contents.
    fn is_hint_delivered(&self, node: usize, key: &ObjectKey, owner: NodeId) -> bool {
        let index = self.layout.index_of(owner);
        // The owner may have stored the hint before a fault destroyed its copy.
        let Some(hint) = committed_hint(&self.nodes[node].disk, key, owner) else { return true };
        self.data_loss_node == Some(index)
            || self.nodes.iter().any(|node| node.view(&self.layout).lifecycles.is_dropped(key))
            || self.is_elastic() && self.is_hint_forwarded(node, key, &hint)
            || self.victims.contains(&index)
            || durable_object(&self.nodes[index].disk, key)
                .is_some_and(|state| has_seen(&state, &hint))
    }

    /// Whether another node has durably stored the hint's contents. A node that is no longer allowed to keep
    /// a hint forwards it to one that is.
    fn is_hint_forwarded(&self, node: usize, key: &ObjectKey, hint: &ObjectState) -> bool {
        let others = self.nodes.iter().filter(|other| other.index != node);
        let mut states =
            others.flat_map(|other| durable_states(&other.disk, key, &self.layout.nodes));
        states.any(|state| has_seen(&state, hint))
    }

    /// Whether a node's disk is down to its reserve and all its shards know it.
    fn is_at_disk_reserve(&self, node: usize) -> bool {
        let node = &self.nodes[node];
        node.disk_reserved && node.shards.iter().all(|shard| shard.status().disk_reserved)
    }

    /// Checks that a last-write-wins version is newer than all versions its writer has observed, regardless
    /// of wall clocks (rule 7, last write wins).
    pub(super) fn check_stamp(&mut self, process: Process, key: usize, call: CallId, stamp: Stamp) {
        self.check_stamp_time(process, key, call, stamp);
        let history = &self.history.keys[key];
        let Some((_, index)) = self.history.write_of(call) else { return };
        let observed = history.writes[index].must_supersede.iter();
        let stamps = observed.filter_map(|write| history.writes[write].mints.first()?.stamp);
        if history.rule == ConflictRule::LastWriteWins && stamps.max() >= Some(stamp) {
            let violation =
                format!("minted #{} with a stamp not above those its writer had observed", call.0);
            self.report_violation(process.node, &violation);
        }
    }

    /// Checks that a write is not minted after its client's deadline (rule 2, minted once).
    pub(super) fn check_deadline(&mut self, node: usize, call: Option<CallId>) {
        let is_late =
            |call: &CallId| self.deadlines.get(call).is_some_and(|&deadline| deadline <= self.now);
        if let Some(call) = call.filter(is_late) {
            self.report_violation(node, &format!("minted #{} after its deadline", call.0));
        }
    }

    /// Checks a mint: a blind put must not exceed the bucket's sibling limit, the new version must not lose
    /// to the replica's existing one, and no value may be minted while the disk is down to its reserve.
    pub(super) fn check_mint(
        &mut self,
        process: Process,
        key: usize,
        call: Option<CallId>,
        is_in_state: bool,
        siblings: usize,
    ) {
        let Some((_, index)) = call.and_then(|call| self.history.write_of(call)) else { return };
        let write = &self.history.keys[key].writes[index];
        let is_value = matches!(write.kind, WriteKind::Value(_));
        let is_blind = is_value && write.may_supersede.iter().next().is_none();
        let max_siblings = self.layout.properties(key).mutable.max_siblings as usize;
        let call_id = write.call.0;
        if is_blind && siblings > max_siblings {
            let violation =
                format!("the put #{call_id} made {siblings} siblings, of {max_siblings} allowed");
            self.history.violations.push(violation);
        }
        if !is_in_state {
            let violation =
                format!("the write #{call_id} is not in the state that it was minted into");
            self.history.violations.push(violation);
        }
        if is_value && self.is_at_disk_reserve(process.node) {
            let violation = format!("the put #{call_id} was minted into the reserve of a disk");
            self.history.violations.push(violation);
        }
    }
}

/// The state captured before a step.
pub(super) struct PreStep {
    shard: u8,
    /// The read response that the step may send.
    allowed_read: AllowedRead,
    /// Whether the input is a value that the disk has no space for.
    must_refuse: bool,
    /// Whether the input is a timer that the shard no longer needs.
    is_stale_timer: bool,
}

/// Whether an effect is budget bookkeeping, which depends only on time and not on the input.
const fn is_budget_effect(effect: &Effect) -> bool {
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
