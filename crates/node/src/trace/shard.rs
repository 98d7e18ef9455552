//! Spans of one shard's work, derived from the inputs and outputs of its core: as a coordinator, as a
//! replica for another node, and while a batch is on its way to the disk.
//!
//! Invariant: nothing is stored for requests that are not traced. What is stored for others is dropped
//! when they are answered, or once nobody can be waiting for them.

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
use crate::span::{Span, SpanName};
use crate::stats::OperationKind;

/// Nobody waits longer than this for anything.
const LONGEST: Duration = Deadline::MAX_TIMEOUT.saturating_mul(2);

pub(crate) struct ShardTracer {
    me: Arc<Me>,
    step: Step,
    /// The batch emitted in this step. A put is minted before its request gets an id and a deadline.
    unnamed: Option<Ticket>,
    /// A request has several ids in turn if it is a delete that reads first, or is retried.
    coordinated: HashMap<Origin, Vec<Coordinated>>,
    origins: HashMap<RequestId, Origin>,
    served: HashMap<(NodeId, RequestId), Served>,
    /// By ticket, ascending.
    syncs: VecDeque<(Ticket, Sync)>,
}

/// What the core's current step is about.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Nothing that belongs to a span.
    Other,
    /// A request that this shard will coordinate.
    Begins(Origin, &'static str),
    /// A traced request that this shard coordinates.
    Concerns(Origin),
    /// Another node's traced request.
    Serves(SpanName),
}

/// On whose behalf this shard coordinates a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Origin {
    Client(ClientRequestId),
    /// A put that another node forwarded.
    Node(NodeId, RequestId),
}

struct Coordinated {
    request: RequestId,
    title: &'static str,
    began: Instant,
    /// Set once the request continues under another id.
    ended: Option<Instant>,
}

struct Served {
    title: &'static str,
    name: SpanName,
    began: Instant,
    key: Option<ObjectKey>,
    owner: Option<NodeId>,
}

struct Sync {
    parent: SpanName,
    began: Instant,
}

impl ShardTracer {
    pub(crate) fn new(me: &Arc<Me>) -> Self {
        Self {
            me: Arc::clone(me),
            step: Step::Other,
            unnamed: None,
            coordinated: HashMap::new(),
            origins: HashMap::new(),
            served: HashMap::new(),
            syncs: VecDeque::new(),
        }
    }

    /// Notes the core's next input.
    pub(crate) fn takes(&mut self, input: &Input) {
        if !self.me.traces.are_on() {
            return;
        }
        self.unnamed = None;
        self.step = match input {
            Input::Client(request) => {
                let title = coordinating(OperationKind::of(&request.operation));
                Step::Begins(Origin::Client(request.id), title)
            }
            Input::Peer { from, message } => self.takes_message(*from, message),
            Input::Synced(ticket, _) => {
                self.synced(*ticket);
                Step::Other
            }
            Input::Timer(Timer::Deadline(request) | Timer::Retry(request)) => {
                self.concerned(*request)
            }
            Input::Timer(Timer::Tick) => {
                self.forget(self.me.clock.instant());
                Step::Other
            }
            _ => Step::Other,
        };
    }

    fn takes_message(&mut self, from: NodeId, message: &ShardMessage) -> Step {
        let (request, title, key, owner) = match message {
            ShardMessage::Replicate { request, key, purpose: Purpose::Write, .. } => {
                (*request, "replicate", Some(key), None)
            }
            ShardMessage::Replicate { request, key, purpose: Purpose::Hint { owner }, .. } => {
                (*request, "replicate as a hint", Some(key), Some(*owner))
            }
            ShardMessage::Read { request, key, .. } => (*request, "read", Some(key), None),
            ShardMessage::List { request, .. } => (*request, "list keys", None, None),
            ShardMessage::ForwardPut { request, body: asked, .. } => {
                self.serves(from, *request, "forwarded put", (Some(&asked.key), None));
                // The coordination here has its own id and trace.
                return Step::Begins(
                    Origin::Node(from, *request),
                    coordinating(OperationKind::Put),
                );
            }
            ShardMessage::Replicated { request, .. }
            | ShardMessage::ReadResponse { request, .. }
            | ShardMessage::PutResponse { request, .. }
            | ShardMessage::ListResponse { request, .. } => return self.concerned(*request),
            // Background work, which no client waits for.
            _ => return Step::Other,
        };
        self.serves(from, request, title, (key, owner)).map_or(Step::Other, Step::Serves)
    }

    /// Starts to serve another node's request; returns its span if it is traced.
    fn serves(
        &mut self,
        from: NodeId,
        request: RequestId,
        title: &'static str,
        (key, owner): (Option<&ObjectKey>, Option<NodeId>),
    ) -> Option<SpanName> {
        if !self.me.traces.traces(from, request) {
            return None;
        }
        let name = SpanName::coordinator(from, request).beside();
        let began = self.me.clock.instant();
        let served = Served { title, name, began, key: key.cloned(), owner };
        // A request that is repeated, or sent for a second owner, ends with the first answer.
        Some(self.served.entry((from, request)).or_insert(served).name)
    }

    fn concerned(&self, request: RequestId) -> Step {
        self.origins.get(&request).map_or(Step::Other, |&origin| Step::Concerns(origin))
    }

    /// Notes that the core sets a timer. Each coordinated request has one for its deadline or its hedge. It is set in
    /// the step that gives the request its id, and again if a put that was to be forwarded is minted
    /// here instead.
    pub(crate) fn sets(&mut self, timer: Timer) {
        let (Timer::Deadline(request) | Timer::Hedge(request)) = timer else { return };
        let (origin, title) = match self.step {
            Step::Begins(origin, title) => (origin, Some(title)),
            Step::Concerns(origin) => (origin, None),
            Step::Other | Step::Serves(_) => return,
        };
        if !self.me.traces.traces(self.me.node, request) {
            return;
        }
        if !self.origins.contains_key(&request) {
            self.begins(origin, title, request);
        }
        if let Some(ticket) = self.unnamed.take() {
            self.awaits_sync(ticket, SpanName::coordinator(self.me.node, request));
        }
    }

    /// Records a traced request's first id, or a further one.
    fn begins(&mut self, origin: Origin, title: Option<&'static str>, request: RequestId) {
        let began = self.me.clock.instant();
        let names = self.coordinated.entry(origin).or_default();
        let title = title.or_else(|| Some(names.last()?.title)).unwrap_or("coordinate");
        if let Some(before) = names.last_mut() {
            before.ended.get_or_insert(began);
        }
        names.push(Coordinated { request, title, began, ended: None });
        self.origins.insert(request, origin);
    }

    /// Notes that the core writes a batch.
    pub(crate) fn writes(&mut self, ticket: Ticket) {
        match self.step {
            Step::Begins(..) | Step::Concerns(_) => self.unnamed = Some(ticket),
            Step::Serves(name) => self.awaits_sync(ticket, name),
            Step::Other => {}
        }
    }

    fn awaits_sync(&mut self, ticket: Ticket, parent: SpanName) {
        let began = self.me.clock.instant();
        self.syncs.push_back((ticket, Sync { parent, began }));
    }

    /// Ends the spans of writes up to this ticket, which are on disk.
    fn synced(&mut self, ticket: Ticket) {
        while let Some((_, sync)) = self.syncs.pop_front_if(|(oldest, _)| *oldest <= ticket) {
            let name = sync.parent.beside();
            let span = self.span(name, "sync", sync.began).below(sync.parent);
            self.me.traces.ended(span);
        }
    }

    /// Notes that the core sends a message. An answer ends the span of the request that it answers.
    pub(crate) fn sends(&mut self, to: NodeId, message: &ShardMessage) {
        if self.served.is_empty() && self.coordinated.is_empty() {
            return;
        }
        match message {
            ShardMessage::Replicated { stage: Ok(AckStage::Received), .. } => {}
            ShardMessage::Replicated { request, stage, .. } => {
                let refusal = stage.err().map(|refusal| format!("{refusal:?}"));
                self.has_served(to, *request, refusal);
            }
            ShardMessage::ReadResponse { request, response: answer, .. } => {
                let can_tell = matches!(answer, ReadResponse::State(_) | ReadResponse::Digest(_));
                let refusal = (!can_tell).then(|| "it can't tell what it has".to_owned());
                self.has_served(to, *request, refusal);
            }
            ShardMessage::ListResponse { request, page } => {
                let refusal = page.is_none().then(|| "it can't tell what it has".to_owned());
                self.has_served(to, *request, refusal);
            }
            ShardMessage::PutResponse { request, result } => {
                let acked = result.as_ref().map(|reply| Some(reply.replicas.total()));
                self.has_coordinated(Origin::Node(to, *request), acked);
                let refusal = result.as_ref().err().map(ToString::to_string);
                self.has_served(to, *request, refusal);
            }
            _ => {}
        }
    }

    fn has_served(&mut self, from: NodeId, request: RequestId, refusal: Option<String>) {
        let Some(served) = self.served.remove(&(from, request)) else { return };
        let mut span = self
            .span(served.name, served.title, served.began)
            .below(SpanName::coordinator(from, request))
            .served()
            .text("stator.coordinator", from.to_string());
        if let Some(key) = &served.key {
            span = span.key(key);
        }
        if let Some(owner) = served.owner {
            span = span.text("stator.hint_for", owner.to_string());
        }
        if let Some(refusal) = refusal {
            span = span.failed(refusal);
        }
        self.me.traces.ended(span);
    }

    /// Notes that the core replies to a client. Returns the root of the request's trace, if it is
    /// traced.
    pub(crate) fn replies(
        &mut self,
        client: ClientRequestId,
        reply: &ClientResult,
    ) -> Option<SpanName> {
        if self.coordinated.is_empty() {
            return None;
        }
        let acked = reply.as_ref().map(|done| match done {
            Response::Get(got) => Some(got.replicas.total()),
            Response::Put(put) => Some(put.replicas.total()),
            Response::Strong(done) => Some(done.replicas.total()),
            Response::List(_) | Response::Keys(_) | Response::Changes(_) => None,
        });
        let first = self.has_coordinated(Origin::Client(client), acked)?;
        Some(SpanName::root(self.me.node, first))
    }

    /// Ends the spans of a request that was coordinated here, with the number of replicas that answered
    /// if it succeeded. Returns the request's first id.
    fn has_coordinated(
        &mut self,
        origin: Origin,
        answered: Result<Option<u8>, &RequestError>,
    ) -> Option<RequestId> {
        let names = self.coordinated.remove(&origin)?;
        let first = names.first()?.request;
        let me = self.me.node;
        for one in &names {
            self.origins.remove(&one.request);
            let name = SpanName::coordinator(me, one.request);
            let mut span = self.span(name, one.title, one.began);
            if let Some(ended) = one.ended {
                span.ended = self.me.clock.wall_of(ended);
            }
            span = match origin {
                // Only the first id's span has a root. Those of later ids link to the first.
                Origin::Client(_) if one.request == first => span.below(SpanName::root(me, first)),
                Origin::Client(_) => span.linked(Some(SpanName::coordinator(me, first))),
                Origin::Node(from, theirs) => {
                    let there = SpanName::coordinator(from, theirs);
                    span.linked(Some(there)).text("stator.coordinator", from.to_string())
                }
            };
            span = match answered {
                Ok(Some(replicas)) => span.number("stator.replicas", replicas),
                Ok(None) => span,
                Err(error) => span.failed(error),
            };
            self.me.traces.ended(span);
        }
        Some(first)
    }

    /// Drops everything that nobody can be waiting for any more.
    fn forget(&mut self, now: Instant) {
        let old = |began: Instant| now.since(began) > LONGEST;
        self.served.retain(|_, served| !old(served.began));
        let origins = &mut self.origins;
        self.coordinated.retain(|_, names| {
            let keep = names.last().is_some_and(|last| !old(last.began));
            if !keep {
                for one in names {
                    origins.remove(&one.request);
                }
            }
            keep
        });
    }

    /// A span that ends now.
    fn span(&self, name: SpanName, title: &'static str, began: Instant) -> Span {
        let clock = &self.me.clock;
        let span = Span::of(name, title, (began, clock.instant()), clock);
        span.text("stator.node", self.me.node.to_string())
    }
}

const fn coordinating(asked: OperationKind) -> &'static str {
    match asked {
        OperationKind::Get => "coordinate get",
        OperationKind::Put => "coordinate put",
        OperationKind::Delete => "coordinate delete",
        OperationKind::List => "coordinate list",
    }
}

#[cfg(test)]
mod tests;
