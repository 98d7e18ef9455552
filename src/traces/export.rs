//! Converts the node's spans for the OpenTelemetry SDK, which batches and sends them on its own thread.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::trace::{
    Link, SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState,
};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{
    BatchSpanProcessor, SpanData, SpanEvents, SpanLinks, SpanProcessor,
};
use stator_node::{Attribute, Span, SpanIds, SpanSink, Traces};
use tokio::runtime::Handle;

use super::collector::Collector;
use crate::config::Settings;
use crate::failure::Failure;

/// How long sending the last spans may take when the node stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// The standard variable that overrides the service name shared by all nodes.
const SERVICE_NAME: &str = "OTEL_SERVICE_NAME";

pub(crate) struct Exporter {
    queue: Arc<BatchSpanProcessor>,
}

impl Exporter {
    /// Starts an exporter if a collector is configured. Must be called within a runtime, which sends the
    /// spans.
    pub(crate) fn start(settings: &Settings) -> Result<Option<Self>, Failure> {
        let Some(endpoint) = &settings.otlp_endpoint else { return Ok(None) };
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(Collector::new(Handle::current()))
            .with_endpoint(endpoint)
            .build()
            .map_err(|error| {
                Failure::usage(format!("can't send traces to {endpoint}: {error}"))
                    .with_advice("check --otlp-endpoint and the OTEL_EXPORTER_OTLP_* variables")
            })?;
        let mut queue = BatchSpanProcessor::builder(exporter).build();
        queue.set_resource(&resource(settings));
        tracing::info!(endpoint, ratio = settings.trace_ratio, "requests are traced");
        Ok(Some(Self { queue: Arc::new(queue) }))
    }

    /// Creates the node's tracing configuration, which sends spans to this exporter.
    pub(crate) fn traces(&self, settings: &Settings) -> Traces {
        Traces::new(Sink { queue: Arc::clone(&self.queue), scope: scope() }, settings.trace_ratio)
    }

    pub(crate) async fn finish(self) {
        let shutdown = move || self.queue.shutdown_with_timeout(SHUTDOWN_TIMEOUT);
        match tokio::task::spawn_blocking(shutdown).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the last spans were not sent"),
            Err(error) => tracing::warn!(%error, "the last spans were not sent"),
        }
    }
}

fn scope() -> InstrumentationScope {
    InstrumentationScope::builder("stator").with_version(env!("CARGO_PKG_VERSION")).build()
}

/// Builds the resource attributes that identify this node and are shared by all its spans.
fn resource(settings: &Settings) -> Resource {
    let name = if settings.name.is_empty() {
        settings.advertised_peer_address()
    } else {
        settings.name.clone()
    };
    let builder = Resource::builder().with_attributes([
        KeyValue::new("service.instance.id", name),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ]);
    match std::env::var_os(SERVICE_NAME) {
        Some(_) => builder.build(),
        None => builder.with_service_name("stator").build(),
    }
}

/// Puts spans into the SDK's queue, which drops spans when it is full and never waits.
struct Sink {
    queue: Arc<BatchSpanProcessor>,
    scope: InstrumentationScope,
}

impl SpanSink for Sink {
    fn on_end(&self, span: Span) {
        self.queue.on_end(to_span_data(span, self.scope.clone()));
    }
}

fn to_span_data(span: Span, instrumentation_scope: InstrumentationScope) -> SpanData {
    let mut links = SpanLinks::default();
    links
        .links
        .extend(span.links.into_iter().map(|target| Link::with_context(context(target, true))));
    let attributes = span.attributes.into_iter().map(|(name, value)| match value {
        Attribute::Text(text) => KeyValue::new(name, text),
        Attribute::Number(number) => KeyValue::new(name, number),
    });
    let span_kind = match span.kind {
        stator_node::SpanKind::Server => SpanKind::Server,
        stator_node::SpanKind::Internal => SpanKind::Internal,
    };
    SpanData {
        span_context: context(span.name, false),
        parent_span_id: span
            .parent
            .map_or(SpanId::INVALID, |parent| SpanId::from(parent.span.get())),
        // A server span's parent belongs to the calling client or node.
        parent_span_is_remote: span.parent.is_some() && span_kind == SpanKind::Server,
        span_kind,
        name: span.title.into(),
        start_time: span.started_at,
        end_time: span.ended_at,
        attributes: attributes.collect(),
        dropped_attributes_count: 0,
        events: SpanEvents::default(),
        links,
        status: span.failure.map_or(Status::Unset, Status::error),
        instrumentation_scope,
    }
}

fn context(name: SpanIds, is_remote: bool) -> SpanContext {
    let (trace, span) = (TraceId::from(name.trace.get()), SpanId::from(name.span.get()));
    SpanContext::new(trace, span, TraceFlags::SAMPLED, is_remote, TraceState::NONE)
}
