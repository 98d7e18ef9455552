//! Reports which nodes store an object.

use axum::extract::Request;
use http::{Method, StatusCode};

use crate::http::api_state::SharedApi;
use crate::http::json;
use crate::http::path::{Resource, Target};
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::{NAME_PARAMS, QueryParams};
use crate::locate::location;

/// `GET /v1/locate/{bucket}/{key}`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let target = Target::from_request(&request);
    QueryParams::parse(target.query, NAME_PARAMS)?;
    let resource = target.resource("/v1/locate/", api.config.max_key_bytes)?;
    let Resource::Object(key) = resource else {
        let detail = "the URL names no key: use /v1/locate/BUCKET/KEY";
        return Err(Problem::new(kind::KEY_EMPTY, detail));
    };
    let Some(document) = location(&api.backend.view(), &key) else {
        let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
        return Err(Problem::new(kind::NOT_MEMBER, detail));
    };
    Ok(json::response(StatusCode::OK, &document))
}
