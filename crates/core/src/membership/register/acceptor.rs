//! The Paxos acceptor: makes promises, accepts rings, and remembers its votes.

use std::sync::Arc;

use super::{Ballot, RegisterMessage, Votes};
use crate::ring::{Ring, RingVersion};

/// A node's acceptor. It takes part in one register at a time: the newest that it has received a request for.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Acceptor {
    votes: Votes,
}

/// The caller's next action after an acceptor has handled a message.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub enum AcceptorResponse {
    /// Send this vote only after persisting [`Acceptor::votes`]. This also applies to a repeated vote, whose
    /// earlier save may still be in progress.
    AfterSaving(RegisterMessage),
    /// A refusal. It commits the acceptor to nothing, so send it immediately.
    Immediate(RegisterMessage),
    /// The register is already decided, since this node votes in a later one. Send the newer ring instead of
    /// a vote (rule 16, ring versions).
    Stale,
    /// The message is not for an acceptor of this register. Send nothing.
    Ignored,
}

impl AcceptorResponse {
    /// The message to send, if any. It may be sent only once the votes are durable.
    pub fn into_message(self) -> Option<RegisterMessage> {
        match self {
            Self::AfterSaving(message) | Self::Immediate(message) => Some(message),
            Self::Stale | Self::Ignored => None,
        }
    }
}

impl Acceptor {
    /// Creates an acceptor from its saved votes, which are empty for a new node.
    pub const fn new(votes: Votes) -> Self {
        Self { votes }
    }

    /// The votes. They must be durable before any message that depends on them is sent.
    pub const fn votes(&self) -> &Votes {
        &self.votes
    }

    /// Handles a message for the register that chooses the successor of `base`. The caller must ensure that
    /// `base` was chosen and has this node as a member.
    pub fn step(&mut self, base: RingVersion, message: &RegisterMessage) -> AcceptorResponse {
        if base < self.votes.base {
            return AcceptorResponse::Stale;
        }
        match message {
            RegisterMessage::Prepare { ballot } => self.prepare(base, *ballot),
            RegisterMessage::Accept { ballot, ring } => self.accept(base, *ballot, ring),
            RegisterMessage::Promise { .. }
            | RegisterMessage::Accepted { .. }
            | RegisterMessage::Refused { .. } => AcceptorResponse::Ignored,
        }
    }

    fn prepare(&mut self, base: RingVersion, ballot: Ballot) -> AcceptorResponse {
        self.advance_to(base);
        let promised = self.votes.promised;
        if ballot < promised || ballot.round == 0 {
            return AcceptorResponse::Immediate(RegisterMessage::Refused { ballot, promised });
        }
        if ballot > promised {
            self.votes.promised = ballot;
            self.votes.sequence += 1;
        }
        let accepted = self.votes.accepted.clone();
        AcceptorResponse::AfterSaving(RegisterMessage::Promise { ballot, accepted })
    }

    fn accept(&mut self, base: RingVersion, ballot: Ballot, ring: &Arc<Ring>) -> AcceptorResponse {
        if ring.version != base.next() {
            return AcceptorResponse::Ignored;
        }
        self.advance_to(base);
        let promised = self.votes.promised;
        if ballot < promised || ballot.round == 0 {
            return AcceptorResponse::Immediate(RegisterMessage::Refused { ballot, promised });
        }
        let accepted_ballot = self.votes.accepted.as_ref().map(|(ballot, _)| *ballot);
        if accepted_ballot != Some(ballot) {
            self.votes.promised = ballot;
            self.votes.accepted = Some((ballot, Arc::clone(ring)));
            self.votes.sequence += 1;
        }
        AcceptorResponse::AfterSaving(RegisterMessage::Accepted { ballot })
    }

    /// Switches to the register for `base` if it is newer. Promises and votes don't carry over between
    /// registers.
    fn advance_to(&mut self, base: RingVersion) {
        if base > self.votes.base {
            self.votes = Votes { sequence: self.votes.sequence + 1, base, ..Votes::default() };
        }
    }
}

#[cfg(test)]
mod tests;
