//! Builds the reply to a strong key request, in the form that its origin expects.

use std::time::Duration;

use super::request::{OperationKind, VERSION_ACTOR};
use super::{Call, Host, Origin, majority, owner_count};
use crate::coordinator::RequestInfo;
use crate::object::context::MemberSources;
use crate::object::context::{Context, SealedContext};
use crate::object::{Content, ObjectDigest, ObjectKey, StrongState, WriteRecord};
use crate::peers::budget::Foreground;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::Effect;
use crate::protocol::message::ShardMessage;
use crate::protocol::observe::Observation;
use crate::protocol::request::{
    ClientResult, GetResponse, PutResponse, ReplicaCounts, RequestError, Response, StrongOutcome,
    StrongResponse,
};
use crate::ring::view::View;
use crate::step::{Event, StepContext};
use crate::strong::Outcome;
use crate::time::Deadline;
use crate::version::VersionVector;

/// Refuses a request that was never started.
pub(in crate::shard) fn refuse(
    origin: Origin,
    key: ObjectKey,
    error: RequestError,
    host: &mut Host<'_, '_>,
) {
    let (id, started_at) = (host.cx().ids.next(), host.now().instant);
    let info =
        RequestInfo { id, started_at, deadline: Deadline::after(started_at, Duration::ZERO) };
    Call { info, origin, key }.reply(Err(error), host);
}

/// Converts a proposer's outcome into a request result. `needed` is the size of a majority.
pub(super) fn result_of(outcome: Outcome, needed: u8) -> Result<StrongOutcome, RequestError> {
    match outcome {
        Outcome::Done(state) => Ok(StrongOutcome::State(state)),
        Outcome::AlreadyApplied(WriteRecord { version, sum, .. }) => {
            Ok(StrongOutcome::Duplicate { version, sum })
        }
        Outcome::Refused(reason, state) => Ok(StrongOutcome::Refused(reason, state)),
        Outcome::Indeterminate => Err(RequestError::Indeterminate { needed, acked: 0 }),
        Outcome::ClocksDisagree => Err(RequestError::ClocksDisagree),
        Outcome::Forgotten => Err(RequestError::Forgotten),
        Outcome::Unavailable => Err(RequestError::ReadTimeout { needed, received: 0 }),
    }
}

impl Call {
    /// Sends the result to the request's origin.
    pub(super) fn reply(
        self,
        mut result: Result<StrongOutcome, RequestError>,
        host: &mut Host<'_, '_>,
    ) {
        let Self { info, origin, key } = self;
        let mut cx = host.cx();
        if may_exist(&result) && !cx.view.buckets.contains_key(key.bucket()) {
            cx.out.push(Effect::BucketCreated(key.bucket().clone(), key.generation()));
        }
        let (request, kind) = match origin {
            Origin::Client(request, kind) => (request, kind),
            Origin::Task(task) => return host.notify_task(task, Event::Decided(result.is_ok())),
            Origin::Forwarded { node, request, keeps_value } => {
                if keeps_value && let Ok(StrongOutcome::State(state)) = &mut result {
                    state.trim_for_writer();
                }
                return cx.send(
                    node,
                    ShardMessage::StrongResponse { request, result: Box::new(result) },
                );
            }
        };
        let elapsed = cx.now.instant.since(info.started_at);
        let replicas = replica_counts(cx.view, &key);
        let error = result.as_ref().err().cloned();
        let reply: ClientResult = result.and_then(|outcome| match kind {
            OperationKind::StrongRead | OperationKind::StrongWrite => {
                let context = seal_version(&key, version_of(&outcome), &cx);
                Ok(Response::Strong(Box::new(StrongResponse { outcome, context, replicas })))
            }
            OperationKind::Get => {
                Ok(Response::Get(Box::new(get_response(&key, outcome, replicas, &cx))))
            }
            OperationKind::Put => put_response(&key, &outcome, replicas, &cx).map(Response::Put),
        });
        let is_read = matches!(kind, OperationKind::Get | OperationKind::StrongRead);
        let foreground = if is_read { Foreground::Get } else { Foreground::Put };
        cx.record_latency(foreground, elapsed, error.as_ref());
        cx.out.push(Effect::Observe(if is_read {
            Observation::GetFinished { key, elapsed, result: error.map_or(Ok(1), Err) }
        } else {
            Observation::PutFinished { key, elapsed, result: error.map_or(Ok(replicas), Err) }
        }));
        cx.out.push(Effect::Reply { request, reply });
    }
}

fn replica_counts(view: &View, key: &ObjectKey) -> ReplicaCounts {
    let (n, quorum) = (owner_count(view, key), majority(view, key));
    ReplicaCounts {
        regions: 0,
        primaries: quorum,
        fallbacks: 0,
        durable: quorum,
        configured: n,
        existing: n,
    }
}

fn seal_version(key: &ObjectKey, version: u64, cx: &StepContext<'_>) -> SealedContext {
    let vector = VersionVector::from_entries([(VERSION_ACTOR, version)]);
    cx.sealer.seal(key, Context { vector, ..Context::default() })
}

fn get_response(
    key: &ObjectKey,
    outcome: StrongOutcome,
    replicas: ReplicaCounts,
    cx: &StepContext<'_>,
) -> GetResponse {
    let mut state = match outcome {
        StrongOutcome::State(state) | StrongOutcome::Refused(_, state) => state,
        StrongOutcome::Duplicate { .. } => StrongState::default(),
    };
    // The value stays live until a majority has deleted it, regardless of this node's clock.
    if state.has_expired(cx.now.wall)
        && let Content::Value(value) = &mut state.content
    {
        value.metadata.expires_at = Some(cx.now.wall.after(Duration::from_secs(1)));
    }
    let mut digest = [0; 16];
    digest[8..].copy_from_slice(&state.version.to_be_bytes());
    GetResponse {
        state: state.as_object(),
        context: Some(seal_version(key, state.visible_version(), cx)),
        digest: ObjectDigest::new(digest),
        round: CollectRound::default(),
        generation: Some(key.generation()),
        replicas,
        members: None,
        member_sources: MemberSources::default(),
    }
}

fn put_response(
    key: &ObjectKey,
    outcome: &StrongOutcome,
    replicas: ReplicaCounts,
    cx: &StepContext<'_>,
) -> Result<PutResponse, RequestError> {
    let version = version_of(outcome);
    if let StrongOutcome::Refused(..) = outcome {
        return Err(RequestError::Changed { version });
    }
    Ok(PutResponse {
        context: seal_version(key, version, cx),
        replicas,
        versions: None,
        row: None,
        receipt: None,
    })
}

/// Whether the key may have a value after a request.
fn may_exist(result: &Result<StrongOutcome, RequestError>) -> bool {
    match result {
        Ok(StrongOutcome::State(state) | StrongOutcome::Refused(_, state)) => {
            state.value().is_some()
        }
        Ok(StrongOutcome::Duplicate { .. })
        | Err(RequestError::Indeterminate { .. } | RequestError::Forgotten) => true,
        Err(_) => false,
    }
}

/// The version that the key has after a request.
fn version_of(outcome: &StrongOutcome) -> u64 {
    match outcome {
        StrongOutcome::State(state) | StrongOutcome::Refused(_, state) => state.visible_version(),
        StrongOutcome::Duplicate { version, .. } => *version,
    }
}
