//! Turns operations into requests for strong keys.
//!
//! Clients may read, write and delete strong keys like all others. A context then names the version that was read, and
//! a put with it is refused if the key has changed since.

use crate::identity::{ActorId, NodeId};
use crate::object::ObjectKey;
use crate::object::context::Sealer;
use crate::protocol::message::RequestId;
use crate::protocol::request::{
    ClientRequestId, NewValue, PutRequest, RequestError, StrongRequest,
};
use crate::quorum::QuorumOptions;
use crate::strong::{Change, Condition, Work, Write};
use crate::time::WallTime;
use crate::types::TypeError;

/// The actor under which a context names the version of a strong key.
pub(super) const VERSION: ActorId = ActorId::new(0);

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Origin {
    Client(ClientRequestId, Form),
    Forwarded {
        node: NodeId,
        request: RequestId,
        /// Whether the reply may leave out the value of a put.
        keeps_value: bool,
    },
    /// As a put, by a node of a release that knows no strong keys.
    ForwardedPut {
        node: NodeId,
        request: RequestId,
    },
    /// A background task that has found owners to differ.
    Task(RequestId),
}

impl Origin {
    pub(super) const fn is_client(self) -> bool {
        matches!(self, Self::Client(..))
    }
}

/// The form of a client's request, which the reply has too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Form {
    Get,
    Put,
    StrongRead,
    StrongWrite,
}

/// A valid operation on a strong key.
#[derive(Debug)]
pub(in crate::shard) struct Parsed {
    pub(in crate::shard) form: Form,
    pub(in crate::shard) request: StrongRequest,
}

impl Parsed {
    pub(in crate::shard) fn strong(
        request: StrongRequest,
        sealer: &Sealer,
    ) -> Result<Self, RequestError> {
        let is_write = matches!(request.work, Work::Write(_));
        let form = if is_write { Form::StrongWrite } else { Form::StrongRead };
        Ok(Self { form, request: with_condition(request, sealer)? })
    }

    pub(in crate::shard) fn get(
        key: ObjectKey,
        quorum: &QuorumOptions,
    ) -> Result<Self, RequestError> {
        check_no_quorum(quorum)?;
        let request = StrongRequest { key, work: Work::Read, context: None };
        Ok(Self { form: Form::Get, request })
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
            NewValue::Tombstone => Change::Delete,
            NewValue::Typed(_) => {
                return Err(TypeError::Invalid("a strong key has no rows".to_owned()).into());
            }
        };
        let work = Work::Write(Write::new(now, Condition::None, change));
        let request = with_condition(StrongRequest { key, work, context }, sealer)?;
        Ok(Self { form: Form::Put, request })
    }

    pub(in crate::shard) fn delete(
        key: ObjectKey,
        quorum: &QuorumOptions,
        now: WallTime,
    ) -> Result<Self, RequestError> {
        check_no_quorum(quorum)?;
        let work = Work::Write(Write::new(now, Condition::None, Change::Delete));
        Ok(Self { form: Form::Put, request: StrongRequest { key, work, context: None } })
    }
}

/// Refuses a request that names a quorum, since a majority always decides.
fn check_no_quorum(quorum: &QuorumOptions) -> Result<(), RequestError> {
    if *quorum == QuorumOptions::default() { Ok(()) } else { Err(RequestError::MajorityOnly) }
}

/// Turns the context of a write into a condition.
fn with_condition(
    mut request: StrongRequest,
    sealer: &Sealer,
) -> Result<StrongRequest, RequestError> {
    if let (Work::Write(write), Some(context)) = (&mut request.work, request.context.take()) {
        let seen = sealer.open(&request.key, &context)?;
        write.condition = Condition::version(seen.vector.get(VERSION));
    }
    Ok(request)
}
