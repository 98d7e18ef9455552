//! Liveness and readiness probes for supervisors and load balancers. Neither requires authentication.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::HeaderValue;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use stator_node::{Readiness, ServiceLevel};

use crate::http::api_state::SharedApi;
use crate::http::problem::{HandlerResult, Problem, kind};

/// `GET /livez`: succeeds whenever the node can respond.
pub(super) async fn livez(_api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    Ok(text("alive\n"))
}

/// `GET /readyz`: succeeds once the node can serve a put and a get with default settings. Later peer failures
/// don't affect readiness, but a hung disk does. With `?strict=true`, it also fails while the node lacks a quorum
/// or is being filled.
pub(super) async fn readyz(api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    if let Readiness::NotReady(reason) = api.backend.readiness() {
        return Err(Problem::new(kind::NOT_READY, reason));
    }
    // Other parameters are ignored, since monitors add their own.
    let mut params = request.uri().query().unwrap_or_default().split('&');
    if !params.any(|param| matches!(param, "strict" | "strict=true" | "strict=1")) {
        return Ok(text("ready\n"));
    }
    let reason = match api.backend.service_level() {
        ServiceLevel::Full => return Ok(text("ready\n")),
        ServiceLevel::Filling => {
            "the node serves, but is still receiving its partitions: don't stop another node yet"
        }
        ServiceLevel::NoQuorum => {
            "too few members respond to this node for a put and a get with default settings: ask another node"
        }
    };
    Err(Problem::new(kind::NOT_READY, reason))
}

fn text(text: &'static str) -> Response {
    let mut response = Response::new(Body::from(text));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
