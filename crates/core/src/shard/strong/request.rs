//! Turns operations into requests for strong keys.
//!
//! Clients can use plain gets, puts and deletes on strong keys. The context then holds the version that was
//! read, and a put with that context is refused if the key has changed since.

use crate::identity::{ActorId, NodeId};
use crate::object::ObjectKey;
use crate::object::context::Sealer;
use crate::protocol::message::RequestId;
use crate::protocol::request::{
    ClientRequestId, NewValue, PutRequest, RequestError, StrongRequest,
};
use crate::quorum::QuorumSettings;
use crate::strong::{Change, Condition, Work, Write};
use crate::time::WallTime;
use crate::types::TypeError;

/// The actor id under which a context stores a strong key's version.
pub(super) const VERSION_ACTOR: ActorId = ActorId::new(0);

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Origin {
    Client(ClientRequestId, OperationKind),
    Forwarded {
        node: NodeId,
        request: RequestId,
        /// Whether the reply may leave out the value of a put.
        keeps_value: bool,
    },
    /// A background task that found the key divergent.
    Task(RequestId),
}

impl Origin {
    pub(super) const fn is_client(self) -> bool {
        matches!(self, Self::Client(..))
    }
}

/// The kind of a client's request, which determines the reply type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum OperationKind {
    Get,
    Put,
    StrongRead,
    StrongWrite,
}

/// A valid operation on a strong key.
#[derive(Debug)]
pub(in crate::shard) struct ParsedRequest {
    pub(in crate::shard) kind: OperationKind,
    pub(in crate::shard) request: StrongRequest,
}

impl ParsedRequest {
    pub(in crate::shard) fn strong(
        request: StrongRequest,
        sealer: &Sealer,
    ) -> Result<Self, RequestError> {
        let is_write = matches!(request.work, Work::Write(_));
        let kind = if is_write { OperationKind::StrongWrite } else { OperationKind::StrongRead };
        Ok(Self { kind, request: with_condition(request, sealer)? })
    }

    pub(in crate::shard) fn get(
        key: ObjectKey,
        quorum: &QuorumSettings,
    ) -> Result<Self, RequestError> {
        check_no_quorum(quorum)?;
        let request = StrongRequest { key, work: Work::Read, context: None };
        Ok(Self { kind: OperationKind::Get, request })
    }

    pub(in crate::shard) fn put(
        put: PutRequest,
        now: WallTime,
        sealer: &Sealer,
    ) -> Result<Self, RequestError> {
        let PutRequest { key, context, value, quorum, .. } = put;
        check_no_quorum(&quorum)?;
        let change = match value {
            NewValue::Value(value) => Change::Put(value),
            NewValue::Tombstone | NewValue::Replacement => Change::Delete,
            NewValue::Typed(_) | NewValue::Command(_) => {
                return Err(TypeError::Invalid("a strong key has no rows".to_owned()).into());
            }
        };
        let work = Work::Write(Write::new(now, Condition::None, change));
        let request = with_condition(StrongRequest { key, work, context }, sealer)?;
        Ok(Self { kind: OperationKind::Put, request })
    }

    pub(in crate::shard) fn delete(
        key: ObjectKey,
        quorum: &QuorumSettings,
        now: WallTime,
    ) -> Result<Self, RequestError> {
        check_no_quorum(quorum)?;
        let work = Work::Write(Write::new(now, Condition::None, Change::Delete));
        Ok(Self { kind: OperationKind::Put, request: StrongRequest { key, work, context: None } })
    }
}

/// Rejects explicit quorum options, since strong keys always use a majority.
fn check_no_quorum(quorum: &QuorumSettings) -> Result<(), RequestError> {
    if *quorum == QuorumSettings::default() { Ok(()) } else { Err(RequestError::MajorityOnly) }
}

/// Turns the context of a write into a condition.
fn with_condition(
    mut request: StrongRequest,
    sealer: &Sealer,
) -> Result<StrongRequest, RequestError> {
    if let (Work::Write(write), Some(context)) = (&mut request.work, request.context.take()) {
        let seen = sealer.open(&request.key, &context)?;
        write.condition = Condition::version(seen.vector.get(VERSION_ACTOR));
    }
    Ok(request)
}
