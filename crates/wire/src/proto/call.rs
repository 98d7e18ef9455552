//! Encodes and decodes client calls.
//!
//! A call's field numbers start at 101, above all field numbers in peer messages, so that a call can never be
//! mistaken for a peer message.

use std::time::Duration;

use stator_core::object::context::SealedContext;
use stator_core::protocol::request::{NewValue, PutRequest};

use super::field::{bucket, encode_object_key, known_kind, object_key, required};
use super::generated::client::{
    CallMessage, DeleteMessage, GetMessage, PutMessage, SignInMessage,
    call_message::Request as RequestKind,
};
use super::generated::common::Span;
use crate::client::{CallRequest, ClientCall};
use crate::error::WireError;

/// Bytes that this version can't decode as a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{error}")]
pub struct CallDecodeError {
    /// The call's id. If it is missing, the bytes are not a call and the connection should be closed.
    pub id: Option<u64>,
    pub error: WireError,
}

impl From<&ClientCall> for CallMessage {
    fn from(call: &ClientCall) -> Self {
        let timeout_ms = u32::try_from(call.timeout.as_millis()).unwrap_or(u32::MAX);
        Self { id: call.id, timeout_ms, request: Some((&call.request).into()) }
    }
}

impl From<&CallRequest> for RequestKind {
    fn from(request: &CallRequest) -> Self {
        match request {
            CallRequest::Get { key, quorum, seen } => {
                let (bucket, key) = encode_object_key(key);
                let (quorum, seen) =
                    (Some(quorum.into()), seen.as_ref().map(SealedContext::to_bytes));
                Self::Get(GetMessage { bucket, key, quorum, seen })
            }
            CallRequest::Put { request, ttl } => {
                Self::Put(PutMessage { request: Some(request.into()), ttl: ttl.map(Span::from) })
            }
            CallRequest::Delete { key, quorum } => {
                let (bucket, key) = encode_object_key(key);
                Self::Delete(DeleteMessage { bucket, key, quorum: Some(quorum.into()) })
            }
            CallRequest::Bucket(bucket) => Self::Bucket(bucket.as_bytes().clone()),
            CallRequest::Ring => Self::Ring(()),
            CallRequest::SignIn { name, secret } => {
                Self::SignIn(SignInMessage { name: name.clone(), secret: secret.clone() })
            }
        }
    }
}

impl TryFrom<CallMessage> for ClientCall {
    type Error = CallDecodeError;

    fn try_from(message: CallMessage) -> Result<Self, CallDecodeError> {
        let CallMessage { id, timeout_ms, request } = message;
        if id == 0 {
            return Err(CallDecodeError {
                id: None,
                error: WireError::Missing { field: "call.id" },
            });
        }
        let request = known_kind("call.request", request).and_then(CallRequest::try_from);
        let request = request.map_err(|error| CallDecodeError { id: Some(id), error })?;
        Ok(Self { id, timeout: Duration::from_millis(timeout_ms.into()), request })
    }
}

impl TryFrom<RequestKind> for CallRequest {
    type Error = WireError;

    fn try_from(kind: RequestKind) -> Result<Self, WireError> {
        let request = match kind {
            RequestKind::Get(GetMessage { bucket, key, quorum, seen }) => Self::Get {
                key: object_key("call.get.key", bucket, key)?,
                quorum: required("call.get.quorum", quorum)?.try_into()?,
                seen: seen.map(SealedContext::new),
            },
            RequestKind::Put(PutMessage { request, ttl }) => Self::Put {
                request: required("call.put.request", request)?.try_into()?,
                ttl: ttl.map(|ttl| ttl.duration("call.put.ttl")).transpose()?,
            },
            RequestKind::Delete(DeleteMessage { bucket, key, quorum }) => Self::Delete {
                key: object_key("call.delete.key", bucket, key)?,
                quorum: required("call.delete.quorum", quorum)?.try_into()?,
            },
            RequestKind::Bucket(name) => Self::Bucket(bucket("call.bucket", name)?),
            RequestKind::Ring(()) => Self::Ring,
            RequestKind::SignIn(SignInMessage { name, secret }) => Self::SignIn { name, secret },
        };
        // Only nodes may address the rows of typed objects.
        match &request {
            Self::Get { key, .. }
            | Self::Delete { key, .. }
            | Self::Put { request: PutRequest { key, .. }, .. }
                if key.is_member() =>
            {
                Err(WireError::Missing { field: "call.bucket" })
            }
            Self::Put {
                request: PutRequest { value: NewValue::Typed(_) | NewValue::Command(_), .. },
                ..
            } => Err(WireError::Missing { field: "call.put.value" }),
            _ => Ok(request),
        }
    }
}
