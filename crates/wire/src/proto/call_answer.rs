//! Nodes' answers to clients.

use stator_core::bucket::{BucketProperties, FixedProperties, MutableProperties};
use stator_core::identity::ActorId;
use stator_core::object::context::SealedContext;
use stator_core::ring::RingVersion;
use stator_core::time::WallTime;
use stator_core::version::Dot;

use super::code::Code;
use super::field::{digest, from_digest, known, positive_byte, required};
use super::generated::client::{
    AnswerMessage, ClosingMessage, DeniedMessage, GotMessage, PropertiesMessage, SiblingMessage,
    TooLargeMessage, answer_message::Outcome as OutcomeKind,
};
use super::generated::common::Span;
use crate::client::{Answer, CallError, Got, GotSibling, NodeAnswer};
use crate::error::WireError;

impl From<&NodeAnswer> for AnswerMessage {
    fn from(answer: &NodeAnswer) -> Self {
        let outcome = match &answer.outcome {
            Ok(Answer::Got(got)) => OutcomeKind::Got(got.into()),
            Ok(Answer::Written(reply)) => OutcomeKind::Written(reply.into()),
            Ok(Answer::Bucket(properties)) => OutcomeKind::Bucket(properties.into()),
            Ok(Answer::Ring(picture)) => OutcomeKind::Picture(picture.as_ref().into()),
            Ok(Answer::SignedIn) => OutcomeKind::SignedIn(()),
            Err(CallError::Denied { why, text }) => {
                OutcomeKind::Denied(DeniedMessage { why: why.code(), text: text.clone() })
            }
            Err(CallError::Request(error)) => OutcomeKind::Failed(error.into()),
            Err(CallError::TooLarge { what, text }) => {
                OutcomeKind::TooLarge(TooLargeMessage { what: what.code(), text: text.clone() })
            }
            Err(CallError::Behind) => OutcomeKind::Behind(()),
            Err(CallError::NotUnderstood { text }) => OutcomeKind::NotUnderstood(text.clone()),
            Err(CallError::Closing { text, taken }) => {
                OutcomeKind::Closing(ClosingMessage { text: text.clone(), taken: *taken })
            }
        };
        Self { id: answer.id, ring: answer.ring.0, outcome: Some(outcome) }
    }
}

impl TryFrom<AnswerMessage> for NodeAnswer {
    type Error = WireError;

    fn try_from(message: AnswerMessage) -> Result<Self, WireError> {
        let outcome = match known("answer.outcome", message.outcome)? {
            OutcomeKind::Got(got) => Ok(Answer::Got(got.try_into()?)),
            OutcomeKind::Written(reply) => Ok(Answer::Written(reply.try_into()?)),
            OutcomeKind::Bucket(properties) => Ok(Answer::Bucket(properties.try_into()?)),
            OutcomeKind::Picture(picture) => Ok(Answer::Ring(Box::new(picture.try_into()?))),
            OutcomeKind::SignedIn(()) => Ok(Answer::SignedIn),
            OutcomeKind::Denied(DeniedMessage { why, text }) => {
                Err(CallError::Denied { why: Code::of_code("answer.denied", why)?, text })
            }
            OutcomeKind::Failed(error) => Err(CallError::Request(error.try_into()?)),
            OutcomeKind::TooLarge(TooLargeMessage { what, text }) => {
                Err(CallError::TooLarge { what: Code::of_code("answer.too_large", what)?, text })
            }
            OutcomeKind::Behind(()) => Err(CallError::Behind),
            OutcomeKind::NotUnderstood(text) => Err(CallError::NotUnderstood { text }),
            OutcomeKind::Closing(ClosingMessage { text, taken }) => {
                Err(CallError::Closing { text, taken })
            }
        };
        Ok(Self { id: message.id, ring: RingVersion(message.ring), outcome })
    }
}

impl From<&Got> for GotMessage {
    fn from(got: &Got) -> Self {
        Self {
            siblings: got.siblings.iter().map(SiblingMessage::from).collect(),
            context: got.context.as_ref().map(SealedContext::to_bytes),
            digest: from_digest(&got.digest),
            answered: Some((&got.answered).into()),
            deletions: got.deletions,
        }
    }
}

impl TryFrom<GotMessage> for Got {
    type Error = WireError;

    fn try_from(message: GotMessage) -> Result<Self, WireError> {
        let siblings = message.siblings.into_iter().map(GotSibling::try_from);
        Ok(Self {
            siblings: siblings.collect::<Result<_, _>>()?,
            context: message.context.map(SealedContext::new),
            digest: digest("got.digest", &message.digest)?,
            answered: required("got.answered", message.answered)?.try_into()?,
            deletions: message.deletions,
        })
    }
}

impl From<&GotSibling> for SiblingMessage {
    fn from(sibling: &GotSibling) -> Self {
        Self {
            actor: sibling.dot.actor.get(),
            counter: sibling.dot.counter,
            written_at: sibling.written_at.as_millis(),
            content: Some((&sibling.content).into()),
        }
    }
}

impl TryFrom<SiblingMessage> for GotSibling {
    type Error = WireError;

    fn try_from(message: SiblingMessage) -> Result<Self, WireError> {
        Ok(Self {
            dot: Dot { actor: ActorId::new(message.actor), counter: message.counter },
            written_at: WallTime::from_millis(message.written_at),
            content: required("got.sibling.content", message.content)?.try_into()?,
        })
    }
}

impl From<&BucketProperties> for PropertiesMessage {
    fn from(properties: &BucketProperties) -> Self {
        Self {
            n: properties.fixed.n.into(),
            conflicts: properties.fixed.conflicts.code(),
            quorum: Some((&properties.mutable.quorum).into()),
            ttl: properties.mutable.ttl.map(Span::from),
            max_siblings: properties.mutable.max_siblings,
        }
    }
}

impl TryFrom<PropertiesMessage> for BucketProperties {
    type Error = WireError;

    fn try_from(message: PropertiesMessage) -> Result<Self, WireError> {
        Ok(Self {
            fixed: FixedProperties {
                n: positive_byte("bucket.n", message.n)?,
                conflicts: Code::of_code("bucket.conflicts", message.conflicts)?,
            },
            mutable: MutableProperties {
                quorum: required("bucket.quorum", message.quorum)?.try_into()?,
                ttl: message.ttl.map(|ttl| ttl.duration("bucket.ttl")).transpose()?,
                max_siblings: message.max_siblings,
            },
        })
    }
}
