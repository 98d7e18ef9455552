//! Reports which nodes store an object.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_client::{LocateDocument, LocatedNode};

use crate::http::api_state::SharedApi;
use crate::http::json;
use crate::http::path::{KEY, Resource, Target};
use crate::http::problem::{HandlerResult, Problem, kind};
use crate::http::query::QueryParams;
use crate::locate::location;

const PARAMS: &[&str] = &["region", KEY];

/// Where an object is stored.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Located))]
pub(super) struct Document {
    /// The object's token in hex: the MD5 of its bucket, a slash and its key.
    token: String,
    /// The partition that holds the token.
    partition: u32,
    /// The version of the ring that determines this.
    ring_version: u64,
    /// The first n nodes of the preference list in each region, in order.
    primaries: Vec<Place>,
    /// The nodes that take over if primaries can't be reached, in order.
    fallbacks: Vec<Place>,
}

/// A node of a preference list.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
struct Place {
    #[serde(flatten)]
    #[cfg_attr(feature = "schema", schema(inline))]
    node: LocatedNode,
    /// Its region.
    region: String,
}

/// `GET /v1/locate/{bucket}/{key}`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let target = Target::from_request(&request);
    let all_regions = QueryParams::parse(target.query, PARAMS)?.all_regions()?;
    let resource = target.resource("/v1/locate/", api.config.max_key_bytes)?;
    let Resource::Object(key) = resource else {
        let detail = "the URL names no key: use /v1/locate/BUCKET/KEY";
        return Err(Problem::new(kind::KEY_EMPTY, detail));
    };
    let view = api.backend.view();
    let Some((ring, location)) = view.ring.as_deref().zip(location(&view, &key, all_regions))
    else {
        let detail = "the node doesn't know the ring yet: commit its join, or ask another node";
        return Err(Problem::new(kind::NOT_MEMBER, detail));
    };
    let with_region = |node: LocatedNode| {
        let region = node.id.parse().ok().and_then(|id| ring.region_name(ring.region_of(id)?));
        Place { region: region.unwrap_or_default().to_owned(), node }
    };
    let LocateDocument { token, partition, ring_version, primaries, fallbacks } = location;
    let [primaries, fallbacks] =
        [primaries, fallbacks].map(|nodes| nodes.into_iter().map(with_region).collect());
    Ok(json::response(
        StatusCode::OK,
        &Document { token, partition, ring_version, primaries, fallbacks },
    ))
}
