//! Spans of requests: how long each request took in which part of which node (the paper, 6, looks into
//! where the time of the slowest requests goes).
//!
//! Invariant: no message carries trace data. Every node that works on a request knows its coordinator
//! and the coordinator's id for it. From these two follow the trace's id, the id of the parent span, and
//! whether the request is traced at all (`docs/internals/decisions/0014-spans-across-nodes.md`). A shard's spans
//! are derived from the inputs and outputs of its core, which knows nothing of spans.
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
