//! A common interface for all request state machines: [`Machine::on_event`] takes an event and returns the
//! request's next [`Step`].

use crate::object::ObjectKey;
use crate::object::context::Context;
use crate::protocol::effect::Effect;
use crate::protocol::message::RequestId;
use crate::protocol::request::{
    ClientRequestId, GetResponse, Operation, PutRequest, RequestError, Response,
};
use crate::quorum::QuorumSettings;
use crate::ring::{RegionId, Ring, RingVersion};

use super::Progress;
use super::RequestInfo;
use super::fetch::Fetch;
use super::forward::{Forward, ForwardProgress};
use super::get::{DigestCheck, Get, GetProgress, GetRequest};
use super::list::{List, ListProgress};
use super::postponed::{Postponed, PostponedRequest};
use super::put::{PendingCommand, Put};
use super::read_repair::ReadRepair;
use crate::step::{Event, StepContext};

/// A request in progress. The machines are boxed because each event moves its machine out of the request
/// table and back.
#[derive(Clone, Debug)]
pub enum Machine {
    /// A client's read that may need only one digest.
    DigestCheck(Box<DigestCheck>),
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

/// The originator of a read.
#[derive(Clone, Debug)]
pub enum GetOrigin {
    /// A client of this node.
    Client { client: ClientRequestId, with_context: bool },
    /// A delete without a context, which first reads the versions to delete.
    Delete(DeleteRequest),
    /// A write of this shard, which decides by itself what follows a failed read.
    Write(Reader),
}

/// A write that needs a read.
#[derive(Clone, Debug)]
pub enum Reader {
    /// The commands of a queue.
    Commands(QueueId),
    Delete(Box<ExactDelete>),
}

/// Identifies the commands that share a read. The queues of one key are adjacent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueId {
    pub key_hash: u64,
    pub number: u64,
}

/// A delete of a collection, which reads the members to remove.
#[derive(Clone, Debug)]
pub struct ExactDelete {
    pub info: RequestInfo,
    pub client: ClientRequestId,
    /// The client's context, if it has sent one.
    pub context: Option<Context>,
    /// The write if the read gives no exact delete.
    pub fallback: PutRequest,
    pub read: DeleteRead,
}

/// The read that an [`ExactDelete`] waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteRead {
    Quorum,
    /// Asks one primary, since too few have responded.
    OnePrimary,
    /// Asks all primaries, since those that responded may be behind the context.
    AllPrimaries,
    /// Asks all primaries of the region in which the context was read.
    Region(RegionId),
    /// Asks the local quorum again, after the context's region.
    Repeat,
}

#[derive(Clone, Debug)]
pub struct ReadFailure {
    pub error: RequestError,
    /// Whether another read may succeed shortly.
    pub is_transient: bool,
}

/// A delete without a context, to be continued after its read.
#[derive(Clone, Debug)]
pub struct DeleteRequest {
    /// The client's request.
    pub client: ClientRequestId,
    pub key: ObjectKey,
    /// The quorums of the read and of the write.
    pub quorum: QuorumSettings,
    pub is_bulk: bool,
    pub reports_stall: bool,
}

/// The status of a request after an event.
#[derive(Debug)]
pub enum Step {
    /// The request waits for further events.
    Waiting,
    Finished,
    /// The request continues under a new id.
    Restarted(RequestId, Box<Step>),
    /// The read has replied, and read repair is waiting for the remaining replicas.
    Repairing(Box<ReadRepair>),
    /// The request hit a transient error before writing anything, and will be retried shortly.
    Postponed(Box<Postponed>),
    /// The read phase of a delete returned these versions.
    ReadForDelete(Box<(RequestInfo, DeleteRequest)>, Box<GetResponse>),
    /// The read for a write has ended.
    ReadForWrite(Box<(Reader, Result<Box<GetResponse>, ReadFailure>)>),
    /// No other node takes this command, so this one should mint it.
    MintCommand(Box<PendingCommand>),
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
    /// Handles an event, ignoring irrelevant ones.
    pub fn on_event(&mut self, event: Event, ring: &Ring, cx: &mut StepContext<'_>) -> Step {
        match self {
            Self::DigestCheck(check) => {
                if check.try_finish(&event, cx) {
                    return Step::Finished;
                }
                let origin =
                    GetOrigin::Client { client: check.client, with_context: check.with_context };
                *self = Self::Get(check.to_get(cx.view.me), origin);
                self.on_event(event, ring, cx)
            }
            Self::Get(get, origin) => {
                let progress = get.on_event(event, ring, cx);
                if matches!(progress, GetProgress::Restart) {
                    return restart_get(get, origin, ring, cx);
                }
                finish_get(get, progress, origin, cx)
            }
            Self::Put(put) => put.on_event(event, ring, cx).into(),
            Self::Forward(forward) => {
                let mut progress = forward.on_event(event, ring, cx);
                if matches!(progress, ForwardProgress::MintLocally) {
                    if let Some(command) = forward.to_command() {
                        return Step::MintCommand(Box::new(command));
                    }
                    match forward.mint_locally(ring, cx) {
                        Ok(put) => {
                            *self = Self::Put(put);
                            return Step::Waiting;
                        }
                        Err(outcome) => progress = outcome,
                    }
                }
                match progress {
                    ForwardProgress::Waiting => Step::Waiting,
                    ForwardProgress::Postponed(error) => {
                        let (info, request) = forward.to_postponed();
                        postpone(*info, request, error)
                    }
                    ForwardProgress::Finished | ForwardProgress::MintLocally => Step::Finished,
                }
            }
            Self::Fetch(fetch) => fetch.on_event(event, cx).into(),
            Self::List(list, client) => {
                let progress = list.on_event(event, ring, cx);
                finish_list(list, progress, *client, cx)
            }
        }
    }
}

fn postpone(info: RequestInfo, request: PostponedRequest, error: RequestError) -> Step {
    Step::Postponed(Box::new(Postponed { info, request, ring: RingVersion::NONE, error }))
}

/// Postpones the client request behind a get.
fn postpone_get(get: &Get, origin: &GetOrigin, error: RequestError) -> Step {
    let GetRequest { key, members, quorum } = get.to_request();
    let (client, operation) = match *origin {
        GetOrigin::Client { client, with_context } => {
            (client, Operation::Get { key, quorum, with_context, members })
        }
        GetOrigin::Delete(DeleteRequest { client, is_bulk, reports_stall, .. }) => {
            (client, Operation::Delete { key, quorum, is_bulk, reports_stall })
        }
        GetOrigin::Write(ref reader) => {
            let failure = ReadFailure { error, is_transient: true };
            return Step::ReadForWrite(Box::new((reader.clone(), Err(failure))));
        }
    };
    postpone(*get.info(), PostponedRequest::Read(client, operation), error)
}

/// Restarts a read under a new id, at a later epoch or collection round (rules 17 and 13).
fn restart_get(get: &mut Get, origin: &GetOrigin, ring: &Ring, cx: &mut StepContext<'_>) -> Step {
    let id = cx.ids.next();
    let progress = match get.restart(id, ring, cx) {
        Ok((restarted, progress)) => {
            *get = *restarted;
            progress
        }
        Err(error) => GetProgress::Finished(Err(error)),
    };
    Step::Restarted(id, Box::new(finish_get(get, progress, origin, cx)))
}

/// Replies to a finished read, then repairs stale replicas. A delete needs no repair, since it writes to
/// every replica.
pub(super) fn finish_get(
    get: &mut Get,
    progress: GetProgress,
    origin: &GetOrigin,
    cx: &mut StepContext<'_>,
) -> Step {
    let result = match progress {
        GetProgress::Waiting | GetProgress::Restart => return Step::Waiting,
        GetProgress::Postponed(error) => return postpone_get(get, origin, error),
        GetProgress::Finished(result) => result,
    };
    let (request, reply) = match (origin, result) {
        (GetOrigin::Write(reader), result) => {
            let result = result.map_err(|error| ReadFailure { error, is_transient: false });
            return Step::ReadForWrite(Box::new((reader.clone(), result)));
        }
        (GetOrigin::Delete(delete), Ok(mut response)) => {
            get.add_context(&mut response, cx);
            return Step::ReadForDelete(Box::new((*get.info(), delete.clone())), response);
        }
        (GetOrigin::Delete(delete), Err(error)) => (delete.client, Err(error)),
        (GetOrigin::Client { client, .. }, Err(error)) => (*client, Err(error)),
        (GetOrigin::Client { client, with_context }, Ok(mut response)) => {
            if *with_context {
                get.add_context(&mut response, cx);
            }
            let repair = get.read_repair(&response, cx);
            let reply = Ok(Response::Get(response));
            cx.out.push(Effect::Reply { request: *client, reply });
            let Some(repair) = repair else { return Step::Finished };
            // Don't wait for late responses past the deadline.
            let before_deadline = !get.info().deadline.is_expired(cx.now.instant);
            let Some(repair) = repair.start(cx).filter(|_| before_deadline) else {
                return Step::Finished;
            };
            get.set_deadline_timer(cx);
            return Step::Repairing(Box::new(repair));
        }
    };
    cx.out.push(Effect::Reply { request, reply });
    Step::Finished
}

/// Replies to a finished listing.
pub(super) fn finish_list(
    list: &List,
    progress: ListProgress,
    request: ClientRequestId,
    cx: &mut StepContext<'_>,
) -> Step {
    let result = match progress {
        ListProgress::Waiting => return Step::Waiting,
        ListProgress::Postponed(error) => {
            let (info, list_request) = list.to_request();
            return postpone(
                *info,
                PostponedRequest::Read(request, Operation::List(Box::new(list_request))),
                error,
            );
        }
        ListProgress::Finished(result) => result,
    };
    cx.out.push(Effect::Reply { request, reply: result.map(Response::List) });
    Step::Finished
}
