//! Client request coordination, with one state machine per in-flight request.
//!
//! See sections 4.5 and 5 of the paper. A get is coordinated by the node that receives it. A put is
//! coordinated and minted by a replica of its key, so any other node forwards it. Each machine counts
//! responses with a pure [`tally::Tally`] and ends in exactly one of the outcomes in safety rule 9.
//!
//! ```text
//! get:  ask R replicas (one state, R-1 digests) -> states that differ -> merge -> reply
//! put:  mint here -> state to the other replicas, own batch to disk -> W acks -> reply
//! ```

pub mod availability;
pub mod fetch;
pub mod forward;
pub mod forwarded;
pub mod get;
pub mod list;
mod machine;
pub mod postponed;
pub mod put;
pub mod read_repair;
pub mod start;
pub mod tally;

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::peers::budget::Foreground;
use crate::protocol::effect::Effect;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::{
    ClientRequestId, ClientResult, PutResponse, RequestError, Response,
};
use crate::step::StepContext;
use crate::time::{Deadline, Instant, Now};

pub use machine::{
    DeleteRead, DeleteRequest, ExactDelete, GetOrigin, Machine, QueueId, ReadFailure, Reader, Step,
};
pub use put::regions::{distant_regions, region_confirms};
use tally::Tally;

impl StepContext<'_> {
    /// Whether a peer that failed a read, or reported an unknown state, may succeed on a retry.
    fn any_peer_may_recover(&self, tally: &Tally) -> bool {
        let mut failed_peers = tally.failed_nodes().filter(|&node| node != self.view.me);
        failed_peers.any(|node| self.peers.may_still_respond(self.view, node))
    }
}

/// Request metadata common to all machines.
#[derive(Clone, Copy, Debug)]
pub struct RequestInfo {
    /// The request's id within this shard.
    pub id: RequestId,
    pub started_at: Instant,
    /// When the caller stops waiting for the outcome.
    pub deadline: Deadline,
}

impl RequestInfo {
    fn elapsed(&self, now: Now) -> Duration {
        now.instant.since(self.started_at)
    }

    /// Whether a round trip has taken so long that a fallback may replace a primary which seems healthy.
    fn is_overdue(&self, sent_at: Instant, now: Instant) -> bool {
        const FALLBACK_DELAY: Duration = Duration::from_millis(250);
        now.since(sent_at) >= FALLBACK_DELAY || self.deadline_after_eighths(4).is_expired(now)
    }

    /// The deadline of a first step that may take this many eighths of the request's time.
    pub(crate) fn deadline_after_eighths(&self, eighths: u32) -> Deadline {
        Deadline::after(self.started_at, self.deadline.remaining(self.started_at) / 8 * eighths)
    }
}

/// Where the outcome of a put is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PutOrigin {
    /// A client of this node.
    Client(ClientRequestId),
    /// The node that forwarded the put, and that node's id for the request.
    Forwarded {
        node: NodeId,
        request: RequestId,
        /// The client's deadline. It may be earlier than the local deadline, which is measured from the put's
        /// arrival.
        expires: Deadline,
    },
}

impl PutOrigin {
    /// Whether the client may already have seen a timeout. Minting the put now could overwrite the client's
    /// later writes (rule 2).
    fn has_expired(self, info: &RequestInfo, now: Instant) -> bool {
        match self {
            Self::Client(_) => info.deadline.is_expired(now),
            Self::Forwarded { expires, .. } => expires.is_expired(now),
        }
    }

    /// Records the outcome of a put and replies.
    fn finish(
        self,
        info: &RequestInfo,
        key: &ObjectKey,
        result: Result<PutResponse, RequestError>,
        cx: &mut StepContext<'_>,
    ) {
        let observed = match &result {
            Ok(reply) => Ok(reply.replicas),
            Err(error) => Err(error.clone()),
        };
        let (key, elapsed) = (key.clone(), info.elapsed(cx.now));
        cx.record_latency(Foreground::Put, elapsed, result.as_ref().err());
        cx.out.push(Effect::Observe(Observation::PutFinished { key, elapsed, result: observed }));
        self.reply(result, cx);
    }

    /// Sends the outcome of the put to its origin.
    pub fn reply(self, result: Result<PutResponse, RequestError>, cx: &mut StepContext<'_>) {
        match self {
            Self::Client(request) => {
                let reply: ClientResult = result.map(Response::Put);
                cx.out.push(Effect::Reply { request, reply });
            }
            Self::Forwarded { node, request, .. } => {
                let message = ShardMessage::PutResponse { request, result };
                cx.out.push(Effect::Send { to: node, message });
            }
        }
    }
}

/// The status of a machine after an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Waiting,
    /// The machine has replied and can be dropped.
    Finished,
}
