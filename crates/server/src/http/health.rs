//! Whether the node is alive, and whether it is ready: for programs that restart nodes, and for load
//! balancers. Anybody may ask.

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::HeaderValue;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use stator_node::Readiness;

use crate::http::front::Shared;
use crate::http::problem::{Answer, Problem, kind};

/// A node that answers is alive.
pub(super) async fn livez(_front: Shared, request: Request) -> Answer {
    Problem::unless_read(request.method())?;
    Ok(text("alive\n"))
}

/// A node is ready when it can carry out a put and a get with default settings. Later failures of peers
/// don't change that, but a disk that hangs does.
pub(super) async fn readyz(front: Shared, request: Request) -> Answer {
    Problem::unless_read(request.method())?;
    match front.backend.readiness() {
        Readiness::Ready => Ok(text("ready\n")),
        Readiness::NotReady(missing) => Err(Problem::new(kind::NOT_READY, missing)),
    }
}

fn text(text: &'static str) -> Response {
    let mut response = Response::new(Body::from(text));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
