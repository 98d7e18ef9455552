//! `GET /metrics`: the node's metrics for Prometheus.
//!
//! Nothing is counted here. A scrape only reads counters that the node maintains anyway, so metrics add no
//! cost to requests. Label cardinality is bounded: values are fixed words, members, shards or a limited set
//! of buckets, never keys or clients. docs/reference/metrics.md lists every metric, and a test checks it against the
//! output.
//!
//! ```text
//! snapshot   the data for one scrape
//! page       the three kinds of metrics, written by prometheus-client
//! requests, replicas, staleness, cluster, store, process   the metrics themselves
//! ```

mod cluster;
mod page;
mod process;
mod replicas;
mod requests;
mod snapshot;
mod staleness;
mod store;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE, VARY};
use http::{HeaderMap, HeaderValue, Method};
use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

use self::snapshot::MetricsSnapshot;
use crate::http::api_state::SharedApi;
use crate::http::problem::{HandlerResult, Intent, Problem};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    /// The format that every version of Prometheus reads.
    Prometheus,
    /// The standardised successor to the Prometheus format, used if the client requests it.
    OpenMetrics,
}

impl Format {
    fn negotiate(headers: &HeaderMap) -> Self {
        let accepts = |value: &HeaderValue| {
            value.to_str().is_ok_and(|text| text.contains("application/openmetrics-text"))
        };
        if headers.get_all(ACCEPT).iter().any(accepts) {
            Self::OpenMetrics
        } else {
            Self::Prometheus
        }
    }

    const fn content_type(self) -> &'static str {
        match self {
            Self::Prometheus => "text/plain; version=0.0.4; charset=utf-8",
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    fn write(self, snapshot: MetricsSnapshot) -> Result<String, std::fmt::Error> {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(snapshot));
        let mut page = String::new();
        match self {
            Self::Prometheus => prometheus_text::encode(&mut page, &registry)?,
            Self::OpenMetrics => text::encode(&mut page, &registry)?,
        }
        Ok(page)
    }
}

/// `GET /metrics`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let format = Format::negotiate(request.headers());
    let snapshot = MetricsSnapshot::take(&api).await;
    let page = format.write(snapshot).map_err(|_| Problem::unexpected_response(Intent::Read))?;
    let mut response = Response::new(Body::from(page));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(format.content_type()));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(VARY, HeaderValue::from_static("Accept"));
    Ok(response)
}
