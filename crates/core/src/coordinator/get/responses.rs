//! Tracks a get's requests and responses for each replica.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::ObjectDigest;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::ReadKind;
use crate::protocol::snapshot::Snapshot;
use crate::time::Instant;

/// The most informative response from a replica so far.
#[derive(Clone, Debug)]
pub(super) enum ReadPayload {
    /// The full state and its digest; `None` if the replica doesn't have the object.
    State(Option<(ObjectDigest, EncodedState)>),
    /// Takes the place of the state in a read of members.
    Snapshot(Option<ObjectDigest>, Arc<Snapshot>),
    Digest(Option<ObjectDigest>),
}

impl ReadPayload {
    pub(super) fn from_snapshot(snapshot: Arc<Snapshot>) -> Self {
        Self::Snapshot(snapshot.digest(), snapshot)
    }

    pub(super) fn digest(&self) -> Option<ObjectDigest> {
        match self {
            Self::State(state) => state.as_ref().map(|(digest, _)| *digest),
            Self::Snapshot(digest, _) | Self::Digest(digest) => *digest,
        }
    }

    pub(super) const fn is_state(&self) -> bool {
        matches!(self, Self::State(_) | Self::Snapshot(..))
    }
}

/// The read's progress at one replica.
#[derive(Clone, Debug)]
struct ReplicaRead {
    node: NodeId,
    /// When the outstanding state request was sent, if there is one.
    state_requested_at: Option<Instant>,
    digest_requested_at: Option<Instant>,
    /// The response, and the collection round at which it was read.
    response: Option<(CollectRound, ReadPayload)>,
}

/// One entry per replica, in request order.
#[derive(Clone, Debug, Default)]
pub(super) struct Responses(SmallVec<[ReplicaRead; 2]>);

impl Responses {
    fn get(&self, node: NodeId) -> Option<&ReplicaRead> {
        self.0.iter().find(|read| read.node == node)
    }

    #[inline]
    fn get_or_insert(&mut self, node: NodeId) -> &mut ReplicaRead {
        let index = self.0.iter().position(|read| read.node == node).unwrap_or_else(|| {
            self.0.push(ReplicaRead {
                node,
                state_requested_at: None,
                digest_requested_at: None,
                response: None,
            });
            self.0.len() - 1
        });
        &mut self.0[index]
    }

    pub(super) fn record_request(&mut self, node: NodeId, kind: ReadKind, now: Instant) {
        let read = self.get_or_insert(node);
        match kind {
            ReadKind::State => read.state_requested_at = Some(now),
            ReadKind::Digest => read.digest_requested_at = Some(now),
        }
    }

    /// When a read of this kind was sent to the replica, if at all.
    pub(super) fn requested_at(&self, node: NodeId, kind: ReadKind) -> Option<Instant> {
        let read = self.get(node)?;
        match kind {
            ReadKind::State => read.state_requested_at,
            ReadKind::Digest => read.digest_requested_at,
        }
    }

    /// The first replica matching `predicate` that has responded and has no state request outstanding.
    pub(super) fn next_to_fetch(&self, predicate: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let is_unfetched =
            |read: &&ReplicaRead| read.response.is_some() && read.state_requested_at.is_none();
        self.0.iter().filter(is_unfetched).map(|read| read.node).find(|&node| predicate(node))
    }

    /// Whether a state has been requested and has not arrived.
    pub(super) fn awaits_state(&self) -> bool {
        self.0.iter().any(|read| read.state_requested_at.is_some())
    }

    /// Whether a state has arrived.
    pub(super) fn has_state(&self) -> bool {
        self.iter().any(|(_, _, payload)| payload.is_state())
    }

    /// Records a response. A digest never replaces a state.
    pub(super) fn record_response(
        &mut self,
        node: NodeId,
        round: CollectRound,
        payload: ReadPayload,
    ) {
        let read = self.get_or_insert(node);
        if payload.is_state() {
            read.state_requested_at = None;
        }
        if !read.has_state() {
            read.response = Some((round, payload));
        }
    }

    /// Marks a replica as failed, but keeps any state that it has already sent.
    pub(super) fn fail(&mut self, node: NodeId) {
        let read = self.get_or_insert(node);
        (read.state_requested_at, read.digest_requested_at) = (None, None);
        if !read.has_state() {
            read.response = None;
        }
    }

    /// The responses, each with the collection round at which it was read.
    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, CollectRound, &ReadPayload)> {
        self.0.iter().filter_map(|read| {
            let (round, payload) = read.response.as_ref()?;
            Some((read.node, *round, payload))
        })
    }

    /// The responses whose state is available: full states, and digests that match one. Only these count,
    /// since the result is built from states alone.
    pub(super) fn resolved(&self) -> impl Iterator<Item = (NodeId, &ReadPayload)> {
        let has_state_of =
            |digest| self.iter().any(|(_, _, other)| other.is_state() && other.digest() == digest);
        let responses = self.iter().map(|(node, _, responses)| (node, responses));
        responses.filter(move |(_, payload)| payload.is_state() || has_state_of(payload.digest()))
    }

    /// The replicas that have not responded, with the time of each request.
    pub(super) fn pending(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        let pending = self.0.iter().filter(|read| read.response.is_none());
        pending.flat_map(|read| {
            let sent_times = [read.state_requested_at, read.digest_requested_at];
            sent_times.into_iter().flatten().map(|at| (read.node, at))
        })
    }

    /// When the last outstanding state was requested from a replica that had sent its digest.
    pub(super) fn last_fetch_at(&self) -> Option<Instant> {
        let responded = self.0.iter().filter(|read| read.response.is_some());
        responded.filter_map(|read| read.state_requested_at).max()
    }
}

impl ReplicaRead {
    fn has_state(&self) -> bool {
        self.response.as_ref().is_some_and(|(_, payload)| payload.is_state())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::ObjectState;

    const NODE: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);
    const EARLY: Instant = Instant::from_micros(1);
    const LATE: Instant = Instant::from_micros(2);

    fn state() -> ReadPayload {
        let encoded = EncodedState::from_state(&ObjectState::default());
        ReadPayload::State(Some((encoded.digest(), encoded)))
    }

    #[test]
    fn received_state_survives_digest_and_failure() {
        let mut responses = Responses::default();
        responses.record_request(NODE, ReadKind::State, EARLY);
        assert!(responses.awaits_state() && !responses.has_state());
        responses.record_response(NODE, CollectRound::default(), state());
        assert!(!responses.awaits_state() && responses.has_state());
        responses.record_response(NODE, CollectRound::default(), ReadPayload::Digest(None));
        assert!(responses.has_state(), "a later digest must not replace the state");
        responses.fail(NODE);
        assert!(responses.has_state(), "a failure must not discard the state");
    }

    #[test]
    fn digest_is_replaced_by_state_and_dropped_on_failure() {
        let mut responses = Responses::default();
        responses.record_response(NODE, CollectRound::default(), ReadPayload::Digest(None));
        responses.record_response(OTHER, CollectRound::default(), ReadPayload::Digest(None));
        responses.record_response(OTHER, CollectRound::default(), state());
        responses.fail(NODE);
        let remaining: Vec<NodeId> = responses.iter().map(|(node, ..)| node).collect();
        assert!(remaining == [OTHER] && responses.has_state());
    }

    #[test]
    fn pending_lists_replicas_without_response() {
        let mut responses = Responses::default();
        responses.record_request(OTHER, ReadKind::Digest, LATE);
        responses.record_request(NODE, ReadKind::State, EARLY);
        assert_eq!(responses.pending().collect::<Vec<_>>(), [(OTHER, LATE), (NODE, EARLY)]);
        assert_eq!(responses.requested_at(OTHER, ReadKind::State), None);
        responses.record_response(NODE, CollectRound::default(), ReadPayload::Digest(None));
        assert_eq!(responses.pending().collect::<Vec<_>>(), [(OTHER, LATE)]);
        responses.fail(OTHER);
        assert_eq!(responses.pending().count(), 0);
    }
}
