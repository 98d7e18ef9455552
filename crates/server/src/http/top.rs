//! The keys that this node gets most requests for.

use axum::extract::Request;
use http::{Method, StatusCode};
use serde::Serialize;
use stator_node::TopKey;

use crate::http::front::Shared;
use crate::http::json;
use crate::http::path::{self, Target};
use crate::http::problem::{Answer, Problem};
use crate::http::query::QueryParams;

/// Query parameters of a request for the busiest keys.
pub(super) const PARAMS: &[&str] = &["limit"];

/// The default number of keys in a list.
const LISTED: usize = 20;

/// The busiest keys of a node.
#[derive(Clone, Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Top))]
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
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = BusyKey))]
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
pub(super) async fn answer(front: Shared, request: Request) -> Answer {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(request.method(), "GET, HEAD"));
    }
    let params = QueryParams::parse(Target::of(&request).query, PARAMS)?;
    let most = params.number("limit", 1..=u64::MAX)?;
    let most = most.map_or(LISTED, |most| usize::try_from(most).unwrap_or(usize::MAX));
    let found = front.backend.top(most);
    let told = |keys: Vec<TopKey>| keys.into_iter().map(Busy::of).collect();
    let document = Document {
        node: front.backend.name().to_owned(),
        scope: "node",
        span_seconds: found.period.as_secs(),
        reads: told(found.reads),
        writes: told(found.writes),
        bytes: told(found.bytes),
        siblings: told(found.siblings),
    };
    Ok(json::response(StatusCode::OK, &document))
}

impl Busy {
    fn of(key: TopKey) -> Self {
        Self {
            bucket: path::shown_bucket(&key.bucket),
            key: path::shown(&key.key),
            is_cut: key.is_truncated,
            token: key.token.to_string(),
            count: key.count,
            error: key.error,
        }
    }
}
