//! What a get has asked each replica for, and what each has answered.

use smallvec::SmallVec;

use crate::encoded::EncodedState;
use crate::identity::NodeId;
use crate::object::ObjectDigest;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::ReadKind;
use crate::time::Instant;

/// The best answer of a replica so far.
#[derive(Clone, Debug)]
pub(super) enum Heard {
    /// The whole state and its digest; `None` if the replica doesn't have the object.
    State(Option<(ObjectDigest, EncodedState)>),
    Digest(Option<ObjectDigest>),
}

impl Heard {
    pub(super) fn digest(&self) -> Option<ObjectDigest> {
        match self {
            Self::State(state) => state.as_ref().map(|(digest, _)| *digest),
            Self::Digest(digest) => *digest,
        }
    }

    pub(super) const fn is_state(&self) -> bool {
        matches!(self, Self::State(_))
    }
}

/// What is known of one replica.
#[derive(Clone, Debug)]
struct Reply {
    node: NodeId,
    /// When the replica was asked for its state, while that has not arrived.
    asked_state: Option<Instant>,
    asked_digest: Option<Instant>,
    /// The answer, and the collection round at which it was read.
    heard: Option<(CollectRound, Heard)>,
}

/// In the order in which the replicas were asked.
#[derive(Clone, Debug, Default)]
pub(super) struct Replies(SmallVec<[Reply; 2]>);

impl Replies {
    fn of(&self, node: NodeId) -> Option<&Reply> {
        self.0.iter().find(|reply| reply.node == node)
    }

    #[inline]
    fn of_mut(&mut self, node: NodeId) -> &mut Reply {
        let at = self.0.iter().position(|reply| reply.node == node).unwrap_or_else(|| {
            self.0.push(Reply { node, asked_state: None, asked_digest: None, heard: None });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    pub(super) fn ask(&mut self, node: NodeId, kind: ReadKind, now: Instant) {
        let reply = self.of_mut(node);
        match kind {
            ReadKind::State => reply.asked_state = Some(now),
            ReadKind::Digest => reply.asked_digest = Some(now),
        }
    }

    /// When a replica was asked for this, if it was.
    pub(super) fn asked(&self, node: NodeId, kind: ReadKind) -> Option<Instant> {
        let reply = self.of(node)?;
        match kind {
            ReadKind::State => reply.asked_state,
            ReadKind::Digest => reply.asked_digest,
        }
    }

    /// The first of the `wanted` replicas that has answered, and has no request for its state pending.
    pub(super) fn unfetched(&self, wanted: impl Fn(NodeId) -> bool) -> Option<NodeId> {
        let is_unfetched = |reply: &&Reply| reply.heard.is_some() && reply.asked_state.is_none();
        self.0.iter().filter(is_unfetched).map(|reply| reply.node).find(|&node| wanted(node))
    }

    /// Whether a state has been requested and has not arrived.
    pub(super) fn awaits_state(&self) -> bool {
        self.0.iter().any(|reply| reply.asked_state.is_some())
    }

    /// Whether a state has arrived.
    pub(super) fn has_state(&self) -> bool {
        self.heard().any(|(_, _, heard)| heard.is_state())
    }

    /// Records an answer. A digest never replaces a state.
    pub(super) fn hear(&mut self, node: NodeId, round: CollectRound, heard: Heard) {
        let reply = self.of_mut(node);
        if heard.is_state() {
            reply.asked_state = None;
        }
        if !reply.has_state() {
            reply.heard = Some((round, heard));
        }
    }

    /// A replica will not answer any more. A state that it has already sent stays.
    pub(super) fn fail(&mut self, node: NodeId) {
        let reply = self.of_mut(node);
        (reply.asked_state, reply.asked_digest) = (None, None);
        if !reply.has_state() {
            reply.heard = None;
        }
    }

    /// The answers, with the collection round at which each was read.
    pub(super) fn heard(&self) -> impl Iterator<Item = (NodeId, CollectRound, &Heard)> {
        self.0.iter().filter_map(|reply| {
            let (round, heard) = reply.heard.as_ref()?;
            Some((reply.node, *round, heard))
        })
    }

    /// The answers whose state is at hand: states, and digests that equal the digest of a state. Only these may decide
    /// a get, since its reply is made of states alone.
    pub(super) fn resolved(&self) -> impl Iterator<Item = (NodeId, &Heard)> {
        let has_state_of =
            |digest| self.heard().any(|(_, _, other)| other.is_state() && other.digest() == digest);
        let heard = self.heard().map(|(node, _, heard)| (node, heard));
        heard.filter(move |(_, heard)| heard.is_state() || has_state_of(heard.digest()))
    }

    /// The replicas that were asked and have not answered, and when they were asked.
    pub(super) fn silent(&self) -> impl Iterator<Item = (NodeId, Instant)> {
        let silent = self.0.iter().filter(|reply| reply.heard.is_none());
        silent.flat_map(|reply| {
            let asked = [reply.asked_state, reply.asked_digest];
            asked.into_iter().flatten().map(|at| (reply.node, at))
        })
    }
}

impl Reply {
    fn has_state(&self) -> bool {
        self.heard.as_ref().is_some_and(|(_, heard)| heard.is_state())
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

    fn state() -> Heard {
        let encoded = EncodedState::of(&ObjectState::default());
        Heard::State(Some((encoded.digest(), encoded)))
    }

    #[test]
    fn a_state_in_hand_stays_whatever_comes_after_it() {
        let mut replies = Replies::default();
        replies.ask(NODE, ReadKind::State, EARLY);
        assert!(replies.awaits_state() && !replies.has_state());
        replies.hear(NODE, CollectRound::default(), state());
        assert!(!replies.awaits_state() && replies.has_state());
        replies.hear(NODE, CollectRound::default(), Heard::Digest(None));
        assert!(replies.has_state(), "a digest that comes after it says less");
        replies.fail(NODE);
        assert!(replies.has_state(), "what was said was said");
    }

    #[test]
    fn a_digest_is_superseded_and_goes_with_who_fails() {
        let mut replies = Replies::default();
        replies.hear(NODE, CollectRound::default(), Heard::Digest(None));
        replies.hear(OTHER, CollectRound::default(), Heard::Digest(None));
        replies.hear(OTHER, CollectRound::default(), state());
        replies.fail(NODE);
        let left: Vec<NodeId> = replies.heard().map(|(node, ..)| node).collect();
        assert!(left == [OTHER] && replies.has_state());
    }

    #[test]
    fn who_was_asked_and_said_nothing_is_silent() {
        let mut replies = Replies::default();
        replies.ask(OTHER, ReadKind::Digest, LATE);
        replies.ask(NODE, ReadKind::State, EARLY);
        assert_eq!(replies.silent().collect::<Vec<_>>(), [(OTHER, LATE), (NODE, EARLY)]);
        assert_eq!(replies.asked(OTHER, ReadKind::State), None);
        replies.hear(NODE, CollectRound::default(), Heard::Digest(None));
        assert_eq!(replies.silent().collect::<Vec<_>>(), [(OTHER, LATE)]);
        replies.fail(OTHER);
        assert_eq!(replies.silent().count(), 0);
    }
}
