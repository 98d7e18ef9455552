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
    ClosingMessage, DeniedMessage, ObjectMessage, PropertiesMessage, ResponseMessage,
    SiblingMessage, TooLargeMessage, response_message::Outcome as OutcomeKind,
};
use super::generated::common::Span;
use crate::client::{CallError, CallResponse, NodeResponse, ObjectResponse, ResponseSibling};
use crate::error::WireError;

impl From<&NodeResponse> for ResponseMessage {
    fn from(response: &NodeResponse) -> Self {
        let outcome = match &response.outcome {
            Ok(CallResponse::Get(object)) => OutcomeKind::Object(object.into()),
            Ok(CallResponse::Written(put_response)) => OutcomeKind::Written(put_response.into()),
            Ok(CallResponse::Bucket(properties)) => OutcomeKind::Bucket(properties.into()),
            Ok(CallResponse::Ring(snapshot)) => OutcomeKind::Snapshot(snapshot.as_ref().into()),
            Ok(CallResponse::SignedIn) => OutcomeKind::SignedIn(()),
            Err(CallError::Denied { reason, text }) => {
                OutcomeKind::Denied(DeniedMessage { reason: reason.code(), text: text.clone() })
            }
            Err(CallError::Request(error)) => OutcomeKind::Failed(error.into()),
            Err(CallError::TooLarge { part, text }) => {
                OutcomeKind::TooLarge(TooLargeMessage { part: part.code(), text: text.clone() })
            }
            Err(CallError::Behind) => OutcomeKind::Behind(()),
            Err(CallError::Unsupported { text }) => OutcomeKind::Unsupported(text.clone()),
            Err(CallError::Closing { text, last_read_id }) => {
                OutcomeKind::Closing(ClosingMessage {
                    text: text.clone(),
                    last_read_id: *last_read_id,
                })
            }
        };
        Self { id: response.id, ring: response.ring.0, outcome: Some(outcome) }
    }
}

impl TryFrom<ResponseMessage> for NodeResponse {
    type Error = WireError;

    fn try_from(message: ResponseMessage) -> Result<Self, WireError> {
        let outcome = match known_kind("response.outcome", message.outcome)? {
            OutcomeKind::Object(object) => Ok(CallResponse::Get(object.try_into()?)),
            OutcomeKind::Written(put_response) => {
                Ok(CallResponse::Written(put_response.try_into()?))
            }
            OutcomeKind::Bucket(properties) => Ok(CallResponse::Bucket(properties.try_into()?)),
            OutcomeKind::Snapshot(snapshot) => {
                Ok(CallResponse::Ring(Box::new(snapshot.try_into()?)))
            }
            OutcomeKind::SignedIn(()) => Ok(CallResponse::SignedIn),
            OutcomeKind::Denied(DeniedMessage { reason, text }) => {
                Err(CallError::Denied { reason: Code::from_code("response.denied", reason)?, text })
            }
            OutcomeKind::Failed(error) => Err(CallError::Request(error.try_into()?)),
            OutcomeKind::TooLarge(TooLargeMessage { part, text }) => Err(CallError::TooLarge {
                part: Code::from_code("response.too_large", part)?,
                text,
            }),
            OutcomeKind::Behind(()) => Err(CallError::Behind),
            OutcomeKind::Unsupported(text) => Err(CallError::Unsupported { text }),
            OutcomeKind::Closing(ClosingMessage { text, last_read_id }) => {
                Err(CallError::Closing { text, last_read_id })
            }
        };
        Ok(Self { id: message.id, ring: RingVersion(message.ring), outcome })
    }
}

impl From<&ObjectResponse> for ObjectMessage {
    fn from(object: &ObjectResponse) -> Self {
        Self {
            siblings: object.siblings.iter().map(SiblingMessage::from).collect(),
            context: object.context.as_ref().map(SealedContext::to_bytes),
            digest: encode_digest(&object.digest),
            replicas: Some((&object.replicas).into()),
            deletions: object.deletions,
        }
    }
}

impl TryFrom<ObjectMessage> for ObjectResponse {
    type Error = WireError;

    fn try_from(message: ObjectMessage) -> Result<Self, WireError> {
        let siblings = message.siblings.into_iter().map(ResponseSibling::try_from);
        Ok(Self {
            siblings: siblings.collect::<Result<_, _>>()?,
            context: message.context.map(SealedContext::new),
            digest: digest("object.digest", &message.digest)?,
            replicas: required("object.replicas", message.replicas)?.try_into()?,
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
            content: required("object.sibling.content", message.content)?.try_into()?,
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
