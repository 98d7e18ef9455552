//! Reads for sessions: a session reads its own writes, and never an older state than before (the
//! paper, 5).
//!
//! A context is a version vector that only nodes can open. The reader sends its last context of the
//! object, and the result must include everything that this context covers. If it does not, all
//! replicas are read. If that is not enough either, the call fails instead of returning a stale
//! answer.
//!
//! Once all primaries have answered, their answer is final, whatever the context covers. What they no
//! longer know was collected (rule 13, collection), which removes tombstones and entries of version
//! vectors. This leaves one gap: a write that only fallbacks have accepted may be missed until they
//! have delivered it.

use stator_core::object::ObjectKey;
use stator_core::object::context::SealedContext;
use stator_core::protocol::request::{GetReply, RequestError};
use stator_core::quorum::{Level, QuorumOptions};
use stator_wire::client::CallError;

use super::call::Asking;

/// Reads an object in a state that includes everything `seen` covers, or fails.
pub(super) async fn get(
    asking: &Asking,
    key: ObjectKey,
    quorum: QuorumOptions,
    seen: Option<SealedContext>,
) -> Result<GetReply, CallError> {
    let reply = asking.get(&key, quorum).await?;
    // A majority has what any other majority was shown.
    let Some(seen) = seen.filter(|_| !key.bucket().is_strong()) else { return Ok(reply) };
    if includes(asking, &key, &reply, &seen)? {
        return Ok(reply);
    }
    let all = QuorumOptions { r: Some(Level::All), ..quorum };
    let reply = match asking.get(&key, all).await {
        Err(CallError::Request(
            RequestError::NotEnoughReplicas { .. } | RequestError::ReadTimeout { .. },
        )) => return Err(CallError::Behind),
        read => read?,
    };
    let all_primaries = reply.answered.primaries >= reply.answered.existing;
    if all_primaries || includes(asking, &key, &reply, &seen)? {
        return Ok(reply);
    }
    Err(CallError::Behind)
}

/// Whether an answer includes everything that the reader has seen.
fn includes(
    asking: &Asking,
    key: &ObjectKey,
    reply: &GetReply,
    seen: &SealedContext,
) -> Result<bool, CallError> {
    let found = reply.context.as_ref();
    Ok(asking.front.backend.has_seen(key, found, seen).map_err(RequestError::from)?)
}
