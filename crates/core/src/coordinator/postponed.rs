//! Requests that met a temporary obstacle: a connection that is being made, a ring that this node doesn't
//! know yet, or replicas that can't answer yet. They have written nothing, so they start again after a pause,
//! until their deadline.
//!
//! A put that was minted is never postponed, since a client's write is minted once (rule 2). It has retries
//! of its own (`put/resend.rs`).

use std::time::Duration;

use super::DeleteRequest;
use super::GetOrigin;
use super::PutOrigin;
use super::RequestInfo;
use crate::protocol::effect::Effect;
use crate::protocol::request::{
    ClientRequest, ClientRequestId, Operation, PutRequest, RequestError,
};
use crate::ring::RingVersion;
use crate::time::Instant;
use crate::turn::Turn;

/// The shortest pause before a retry.
const SHORTEST: Duration = Duration::from_millis(10);
const LONGEST: Duration = Duration::from_millis(200);

/// When to retry something that has been tried since `began`. The pause is half the time that has passed, so
/// it grows from one retry to the next.
pub(super) fn next_try(now: Instant, began: Instant) -> Instant {
    now.after((now.since(began) / 2).clamp(SHORTEST, LONGEST))
}

/// A request that will start again after a pause.
#[derive(Clone, Debug)]
pub struct Postponed {
    pub info: RequestInfo,
    pub what: PostponedRequest,
    /// The request may need this ring, if it is newer than the one that this node knows.
    pub ring: RingVersion,
    /// The error for the client if the obstacle doesn't disappear in time.
    pub obstacle: RequestError,
}

#[derive(Clone, Debug)]
pub enum PostponedRequest {
    Put(PutOrigin, PutRequest),
    /// Any request that starts from the beginning: mostly a read, or a delete that reads first.
    Read(ClientRequestId, Operation),
}

impl PostponedRequest {
    /// A client's request.
    pub fn by_client(request: ClientRequest) -> Self {
        match request.operation {
            Operation::Put(asked) => Self::Put(PutOrigin::Client(request.id), *asked),
            read => Self::Read(request.id, read),
        }
    }

    /// The client's request to which a read belongs.
    pub(super) fn by_get(get: &super::get::Get, origin: &GetOrigin) -> Self {
        match origin {
            &GetOrigin::Client { client, with_context } => {
                let (key, quorum) = get.asked();
                Self::Read(client, Operation::Get { key, quorum, with_context })
            }
            GetOrigin::Delete(DeleteRequest { client, key, quorum, .. }) => {
                Self::Read(*client, Operation::Delete { key: key.clone(), quorum: *quorum })
            }
        }
    }
}

impl Postponed {
    pub fn next_try(&self, now: Instant) -> Instant {
        next_try(now, self.info.began)
    }

    /// Replies with the obstacle, which did not disappear in time.
    pub fn give_up(self, turn: &mut Turn<'_>) {
        match self.what {
            PostponedRequest::Put(origin, asked) => {
                origin.end(&self.info, &asked.key, Err(self.obstacle), turn);
            }
            PostponedRequest::Read(request, _) => {
                turn.out.push(Effect::Reply { request, reply: Err(self.obstacle) });
            }
        }
    }
}
