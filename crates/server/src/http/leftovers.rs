//! The reports of removed nodes that still have data, for the cluster's status. Members refuse such a node's gossip, so
//! it reports over HTTP, for as long as it runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::response::IntoResponse;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;
use stator_client::LeftoversDocument;

use crate::http::api_state::SharedApi;
use crate::http::body;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;

/// How long a report is shown. Its node repeats it several times within this time.
const LIFETIME: Duration = Duration::from_mins(1);
const MAX_REPORTS: usize = 100;
const MAX_TEXT_BYTES: usize = 4096;

/// The latest report of each removed node, and when it arrived.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Mutex<BTreeMap<String, (LeftoversDocument, Instant)>>);

impl Leftovers {
    pub(super) fn current(&self) -> Vec<LeftoversDocument> {
        let mut reports = self.0.lock();
        reports.retain(|_, (_, received_at)| received_at.elapsed() < LIFETIME);
        reports.values().map(|(report, _)| report.clone()).collect()
    }

    fn insert(&self, report: LeftoversDocument) {
        let mut reports = self.0.lock();
        reports.insert(report.node.clone(), (report, Instant::now()));
        if reports.len() > MAX_REPORTS {
            reports.pop_last();
        }
    }
}

/// `POST /v1/node/leftovers`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    let (parts, mut content) = request.into_parts();
    let document = body::read_json(&api, &parts.headers, &mut content).await?;
    let report: LeftoversDocument = serde_json::from_value(Value::Object(document))
        .map_err(|error| Problem::new(kind::BODY_MALFORMED, error.to_string()))?;
    // The status prints them to terminals.
    let is_printable =
        |text: &String| text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control);
    if ![&report.node, &report.summary].into_iter().all(is_printable) {
        let detail = format!("node and summary must be lines of at most {MAX_TEXT_BYTES} bytes");
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    }
    api.leftovers.insert(report);
    Ok(StatusCode::NO_CONTENT.into_response())
}
