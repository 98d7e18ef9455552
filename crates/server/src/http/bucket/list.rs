//! Lists all buckets that have been written to or had their properties set.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_core::membership::admin::{AdminRequest, AdminResponse};

use crate::http::api_state::SharedApi;
use crate::http::json;
use crate::http::path::Target;
use crate::http::problem::{HandlerResult, Intent, Problem};
use crate::http::query::{ADMIN_TIMEOUT, QueryParams};

/// All buckets of the cluster.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Buckets))]
pub(in crate::http) struct Document {
    /// The properties of each bucket, sorted by name.
    buckets: Vec<stator_status::bucket::Document>,
    /// Whether every member was asked. If not, buckets may be missing that were created just before
    /// the other members went down.
    complete: bool,
    /// Names of the members that could not be asked.
    not_asked: Vec<String>,
}

/// `GET /v1/buckets`.
pub(in crate::http) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, &["timeout"])?;
    let timeout = params.timeout(ADMIN_TIMEOUT)?;
    let response = api.administer(AdminRequest::Buckets, timeout).await?;
    let AdminResponse::Buckets { buckets, unreachable } = response else {
        return Err(Problem::unexpected_response(Intent::Read));
    };
    let buckets = buckets.iter().map(|(name, props)| super::describe(&api, name, props, true));
    let document = Document {
        buckets: buckets.collect(),
        complete: unreachable.is_empty(),
        not_asked: unreachable,
    };
    Ok(json::response(StatusCode::OK, &document))
}
