//! The register that chooses rings, and a node's votes in it.

use std::sync::Arc;

use stator_core::membership::register::{Ballot, RegisterMessage, Votes};
use stator_core::ring::{Ring, RingVersion};

use super::field::{Field, known_kind, required};
use super::generated::peer::{
    AcceptedRingMessage, BallotMessage, Promise, RegisterFrame, VotesMessage,
    register_frame::Kind as RegisterKind,
};
use crate::error::WireError;

impl From<Ballot> for BallotMessage {
    fn from(ballot: Ballot) -> Self {
        Self { round: ballot.round, node: ballot.node }
    }
}

fn decode_ballot(field: Field, message: Option<BallotMessage>) -> Result<Ballot, WireError> {
    let BallotMessage { round, node } = required(field, message)?;
    Ok(Ballot { round, node })
}

impl From<&(Ballot, Arc<Ring>)> for AcceptedRingMessage {
    fn from((ballot, ring): &(Ballot, Arc<Ring>)) -> Self {
        Self { ballot: Some((*ballot).into()), ring: Some(ring.as_ref().into()) }
    }
}

impl TryFrom<AcceptedRingMessage> for (Ballot, Arc<Ring>) {
    type Error = WireError;

    fn try_from(message: AcceptedRingMessage) -> Result<Self, WireError> {
        let ballot = decode_ballot("accepted.ballot", message.ballot)?;
        Ok((ballot, Arc::new(required("accepted.ring", message.ring)?.try_into()?)))
    }
}

impl From<&RegisterMessage> for RegisterFrame {
    fn from(message: &RegisterMessage) -> Self {
        let (ballot, kind) = match message {
            RegisterMessage::Prepare { ballot } => (ballot, RegisterKind::Prepare(())),
            RegisterMessage::Promise { ballot, accepted } => {
                let accepted = accepted.as_ref().map(AcceptedRingMessage::from);
                (ballot, RegisterKind::Promise(Promise { accepted }))
            }
            RegisterMessage::Accept { ballot, ring } => {
                (ballot, RegisterKind::Accept(ring.as_ref().into()))
            }
            RegisterMessage::Accepted { ballot } => (ballot, RegisterKind::Accepted(())),
            RegisterMessage::Refused { ballot, promised } => {
                (ballot, RegisterKind::Refused((*promised).into()))
            }
        };
        Self { ballot: Some((*ballot).into()), kind: Some(kind) }
    }
}

impl TryFrom<RegisterFrame> for RegisterMessage {
    type Error = WireError;

    fn try_from(frame: RegisterFrame) -> Result<Self, WireError> {
        let kind = known_kind("register.kind", frame.kind)?;
        let proposal = decode_ballot("register.ballot", frame.ballot)?;
        Ok(match kind {
            RegisterKind::Prepare(()) => Self::Prepare { ballot: proposal },
            RegisterKind::Promise(Promise { accepted }) => {
                let accepted = accepted.map(TryInto::try_into).transpose()?;
                Self::Promise { ballot: proposal, accepted }
            }
            RegisterKind::Accept(ring) => {
                Self::Accept { ballot: proposal, ring: Arc::new(ring.try_into()?) }
            }
            RegisterKind::Accepted(()) => Self::Accepted { ballot: proposal },
            RegisterKind::Refused(promised) => {
                let promised = decode_ballot("register.promised", Some(promised))?;
                Self::Refused { ballot: proposal, promised }
            }
        })
    }
}

impl From<&Votes> for VotesMessage {
    fn from(votes: &Votes) -> Self {
        Self {
            sequence: votes.sequence,
            base: votes.base.0,
            promised: Some(votes.promised.into()),
            accepted: votes.accepted.as_ref().map(AcceptedRingMessage::from),
        }
    }
}

impl TryFrom<VotesMessage> for Votes {
    type Error = WireError;

    fn try_from(votes: VotesMessage) -> Result<Self, WireError> {
        Ok(Self {
            sequence: votes.sequence,
            base: RingVersion(votes.base),
            promised: decode_ballot("votes.promised", votes.promised)?,
            accepted: votes.accepted.map(TryInto::try_into).transpose()?,
        })
    }
}
