//! Liveness and readiness probes for supervisors and load balancers. Neither requires authentication.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::HeaderValue;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use stator_node::Readiness;

use crate::http::api_state::SharedApi;
use crate::http::problem::{HandlerResult, Problem, kind};

/// `GET /livez`: succeeds whenever the node can respond.
pub(super) async fn livez(_api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    Ok(text("alive\n"))
}

/// `GET /readyz`: succeeds once the node can serve a put and a get with default settings. Later peer failures
/// don't affect readiness, but a hung disk does.
pub(super) async fn readyz(api: SharedApi, request: Request) -> HandlerResult {
    Problem::require_read(request.method())?;
    match api.backend.readiness() {
        Readiness::Ready => Ok(text("ready\n")),
        Readiness::NotReady(reason) => Err(Problem::new(kind::NOT_READY, reason)),
    }
}

fn text(text: &'static str) -> Response {
    let mut response = Response::new(Body::from(text));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
