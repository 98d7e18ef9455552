//! This node's most frequently requested keys.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_node::TopKey;

use crate::http::api_state::SharedApi;
use crate::http::json;
use crate::http::path::{self, Target};
use crate::http::problem::{HandlerResult, Problem};
use crate::http::query::QueryParams;

/// Query parameters of `GET /v1/cluster/top`.
pub(super) const PARAMS: &[&str] = &["limit"];

/// The default number of keys in a list.
const DEFAULT_LIMIT: usize = 20;

/// The busiest keys of a node.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = Top))]
pub(super) struct Document {
    /// The name of the node that counted.
    node: String,
    /// Always `node`: only requests that clients sent to this node. Each request is counted by one
    /// node, so the sum over all nodes is that of the cluster.
    scope: &'static str,
    /// How many seconds the counts cover. Counting restarts every ten minutes, and the counts include
    /// the previous ten minutes.
    span_seconds: u64,
    /// The keys with most reads.
    reads: Vec<Busy>,
    /// The keys with most writes, including deletes.
    writes: Vec<Busy>,
    /// The keys with most bytes of values, read and written.
    bytes: Vec<Busy>,
    /// The keys with most siblings, as of their last read.
    siblings: Vec<Busy>,
}

/// One of the busiest keys.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema), schema(as = BusyKey))]
struct Busy {
    /// The bucket, percent-encoded as in a URL.
    bucket: String,
    /// The key as it is written after the bucket in a URL.
    key: String,
    /// Whether the bucket or the key is cut after 256 bytes.
    is_cut: bool,
    /// The key's token in hex.
    token: String,
    /// The count, which is never too low unless it is estimated from a sample.
    count: u64,
    /// How much of the count may belong to other keys.
    error: u64,
}

/// `GET /v1/cluster/top`.
pub(super) async fn handle(api: SharedApi, request: Request) -> HandlerResult {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::from_request(&request).query, PARAMS)?;
    let limit = params.number("limit", 1..=u64::MAX)?;
    let limit = limit.map_or(DEFAULT_LIMIT, |limit| usize::try_from(limit).unwrap_or(usize::MAX));
    let top = api.backend.top_keys(limit);
    let convert = |keys: Vec<TopKey>| keys.into_iter().map(Busy::new).collect();
    let document = Document {
        node: api.backend.name().to_owned(),
        scope: "node",
        span_seconds: top.period.as_secs(),
        reads: convert(top.reads),
        writes: convert(top.writes),
        bytes: convert(top.bytes),
        siblings: convert(top.siblings),
    };
    Ok(json::response(StatusCode::OK, &document))
}

impl Busy {
    fn new(key: TopKey) -> Self {
        Self {
            bucket: path::encode_bucket(&key.bucket),
            key: path::encode_key(&key.key),
            is_cut: key.is_truncated,
            token: key.token.to_string(),
            count: key.count,
            error: key.error,
        }
    }
}
