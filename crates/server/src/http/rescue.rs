//! The routes of `stator cluster rescue`, which merges the rows that exist only on a removed node.

use axum::extract::Request;
use axum::response::IntoResponse;
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::Value;
use stator_client::{LeftoversDocument, RescueRequest};
use stator_core::access::Permission;
use stator_core::protocol::query::Query;
use stator_core::time::Deadline;
use stator_db::MAX_REQUEST_BYTES;
use stator_status::rescue;

use crate::http::api_state::SharedApi;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{DbOptions, QueryParams};
use crate::http::{body, json};

/// Memory reserved per request byte: entries expand when decoded, and both the merge and the write make
/// copies.
const MEMORY_PER_BYTE: usize = 16;
/// A large row consists of values, which don't expand. The other half is for the cluster's row.
const MAX_RESERVED_BYTES: usize = MAX_REQUEST_BYTES / 2;
/// The largest row in base64, with room for its name.
const MAX_BODY_BYTES: usize = RescueRequest::MAX_ROW_BYTES / 3 * 4 + (1 << 20);
const MAX_REPORT_BYTES: usize = 4096;

/// `POST /v1/cluster/rescue`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    let (parts, mut content) = request.into_parts();
    let body::BufferedBody { bytes, reservation: _reservation } =
        body::read_up_to(&api, &parts.headers, &mut content, MAX_BODY_BYTES).await?;
    let memory = (MEMORY_PER_BYTE * bytes.len()).min(MAX_RESERVED_BYTES);
    api.budget().reserve(memory).await.map_err(Problem::from_write)?;
    let row = parse(bytes).map_err(|cause| {
        let detail = format!("the body is not a row from `stator cluster rescue`: {cause}");
        Problem::new(kind::BODY_MALFORMED, detail)
    })?;
    let view = api.backend.view();
    // A merge alone would need only `read`. A probe or a dropped row needs nothing, since it isn't merged.
    if !row.is_probe() && !view.lifecycles.is_dropped(&row.key) {
        api.authorize(&[Permission::Read, Permission::Write], &row.key)?;
    }
    let db = api.db(DbOptions { timeout: Some(Deadline::MAX_TIMEOUT), ..DbOptions::default() });
    let response = row.execute(&db, &view).await.map_err(Problem::from_write)?;
    let response =
        response.map_err(|conflict| Problem::new(kind::RESCUE_CONFLICT, conflict.to_string()))?;
    Ok(json::response(StatusCode::OK, &response))
}

/// `POST /v1/backup/restore`.
pub(super) async fn record_restore(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    api.backend.record_bulk_change().await.map_err(|error| Problem::from_admin(&error))?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `POST /v1/node/leftovers`.
pub(super) async fn report_leftovers(api: SharedApi, request: Request) -> HandlerResult {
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
        |text: &String| text.len() <= MAX_REPORT_BYTES && !text.contains(char::is_control);
    if ![&report.node, &report.summary].into_iter().all(is_printable) {
        let detail = format!("node and summary must be lines of at most {MAX_REPORT_BYTES} bytes");
        return Err(Problem::new(kind::BODY_MALFORMED, detail));
    }
    api.leftovers.insert(report);
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// `POST /v1/node/pause-collection`.
pub(super) async fn pause_collection(api: SharedApi, request: Request) -> HandlerResult {
    if request.method() != Method::POST {
        return Err(Problem::method_not_allowed(request.method(), "POST"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    if !api.backend.query(Query::PauseCollection).await.is_complete() {
        return Err(Problem::new(
            kind::OVERLOADED,
            "the node is not ready, or is busy: try again shortly",
        ));
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn parse(body: Bytes) -> Result<rescue::Request, Box<dyn std::error::Error>> {
    let request: RescueRequest = serde_json::from_slice(&body)?;
    drop(body);
    rescue::Request::parse(&request)
}
