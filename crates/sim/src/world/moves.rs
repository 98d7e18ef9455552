//! Checks each step of a partition move directly (safety rules 1, 16 and 17), because a wrong step causes a
//! stale read only if it coincides with a write, which is rare. Violations are reported under `bounds`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stator_core::identity::{ActorId, NodeId};
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{Effect, Input};
use stator_core::protocol::message::{ReadResponse, ShardMessage};
use stator_core::protocol::observe::Observation;
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::{Epoch, MoveLevel, Transition};
use stator_core::ring::view::View;
use stator_core::version::Dot;

use super::World;
use crate::event::{DisplayKey, Process};
use crate::inspect::{
    collected_objects, covers_write, durable_object, hints_written, is_collected, latest_object,
    sent_messages,
};

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The latest view given to each shard.
    views: BTreeMap<(Process, u8), Arc<View>>,
    /// The latest move levels that each node has published, across restarts.
    levels: BTreeMap<usize, Arc<Transition>>,
    /// The versions of each key that an old owner had when it started the handover. Versions that it pulls
    /// later are ignored, since they come from another owner and don't count toward any quorum.
    handover_dots: BTreeMap<(Process, RingVersion, usize), Vec<Dot>>,
    /// Actor ids that must not be reused, because their node has dropped a version minted under them.
    retired_actors: BTreeSet<ActorId>,
    /// Actor ids used to mint hints. They stay valid after their node hands over its own copy (safety rule
    /// 1).
    hint_actors: BTreeSet<ActorId>,
}

impl World {
    /// Checks the move levels that a node is about to act on.
    pub(super) fn check_levels(&mut self, node: usize, view: &View) {
        let Some(current) = &view.transition else { return };
        let previous = self.moves.levels.insert(node, Arc::clone(current));
        let version = current.to().version;
        let previous = previous.filter(|previous| previous.to().version == version);
        // Former members are exempt, because they own nothing and no longer report their progress.
        let has_report =
            [current.from(), current.to()].iter().any(|ring| ring.members.contains_key(&view.me))
                && !self.admin_log.is_given_up(view.me);
        let mut violations = BTreeSet::new();
        for (partition, level) in current.moving() {
            let previous_level = previous.as_ref().and_then(|previous| previous.level(partition));
            let reads_new = |id: NodeId| {
                let member = self.nodes[self.layout.index_of(id)].member.as_ref();
                member.is_some_and(|member| member.reads_new(version, partition))
            };
            let mut owners =
                current.old_owners(partition).iter().chain(current.new_owners(partition));
            if has_report && Some(level) < previous_level {
                violations.insert("fell back to a lower level of a move");
            }
            if has_report && level >= MoveLevel::ReadNew && !reads_new(view.me) {
                violations.insert("acts on a level that is not on its disk");
            }
            if level == MoveLevel::New
                && owners.any(|&owner| !reads_new(owner) && !self.admin_log.is_given_up(owner))
            {
                violations
                    .insert("writes to the new owners alone while an owner reads from the old");
            }
        }
        for violation in violations {
            self.report_violation(node, violation);
        }
    }

    /// Checks a shard's step against its current view.
    pub(super) fn check_move(
        &mut self,
        process: Process,
        shard: u8,
        input: &Input,
        effects: &[Effect],
    ) {
        if !self.is_elastic() {
            return;
        }
        if let Input::View(view) = input {
            self.moves.views.insert((process, shard), Arc::clone(view));
            self.record_handover_dots(process);
        }
        if let (Input::Peer { message, .. }, Some(view)) =
            (input, self.moves.views.get(&(process, shard)))
            && let Some(violation) = check_response(view, message, effects)
        {
            self.report_violation(process.node, violation);
        }
        for (name, _) in collected_objects(effects, &self.nodes[process.node].disk) {
            self.check_handover(process, &name);
        }
        for effect in effects {
            if let Effect::Observe(Observation::Minted { key, dot, .. }) = effect
                && hints_written(effects).any(|hint| hint.key == *key)
            {
                self.moves.hint_actors.insert(dot.actor);
            }
        }
        let reuses_actor = |effect: &Effect| {
            matches!(effect, Effect::Observe(Observation::Minted { dot, .. })
                if self.moves.retired_actors.contains(&dot.actor))
        };
        if effects.iter().any(reuses_actor) {
            self.report_violation(
                process.node,
                "minted under an actor id whose writes it has handed over",
            );
        }
    }

    /// The latest view given to a shard. It lags the node's view while the disk hangs.
    pub(super) fn view_of_shard(&self, process: Process, shard: u8) -> Option<&View> {
        self.moves.views.get(&(process, shard)).map(Arc::as_ref)
    }

    /// Returns the transition under which the node hands over an object, or `None` if it may not hand it over
    /// now.
    pub(super) fn handover(&self, process: Process, name: &ObjectKey) -> Option<&Transition> {
        let view = self.view_of_shard(process, self.layout.shard_of(process.node, name))?;
        let partition = self.layout.ring.partition_of(name.token());
        view.transition.as_deref().filter(|change| {
            change.is_leaving(view.me, partition) && change.level(partition) == Some(MoveLevel::New)
        })
    }

    fn record_handover_dots(&mut self, process: Process) {
        for (key, name) in self.layout.keys.iter().enumerate() {
            let Some(change) = self.handover(process, name) else { continue };
            self.moves.handover_dots.entry((process, change.to().version, key)).or_insert_with(
                || {
                    let state = latest_object(&self.nodes[process.node].disk, name);
                    let state = state.and_then(|state| state.decode().ok()).unwrap_or_default();
                    state.siblings().iter().map(|sibling| sibling.dot).collect()
                },
            );
        }
    }

    /// Checks that an old owner drops versions only once a majority of the new owners has them.
    fn check_handover(&mut self, process: Process, name: &ObjectKey) {
        let Some(change) = self.handover(process, name) else { return };
        let Some(key) = self.layout.keys.iter().position(|key| key == name) else { return };
        let dots = &self.moves.handover_dots[&(process, change.to().version, key)];
        let key = &self.history.keys[key];
        let has_all = |&&owner: &&NodeId| {
            let index = self.layout.index_of(owner);
            let state = durable_object(&self.nodes[index].disk, name);
            let mut writes = dots.iter().filter_map(|dot| key.dots.get(dot).copied().flatten());
            // The owner may have had the versions before a fault destroyed its copy.
            self.data_loss_node == Some(index)
                || self.admin_log.is_given_up(owner)
                || writes.all(|write| {
                    state.as_ref().is_some_and(|state| covers_write(key, write, state))
                        || is_collected(key, write)
                })
        };
        let owners = change.new_owners(self.layout.ring.partition_of(name.token()));
        let is_early = 2 * owners.iter().filter(has_all).count() <= owners.len();
        let mints = key.writes.iter().flat_map(|write| &write.mints);
        let local_mints = mints.filter(|mint| mint.node == self.layout.nodes[process.node]);
        let actors = local_mints
            .map(|mint| mint.dot.actor)
            .filter(|actor| !self.moves.hint_actors.contains(actor));
        self.moves.retired_actors.extend(actors);
        if is_early {
            self.report_violation(
                process.node,
                &format!("dropped {}, which most of the new owners lack", DisplayKey(name)),
            );
        }
    }
}

/// Checks a shard's response against the ring and level in the request.
fn check_response(view: &View, request: &ShardMessage, effects: &[Effect]) -> Option<&'static str> {
    let requests_ring = effects.iter().any(|effect| matches!(effect, Effect::NewerRing { .. }));
    if ring_version_of(request)? > view.ring_version() && !requests_ring {
        return Some("did not ask for the newer ring that a request named");
    }
    let is_served = |response: &ShardMessage| {
        matches!(
            response,
            ShardMessage::ReadResponse {
                response: ReadResponse::State(_)
                    | ReadResponse::Snapshot(_)
                    | ReadResponse::Digest(_),
                ..
            }
        )
    };
    if let ShardMessage::Read { epoch, .. } = request
        && (epoch.ring.next(), epoch.level) < (view.ring_version(), MoveLevel::New)
        && sent_messages(effects).any(is_served)
    {
        return Some("answered a read of a node that has not finished the previous change");
    }
    let change = view.transition.as_ref()?;
    let ring = change.to();
    let level = |key: &ObjectKey| change.level(ring.partition_of(key.token()));
    let read_epoch = Epoch { ring: ring.version, level: MoveLevel::ReadNew };
    match request {
        ShardMessage::Replicate { key, epoch, .. } => {
            let refuses = sent_messages(effects)
                .any(|response| matches!(response, ShardMessage::Replicated { stage: Err(_), .. }));
            (level(key).is_some() && epoch.ring < ring.version && !refuses)
                .then_some("accepted a write of a node that knows only the old ring")
        }
        ShardMessage::Read { key, epoch, .. } => {
            let refuses = sent_messages(effects).any(|response| {
                matches!(
                    response,
                    ShardMessage::ReadResponse {
                        response: ReadResponse::Behind(_) | ReadResponse::Unknown,
                        ..
                    }
                )
            });
            (level(key) >= Some(read_epoch.level) && *epoch < read_epoch && !refuses)
                .then_some("answered a read of the old owners after reads had moved")
        }
        ShardMessage::List { body, epoch, .. } => {
            let is_answered = sent_messages(effects).any(|response| {
                matches!(response, ShardMessage::ListResponse { page: Some(_), .. })
            });
            (change.level(body.partition) >= Some(read_epoch.level)
                && *epoch < read_epoch
                && is_answered)
                .then_some("answered a listing of the old owners after reads had moved")
        }
        _ => None,
    }
}

const fn ring_version_of(message: &ShardMessage) -> Option<RingVersion> {
    match message {
        ShardMessage::Replicate { epoch, .. }
        | ShardMessage::Read { epoch, .. }
        | ShardMessage::List { epoch, .. }
        | ShardMessage::Paxos { epoch, .. } => Some(epoch.ring),
        ShardMessage::ForwardPut { ring, .. }
        | ShardMessage::ForwardStrong { ring, .. }
        | ShardMessage::Exchange { ring, .. }
        | ShardMessage::Collect { ring, .. } => Some(*ring),
        _ => None,
    }
}
