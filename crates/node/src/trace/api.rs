//! The root span of a request, measured at its API.

use stator_core::object::ObjectKey;

use crate::me::Me;
use crate::request_tag::RequestTag;
use crate::slow::FinishedRequest;
use crate::span::{Span, SpanIds, Traces};
use crate::stats::RequestOutcome;

impl Traces {
    /// Emits the spans of a completed client request. If the request is sampled, its span is the root of a
    /// new trace. If the client is recording its own trace, a child of the client's span is emitted too. The
    /// two traces link to each other.
    pub(crate) fn record_request(
        &self,
        me: &Me,
        request: &FinishedRequest,
        key: Option<&ObjectKey>,
    ) {
        if !self.is_enabled() {
            return;
        }
        let tag = RequestTag::current();
        let client = tag.and_then(|tag| tag.parent());
        let root = request.stages.and_then(|stages| stages.trace);
        if let Some(root) = root {
            let span = request_span(root, me, request, key, tag.as_ref());
            self.export(span.with_link(client.map(|client| client.name)));
        }
        if let Some(client) = client.filter(|client| client.sampled) {
            let name = client.name.new_span();
            let span = request_span(name, me, request, key, tag.as_ref());
            self.export(span.with_parent(client.name).with_link(root));
        }
    }
}

fn request_span(
    name: SpanIds,
    me: &Me,
    request: &FinishedRequest,
    key: Option<&ObjectKey>,
    tag: Option<&RequestTag>,
) -> Span {
    let title = request.kind.name();
    let mut span = Span::new(name, title, request.started_at, request.finished_at, &me.clock)
        .with_server_kind()
        .with_text("stator.node", me.node.to_string())
        .with_text("stator.door", request.api.name())
        .with_text("stator.outcome", request.outcome.name());
    if let Some(tag) = tag {
        span = span.with_text("stator.request_id", tag.as_str().to_owned());
    }
    if let Some(key) = key {
        span = span.with_key(key);
        if let Some(ring) = me.view.load().ring.as_deref() {
            span = span.with_number("stator.partition", ring.partition_of(key.token()).get());
        }
    }
    match request.outcome {
        RequestOutcome::Refused | RequestOutcome::Indeterminate => {
            span.with_error(request.outcome.name())
        }
        RequestOutcome::Done
        | RequestOutcome::NotFound
        | RequestOutcome::Conflict
        | RequestOutcome::Invalid => span,
    }
}
