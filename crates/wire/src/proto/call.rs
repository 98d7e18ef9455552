//! Clients' calls.
//!
//! The field numbers of a call begin at 101, above those of every message between nodes. So a message
//! between nodes has no field of a call, and is never taken for one.

use std::time::Duration;

use stator_core::object::context::SealedContext;
use stator_core::protocol::request::{NewValue, PutRequest};

use super::field::{bucket, from_object_key, known, object_key, required};
use super::generated::client::{
    CallMessage, DeleteMessage, GetMessage, PutMessage, SignInMessage, call_message::Ask as AskKind,
};
use super::generated::common::Span;
use crate::client::{Ask, ClientCall};
use crate::error::WireError;

/// Bytes that this version can't decode as a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct UnreadableCall {
    /// The call's number. Without one the bytes are no call at all, and the connection is best closed.
    pub id: Option<u64>,
    pub error: WireError,
}

impl From<&ClientCall> for CallMessage {
    fn from(call: &ClientCall) -> Self {
        let timeout_ms = u32::try_from(call.timeout.as_millis()).unwrap_or(u32::MAX);
        Self { id: call.id, timeout_ms, ask: Some((&call.ask).into()) }
    }
}

impl From<&Ask> for AskKind {
    fn from(ask: &Ask) -> Self {
        match ask {
            Ask::Get { key, quorum, seen } => {
                let (bucket, key) = from_object_key(key);
                let (quorum, seen) =
                    (Some(quorum.into()), seen.as_ref().map(SealedContext::to_bytes));
                Self::Get(GetMessage { bucket, key, quorum, seen })
            }
            Ask::Put { asked, ttl } => {
                Self::Put(PutMessage { asked: Some(asked.into()), ttl: ttl.map(Span::from) })
            }
            Ask::Delete { key, quorum } => {
                let (bucket, key) = from_object_key(key);
                Self::Delete(DeleteMessage { bucket, key, quorum: Some(quorum.into()) })
            }
            Ask::Bucket(bucket) => Self::Bucket(bucket.as_bytes().clone()),
            Ask::Ring => Self::Ring(()),
            Ask::SignIn { name, secret } => {
                Self::SignIn(SignInMessage { name: name.clone(), secret: secret.clone() })
            }
        }
    }
}

impl TryFrom<CallMessage> for ClientCall {
    type Error = UnreadableCall;

    fn try_from(message: CallMessage) -> Result<Self, UnreadableCall> {
        let CallMessage { id, timeout_ms, ask } = message;
        if id == 0 {
            return Err(UnreadableCall {
                id: None,
                error: WireError::Missing { field: "call.id" },
            });
        }
        let ask = known("call.ask", ask).and_then(Ask::try_from);
        let ask = ask.map_err(|error| UnreadableCall { id: Some(id), error })?;
        Ok(Self { id, timeout: Duration::from_millis(timeout_ms.into()), ask })
    }
}

impl TryFrom<AskKind> for Ask {
    type Error = WireError;

    fn try_from(kind: AskKind) -> Result<Self, WireError> {
        let ask = match kind {
            AskKind::Get(GetMessage { bucket, key, quorum, seen }) => Self::Get {
                key: object_key("call.get.key", (bucket, key))?,
                quorum: required("call.get.quorum", quorum)?.try_into()?,
                seen: seen.map(SealedContext::new),
            },
            AskKind::Put(PutMessage { asked, ttl }) => Self::Put {
                asked: required("call.put.asked", asked)?.try_into()?,
                ttl: ttl.map(|ttl| ttl.duration("call.put.ttl")).transpose()?,
            },
            AskKind::Delete(DeleteMessage { bucket, key, quorum }) => Self::Delete {
                key: object_key("call.delete.key", (bucket, key))?,
                quorum: required("call.delete.quorum", quorum)?.try_into()?,
            },
            AskKind::Bucket(name) => Self::Bucket(bucket("call.bucket", name)?),
            AskKind::Ring(()) => Self::Ring,
            AskKind::SignIn(SignInMessage { name, secret }) => Self::SignIn { name, secret },
        };
        // Only nodes name the rows of typed objects.
        match &ask {
            Self::Get { key, .. }
            | Self::Delete { key, .. }
            | Self::Put { asked: PutRequest { key, .. }, .. }
                if key.is_member() =>
            {
                Err(WireError::Missing { field: "call.bucket" })
            }
            Self::Put { asked: PutRequest { value: NewValue::Typed(_), .. }, .. } => {
                Err(WireError::Missing { field: "call.put.value" })
            }
            _ => Ok(ask),
        }
    }
}
