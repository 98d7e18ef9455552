//! Completion of a get: checks whether the responses suffice, merges them, and identifies stale replicas.
//!
//! "Not found" needs more than a quorum. Fallbacks only have the writes that they accepted as hints, so they
//! can't prove that an object doesn't exist. Reachable primaries are consulted first.

use super::responses::ReadPayload;
use super::{Get, GetProgress};
use crate::coordinator::RequestInfo;
use crate::coordinator::read_repair::{ReadRepair, ReadSummary};
use crate::coordinator::tally::Role;
use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::context::{Context, MemberSources};
use crate::object::{ObjectDigest, ObjectKey, ObjectState};
use crate::peers::budget::Foreground;
use crate::protocol::effect::Effect;
use crate::protocol::observe::Observation;
use crate::protocol::request::{GetResponse, ReplicaCounts, RequestError};
use crate::protocol::snapshot::MemberQuery;
use crate::step::StepContext;
use crate::types::list_members;

/// The next action once a quorum has responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextAction {
    /// Reply with the merged responses.
    Reply,
    /// Nothing was found so far. Also read from this replica.
    ReadFrom(NodeId),
    /// Wait for outstanding responses.
    Wait,
    /// Nothing was found, and no primary can be reached.
    Unknown,
}

impl Get {
    pub(super) fn next_action(&self, cx: &StepContext<'_>) -> NextAction {
        let is_primary = |node: &&NodeId| self.role_of(**node) == Role::Primary;
        let primaries = self.replica_counts().primaries;
        if primaries >= self.tally.thresholds().total {
            return NextAction::Reply;
        }
        let is_pending_primary = |node: NodeId| self.tally.awaits(node) && is_primary(&&node);
        if primaries == 0 && self.responses.iter().any(|(node, ..)| is_pending_primary(node)) {
            // A primary's digest is unresolved, so its state differs from the fallbacks'.
            return NextAction::Wait;
        }
        if self.responses.resolved().any(|(_, payload)| payload.digest().is_some()) {
            return NextAction::Reply;
        }
        if let Some(&primary) = self.spare.iter().find(is_primary) {
            return NextAction::ReadFrom(primary);
        }
        let is_reachable = |node: &NodeId| cx.peers.is_reachable(cx.view, *node);
        let mut pending = self.tally.outstanding().filter(is_reachable);
        if pending.any(|node| is_primary(&&node)) {
            return NextAction::Wait;
        }
        match self.spare.first() {
            _ if primaries > 0 => NextAction::Reply,
            // The fallback may have a hint.
            Some(&fallback) => NextAction::ReadFrom(fallback),
            None if self.tally.outstanding().any(|node| is_reachable(&node)) => NextAction::Wait,
            None => NextAction::Unknown,
        }
    }

    /// Whether this node is currently connecting to any primary.
    pub(super) fn any_primary_connecting(&self, cx: &StepContext<'_>) -> bool {
        let me = cx.view.me;
        self.primaries().iter().any(|&node| node != me && cx.peers.is_connecting(cx.view, node))
    }

    /// Adds the context that a later write needs to supersede the returned versions.
    pub(in crate::coordinator) fn add_context(
        &self,
        response: &mut GetResponse,
        cx: &StepContext<'_>,
    ) {
        if !response.state.is_unwritten() {
            let mut context = Context::from_state(&response.state);
            if self.members.as_deref() == Some(&MemberQuery::All)
                && let Some(page) = response.member_rows()
            {
                context.members = list_members(
                    &response.state,
                    page,
                    cx.view.region,
                    &response.member_sources,
                    context.stamp,
                    cx.now.wall,
                );
            }
            response.context = Some(cx.sealer.seal(&self.key, context));
        }
    }

    /// Merges all received states into a response without a context.
    pub(super) fn merge_states(&self) -> Result<Box<GetResponse>, RequestError> {
        if let Some(query) = &self.members {
            return self.merge_snapshots(query);
        }
        let mut merged: Option<(ObjectDigest, ObjectState)> = None;
        for (_, _, payload) in self.responses.iter() {
            let ReadPayload::State(Some((digest, encoded))) = payload else { continue };
            if merged.as_ref().is_some_and(|(merged_digest, _)| merged_digest == digest) {
                continue;
            }
            let state =
                encoded.decode().map_err(|error| RequestError::Damaged(error.to_string()))?;
            merged = Some(match merged {
                None => (*digest, state),
                Some((_, merged_state)) => {
                    let state = merged_state.merge(state);
                    (EncodedState::from_state(&state).digest(), state)
                }
            });
        }
        let (digest, state) = merged.unwrap_or_else(|| {
            let unwritten = ObjectState::default();
            (EncodedState::from_state(&unwritten).digest(), unwritten)
        });
        Ok(self.response(state, digest))
    }

    pub(super) fn response(&self, state: ObjectState, digest: ObjectDigest) -> Box<GetResponse> {
        Box::new(GetResponse {
            state,
            context: None,
            digest,
            replicas: self.replica_counts(),
            round: self.round.unwrap_or_default(),
            generation: Some(self.key.generation()),
            members: None,
            member_sources: MemberSources::default(),
        })
    }

    /// Returns the read repair to run after replying, or `None` if all contacted replicas have responded and
    /// are up to date.
    pub(in crate::coordinator) fn read_repair(
        &self,
        response: &GetResponse,
        cx: &StepContext<'_>,
    ) -> Option<ReadRepair> {
        // A repair of single rows would split a command.
        if self.members.is_some() {
            return None;
        }
        let pending = || self.tally.outstanding().filter(|&node| node != cx.view.me);
        let responses = || self.responses.iter().filter(|(node, ..)| !self.tally.awaits(*node));
        let merged = (!response.state.is_unwritten()).then_some(response.digest);
        if pending().next().is_none()
            && responses().all(|(_, _, payload)| payload.digest() == merged)
        {
            return None;
        }
        // Replicas strip an expired value one after another. A repair would give it back to the first, whose change
        // would make a feed read it again, and so on.
        if response.state.entries().is_empty()
            && response.state.has_values()
            && let Some(expiry) = response.state.last_expiry()
            && expiry <= cx.now.wall
            && expiry <= cx.view.safe_time(self.route.partition, cx.now)
        {
            return None;
        }
        let read = ReadSummary {
            key: self.key.clone(),
            round: self.round.unwrap_or_default(),
            merged: merged.map(|digest| (digest, EncodedState::from_state(&response.state))),
            digests: responses().map(|(node, _, payload)| (node, payload.digest())).collect(),
            pending: pending().collect(),
        };
        ReadRepair::new(self.info.id, self.route.n, read, cx)
    }

    pub(super) fn replica_counts(&self) -> ReplicaCounts {
        self.tally.replica_counts(self.route.n, self.route.primaries.len() as u8)
    }

    pub(super) fn timeout_error(&self) -> RequestError {
        let needed = self.tally.thresholds().total;
        let counts = self.replica_counts();
        // With enough responses, the get has waited for a primary.
        let received = if counts.total() < needed { counts.total() } else { counts.primaries };
        RequestError::ReadTimeout { needed, received }
    }

    pub(super) fn finish(
        &self,
        result: Result<Box<GetResponse>, RequestError>,
        cx: &mut StepContext<'_>,
    ) -> GetProgress {
        observe_finish(&self.info, self.key.clone(), result.as_deref(), cx);
        GetProgress::Finished(result)
    }
}

/// Reports a get's result to the metrics and the background budget.
#[inline]
pub(super) fn observe_finish(
    info: &RequestInfo,
    key: ObjectKey,
    result: Result<&GetResponse, &RequestError>,
    cx: &mut StepContext<'_>,
) {
    let elapsed = info.elapsed(cx.now);
    cx.record_latency(Foreground::Get, elapsed, result.err());
    let result =
        result.map(|response| response.state.siblings().len() as u32).map_err(Clone::clone);
    cx.out.push(Effect::Observe(Observation::GetFinished { key, elapsed, result }));
}
