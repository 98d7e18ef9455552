//! Drives one of the simulator's clients over HTTP.

use std::sync::Arc;
use std::time::Duration;

use stator_client::{
    ClientError, Context, Fetched, NewObject, ObjectName, Outcome, RequestOptions, Written,
};
use stator_core::object::context::SealedContext;
use stator_core::protocol::request::NewValue;
use stator_core::quorum::{QuorumOptions, QuorumSettings};
use stator_core::quorum::{ReadQuorum, WriteQuorum};
use stator_sim::client::{Action, Client, PlannedCall, SavedContext};
use stator_sim::history::{CallOutcome, Seen, WriteKind};
use stator_sim::payload::CallId;
use stator_sim::payload::payload;
use tokio::time::{Instant, sleep};

use super::record::Phase;
use super::round::Round;
use crate::harness::StallWatch;

/// Issues calls sequentially until `end`.
pub(super) async fn run(round: Arc<Round>, number: usize, mut client: Client, end: Instant) {
    while Instant::now() < end {
        let intent = restrict_deletes(client.next(&round.layout));
        let key = intent.key;
        match intent.action {
            Action::Get => match get(&round, number, &intent, Phase::Chaos).await {
                Ok((_, observed)) => client.on_read(key, observed),
                Err(_) => client.on_failure(),
            },
            _ => match write(&round, number, intent).await {
                Some(observed) => client.on_write(key, observed),
                None => client.on_failure(),
            },
        }
        sleep(client.next_delay().min(Duration::from_millis(500))).await;
    }
}

/// Turns deletes of even-numbered keys into gets, because keys that are never deleted can be checked more
/// strictly.
fn restrict_deletes(intent: PlannedCall) -> PlannedCall {
    let is_delete = matches!(intent.action, Action::Delete(_) | Action::BlindDelete);
    if is_delete && intent.key.is_multiple_of(2) {
        return PlannedCall { action: Action::Get, ..intent };
    }
    intent
}

/// Runs a get. Returns its call id, and on success the client's new context.
pub(super) async fn get(
    round: &Round,
    client: usize,
    intent: &PlannedCall,
    phase: Phase,
) -> Result<(CallId, Option<SavedContext>), CallId> {
    let key = &round.layout.keys[intent.key];
    let properties = round.layout.properties(intent.key);
    let replica_count = round.layout.replicas(intent.key);
    let quorum: ReadQuorum = properties
        .read_quorum(replica_count, &intent.quorum)
        .expect("clients request valid quorums");
    let (call, watch) = {
        let mut recorder = round.recorder();
        let start = recorder.call_start(intent.key, client, intent.node);
        (recorder.begin_get(start, quorum), StallWatch::start())
    };
    let name = ObjectName { bucket: key.bucket().as_bytes(), key: key.key().as_bytes() };
    let response: Result<Fetched, ClientError> =
        round.nodes[intent.node].get(name, &options(intent)).await;
    match response {
        Ok(result) => Ok((call, round.recorder().on_read(call, result, phase))),
        Err(error) => {
            record_failure(round, call, intent.node, &watch, &error);
            Err(call)
        }
    }
}

async fn write(round: &Round, client: usize, intent: PlannedCall) -> Option<SavedContext> {
    let options = options(&intent);
    let PlannedCall { key, node, action, quorum, .. } = intent;
    let properties = round.layout.properties(key);
    let replica_count = round.layout.replicas(key);
    let write_quorum: WriteQuorum =
        properties.write_quorum(replica_count, &quorum).expect("clients request valid quorums");
    let (kind, observed) = match action {
        Action::Put { len, saved } => (WriteKind::Value(len), saved),
        Action::Delete(observed) => (WriteKind::Tombstone, Some(observed)),
        Action::Get | Action::BlindDelete => (WriteKind::BlindDelete, None),
    };
    let (context, seen) = match observed {
        Some(observed) => (Some(to_client_context(&observed.context)), observed.seen),
        None => (None, Seen::default()),
    };
    let (call, watch) = {
        let mut recorder = round.recorder();
        let start = recorder.call_start(key, client, node);
        (recorder.begin_write(start, kind, write_quorum, &seen), StallWatch::start())
    };
    let name = &round.layout.keys[key];
    let name = ObjectName { bucket: name.bucket().as_bytes(), key: name.key().as_bytes() };
    let http = &round.nodes[node];
    let response: Result<Written, ClientError> = match kind {
        WriteKind::Value(len) => {
            http.put(name, object(call, len), context.as_ref(), &options).await
        }
        WriteKind::Tombstone | WriteKind::BlindDelete => {
            http.delete(name, context.as_ref(), &options).await
        }
    };
    match response {
        Ok(Written { context: Some(context), replicas }) => {
            let seen = round.recorder().on_acknowledged(call, replicas.durable);
            Some(SavedContext { context: SealedContext::new(context.0.into()), seen })
        }
        // There was nothing to delete, so nothing was written.
        Ok(Written { context: None, .. }) if kind == WriteKind::BlindDelete => {
            round.recorder().end(call, CallOutcome::Refused("nothing was there".to_owned()));
            None
        }
        Ok(Written { context: None, .. }) => {
            let mut recorder = round.recorder();
            recorder
                .anomalies
                .push(format!("the write #{} was acknowledged without a context", call.0));
            recorder.end(call, CallOutcome::Done);
            None
        }
        Err(error) => {
            record_failure(round, call, node, &watch, &error);
            None
        }
    }
}

/// Records a failed call, and flags errors that the injected faults can't explain.
fn record_failure(
    round: &Round,
    call: CallId,
    node: usize,
    watch: &StallWatch,
    error: &ClientError,
) {
    let mut recorder = round.recorder();
    match error {
        ClientError::TimedOut { .. } if round.liveness.ran_since(node, watch) => {
            recorder.on_unanswered(call);
        }
        ClientError::Problem(problem) if !matches!(problem.status, 429 | 503 | 504) => {
            recorder.anomalies.push(format!("#{}: {problem}", call.0));
        }
        ClientError::Protocol { .. } | ClientError::Invalid(_) => {
            recorder.anomalies.push(format!("#{}: {error}", call.0));
        }
        _ => {}
    }
    let fate = match error.outcome() {
        Outcome::Refused => CallOutcome::Refused(error.to_string()),
        Outcome::Indeterminate => CallOutcome::Indeterminate(error.to_string()),
    };
    recorder.end(call, fate);
}

fn options(intent: &PlannedCall) -> RequestOptions {
    let QuorumSettings { r, pr, w, pw, dw, node_confirms, mode, .. } = intent.quorum;
    RequestOptions {
        quorum: QuorumOptions { r, pr, w, pw, dw, node_confirms, mode },
        timeout: Some(intent.timeout),
    }
}

fn to_client_context(context: &SealedContext) -> Context {
    Context(String::from_utf8(context.to_bytes().to_vec()).expect("it came as a header's text"))
}

fn object(call: CallId, len: usize) -> NewObject {
    let NewValue::Value(value) = payload(call, len) else { return NewObject::default() };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    NewObject {
        value: value.bytes,
        content_type: Some(text(&value.metadata.content_type)),
        meta: value
            .metadata
            .user
            .iter()
            .map(|(name, content)| (text(name), text(content)))
            .collect(),
        ttl: None,
    }
}
