//! One interface for the machines of all kinds of requests: [`Machine::on`] takes an event and says whether
//! the request waits, has ended, or has read what a delete needs.

use crate::object::ObjectKey;
use crate::protocol::effect::Effect;
use crate::protocol::message::RequestId;
use crate::protocol::request::{ClientRequestId, Done, GetReply, Operation, RequestError};
use crate::quorum::QuorumOptions;
use crate::ring::{Ring, RingVersion};
use crate::time::Deadline;

use super::Progress;
use super::RequestInfo;
use super::fetch::Fetch;
use super::forward::{Forward, ForwardProgress};
use super::get::{Get, GetProgress};
use super::list::{List, ListProgress};
use super::postponed::{Postponed, PostponedRequest};
use super::put::Put;
use super::read_repair::ReadRepair;
use crate::turn::{Event, Turn};

/// A request in progress. The machines are boxed, since every event takes one out of its table and puts it back.
#[derive(Clone, Debug)]
pub enum Machine {
    /// A read, for a client or for a delete.
    Get(Box<Get>, GetOrigin),
    /// A put that this node mints.
    Put(Box<Put>),
    /// A put that another node mints.
    Forward(Box<Forward>),
    /// One page of a listing.
    List(Box<List>, ClientRequestId),
    /// One page of another node's change log or keys.
    Fetch(Box<Fetch>),
}

/// What a read is for.
#[derive(Clone, Debug)]
pub enum GetOrigin {
    /// A client of this node.
    Client { client: ClientRequestId, with_context: bool },
    /// A delete without a context, which first reads the versions that it is to delete.
    Delete(DeleteRequest),
}

/// A delete without a context, to be continued after its read.
#[derive(Clone, Debug)]
pub struct DeleteRequest {
    /// The client's request.
    pub client: ClientRequestId,
    pub key: ObjectKey,
    /// The quorums of the read and of the write.
    pub quorum: QuorumOptions,
    /// The deadline for the read and the write together.
    pub deadline: Deadline,
}

/// How a request goes on after an event.
#[derive(Debug)]
pub enum Step {
    /// The request waits for further events.
    Waiting,
    Finished,
    /// The request continues under a new id.
    Renamed(RequestId, Box<Step>),
    /// A read has been answered, but replicas that have yet to answer may be behind.
    Repairing(Box<ReadRepair>),
    /// A temporary obstacle stopped the request before it wrote anything. The request starts again in a moment.
    Postponed(Box<Postponed>),
    /// The read of a delete has found these versions.
    ReadForDelete(DeleteRequest, Box<GetReply>),
}

impl From<Progress> for Step {
    fn from(progress: Progress) -> Self {
        match progress {
            Progress::Waiting => Self::Waiting,
            Progress::Finished => Self::Finished,
        }
    }
}

impl Machine {
    /// Handles an event. Events that don't concern the request change nothing.
    pub fn on(&mut self, event: Event, ring: &Ring, turn: &mut Turn<'_>) -> Step {
        match self {
            Self::Get(get, origin) => {
                let progress = get.on(event, ring, turn);
                if matches!(progress, GetProgress::AskAgain) {
                    return ask_again(get, origin, ring, turn);
                }
                end_get(get, progress, origin, turn)
            }
            Self::Put(put) => put.on(event, ring, turn).into(),
            Self::Forward(forward) => {
                let mut progress = forward.on(event, ring, turn);
                if matches!(progress, ForwardProgress::MintHere) {
                    match forward.mint_here(ring, turn) {
                        Ok(put) => {
                            *self = Self::Put(put);
                            return Step::Waiting;
                        }
                        Err(refused) => progress = refused,
                    }
                }
                match progress {
                    ForwardProgress::Waiting => Step::Waiting,
                    ForwardProgress::Postponed(obstacle) => {
                        let (info, asked) = forward.asked();
                        postponed(*info, asked, obstacle)
                    }
                    ForwardProgress::Finished | ForwardProgress::MintHere => Step::Finished,
                }
            }
            Self::Fetch(fetch) => fetch.on(event, turn).into(),
            Self::List(list, client) => {
                let progress = list.on(event, ring, turn);
                end_list(list, progress, *client, turn)
            }
        }
    }
}

fn postponed(info: RequestInfo, what: PostponedRequest, obstacle: RequestError) -> Step {
    Step::Postponed(Box::new(Postponed { info, what, ring: RingVersion::NONE, obstacle }))
}

/// Restarts a read under a new id, at a later epoch or collection round (rules 17 and 13).
fn ask_again(get: &mut Get, origin: &GetOrigin, ring: &Ring, turn: &mut Turn<'_>) -> Step {
    let id = turn.ids.next();
    let progress = match get.again(id, ring, turn) {
        Ok((again, progress)) => {
            *get = *again;
            progress
        }
        Err(error) => GetProgress::Finished(Err(error)),
    };
    Step::Renamed(id, Box::new(end_get(get, progress, origin, turn)))
}

/// Replies to a read that has ended, and then repairs the replicas that are behind. A delete needs no repair,
/// since it sends its own write to every replica.
pub(super) fn end_get(
    get: &mut Get,
    progress: GetProgress,
    origin: &GetOrigin,
    turn: &mut Turn<'_>,
) -> Step {
    let result = match progress {
        GetProgress::Waiting | GetProgress::AskAgain => return Step::Waiting,
        GetProgress::Postponed(obstacle) => {
            return postponed(*get.info(), PostponedRequest::by_get(get, origin), obstacle);
        }
        GetProgress::Finished(result) => result,
    };
    let (request, reply) = match (origin, result) {
        (GetOrigin::Delete(asked), Ok(mut found)) => {
            get.add_context(&mut found, turn);
            return Step::ReadForDelete(asked.clone(), found);
        }
        (GetOrigin::Delete(asked), Err(error)) => (asked.client, Err(error)),
        (GetOrigin::Client { client, .. }, Err(error)) => (*client, Err(error)),
        (GetOrigin::Client { client, with_context }, Ok(mut found)) => {
            if *with_context {
                get.add_context(&mut found, turn);
            }
            let repair = get.repair(&found, turn);
            let reply = Ok(Done::Got(found));
            turn.out.push(Effect::Reply { request: *client, reply });
            let Some(repair) = repair else { return Step::Finished };
            // After the deadline, late answers are no longer waited for.
            let in_time = !get.info().deadline.expired(turn.now.instant);
            let Some(repair) = repair.begin(turn).filter(|_| in_time) else {
                return Step::Finished;
            };
            get.set_deadline_timer(turn);
            return Step::Repairing(Box::new(repair));
        }
    };
    turn.out.push(Effect::Reply { request, reply });
    Step::Finished
}

/// Replies to a listing that has ended.
pub(super) fn end_list(
    list: &List,
    progress: ListProgress,
    request: ClientRequestId,
    turn: &mut Turn<'_>,
) -> Step {
    let result = match progress {
        ListProgress::Waiting => return Step::Waiting,
        ListProgress::Postponed(obstacle) => {
            let (info, asked) = list.asked();
            return postponed(
                *info,
                PostponedRequest::Read(request, Operation::List(Box::new(asked))),
                obstacle,
            );
        }
        ListProgress::Finished(result) => result,
    };
    turn.out.push(Effect::Reply { request, reply: result.map(Done::Listed) });
    Step::Finished
}
