//! `GET /openapi.json`: the description of the HTTP API, as an OpenAPI 3.1 document.
//!
//! The document is checked in, so that normal builds need neither the generator nor the schemas. With the
//! feature `schema`, a test regenerates it from the handlers' types and fails if the file differs.

#[cfg(all(test, feature = "schema"))]
mod generator;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Method};

use crate::http::api_state::SharedApi;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Problem};
use crate::http::query::QueryParams;

pub(super) const DOCUMENT: &str = include_str!("openapi/openapi.json");

/// `GET /openapi.json`.
pub(super) async fn handle(_api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    QueryParams::parse(Target::from_request(&request).query, &[])?;
    let mut response = Response::new(Body::from(DOCUMENT));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    Ok(response)
}
