//! The span of a whole request, as its API saw it.

use stator_core::object::ObjectKey;

use crate::me::Me;
use crate::request_tag::RequestTag;
use crate::slow::Finished;
use crate::span::{Span, SpanName, Traces};
use crate::stats::RequestOutcome;

impl Traces {
    /// Emits the spans of a client's request that was answered. If the request is traced, its span is
    /// the root of the trace. If the client records a trace of its own, that trace gets a span too,
    /// below the client's span. The two traces link to each other.
    pub(crate) fn finished(&self, me: &Me, request: &Finished, key: Option<&ObjectKey>) {
        if !self.are_on() {
            return;
        }
        let tag = RequestTag::current();
        let client = tag.and_then(|tag| tag.parent());
        let root = request.stages.and_then(|stages| stages.trace);
        if let Some(root) = root {
            let span = whole(root, me, request, key, tag.as_ref());
            self.ended(span.linked(client.map(|client| client.name)));
        }
        if let Some(client) = client.filter(|client| client.sampled) {
            let name = client.name.beside();
            let span = whole(name, me, request, key, tag.as_ref());
            self.ended(span.below(client.name).linked(root));
        }
    }
}

fn whole(
    name: SpanName,
    me: &Me,
    request: &Finished,
    key: Option<&ObjectKey>,
    tag: Option<&RequestTag>,
) -> Span {
    let title = request.asked.name();
    let mut span = Span::of(name, title, (request.began, request.ended), &me.clock)
        .served()
        .text("stator.node", me.node.to_string())
        .text("stator.door", request.api.name())
        .text("stator.outcome", request.outcome.name());
    if let Some(tag) = tag {
        span = span.text("stator.request_id", tag.as_str().to_owned());
    }
    if let Some(key) = key {
        span = span.key(key);
        if let Some(ring) = me.view.load().ring.as_deref() {
            span = span.number("stator.partition", ring.partition_of(key.token()).get());
        }
    }
    match request.outcome {
        RequestOutcome::Refused | RequestOutcome::Indeterminate => {
            span.failed(request.outcome.name())
        }
        RequestOutcome::Done
        | RequestOutcome::NotFound
        | RequestOutcome::Conflict
        | RequestOutcome::Invalid => span,
    }
}
