//! Replies to requests for strong keys, in the form in which they were made.
//!
//! Clients may read, write and delete strong keys like all others. A context then names the version that was read, and
//! a put with it is refused if the key has changed since.

use std::time::Duration;

use super::{Pending, Place};
use crate::coordinator::RequestInfo;
use crate::identity::{ActorId, NodeId};
use crate::object::context::{Context, SealedContext};
use crate::object::{Content, ObjectDigest, ObjectKey, Remembered, StrongState};
use crate::peers::budget::Foreground;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effect;
use crate::protocol::message::{RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::request::{
    Answered, ClientReply, ClientRequestId, Done, GetReply, NewValue, Operation, PutReply,
    PutRequest, RequestError, StrongDone, StrongReply, StrongRequest,
};
use crate::quorum::QuorumOptions;
use crate::shard::Shard;
use crate::strong::{Change, Condition, Outcome, Work, Write};
use crate::time::{Deadline, Now, WallTime};
use crate::turn::Env;
use crate::types::TypeError;
use crate::version::VersionVector;

/// Where a request came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Origin {
    Client(ClientRequestId, Form),
    Forwarded {
        node: NodeId,
        request: RequestId,
    },
    /// As a put, by a node of a release that knows no strong keys.
    ForwardedPut {
        node: NodeId,
        request: RequestId,
    },
    /// A background task that has found owners to differ.
    Task(RequestId),
}

/// The form of a client's request, which the reply has too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::shard) enum Form {
    Get,
    Put,
    StrongRead,
    StrongWrite,
}

impl Origin {
    pub(super) const fn is_client(self) -> bool {
        matches!(self, Self::Client(..))
    }

    /// The node that has forwarded the request, and its id there.
    pub(super) const fn forwarded_by(self) -> (NodeId, RequestId) {
        match self {
            Self::Forwarded { node, request } | Self::ForwardedPut { node, request } => {
                (node, request)
            }
            Self::Client(..) | Self::Task(_) => (NodeId::new(0), RequestId::from_bits(0)),
        }
    }
}

/// Whether a request names no quorum.
fn is_plain(quorum: &QuorumOptions) -> Result<(), RequestError> {
    if *quorum == QuorumOptions::default() { Ok(()) } else { Err(RequestError::MajorityOnly) }
}

/// The actor under which a context names the version of a strong key.
const VERSION: ActorId = ActorId::new(0);

impl Shard {
    /// A client's request as one for a strong key; none if it is not for one.
    pub(in crate::shard) fn as_strong(
        &self,
        now: Now,
        operation: &Operation,
    ) -> Option<Result<(Form, StrongRequest), RequestError>> {
        Some(match operation {
            Operation::Strong(request) => {
                let is_write = matches!(request.work, Work::Write(_));
                let form = if is_write { Form::StrongWrite } else { Form::StrongRead };
                self.with_context(request.clone()).map(|request| (form, request))
            }
            Operation::Get { key, quorum } if key.bucket().is_strong() => {
                let request = StrongRequest { key: key.clone(), work: Work::Read, context: None };
                is_plain(quorum).map(|()| (Form::Get, request))
            }
            Operation::Delete { key, quorum } if key.bucket().is_strong() => {
                let request =
                    is_plain(quorum).and_then(|()| write(now, key, None, &NewValue::Tombstone));
                request.map(|request| (Form::Put, request))
            }
            Operation::Put(request) if request.key.bucket().is_strong() => {
                let PutRequest { key, context, value, quorum, .. } = request;
                let request =
                    is_plain(quorum).and_then(|()| write(now, key, context.clone(), value));
                request
                    .and_then(|request| self.with_context(request))
                    .map(|request| (Form::Put, request))
            }
            _ => return None,
        })
    }

    /// Turns the context of a write into a condition.
    fn with_context(&self, mut request: StrongRequest) -> Result<StrongRequest, RequestError> {
        if let (Work::Write(write), Some(context)) = (&mut request.work, request.context.take()) {
            let seen = self.config.sealer.open(&request.key, &context)?;
            write.condition = Condition::version(seen.vector.get(VERSION));
        }
        Ok(request)
    }

    /// A put that a node of an earlier release has received and forwards here.
    pub(in crate::shard) fn on_forwarded_put_of_strong(
        &mut self,
        (node, request): (NodeId, RequestId),
        asked: PutRequest,
        deadline: Deadline,
        env: &mut Env<'_>,
    ) {
        let origin = Origin::ForwardedPut { node, request };
        let key = asked.key.clone();
        match self.as_strong(env.now, &Operation::Put(asked)) {
            Some(Ok((_, asked))) => self.on_forwarded_strong(origin, asked, deadline, env),
            Some(Err(error)) => self.refuse_strong(origin, &key, error, env),
            None => {}
        }
    }

    /// Refuses a request that was not begun.
    pub(super) fn refuse_strong(
        &mut self,
        origin: Origin,
        key: &ObjectKey,
        error: RequestError,
        env: &mut Env<'_>,
    ) {
        let (id, began) = (self.ids.next(), env.now.instant);
        let info = RequestInfo { id, began, deadline: Deadline::after(began, Duration::ZERO) };
        self.reply_strong((info, origin), key, Err(error), env);
    }

    /// A proposer has finished a request.
    pub(super) fn strong_ended(&mut self, id: RequestId, outcome: Outcome, env: &mut Env<'_>) {
        let Some(Pending { info, origin, key, at }) = self.strong.requests.remove(&id) else {
            return;
        };
        debug_assert!(matches!(at, Place::Here(_)), "it is carried out by a proposer of this node");
        let needed = self.majority(&key);
        let result = match outcome {
            Outcome::Done(state) => Ok(StrongReply::State(state)),
            Outcome::DoneBefore(Remembered { version, sum, .. }) => {
                Ok(StrongReply::Before { version, sum })
            }
            Outcome::Refused(why, state) => Ok(StrongReply::Refused(why, state)),
            Outcome::Indeterminate => Err(RequestError::Indeterminate { needed, acked: 0 }),
            Outcome::Forgotten => Err(RequestError::Forgotten),
            Outcome::Unavailable => Err(RequestError::ReadTimeout { needed, answered: 0 }),
        };
        self.reply_strong((info, origin), &key, result, env);
    }

    /// How many owners have to agree.
    pub(super) fn majority(&self, key: &ObjectKey) -> u8 {
        self.owners_of(key) / 2 + 1
    }

    fn owners_of(&self, key: &ObjectKey) -> u8 {
        let partition = self.partition_of(key);
        self.view.ring.as_ref().map_or(1, |ring| ring.table[partition.index()].len() as u8)
    }

    pub(super) fn reply_strong(
        &mut self,
        (info, origin): (RequestInfo, Origin),
        key: &ObjectKey,
        result: Result<StrongReply, RequestError>,
        env: &mut Env<'_>,
    ) {
        if may_exist(&result) && !self.view.buckets.contains_key(key.bucket()) {
            env.out.push(Effect::BucketCreated(key.bucket().clone()));
        }
        let (request, form) = match origin {
            Origin::Client(request, form) => (request, form),
            Origin::Task(task) => return self.tell_task(task, result.is_ok(), env),
            Origin::Forwarded { node, request } => {
                let message = ShardMessage::StrongReplied { request, result };
                return env.out.push(Effect::Send { to: node, message });
            }
            Origin::ForwardedPut { node, request } => {
                let answered = self.answered(key);
                let result = result.and_then(|reply| self.written(key, &reply, answered));
                let message = ShardMessage::PutAnswered { request, result };
                return env.out.push(Effect::Send { to: node, message });
            }
        };
        let took = env.now.instant.since(info.began);
        let answered = self.answered(key);
        let error = result.as_ref().err().cloned();
        let reply: ClientReply = match form {
            Form::StrongRead | Form::StrongWrite => result.map(|reply| {
                let context = self.seal_version(key, version_of(&reply));
                Done::Strong(StrongDone { reply, context, answered })
            }),
            Form::Get => {
                let now = env.now.wall;
                result.map(|reply| Done::Got(self.got((key, now), reply, answered)))
            }
            Form::Put => {
                result.and_then(|reply| self.written(key, &reply, answered)).map(Done::Written)
            }
        };
        let is_read = matches!(form, Form::Get | Form::StrongRead);
        let what = if is_read { Foreground::Get } else { Foreground::Put };
        self.turn(env).tell_budget(what, took, error.as_ref());
        let key = key.clone();
        env.out.push(Effect::Observe(if is_read {
            Observation::GetFinished { key, took, result: error.map_or(Ok(1), Err) }
        } else {
            Observation::PutFinished { key, took, result: error.map_or(Ok(answered), Err) }
        }));
        env.out.push(Effect::Reply { request, reply });
    }

    fn answered(&self, key: &ObjectKey) -> Answered {
        let (n, by) = (self.owners_of(key), self.majority(key));
        Answered { primaries: by, fallbacks: 0, durable: by, wanted: n, existing: n }
    }

    fn seal_version(&self, key: &ObjectKey, version: u64) -> SealedContext {
        let vector = VersionVector::from_entries([(VERSION, version)]);
        self.config.sealer.seal(key, &Context { vector, ..Context::default() })
    }

    fn got(
        &self,
        (key, now): (&ObjectKey, WallTime),
        reply: StrongReply,
        answered: Answered,
    ) -> GetReply {
        let mut state = match reply {
            StrongReply::State(state) | StrongReply::Refused(_, state) => state,
            StrongReply::Before { .. } => StrongState::default(),
        };
        // The value lives until a majority has deleted it, whatever this node's clock says.
        if state.has_expired(now)
            && let Content::Value(value) = &mut state.content
        {
            value.metadata.expires_at = Some(now.after(Duration::from_secs(1)));
        }
        let mut digest = [0; 16];
        digest[8..].copy_from_slice(&state.version.to_be_bytes());
        GetReply {
            state: state.as_object(),
            context: Some(self.seal_version(key, state.shown_version())),
            digest: ObjectDigest::new(digest),
            round: CollectRound::default(),
            answered,
        }
    }

    fn written(
        &self,
        key: &ObjectKey,
        reply: &StrongReply,
        answered: Answered,
    ) -> Result<PutReply, RequestError> {
        let version = version_of(reply);
        if let StrongReply::Refused(..) = reply {
            return Err(RequestError::Changed { version });
        }
        Ok(PutReply {
            context: self.seal_version(key, version),
            answered,
            versions: None,
            row: None,
        })
    }
}

/// The write of a value or a tombstone.
fn write(
    now: Now,
    key: &ObjectKey,
    context: Option<SealedContext>,
    value: &NewValue,
) -> Result<StrongRequest, RequestError> {
    let change = match value {
        NewValue::Value(value) => Change::Put(value.clone()),
        NewValue::Tombstone => Change::Delete,
        NewValue::Typed(_) => {
            return Err(TypeError::Invalid("a strong key has no rows".to_owned()).into());
        }
    };
    let write = Write::new(now.wall, Condition::None, change);
    Ok(StrongRequest { key: key.clone(), work: Work::Write(write), context })
}

/// Whether the key may have a value after a request.
fn may_exist(result: &Result<StrongReply, RequestError>) -> bool {
    match result {
        Ok(StrongReply::State(state) | StrongReply::Refused(_, state)) => state.value().is_some(),
        Ok(StrongReply::Before { .. })
        | Err(RequestError::Indeterminate { .. } | RequestError::Forgotten) => true,
        Err(_) => false,
    }
}

/// The version that the key has after a request.
fn version_of(reply: &StrongReply) -> u64 {
    match reply {
        StrongReply::State(state) | StrongReply::Refused(_, state) => state.shown_version(),
        StrongReply::Before { version, .. } => *version,
    }
}
