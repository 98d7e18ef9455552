//! Replies to requests for strong keys, in the form in which they were made.

use std::time::Duration;

use super::request::{Form, VERSION};
use super::{Call, Host, Origin, majority, owner_count};
use crate::coordinator::RequestInfo;
use crate::object::context::{Context, SealedContext};
use crate::object::{Content, ObjectDigest, ObjectKey, Remembered, StrongState};
use crate::peers::budget::Foreground;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effect;
use crate::protocol::message::ShardMessage;
use crate::protocol::observe::Observation;
use crate::protocol::request::{
    Answered, ClientReply, Done, GetReply, PutReply, RequestError, StrongDone, StrongReply,
};
use crate::ring::view::View;
use crate::strong::Outcome;
use crate::time::Deadline;
use crate::turn::{Event, Turn};
use crate::version::VersionVector;

/// Refuses a request that was not begun.
pub(in crate::shard) fn refuse(
    origin: Origin,
    key: ObjectKey,
    error: RequestError,
    host: &mut Host<'_, '_>,
) {
    let (id, began) = (host.turn().ids.next(), host.now().instant);
    let info = RequestInfo { id, began, deadline: Deadline::after(began, Duration::ZERO) };
    Call { info, origin, key }.reply(Err(error), host);
}

/// The result of a request that a proposer has finished. `needed` is the size of a majority.
pub(super) fn result_of(outcome: Outcome, needed: u8) -> Result<StrongReply, RequestError> {
    match outcome {
        Outcome::Done(state) => Ok(StrongReply::State(state)),
        Outcome::DoneBefore(Remembered { version, sum, .. }) => {
            Ok(StrongReply::Before { version, sum })
        }
        Outcome::Refused(why, state) => Ok(StrongReply::Refused(why, state)),
        Outcome::Indeterminate => Err(RequestError::Indeterminate { needed, acked: 0 }),
        Outcome::ClocksDisagree => Err(RequestError::ClocksDisagree),
        Outcome::Forgotten => Err(RequestError::Forgotten),
        Outcome::Unavailable => Err(RequestError::ReadTimeout { needed, answered: 0 }),
    }
}

impl Call {
    /// Sends the result to where the request came from.
    pub(super) fn reply(
        self,
        mut result: Result<StrongReply, RequestError>,
        host: &mut Host<'_, '_>,
    ) {
        let Self { info, origin, key } = self;
        let mut turn = host.turn();
        if may_exist(&result) && !turn.view.buckets.contains_key(key.bucket()) {
            turn.out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
        }
        let (request, form) = match origin {
            Origin::Client(request, form) => (request, form),
            Origin::Task(task) => return host.tell_task(task, Event::Decided(result.is_ok())),
            Origin::Forwarded { node, request, keeps_value } => {
                if keeps_value && let Ok(StrongReply::State(state)) = &mut result {
                    state.trim_for_writer();
                }
                return turn
                    .send(node, ShardMessage::StrongReplied { request, result: Box::new(result) });
            }
            Origin::ForwardedPut { node, request } => {
                let answered = answered(turn.view, &key);
                let result = result.and_then(|reply| put_reply(&key, &reply, answered, &turn));
                return turn.send(node, ShardMessage::PutAnswered { request, result });
            }
        };
        let took = turn.now.instant.since(info.began);
        let answered = answered(turn.view, &key);
        let error = result.as_ref().err().cloned();
        let reply: ClientReply = result.and_then(|reply| match form {
            Form::StrongRead | Form::StrongWrite => {
                let context = seal_version(&key, version_of(&reply), &turn);
                Ok(Done::Strong(Box::new(StrongDone { reply, context, answered })))
            }
            Form::Get => Ok(Done::Got(Box::new(get_reply(&key, reply, answered, &turn)))),
            Form::Put => put_reply(&key, &reply, answered, &turn).map(Done::Written),
        });
        let is_read = matches!(form, Form::Get | Form::StrongRead);
        let what = if is_read { Foreground::Get } else { Foreground::Put };
        turn.tell_budget(what, took, error.as_ref());
        turn.out.push(Effect::Observe(if is_read {
            Observation::GetFinished { key, took, result: error.map_or(Ok(1), Err) }
        } else {
            Observation::PutFinished { key, took, result: error.map_or(Ok(answered), Err) }
        }));
        turn.out.push(Effect::Reply { request, reply });
    }
}

fn answered(view: &View, key: &ObjectKey) -> Answered {
    let (n, by) = (owner_count(view, key), majority(view, key));
    Answered { primaries: by, fallbacks: 0, durable: by, wanted: n, existing: n }
}

fn seal_version(key: &ObjectKey, version: u64, turn: &Turn<'_>) -> SealedContext {
    let vector = VersionVector::from_entries([(VERSION, version)]);
    turn.sealer.seal(key, Context { vector, ..Context::default() })
}

fn get_reply(key: &ObjectKey, reply: StrongReply, answered: Answered, turn: &Turn<'_>) -> GetReply {
    let mut state = match reply {
        StrongReply::State(state) | StrongReply::Refused(_, state) => state,
        StrongReply::Before { .. } => StrongState::default(),
    };
    // The value lives until a majority has deleted it, whatever this node's clock says.
    if state.has_expired(turn.now.wall)
        && let Content::Value(value) = &mut state.content
    {
        value.metadata.expires_at = Some(turn.now.wall.after(Duration::from_secs(1)));
    }
    let mut digest = [0; 16];
    digest[8..].copy_from_slice(&state.version.to_be_bytes());
    GetReply {
        state: state.as_object(),
        context: Some(seal_version(key, state.shown_version(), turn)),
        digest: ObjectDigest::new(digest),
        round: CollectRound::default(),
        generation: Some(key.generation()),
        answered,
    }
}

fn put_reply(
    key: &ObjectKey,
    reply: &StrongReply,
    answered: Answered,
    turn: &Turn<'_>,
) -> Result<PutReply, RequestError> {
    let version = version_of(reply);
    if let StrongReply::Refused(..) = reply {
        return Err(RequestError::Changed { version });
    }
    Ok(PutReply { context: seal_version(key, version, turn), answered, versions: None, row: None })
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
