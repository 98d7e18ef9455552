//! Trace and span ids. They are derived from the coordinator and request id, which every participating node
//! already knows.

use std::fmt;

use stator_core::identity::NodeId;
use stator_core::protocol::message::RequestId;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

/// The hash seed for a request's root span id.
const ROOT_SEED: u64 = 1;
/// The hash seed for a request's coordinator span id.
const COORDINATOR_SEED: u64 = 2;

/// The id of one request's trace. Never zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId(u128);

/// The id of a span within a trace. Never zero.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SpanId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SpanIds {
    pub trace: TraceId,
    pub span: SpanId,
}

impl TraceId {
    /// Creates a trace id. Returns `None` for zero, which is not a valid id.
    pub const fn new(bits: u128) -> Option<Self> {
        if bits == 0 { None } else { Some(Self(bits)) }
    }

    pub const fn get(self) -> u128 {
        self.0
    }

    pub(crate) fn for_request(coordinator: NodeId, request: RequestId) -> Self {
        Self(xxh3_128(&request_key(coordinator, request)).max(1))
    }

    /// The 56 bits that W3C Trace Context defines as random. They determine whether a request is sampled.
    pub(crate) const fn random_bits(self) -> u64 {
        self.0 as u64 & ((1 << Self::RANDOM_BITS) - 1)
    }

    pub(crate) const RANDOM_BITS: u32 = 56;
}

impl SpanId {
    /// Creates a span id. Returns `None` for zero, which is not a valid id.
    pub const fn new(bits: u64) -> Option<Self> {
        if bits == 0 { None } else { Some(Self(bits)) }
    }

    pub const fn get(self) -> u64 {
        self.0
    }

    /// A random id, for a span that no other node refers to.
    pub(crate) fn random() -> Self {
        Self(rand::random::<u64>().max(1))
    }
}

impl SpanIds {
    /// The span that covers the whole request, as seen by the client API.
    pub(crate) fn root(coordinator: NodeId, request: RequestId) -> Self {
        Self::seeded(ROOT_SEED, coordinator, request)
    }

    /// The span of the coordinator's work, the parent of the replicas' spans.
    pub(crate) fn coordinator(coordinator: NodeId, request: RequestId) -> Self {
        Self::seeded(COORDINATOR_SEED, coordinator, request)
    }

    /// Generates the name of a new span in the same trace.
    pub(crate) fn new_span(self) -> Self {
        Self { span: SpanId::random(), ..self }
    }

    fn seeded(seed: u64, coordinator: NodeId, request: RequestId) -> Self {
        let span = SpanId(xxh3_64_with_seed(&request_key(coordinator, request), seed).max(1));
        Self { trace: TraceId::for_request(coordinator, request), span }
    }
}

/// A cluster-wide unique key for a request, made of the coordinator id and the request id.
fn request_key(coordinator: NodeId, request: RequestId) -> [u8; 16] {
    let bits = u128::from(coordinator.get()) << 64 | u128::from(request.to_bits());
    bits.to_be_bytes()
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TraceId({:032x})", self.0)
    }
}

impl fmt::Debug for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SpanId({:016x})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes running different builds must derive the same ids.
    #[test]
    fn derived_ids_are_stable() {
        let (node, request) = (NodeId::new(0x0123_4567_89ab_cdef), RequestId::new(3, 77));
        let root = SpanIds::root(node, request);
        let coordinator = SpanIds::coordinator(node, request);
        assert_eq!(root.trace, coordinator.trace);
        assert_ne!(root.span, coordinator.span);
        assert_eq!(format!("{:?}", root.trace), "TraceId(ad9a42bf22f89873013c0de5ae8c3d52)");
        assert_eq!(format!("{:?}", coordinator.span), "SpanId(b7e47a6a82f0b42f)");
    }

    #[test]
    fn trace_id_depends_on_request_and_coordinator() {
        let (node1, node2) = (NodeId::new(1), NodeId::new(2));
        let trace = |node, number| TraceId::for_request(node, RequestId::new(0, number));
        assert_ne!(trace(node1, 1), trace(node1, 2));
        assert_ne!(trace(node1, 1), trace(node2, 1));
    }
}
