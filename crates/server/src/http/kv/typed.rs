//! Responses to updates of typed objects, and reads of single members.

use axum::body::Body;
use axum::response::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use stator_core::object::ObjectKey;
use stator_core::types::Document;
use stator_db::{Db, UpdateOutcome, json};

use super::{headers, replicas_header};
use crate::http::problem::{HandlerResult, Intent, Problem, kind};

/// Builds the response to an update, which contains the new value. For `?add=`, it is sent as plain text.
pub(super) fn updated(updated: &UpdateOutcome, returns_sum: bool) -> Response {
    let mut response = respond(updated.after.as_ref());
    if returns_sum {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    }
    // Always set: clients use this header to distinguish a node's response from a proxy's.
    let acks = updated.ack.as_ref().map(|put| put.replicas).unwrap_or_default();
    response.headers_mut().insert(headers::REPLICAS, replicas_header(acks, Intent::Write));
    response
}

/// `GET …?member=NAME`: one field of a map, or `true` for a member of a set.
pub(super) async fn member(db: &Db<'_>, key: &ObjectKey, name: &str) -> HandlerResult {
    let name =
        json::bytes(name).map_err(|error| Problem::new(kind::QUERY_INVALID, error.to_string()))?;
    let result = db.member(key, &name).await;
    let (value, counts) = result.map_err(Problem::from_read)?;
    let mut common = HeaderMap::new();
    common.insert(headers::REPLICAS, replicas_header(counts, Intent::Read));
    common.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    if value.is_none() {
        return Err(
            Problem::new(kind::NOT_FOUND, "the object has no such member").extend_headers(&common)
        );
    }
    let mut response = respond(value.as_ref());
    response.headers_mut().extend(common);
    Ok(response)
}

fn respond(value: Option<&Document>) -> Response {
    let mut response = Response::new(Body::from(value.map_or("null".to_owned(), json::write)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(json::MEDIA_TYPE));
    response
}
