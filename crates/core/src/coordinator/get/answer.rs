//! How a get ends: decides whether the answers suffice, merges them for the reply, and finds the replicas that are
//! behind.
//!
//! "Not found" needs more than a quorum: fallbacks have only what was written while they stood in, so their answers
//! don't prove that an object doesn't exist. Primaries that can be reached are heard first.

use super::replies::Heard;
use super::{Get, GetProgress};
use crate::coordinator::read_repair::{Found, ReadRepair};
use crate::coordinator::tally::Role;
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::context::Context;
use crate::object::{ObjectDigest, ObjectState};
use crate::peers::budget::Foreground;
use crate::protocol::effect::Effect;
use crate::protocol::observe::Observation;
use crate::protocol::request::{Answered, GetReply, RequestError};
use crate::turn::Turn;

/// What to do when enough replicas have answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Reply with what the answers say.
    Answer,
    /// Nothing was found. Ask this replica, which may know more.
    Ask(NodeId),
    /// Wait for replicas that may know more.
    Wait,
    /// Nothing was found, and no primary can be reached.
    Unknown,
}

impl Get {
    pub(super) fn outcome(&self, turn: &Turn<'_>) -> Outcome {
        let is_primary = |node: &&NodeId| self.role_of(**node) == Role::Primary;
        let primaries = self.answered().primaries;
        if primaries >= self.tally.needs().total {
            return Outcome::Answer;
        }
        let is_fetched = |node: NodeId| self.tally.awaits(node) && is_primary(&&node);
        if primaries == 0 && self.replies.heard().any(|(node, ..)| is_fetched(node)) {
            // A primary has sent a digest, so it has something else than the fallbacks.
            return Outcome::Wait;
        }
        if self.replies.resolved().any(|(_, heard)| heard.digest().is_some()) {
            return Outcome::Answer;
        }
        if let Some(&primary) = self.spare.iter().find(is_primary) {
            return Outcome::Ask(primary);
        }
        let may_answer = |node: &NodeId| turn.peers.reachable(turn.view, *node);
        let mut awaited = self.tally.outstanding().filter(may_answer);
        if awaited.any(|node| is_primary(&&node)) {
            return Outcome::Wait;
        }
        match self.spare.first() {
            _ if primaries > 0 => Outcome::Answer,
            // The fallback may have a hint.
            Some(&fallback) => Outcome::Ask(fallback),
            None if self.tally.outstanding().any(|node| may_answer(&node)) => Outcome::Wait,
            None => Outcome::Unknown,
        }
    }

    /// Whether a connection to a primary is being made.
    pub(super) fn may_primaries_answer_yet(&self, turn: &Turn<'_>) -> bool {
        let me = turn.view.me;
        self.primaries().iter().any(|&node| node != me && turn.peers.connecting(turn.view, node))
    }

    /// Adds the context with which a write replaces the versions of a reply.
    pub(in crate::coordinator) fn add_context(&self, reply: &mut GetReply, turn: &Turn<'_>) {
        if !reply.state.is_unwritten() {
            reply.context = Some(turn.sealer.seal(&self.key, Context::of(&reply.state)));
        }
    }

    /// All states that have arrived, merged. The reply has no context yet.
    pub(super) fn merged(&self) -> Result<Box<GetReply>, RequestError> {
        let mut merged: Option<(ObjectDigest, ObjectState)> = None;
        for (_, _, heard) in self.replies.heard() {
            let Heard::State(Some((digest, encoded))) = heard else { continue };
            if merged.as_ref().is_some_and(|(so_far, _)| so_far == digest) {
                continue;
            }
            let state =
                encoded.decode().map_err(|error| RequestError::Damaged(error.to_string()))?;
            merged = Some(match merged {
                None => (*digest, state),
                Some((_, so_far)) => {
                    let state = so_far.merge(state);
                    (EncodedState::of(&state).digest(), state)
                }
            });
        }
        let (digest, state) = merged.unwrap_or_else(|| {
            let unwritten = ObjectState::default();
            (EncodedState::of(&unwritten).digest(), unwritten)
        });
        Ok(Box::new(GetReply {
            state,
            context: None,
            digest,
            answered: self.answered(),
            round: self.round.unwrap_or_default(),
            generation: Some(self.key.generation()),
        }))
    }

    /// The work that remains after the reply: repairing replicas that are behind, and hearing those that have
    /// not answered. `None` if there is no such work.
    pub(in crate::coordinator) fn repair(
        &self,
        reply: &GetReply,
        turn: &Turn<'_>,
    ) -> Option<ReadRepair> {
        let awaits = || self.tally.outstanding().filter(|&node| node != turn.view.me);
        let heard = || self.replies.heard().filter(|(node, ..)| !self.tally.awaits(*node));
        let merged = (!reply.state.is_unwritten()).then_some(reply.digest);
        if awaits().next().is_none() && heard().all(|(_, _, heard)| heard.digest() == merged) {
            return None;
        }
        let found = Found {
            key: self.key.clone(),
            round: self.round.unwrap_or_default(),
            merged: merged.map(|digest| (digest, EncodedState::of(&reply.state))),
            heard: heard().map(|(node, _, heard)| (node, heard.digest())).collect(),
            awaits: awaits().collect(),
        };
        ReadRepair::new(self.info.id, self.wanted, found, turn)
    }

    pub(super) fn answered(&self) -> Answered {
        self.tally.answered(self.wanted, self.existing)
    }

    pub(super) fn shortfall(&self) -> RequestError {
        let needed = self.tally.needs().total;
        RequestError::ReadTimeout { needed, answered: self.answered().total() }
    }

    pub(super) fn finish(
        &self,
        result: Result<Box<GetReply>, RequestError>,
        turn: &mut Turn<'_>,
    ) -> GetProgress {
        let observed = match &result {
            Ok(reply) => Ok(reply.state.siblings().len() as u32),
            Err(error) => Err(error.clone()),
        };
        let (key, took) = (self.key.clone(), self.info.took(turn.now));
        turn.tell_budget(Foreground::Get, took, result.as_ref().err());
        turn.out.push(Effect::Observe(Observation::GetFinished { key, took, result: observed }));
        GetProgress::Finished(result)
    }
}
