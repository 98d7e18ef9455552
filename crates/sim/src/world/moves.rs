//! Checks the steps by which partitions move (rules 1, 16 and 17), for the checker `bounds`. A wrong step rarely makes
//! a read stale, since that also takes a write at the wrong moment.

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
use crate::event::{Process, Short};
use crate::witness::{
    collected, durable_object, hints_written, is_collected, knows, object_coming, sent,
};

#[derive(Debug, Default)]
pub(super) struct Moves {
    /// The view that each shard was given last.
    views: BTreeMap<(Process, u8), Arc<View>>,
    /// The levels that each node has published last, in any of its starts.
    levels: BTreeMap<usize, Arc<Transition>>,
    /// The versions of each key that an old owner had when it began to hand the key over. What it pulls later comes
    /// from an owner, and counts towards no quorum.
    owed: BTreeMap<(Process, RingVersion, usize), Vec<Dot>>,
    /// Actor ids whose node has dropped something that was minted under them.
    retired: BTreeSet<ActorId>,
    /// Actor ids of hints, which outlive the handover of their node's own copy (rule 1).
    of_hints: BTreeSet<ActorId>,
}

impl World {
    /// Checks the levels that a node is about to act on.
    pub(super) fn judge_levels(&mut self, node: usize, view: &View) {
        let Some(now) = &view.transition else { return };
        let before = self.moves.levels.insert(node, Arc::clone(now));
        let version = now.to().version;
        let before = before.filter(|before| before.to().version == version);
        // A former member no longer keeps a report of its own, and owns nothing.
        let reports = [now.from(), now.to()].iter().any(|ring| ring.members.contains_key(&view.me))
            && !self.orders.gives_up(view.me);
        let mut found = BTreeSet::new();
        for (partition, level) in now.moving() {
            let reached = before.as_ref().and_then(|before| before.level(partition));
            let reads_new = |id: NodeId| {
                let member = self.nodes[self.layout.place_of(id)].member.as_ref();
                member.is_some_and(|member| member.reads_new(version, partition))
            };
            let mut owners = now.old_owners(partition).iter().chain(now.new_owners(partition));
            if reports && Some(level) < reached {
                found.insert("fell back to a lower level of a move");
            }
            if reports && level >= MoveLevel::ReadNew && !reads_new(view.me) {
                found.insert("acts on a level that is not on its disk");
            }
            if level == MoveLevel::New
                && owners.any(|&owner| !reads_new(owner) && !self.orders.gives_up(owner))
            {
                found.insert("writes to the new owners alone while an owner reads from the old");
            }
        }
        for what in found {
            self.amiss(node, what);
        }
    }

    /// Checks a shard's turn against the view that it was given.
    pub(super) fn judge_move(&mut self, at: Process, shard: u8, input: &Input, effects: &[Effect]) {
        if !self.is_elastic() {
            return;
        }
        if let Input::View(view) = input {
            self.moves.views.insert((at, shard), Arc::clone(view));
            self.note_owed(at);
        }
        if let (Input::Peer { message, .. }, Some(view)) =
            (input, self.moves.views.get(&(at, shard)))
            && let Some(what) = check_answer(view, message, effects)
        {
            self.amiss(at.node, what);
        }
        for (name, _) in collected(effects, &self.nodes[at.node].disk) {
            self.judge_handover(at, &name);
        }
        for effect in effects {
            if let Effect::Observe(Observation::Minted { key, dot, .. }) = effect
                && hints_written(effects).any(|hint| hint.key == *key)
            {
                self.moves.of_hints.insert(dot.actor);
            }
        }
        let reuses = |effect: &Effect| {
            matches!(effect, Effect::Observe(Observation::Minted { dot, .. })
                if self.moves.retired.contains(&dot.actor))
        };
        if effects.iter().any(reuses) {
            self.amiss(at.node, "minted under an actor id whose writes it has handed over");
        }
    }

    /// The view that a shard was given last. While its disk hangs, the node's own view runs ahead.
    pub(super) fn view_of_shard(&self, at: Process, shard: u8) -> Option<&View> {
        self.moves.views.get(&(at, shard)).map(Arc::as_ref)
    }

    /// The move in which a node hands an object over, if it may do so now.
    pub(super) fn handover(&self, at: Process, name: &ObjectKey) -> Option<&Transition> {
        let view = self.view_of_shard(at, self.layout.shard_of(at.node, name))?;
        let partition = self.layout.ring.partition_of(name.token());
        view.transition.as_deref().filter(|change| {
            change.is_leaving(view.me, partition) && change.level(partition) == Some(MoveLevel::New)
        })
    }

    fn note_owed(&mut self, at: Process) {
        for (key, name) in self.layout.keys.iter().enumerate() {
            let Some(change) = self.handover(at, name) else { continue };
            self.moves.owed.entry((at, change.to().version, key)).or_insert_with(|| {
                let state = object_coming(&self.nodes[at.node].disk, name);
                let state = state.and_then(|state| state.decode().ok()).unwrap_or_default();
                state.siblings().iter().map(|sibling| sibling.dot).collect()
            });
        }
    }

    /// Checks that a majority of the new owners has the versions that an old one drops.
    fn judge_handover(&mut self, at: Process, name: &ObjectKey) {
        let Some(change) = self.handover(at, name) else { return };
        let Some(key) = self.layout.keys.iter().position(|key| key == name) else { return };
        let dots = &self.moves.owed[&(at, change.to().version, key)];
        let key = &self.history.keys[key];
        let has_all = |&&owner: &&NodeId| {
            let place = self.layout.place_of(owner);
            let state = durable_object(&self.nodes[place].disk, name);
            let mut writes = dots.iter().filter_map(|dot| key.dots.get(dot).copied().flatten());
            // The owner may have had them before a fault destroyed its copy.
            self.struck == Some(place)
                || self.orders.gives_up(owner)
                || writes.all(|write| {
                    state.as_ref().is_some_and(|state| knows(key, write, state))
                        || is_collected(key, write)
                })
        };
        let owners = change.new_owners(self.layout.ring.partition_of(name.token()));
        let is_early = 2 * owners.iter().filter(has_all).count() <= owners.len();
        let mints = key.writes.iter().flat_map(|write| &write.mints);
        let own = mints.filter(|mint| mint.node == self.layout.nodes[at.node]);
        let actors =
            own.map(|mint| mint.dot.actor).filter(|actor| !self.moves.of_hints.contains(actor));
        self.moves.retired.extend(actors);
        if is_early {
            self.amiss(
                at.node,
                &format!("dropped {}, which most of the new owners lack", Short(name)),
            );
        }
    }
}

/// What is wrong with a shard's reaction to the ring and level that a request names.
fn check_answer(view: &View, request: &ShardMessage, effects: &[Effect]) -> Option<&'static str> {
    let asks_for_ring = effects.iter().any(|effect| matches!(effect, Effect::NewerRing { .. }));
    if named_ring(request)? > view.ring_version() && !asks_for_ring {
        return Some("did not ask for the newer ring that a request named");
    }
    let is_served = |answer: &ShardMessage| {
        matches!(
            answer,
            ShardMessage::ReadResponse {
                response: ReadResponse::State(_) | ReadResponse::Digest(_),
                ..
            }
        )
    };
    if let ShardMessage::Read { epoch, .. } = request
        && (epoch.ring.next(), epoch.level) < (view.ring_version(), MoveLevel::New)
        && sent(effects).any(is_served)
    {
        return Some("answered a read of a node that has not finished the previous change");
    }
    let change = view.transition.as_ref()?;
    let ring = change.to();
    let level = |key: &ObjectKey| change.level(ring.partition_of(key.token()));
    let moved = Epoch { ring: ring.version, level: MoveLevel::ReadNew };
    match request {
        ShardMessage::Replicate { key, epoch, .. } => {
            let refuses = sent(effects)
                .any(|answer| matches!(answer, ShardMessage::Replicated { stage: Err(_), .. }));
            (level(key).is_some() && epoch.ring < ring.version && !refuses)
                .then_some("accepted a write of a node that knows only the old ring")
        }
        ShardMessage::Read { key, epoch, .. } => {
            let refuses = sent(effects).any(|answer| {
                matches!(
                    answer,
                    ShardMessage::ReadResponse {
                        response: ReadResponse::Behind(_) | ReadResponse::Unknown,
                        ..
                    }
                )
            });
            (level(key) >= Some(moved.level) && *epoch < moved && !refuses)
                .then_some("answered a read of the old owners after reads had moved")
        }
        ShardMessage::List { body: asked, epoch, .. } => {
            let answers = sent(effects)
                .any(|answer| matches!(answer, ShardMessage::ListResponse { page: Some(_), .. }));
            (change.level(asked.partition) >= Some(moved.level) && *epoch < moved && answers)
                .then_some("answered a listing of the old owners after reads had moved")
        }
        _ => None,
    }
}

const fn named_ring(message: &ShardMessage) -> Option<RingVersion> {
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
