//! Spans, the sink that receives them, and request sampling.

mod ids;
mod parent;

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use stator_core::identity::NodeId;
use stator_core::object::ObjectKey;
use stator_core::protocol::message::RequestId;
use stator_core::time::Instant;

/// The root of a request's trace.
pub(crate) use self::ids::SpanIds as Traced;
pub use self::ids::{SpanId, SpanIds, TraceId};
pub use self::parent::TraceParent;
use crate::clock::Clock;

/// A finished span.
#[derive(Clone, Debug, PartialEq)]
pub struct Span {
    pub name: SpanIds,
    pub parent: Option<SpanIds>,
    /// Related spans of other traces.
    pub links: Vec<SpanIds>,
    /// A short name for the operation.
    pub title: &'static str,
    pub kind: SpanKind,
    pub started_at: SystemTime,
    pub ended_at: SystemTime,
    pub attributes: Vec<(&'static str, Attribute)>,
    /// Why the work failed, if it did.
    pub failure: Option<String>,
}

/// The span's OpenTelemetry kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// Handles a request from a client or another node.
    Server,
    /// Work internal to the node.
    Internal,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    Text(Cow<'static, str>),
    Number(i64),
}

/// Receives finished spans. Called on the threads that serve requests, so it must not block.
pub trait SpanSink: Send + Sync {
    fn on_end(&self, span: Span);
}

/// A node's tracing configuration. Disabled by default.
#[derive(Clone, Default)]
pub struct Traces(Option<Arc<Sampling>>);

struct Sampling {
    sink: Box<dyn SpanSink>,
    /// A request is sampled if its trace id's random bits are below this value.
    threshold: u64,
}

impl Traces {
    /// Samples `ratio` (0 to 1) of all requests. All nodes choose the same requests.
    pub fn new(sink: impl SpanSink + 'static, ratio: f64) -> Self {
        let range = (1_u64 << TraceId::RANDOM_BITS) as f64;
        let threshold = (ratio.clamp(0.0, 1.0) * range) as u64;
        Self(Some(Arc::new(Sampling { sink: Box::new(sink), threshold })))
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn is_sampled(&self, coordinator: NodeId, request: RequestId) -> bool {
        let Some(sampling) = &self.0 else { return false };
        TraceId::for_request(coordinator, request).random_bits() < sampling.threshold
    }

    pub(crate) fn export(&self, span: Span) {
        if let Some(sampling) = &self.0 {
            sampling.sink.on_end(span);
        }
    }
}

impl fmt::Debug for Traces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Traces").field(&self.0.as_ref().map(|sampling| sampling.threshold)).finish()
    }
}

impl Span {
    /// Creates an internal span without a parent or attributes.
    pub(crate) fn new(
        name: SpanIds,
        title: &'static str,
        started_at: Instant,
        ended_at: Instant,
        clock: &Clock,
    ) -> Self {
        Self {
            name,
            parent: None,
            links: Vec::new(),
            title,
            kind: SpanKind::Internal,
            started_at: clock.to_system_time(started_at),
            ended_at: clock.to_system_time(ended_at),
            attributes: Vec::new(),
            failure: None,
        }
    }

    pub(crate) fn with_parent(mut self, parent: SpanIds) -> Self {
        self.parent = Some(parent);
        self
    }

    pub(crate) fn with_server_kind(mut self) -> Self {
        self.kind = SpanKind::Server;
        self
    }

    pub(crate) fn with_link(mut self, link: Option<SpanIds>) -> Self {
        self.links.extend(link);
        self
    }

    pub(crate) fn with_text(self, name: &'static str, text: impl Into<Cow<'static, str>>) -> Self {
        self.with_attribute(name, Attribute::Text(text.into()))
    }

    pub(crate) fn with_number(self, name: &'static str, number: impl Into<i64>) -> Self {
        self.with_attribute(name, Attribute::Number(number.into()))
    }

    pub(crate) fn with_key(self, key: &ObjectKey) -> Self {
        self.with_text("stator.bucket", key.bucket().to_string())
            .with_text("stator.key", key.for_logs())
    }

    pub(crate) fn with_error(mut self, reason: impl fmt::Display) -> Self {
        self.failure = Some(reason.to_string());
        self
    }

    fn with_attribute(mut self, name: &'static str, value: Attribute) -> Self {
        self.attributes.push((name, value));
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct NullSink;

    impl SpanSink for NullSink {
        fn on_end(&self, _: Span) {}
    }

    fn count_sampled(ratio: f64) -> usize {
        let traces = Traces::new(NullSink, ratio);
        let node = NodeId::new(0xfeed);
        (0..10_000).filter(|&number| traces.is_sampled(node, RequestId::new(0, number))).count()
    }

    #[test]
    fn sampling_matches_ratio_and_is_nested() {
        assert_eq!(
            (count_sampled(0.0), count_sampled(1.0), count_sampled(7.0)),
            (0, 10_000, 10_000)
        );
        let sampled = count_sampled(0.1);
        assert!((800..1_200).contains(&sampled), "{sampled}");
        let (low_ratio, high_ratio) = (Traces::new(NullSink, 0.1), Traces::new(NullSink, 0.5));
        for number in 0..1_000 {
            let (node, request) = (NodeId::new(7), RequestId::new(1, number));
            assert!(!low_ratio.is_sampled(node, request) || high_ratio.is_sampled(node, request));
        }
        assert!(!Traces::default().is_sampled(NodeId::new(7), RequestId::new(1, 1)));
    }
}
