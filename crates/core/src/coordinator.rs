//! The coordination of client requests: one state machine for each request in progress.
//!
//! The paper, 4.5 and 5. A get is coordinated by the node that receives it. A put is coordinated by a replica
//! of its key, which mints it; a node that is no replica forwards the put to one. Each machine counts the
//! answers with a [`tally::Tally`], which is pure, and ends in exactly one of the outcomes of rule 9.
//!
//! ```text
//! get:  ask R replicas (one state, R-1 digests) -> states that differ -> merge -> reply
//! put:  mint here -> state to the other replicas, own batch to disk -> W acks -> reply
//! ```

pub mod fetch;
pub mod forward;
pub mod forwarded;
pub mod get;
pub mod list;
mod machine;
pub mod postponed;
pub mod put;
pub mod read_repair;
mod readers;
pub mod start;
pub mod tally;

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::peers::budget::Foreground;
use crate::protocol::effect::Effect;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::{ClientReply, ClientRequestId, Done, PutReply, RequestError};
use crate::time::{Deadline, Instant, Now};
use crate::turn::Turn;

pub use machine::{DeleteRequest, GetOrigin, Machine, Step};
use tally::Tally;

impl Turn<'_> {
    /// Whether a peer that failed to answer a read, or didn't know the state, may answer it in a moment.
    fn may_any_answer_yet(&self, tally: &Tally) -> bool {
        let mut others = tally.gave_up_on().filter(|&node| node != self.view.me);
        others.any(|node| self.peers.may_answer_yet(self.view, node))
    }
}

/// What every machine knows about its request.
#[derive(Clone, Copy, Debug)]
pub struct RequestInfo {
    /// The request's id within this shard.
    pub id: RequestId,
    pub began: Instant,
    /// After this, nobody waits for the outcome.
    pub deadline: Deadline,
}

impl RequestInfo {
    fn took(&self, now: Now) -> Duration {
        now.instant.since(self.began)
    }
}

/// Where the outcome of a put is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PutOrigin {
    /// A client of this node.
    Client(ClientRequestId),
    /// The node that received the put from a client, and its id for the request.
    Forwarded {
        node: NodeId,
        request: RequestId,
        /// The client's deadline. It may be earlier than that of the put here, which counts from its arrival.
        expires: Deadline,
    },
}

impl PutOrigin {
    /// Whether the client may have been told that its put timed out. Minted now, the put could undo the client's later
    /// writes (rule 2).
    fn has_expired(self, info: &RequestInfo, now: Instant) -> bool {
        match self {
            Self::Client(_) => info.deadline.expired(now),
            Self::Forwarded { expires, .. } => expires.expired(now),
        }
    }

    /// Ends a put of `key`: records the outcome, and replies.
    fn end(
        self,
        info: &RequestInfo,
        key: &ObjectKey,
        result: Result<PutReply, RequestError>,
        turn: &mut Turn<'_>,
    ) {
        let observed = match &result {
            Ok(reply) => Ok(reply.answered),
            Err(error) => Err(error.clone()),
        };
        let (key, took) = (key.clone(), info.took(turn.now));
        turn.tell_budget(Foreground::Put, took, result.as_ref().err());
        turn.out.push(Effect::Observe(Observation::PutFinished { key, took, result: observed }));
        self.reply(result, turn);
    }

    /// Sends the outcome of the put to where it came from.
    pub fn reply(self, result: Result<PutReply, RequestError>, turn: &mut Turn<'_>) {
        match self {
            Self::Client(request) => {
                let reply: ClientReply = result.map(Done::Written);
                turn.out.push(Effect::Reply { request, reply });
            }
            Self::Forwarded { node, request, .. } => {
                let message = ShardMessage::PutAnswered { request, result };
                turn.out.push(Effect::Send { to: node, message });
            }
        }
    }
}

/// Whether a machine still waits for something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    Waiting,
    /// The machine has replied and can be dropped.
    Finished,
}
