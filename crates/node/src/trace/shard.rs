//! Derives one shard's spans from the inputs and effects of its core: coordinating a request, serving as a
//! replica, and waiting for a sync.
//!
//! Invariant: no state is kept for unsampled requests. The state of sampled ones is dropped when they
//! complete, or once they must have timed out.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::object::ObjectKey;
use stator_core::protocol::effect::{Input, Ticket, Timer};
use stator_core::protocol::message::{AckStage, Purpose, ReadResponse, RequestId, ShardMessage};
use stator_core::protocol::request::{ClientRequestId, ClientResult, RequestError, Response};
use stator_core::time::{Deadline, Instant};

use crate::me::Me;
use crate::span::{Span, SpanIds};
use crate::stats::OperationKind;

/// The age after which an unfinished request's state is dropped.
const MAX_SPAN_AGE: Duration = Deadline::MAX_TIMEOUT.saturating_mul(2);

pub(crate) struct ShardTracer {
    me: Arc<Me>,
    step: StepScope,
    /// The ticket of a batch written in this step that has no span yet, because a put is minted before its
    /// request gets an id and a deadline.
    unassigned_ticket: Option<Ticket>,
    /// One span per request id. A request gets a new id if it is retried, or if it is a delete that reads
    /// first.
    coordinator_spans: HashMap<Origin, Vec<CoordinatorSpan>>,
    origins: HashMap<RequestId, Origin>,
    replica_spans: HashMap<(NodeId, RequestId), ReplicaSpan>,
    /// Sorted by ticket.
    syncs: VecDeque<(Ticket, SyncSpan)>,
}

/// The request that the core's current step belongs to.
#[derive(Clone, Copy, Debug)]
enum StepScope {
    /// The step belongs to no span.
    Other,
    /// A request that this shard will coordinate.
    NewRequest(Origin, &'static str),
    /// A traced request that this shard coordinates.
    Coordinating(Origin),
    /// Another node's traced request.
    Serving(SpanIds),
}

/// The source of a request that this shard coordinates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Origin {
    Client(ClientRequestId),
    /// A put that another node forwarded.
    Node(NodeId, RequestId),
}

struct CoordinatorSpan {
    request: RequestId,
    title: &'static str,
    started_at: Instant,
    /// Set once the request continues under another id.
    ended_at: Option<Instant>,
}

struct ReplicaSpan {
    title: &'static str,
    name: SpanIds,
    started_at: Instant,
    key: Option<ObjectKey>,
    owner: Option<NodeId>,
}

struct SyncSpan {
    parent: SpanIds,
    started_at: Instant,
}

impl ShardTracer {
    pub(crate) fn new(me: &Arc<Me>) -> Self {
        Self {
            me: Arc::clone(me),
            step: StepScope::Other,
            unassigned_ticket: None,
            coordinator_spans: HashMap::new(),
            origins: HashMap::new(),
            replica_spans: HashMap::new(),
            syncs: VecDeque::new(),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.me.traces.is_enabled()
    }

    /// Called before the core handles an input.
    pub(crate) fn on_input(&mut self, input: &Input) {
        if !self.me.traces.is_enabled() {
            return;
        }
        self.unassigned_ticket = None;
        self.step = match input {
            Input::Resumed(input) => return self.on_input(input),
            Input::Client(request) => {
                let title = coordinator_title(OperationKind::from_operation(&request.operation));
                StepScope::NewRequest(Origin::Client(request.id), title)
            }
            Input::Peer { from, message } => self.on_message(*from, message),
            Input::Synced(ticket, _) => {
                self.end_sync_spans(*ticket);
                StepScope::Other
            }
            Input::Timer(Timer::Deadline(request) | Timer::Retry(request)) => {
                self.scope_for(*request)
            }
            Input::Timer(Timer::Tick) => {
                self.expire(self.me.clock.instant());
                StepScope::Other
            }
            _ => StepScope::Other,
        };
    }

    fn on_message(&mut self, from: NodeId, message: &ShardMessage) -> StepScope {
        let (request, title, key, owner) = match message {
            ShardMessage::Replicate { request, key, purpose: Purpose::Write, .. } => {
                (*request, "replicate", Some(key), None)
            }
            ShardMessage::Replicate { request, key, purpose: Purpose::Hint { owner }, .. } => {
                (*request, "replicate as a hint", Some(key), Some(*owner))
            }
            ShardMessage::Read { request, key, .. } => (*request, "read", Some(key), None),
            ShardMessage::List { request, .. } => (*request, "list keys", None, None),
            ShardMessage::ForwardPut { request, body, .. } => {
                self.start_replica_span(from, *request, "forwarded put", Some(&body.key), None);
                // This node coordinates the forwarded put under a new request id, in a separate trace.
                return StepScope::NewRequest(
                    Origin::Node(from, *request),
                    coordinator_title(OperationKind::Put),
                );
            }
            ShardMessage::Replicated { request, .. }
            | ShardMessage::ReadResponse { request, .. }
            | ShardMessage::PutResponse { request, .. }
            | ShardMessage::ListResponse { request, .. } => return self.scope_for(*request),
            // Background work, which no client waits for.
            _ => return StepScope::Other,
        };
        self.start_replica_span(from, request, title, key, owner)
            .map_or(StepScope::Other, StepScope::Serving)
    }

    /// Starts the span for another node's request, and returns its id if the request is sampled.
    fn start_replica_span(
        &mut self,
        from: NodeId,
        request: RequestId,
        title: &'static str,
        key: Option<&ObjectKey>,
        owner: Option<NodeId>,
    ) -> Option<SpanIds> {
        if !self.me.traces.is_sampled(from, request) {
            return None;
        }
        let name = SpanIds::coordinator(from, request).new_span();
        let started_at = self.me.clock.instant();
        let pending = ReplicaSpan { title, name, started_at, key: key.cloned(), owner };
        // If a request is repeated, or sent for a second owner, its span ends with the first response.
        Some(self.replica_spans.entry((from, request)).or_insert(pending).name)
    }

    fn scope_for(&self, request: RequestId) -> StepScope {
        self.origins
            .get(&request)
            .map_or(StepScope::Other, |&origin| StepScope::Coordinating(origin))
    }

    /// Called when the core sets a timer, which reveals a request's id. Each coordinated request sets a
    /// deadline or hedge timer in the step that assigns its id, and again if a put is minted here instead of
    /// being forwarded.
    pub(crate) fn on_set_timer(&mut self, timer: Timer) {
        let (Timer::Deadline(request) | Timer::Hedge(request)) = timer else { return };
        let (origin, title) = match self.step {
            StepScope::NewRequest(origin, title) => (origin, Some(title)),
            StepScope::Coordinating(origin) => (origin, None),
            StepScope::Other | StepScope::Serving(_) => return,
        };
        if !self.me.traces.is_sampled(self.me.node, request) {
            return;
        }
        if !self.origins.contains_key(&request) {
            self.start_coordinator_span(origin, title, request);
        }
        if let Some(ticket) = self.unassigned_ticket.take() {
            self.start_sync_span(ticket, SpanIds::coordinator(self.me.node, request));
        }
    }

    /// Starts a span for a sampled request, and ends the span of its previous id, if any.
    fn start_coordinator_span(
        &mut self,
        origin: Origin,
        title: Option<&'static str>,
        request: RequestId,
    ) {
        let started_at = self.me.clock.instant();
        let attempts = self.coordinator_spans.entry(origin).or_default();
        let title = title.or_else(|| Some(attempts.last()?.title)).unwrap_or("coordinate");
        if let Some(previous) = attempts.last_mut() {
            previous.ended_at.get_or_insert(started_at);
        }
        attempts.push(CoordinatorSpan { request, title, started_at, ended_at: None });
        self.origins.insert(request, origin);
    }

    /// Called when the core writes a batch.
    pub(crate) fn on_write(&mut self, ticket: Ticket) {
        match self.step {
            StepScope::NewRequest(..) | StepScope::Coordinating(_) => {
                self.unassigned_ticket = Some(ticket);
            }
            StepScope::Serving(name) => self.start_sync_span(ticket, name),
            StepScope::Other => {}
        }
    }

    fn start_sync_span(&mut self, ticket: Ticket, parent: SpanIds) {
        let started_at = self.me.clock.instant();
        self.syncs.push_back((ticket, SyncSpan { parent, started_at }));
    }

    /// Ends the sync spans of all writes up to and including `ticket`.
    fn end_sync_spans(&mut self, ticket: Ticket) {
        while let Some((_, sync)) = self.syncs.pop_front_if(|(oldest, _)| *oldest <= ticket) {
            let name = sync.parent.new_span();
            let span = self.span(name, "sync", sync.started_at).with_parent(sync.parent);
            self.me.traces.export(span);
        }
    }

    /// Called when the core sends a message. A response ends the span of its request.
    pub(crate) fn on_send(&mut self, to: NodeId, message: &ShardMessage) {
        if self.replica_spans.is_empty() && self.coordinator_spans.is_empty() {
            return;
        }
        match message {
            ShardMessage::Replicated { stage: Ok(AckStage::Received), .. } => {}
            ShardMessage::Replicated { request, stage, .. } => {
                let refusal = stage.err().map(|refusal| format!("{refusal:?}"));
                self.end_replica_span(to, *request, refusal);
            }
            ShardMessage::ReadResponse { request, response, .. } => {
                let is_readable = matches!(
                    response,
                    ReadResponse::State(_) | ReadResponse::Snapshot(_) | ReadResponse::Digest(_)
                );
                let refusal =
                    (!is_readable).then(|| "the replica can't serve this read".to_owned());
                self.end_replica_span(to, *request, refusal);
            }
            ShardMessage::ListResponse { request, page } => {
                let refusal =
                    page.is_none().then(|| "the replica can't serve this read".to_owned());
                self.end_replica_span(to, *request, refusal);
            }
            ShardMessage::PutResponse { request, result } => {
                let acked = result.as_ref().map(|response| Some(response.replicas.total()));
                self.end_coordinator_spans(Origin::Node(to, *request), acked);
                let refusal = result.as_ref().err().map(ToString::to_string);
                self.end_replica_span(to, *request, refusal);
            }
            _ => {}
        }
    }

    fn end_replica_span(&mut self, from: NodeId, request: RequestId, refusal: Option<String>) {
        let Some(pending) = self.replica_spans.remove(&(from, request)) else { return };
        let mut span = self
            .span(pending.name, pending.title, pending.started_at)
            .with_parent(SpanIds::coordinator(from, request))
            .with_server_kind()
            .with_text("stator.coordinator", from.to_string());
        if let Some(key) = &pending.key {
            span = span.with_key(key);
        }
        if let Some(owner) = pending.owner {
            span = span.with_text("stator.hint_for", owner.to_string());
        }
        if let Some(refusal) = refusal {
            span = span.with_error(refusal);
        }
        self.me.traces.export(span);
    }

    /// Called when the core replies to a client. Returns the request's root span if it is sampled.
    pub(crate) fn on_reply(
        &mut self,
        client: ClientRequestId,
        result: &ClientResult,
    ) -> Option<SpanIds> {
        if self.coordinator_spans.is_empty() {
            return None;
        }
        let acked = result.as_ref().map(|response| match response {
            Response::Get(get) => Some(get.replicas.total()),
            Response::Put(put) => Some(put.replicas.total()),
            Response::Strong(strong) => Some(strong.replicas.total()),
            Response::List(_) | Response::Keys(_) | Response::Changes(_) => None,
        });
        let first_id = self.end_coordinator_spans(Origin::Client(client), acked)?;
        Some(SpanIds::root(self.me.node, first_id))
    }

    /// Ends the spans of a request coordinated here. On success, `outcome` has the number of replicas that
    /// responded. Returns the request's first id.
    fn end_coordinator_spans(
        &mut self,
        origin: Origin,
        outcome: Result<Option<u8>, &RequestError>,
    ) -> Option<RequestId> {
        let attempts = self.coordinator_spans.remove(&origin)?;
        let first_id = attempts.first()?.request;
        let me = self.me.node;
        for attempt in &attempts {
            self.origins.remove(&attempt.request);
            let name = SpanIds::coordinator(me, attempt.request);
            let mut span = self.span(name, attempt.title, attempt.started_at);
            if let Some(ended_at) = attempt.ended_at {
                span.ended_at = self.me.clock.to_system_time(ended_at);
            }
            span = match origin {
                // Only the first attempt is a child of the root span. Later attempts link to the first.
                Origin::Client(_) if attempt.request == first_id => {
                    span.with_parent(SpanIds::root(me, first_id))
                }
                Origin::Client(_) => span.with_link(Some(SpanIds::coordinator(me, first_id))),
                Origin::Node(from, remote_id) => {
                    let remote_span = SpanIds::coordinator(from, remote_id);
                    span.with_link(Some(remote_span))
                        .with_text("stator.coordinator", from.to_string())
                }
            };
            span = match outcome {
                Ok(Some(replicas)) => span.with_number("stator.replicas", replicas),
                Ok(None) => span,
                Err(error) => span.with_error(error),
            };
            self.me.traces.export(span);
        }
        Some(first_id)
    }

    /// Drops the state of requests that must have timed out.
    fn expire(&mut self, now: Instant) {
        let is_expired = |started_at: Instant| now.since(started_at) > MAX_SPAN_AGE;
        self.replica_spans.retain(|_, pending| !is_expired(pending.started_at));
        let origins = &mut self.origins;
        self.coordinator_spans.retain(|_, attempts| {
            let keep = attempts.last().is_some_and(|last| !is_expired(last.started_at));
            if !keep {
                for attempt in attempts {
                    origins.remove(&attempt.request);
                }
            }
            keep
        });
    }

    /// Creates a span that ends now.
    fn span(&self, name: SpanIds, title: &'static str, started_at: Instant) -> Span {
        let clock = &self.me.clock;
        let span = Span::new(name, title, started_at, clock.instant(), clock);
        span.with_text("stator.node", self.me.node.to_string())
    }
}

const fn coordinator_title(kind: OperationKind) -> &'static str {
    match kind {
        OperationKind::Get => "coordinate get",
        OperationKind::Put => "coordinate put",
        OperationKind::Delete => "coordinate delete",
        OperationKind::List => "coordinate list",
    }
}

#[cfg(test)]
mod tests;
