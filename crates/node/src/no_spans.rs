//! Zero-sized stubs that replace [`crate::span`] in builds without the `otlp` feature.

/// A stub for the tracing configuration.
#[derive(Clone, Debug, Default)]
pub struct Traces(());

/// A stub for the root span of a request's trace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Traced;
