//! Distributed tracing: spans that show where each request spent its time, on each node (compare the tail
//! latency analysis in the paper, 6).
//!
//! Invariant: no message carries trace data. Every node that works on a request knows its coordinator and
//! request id, which determine the trace id, the parent span id, and the sampling decision
//! (`docs/internals/decisions/0014-spans-across-nodes.md`). A shard's spans are derived from the inputs and
//! effects of its core, which is unaware of tracing.
//!
//! Without the feature `otlp`, everything here is empty and compiles to nothing.

#[cfg(feature = "otlp")]
mod api;
#[cfg(not(feature = "otlp"))]
mod off;
#[cfg(feature = "otlp")]
mod shard;

#[cfg(not(feature = "otlp"))]
pub(crate) use self::off::ShardTracer;
#[cfg(feature = "otlp")]
pub(crate) use self::shard::ShardTracer;
