//! Encodes and decodes responses to client calls.

use stator_core::bucket::{BucketProperties, FixedProperties, MutableProperties};
use stator_core::identity::ActorId;
use stator_core::object::context::SealedContext;
use stator_core::ring::RingVersion;
use stator_core::time::WallTime;
use stator_core::version::Dot;

use super::code::Code;
use super::field::{digest, encode_digest, known_kind, positive_byte, required};
use super::generated::client::{
    AnswerMessage, ClosingMessage, DeniedMessage, GotMessage, PropertiesMessage, SiblingMessage,
    TooLargeMessage, answer_message::Outcome as OutcomeKind,
};
use super::generated::common::Span;
use crate::client::{CallError, CallResponse, NodeResponse, ObjectResponse, ResponseSibling};
use crate::error::WireError;

impl From<&NodeResponse> for AnswerMessage {
    fn from(response: &NodeResponse) -> Self {
        let outcome = match &response.outcome {
            Ok(CallResponse::Get(object)) => OutcomeKind::Got(object.into()),
            Ok(CallResponse::Written(put_response)) => OutcomeKind::Written(put_response.into()),
            Ok(CallResponse::Bucket(properties)) => OutcomeKind::Bucket(properties.into()),
            Ok(CallResponse::Ring(snapshot)) => OutcomeKind::Picture(snapshot.as_ref().into()),
            Ok(CallResponse::SignedIn) => OutcomeKind::SignedIn(()),
            Err(CallError::Denied { reason, text }) => {
                OutcomeKind::Denied(DeniedMessage { why: reason.code(), text: text.clone() })
            }
            Err(CallError::Request(error)) => OutcomeKind::Failed(error.into()),
            Err(CallError::TooLarge { part, text }) => {
                OutcomeKind::TooLarge(TooLargeMessage { what: part.code(), text: text.clone() })
            }
            Err(CallError::Behind) => OutcomeKind::Behind(()),
            Err(CallError::Unsupported { text }) => OutcomeKind::NotUnderstood(text.clone()),
            Err(CallError::Closing { text, last_read_id }) => {
                OutcomeKind::Closing(ClosingMessage { text: text.clone(), taken: *last_read_id })
            }
        };
        Self { id: response.id, ring: response.ring.0, outcome: Some(outcome) }
    }
}

impl TryFrom<AnswerMessage> for NodeResponse {
    type Error = WireError;

    fn try_from(message: AnswerMessage) -> Result<Self, WireError> {
        let outcome = match known_kind("answer.outcome", message.outcome)? {
            OutcomeKind::Got(object) => Ok(CallResponse::Get(object.try_into()?)),
            OutcomeKind::Written(put_response) => {
                Ok(CallResponse::Written(put_response.try_into()?))
            }
            OutcomeKind::Bucket(properties) => Ok(CallResponse::Bucket(properties.try_into()?)),
            OutcomeKind::Picture(snapshot) => {
                Ok(CallResponse::Ring(Box::new(snapshot.try_into()?)))
            }
            OutcomeKind::SignedIn(()) => Ok(CallResponse::SignedIn),
            OutcomeKind::Denied(DeniedMessage { why: reason, text }) => {
                Err(CallError::Denied { reason: Code::from_code("answer.denied", reason)?, text })
            }
            OutcomeKind::Failed(error) => Err(CallError::Request(error.try_into()?)),
            OutcomeKind::TooLarge(TooLargeMessage { what: part, text }) => {
                Err(CallError::TooLarge { part: Code::from_code("answer.too_large", part)?, text })
            }
            OutcomeKind::Behind(()) => Err(CallError::Behind),
            OutcomeKind::NotUnderstood(text) => Err(CallError::Unsupported { text }),
            OutcomeKind::Closing(ClosingMessage { text, taken: last_read_id }) => {
                Err(CallError::Closing { text, last_read_id })
            }
        };
        Ok(Self { id: message.id, ring: RingVersion(message.ring), outcome })
    }
}

impl From<&ObjectResponse> for GotMessage {
    fn from(object: &ObjectResponse) -> Self {
        Self {
            siblings: object.siblings.iter().map(SiblingMessage::from).collect(),
            context: object.context.as_ref().map(SealedContext::to_bytes),
            digest: encode_digest(&object.digest),
            answered: Some((&object.replicas).into()),
            deletions: object.deletions,
        }
    }
}

impl TryFrom<GotMessage> for ObjectResponse {
    type Error = WireError;

    fn try_from(message: GotMessage) -> Result<Self, WireError> {
        let siblings = message.siblings.into_iter().map(ResponseSibling::try_from);
        Ok(Self {
            siblings: siblings.collect::<Result<_, _>>()?,
            context: message.context.map(SealedContext::new),
            digest: digest("got.digest", &message.digest)?,
            replicas: required("got.answered", message.answered)?.try_into()?,
            deletions: message.deletions,
        })
    }
}

impl From<&ResponseSibling> for SiblingMessage {
    fn from(sibling: &ResponseSibling) -> Self {
        Self {
            actor: sibling.dot.actor.get(),
            counter: sibling.dot.counter,
            written_at: sibling.written_at.as_millis(),
            content: Some((&sibling.content).into()),
        }
    }
}

impl TryFrom<SiblingMessage> for ResponseSibling {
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
                conflicts: Code::from_code("bucket.conflicts", message.conflicts)?,
            },
            mutable: MutableProperties {
                quorum: required("bucket.quorum", message.quorum)?.try_into()?,
                ttl: message.ttl.map(|ttl| ttl.duration("bucket.ttl")).transpose()?,
                max_siblings: message.max_siblings,
            },
        })
    }
}
