//! All buckets: those that objects were written to, and those whose properties were set.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_core::membership::admin::{AdminRequest, AdminResponse};

use super::properties;
use crate::http::front::Shared;
use crate::http::json;
use crate::http::path::Target;
use crate::http::problem::{Answer, Intent, Problem};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};

/// All buckets of the cluster.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Buckets))]
pub(in crate::http) struct Document {
    /// The properties of each bucket, sorted by name.
    buckets: Vec<properties::Document>,
    /// Whether every member was asked. If not, buckets may be missing that were created just before
    /// the other members went down.
    complete: bool,
    /// Names of the members that could not be asked.
    not_asked: Vec<String>,
}

/// `GET /v1/buckets`.
pub(in crate::http) async fn answer(front: Shared, request: Request) -> Answer {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::of(&request).query, &["timeout"])?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    let done = front.administer(AdminRequest::Buckets, timeout).await?;
    let AdminResponse::Buckets { buckets, unreachable: not_asked } = done else {
        return Err(Problem::mismatched(Intent::Read));
    };
    let buckets = buckets.iter().map(|(name, held)| super::describe(&front, name, held, true));
    let document =
        Document { buckets: buckets.collect(), complete: not_asked.is_empty(), not_asked };
    Ok(json::response(StatusCode::OK, &document))
}
