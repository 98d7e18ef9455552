//! Answers updates of typed objects, and reads single members.

use axum::body::Body;
use axum::response::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue};
use stator_core::object::ObjectKey;
use stator_core::types::Document;
use stator_db::{UpdateOutcome, json};

use super::{headers, replicas};
use crate::http::front::Front;
use crate::http::problem::{Answer, Intent, Problem, kind};
use crate::http::query::QueryParams;

/// The answer to an update: the new value, as plain text for `?add=`.
pub(super) fn updated(updated: &UpdateOutcome, is_sum: bool) -> Response {
    let mut response = respond(updated.after.as_ref());
    if is_sum {
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    }
    // Clients tell a node's answers from a proxy's by its headers.
    let answered = updated.ack.as_ref().map(|written| written.replicas).unwrap_or_default();
    response.headers_mut().insert(headers::REPLICAS, replicas(answered, Intent::Write));
    response
}

/// `GET …?member=NAME`: one field of a map, or `true` for a member of a set.
pub(super) async fn member(
    front: &Front,
    key: ObjectKey,
    params: &QueryParams,
    name: &str,
) -> Answer {
    let name =
        json::bytes(name).map_err(|error| Problem::new(kind::QUERY_INVALID, error.to_string()))?;
    let found = front.db(params.db_options()?).member(&key, &name).await;
    let (value, answered) = found.map_err(Problem::of_read)?;
    let mut common = HeaderMap::new();
    common.insert(headers::REPLICAS, replicas(answered, Intent::Read));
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
