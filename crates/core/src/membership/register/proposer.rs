//! The Paxos proposer: one attempt to choose the next ring.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Ballot, RegisterMessage};
use crate::identity::NodeId;
use crate::ring::Ring;

/// One member's attempt to choose the next ring.
///
/// The proposer has no I/O or timers. The caller sends its messages to all members of the base ring,
/// including the local node, and calls [`Self::start`] again on timeout.
#[derive(Clone, Debug, PartialEq)]
pub struct Proposer {
    me: NodeId,
    base: Arc<Ring>,
    proposal: Arc<Ring>,
    ballot: Ballot,
    /// The highest round seen so far.
    highest_round: u64,
    phase: Phase,
    /// Whether this ballot was refused. Only the first refusal is reported.
    is_refused: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Phase {
    /// Not started yet.
    Idle,
    /// Collects promises.
    Preparing {
        promised_by: BTreeSet<NodeId>,
        /// The ring that was accepted under the highest ballot reported so far.
        accepted: Option<(Ballot, Arc<Ring>)>,
    },
    /// Collects votes for this ring.
    Accepting { ring: Arc<Ring>, accepted_by: BTreeSet<NodeId> },
    /// A ring was chosen.
    Done,
}

/// The caller's next action after a proposer has handled a message.
#[derive(Clone, Debug, PartialEq)]
#[must_use]
pub enum ProposerStep {
    Wait,
    /// Send this to all voting members.
    Broadcast(RegisterMessage),
    /// This ring was chosen. It is either the local proposal or another proposer's previously accepted ring.
    Chosen(Arc<Ring>),
    /// A member has promised a higher ballot to another proposer. Call [`Proposer::start`] again after a
    /// random delay, or yield to that proposer. Votes that arrive in the meantime still count.
    Retry,
}

impl Proposer {
    /// Creates a proposer that proposes `proposal` as the successor of `base`. Its rounds start above
    /// `promised_round`, the last round that the local acceptor has durably promised.
    pub const fn new(
        me: NodeId,
        base: Arc<Ring>,
        proposal: Arc<Ring>,
        promised_round: u64,
    ) -> Self {
        let ballot = Ballot { round: promised_round, node: me.get() };
        Self {
            me,
            base,
            proposal,
            ballot,
            highest_round: promised_round,
            phase: Phase::Idle,
            is_refused: false,
        }
    }

    /// Starts or restarts the attempt, with a ballot above all those seen so far.
    pub fn start(&mut self) -> ProposerStep {
        self.highest_round = self.highest_round.saturating_add(1);
        self.ballot = Ballot { round: self.highest_round, node: self.me.get() };
        self.phase = Phase::Preparing { promised_by: BTreeSet::new(), accepted: None };
        self.is_refused = false;
        ProposerStep::Broadcast(RegisterMessage::Prepare { ballot: self.ballot })
    }

    /// Handles an acceptor's message. Ignores messages that are late, for another ballot, or from
    /// non-members.
    pub fn on_message(&mut self, from: NodeId, message: RegisterMessage) -> ProposerStep {
        if !self.base.members.contains_key(&from) {
            return ProposerStep::Wait;
        }
        match message {
            RegisterMessage::Promise { ballot, accepted } if ballot == self.ballot => {
                self.on_promise(from, accepted)
            }
            RegisterMessage::Accepted { ballot } if ballot == self.ballot => self.on_accepted(from),
            RegisterMessage::Refused { ballot, promised } if ballot == self.ballot => {
                self.on_refused(promised)
            }
            _ => ProposerStep::Wait,
        }
    }

    fn on_promise(
        &mut self,
        from: NodeId,
        last_accepted: Option<(Ballot, Arc<Ring>)>,
    ) -> ProposerStep {
        let Phase::Preparing { promised_by, accepted } = &mut self.phase else {
            return ProposerStep::Wait;
        };
        promised_by.insert(from);
        if let Some((ballot, ring)) = last_accepted
            && accepted.as_ref().is_none_or(|(highest, _)| ballot > *highest)
        {
            *accepted = Some((ballot, ring));
        }
        // This node's own promise is required, because its saved votes are the only record of the ballots
        // that it has used. Without it, a restarted proposer could reuse this ballot for another ring.
        if !promised_by.contains(&self.me) || promised_by.len() < self.base.majority() {
            return ProposerStep::Wait;
        }
        let accepted_ring = accepted.take().map(|(_, ring)| ring);
        let ring = accepted_ring.unwrap_or_else(|| Arc::clone(&self.proposal));
        self.phase = Phase::Accepting { ring: Arc::clone(&ring), accepted_by: BTreeSet::new() };
        ProposerStep::Broadcast(RegisterMessage::Accept { ballot: self.ballot, ring })
    }

    fn on_accepted(&mut self, from: NodeId) -> ProposerStep {
        let Phase::Accepting { ring, accepted_by } = &mut self.phase else {
            return ProposerStep::Wait;
        };
        accepted_by.insert(from);
        if accepted_by.len() < self.base.majority() {
            return ProposerStep::Wait;
        }
        let chosen = Arc::clone(ring);
        self.phase = Phase::Done;
        ProposerStep::Chosen(chosen)
    }

    fn on_refused(&mut self, promised: Ballot) -> ProposerStep {
        self.highest_round = self.highest_round.max(promised.round);
        if self.is_refused
            || promised <= self.ballot
            || matches!(self.phase, Phase::Idle | Phase::Done)
        {
            return ProposerStep::Wait;
        }
        self.is_refused = true;
        ProposerStep::Retry
    }
}

#[cfg(test)]
mod tests;
