//! Requests that hit a transient error, such as a pending connection, an unknown ring or replicas that aren't
//! ready. They have written nothing, so they are retried with backoff until their deadline.
//!
//! A minted put is never postponed, since a client's write must be minted only once (safety rule 2). Minted
//! puts have their own retry logic in `put/resend.rs`.

use std::time::Duration;

use super::PutOrigin;
use super::RequestInfo;
use crate::protocol::effect::Effect;
use crate::protocol::request::{
    ClientRequest, ClientRequestId, Operation, PutRequest, RequestError,
};
use crate::ring::RingVersion;
use crate::step::StepContext;
use crate::time::Instant;

/// Minimum delay before a retry.
const MIN_BACKOFF: Duration = Duration::from_millis(10);
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(200);

/// Returns the time of the next retry. The delay is half the time since `started_at`, so it grows with each
/// retry.
pub(super) fn next_retry(now: Instant, started_at: Instant) -> Instant {
    now.after((now.since(started_at) / 2).clamp(MIN_BACKOFF, MAX_BACKOFF))
}

/// A request that is waiting to be retried.
#[derive(Clone, Debug)]
pub struct Postponed {
    pub info: RequestInfo,
    pub request: PostponedRequest,
    /// The ring version that the request may have to wait for, if this node doesn't have it yet.
    pub ring: RingVersion,
    /// The error to return if no retry succeeds before the deadline.
    pub error: RequestError,
}

#[derive(Clone, Debug)]
pub enum PostponedRequest {
    Put(PutOrigin, PutRequest),
    /// Any request that restarts from scratch: usually a read, or a delete that reads first.
    Read(ClientRequestId, Operation),
}

impl PostponedRequest {
    /// Wraps a client request.
    pub fn from_client(request: ClientRequest) -> Self {
        match request.operation {
            Operation::Put(put) => Self::Put(PutOrigin::Client(request.id), *put),
            operation => Self::Read(request.id, operation),
        }
    }
}

impl Postponed {
    pub fn next_retry(&self, now: Instant) -> Instant {
        next_retry(now, self.info.started_at)
    }

    /// Fails the request with its last error.
    pub fn give_up(self, cx: &mut StepContext<'_>) {
        match self.request {
            PostponedRequest::Put(origin, put) => {
                origin.finish(&self.info, &put.key, Err(self.error), cx);
            }
            PostponedRequest::Read(request, _) => {
                cx.out.push(Effect::Reply { request, reply: Err(self.error) });
            }
        }
    }
}
