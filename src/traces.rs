//! Exports request spans to an OpenTelemetry collector, if one is configured and the `otlp` feature is
//! enabled.
//!
//! Sampling and span creation happen in the node (`crates/node/src/trace.rs`).

#[cfg(feature = "otlp")]
mod collector;
#[cfg(feature = "otlp")]
mod export;

#[cfg(feature = "otlp")]
pub(crate) use export::Exporter;

#[cfg(not(feature = "otlp"))]
pub(crate) use off::Exporter;

#[cfg(not(feature = "otlp"))]
mod off {
    use std::future::Ready;

    use stator_node::Traces;

    use crate::config::Settings;
    use crate::failure::Failure;

    /// Uninhabited, since this build can't export traces.
    pub(crate) enum Exporter {}

    impl Exporter {
        /// Fails if tracing is configured, rather than silently starting without it.
        pub(crate) fn start(settings: &Settings) -> Result<Option<Self>, Failure> {
            let Some(endpoint) = &settings.otlp_endpoint else { return Ok(None) };
            Err(Failure::usage(format!(
                "can't send traces of {} of all requests to {endpoint}: this binary was built \
                 without support for traces",
                settings.trace_ratio
            ))
            .with_advice(
                "build it with `cargo build --release --features otlp`, or remove the setting \
                 otlp_endpoint",
            ))
        }

        pub(crate) fn traces(&self, _: &Settings) -> Traces {
            match *self {}
        }

        pub(crate) fn finish(self) -> Ready<()> {
            match self {}
        }
    }
}
