//! `/v1/stored`, `/v1/changes` and `/v1/node/stored`.

use serde_json::{Value, json};
use utoipa::openapi::{ContentBuilder, ResponseBuilder, Schema};

use super::PathItems;
use super::parts::{self, ADMINISTRATION, PARAMS, READ, document, operation, with_query_params};
use crate::http::changes;
use crate::http::problem::{Kind, kind};
use crate::http::stored::{LEVEL_PARAMS, PART_PARAMS};

const NAME: &[Kind] =
    &[kind::BUCKET_EMPTY, kind::PATH_MALFORMED, kind::NO_SUCH_PATH, kind::BUCKET_TOO_LARGE];

fn stored(objects: u64, bytes: u64) -> Value {
    json!({ "objects": objects, "conflicts": 0, "deletions": 0, "bytes": bytes })
}

/// `GET /v1/stored`.
pub(super) fn buckets() -> PathItems {
    let example = json!({
        "buckets": [{
            "bucket": "carts",
            "stored": { "objects": 1200, "conflicts": 3, "deletions": 40, "bytes": 1_258_291 },
            "exact": true,
        }],
        "not_counted": ["logs"], "not_asked": [],
    });
    let buckets = operation(
        "stored",
        "How much each bucket has.",
        "Each object counts once, and not once for each replica. Buckets are left out if the client may not list all \
         of their keys.",
    );
    let buckets =
        buckets.response("200", document("The buckets, by name.", "StoredBuckets", example));
    parts::read_only_path("/v1/stored", "getStored", buckets, &[PARAMS, ADMINISTRATION])
}

/// `GET /v1/stored/{bucket}`.
pub(super) fn level() -> PathItems {
    let example = json!({
        "bucket": "photos", "prefix": "2026/", "stored": stored(70, 71_680),
        "prefixes": [
            { "prefix": "2026/11/", "stored": stored(40, 40_960) },
            { "prefix": "2026/12/", "stored": stored(20, 20_480) },
        ],
        "other_prefixes": stored(0, 0), "keys": stored(10, 10_240), "exact": true,
        "read_percent": 100.0, "read_keys": 70,
    });
    let level = operation(
        "stored",
        "How much lies below a prefix, one level deep.",
        "Reads keys until the time is up, in the order of their hashes, and estimates the rest from them. Only keys \
         count that the client may list.",
    );
    let level = with_query_params(level.parameter(parts::bucket()), LEVEL_PARAMS)
        .response("200", document("The next level of prefixes, by name.", "StoredLevel", example));
    parts::read_only_path("/v1/stored/{bucket}", "getStoredLevel", level, &[PARAMS, NAME, READ])
}

/// `GET /v1/changes/{bucket}`.
pub(super) fn changes() -> PathItems {
    let example = json!({ "event": "delete", "key": "alice" });
    let event_stream = ContentBuilder::new()
        .schema(Some(Schema::Object(parts::text())))
        .example(Some(format!("data: {example}\n\n").into()))
        .build();
    let events = ResponseBuilder::new()
        .description(
            "One line for each event, or server-sent events whose ids are positions. A feed that fails ends with a \
             problem document whose `event` is `error`, and the connection is closed.",
        )
        .content("application/x-ndjson", parts::typed("ChangeEvent", example))
        .content("text/event-stream", event_stream);
    let feed = operation(
        "objects",
        "Follows the changes of a bucket.",
        "Sends the newest state of every key that changes at least once. A client can continue from any position, on \
         any node.",
    );
    let feed =
        with_query_params(feed.parameter(parts::bucket()), changes::PARAMS).response("200", events);
    let extra_errors: &[Kind] = &[kind::POSITION_INVALID, kind::POSITION_EXPIRED, kind::NOT_READY];
    parts::read_only_path(
        "/v1/changes/{bucket}",
        "getChanges",
        feed,
        &[extra_errors, PARAMS, NAME, READ],
    )
}

/// `GET /v1/node/stored`.
pub(super) fn part() -> PathItems {
    let example = json!({
        "name": "n1", "id": "0123456789abcdef", "others_empty": 86, "counts_names": true,
        "buckets": [{ "bucket": "carts", "stored": stored(400, 409_600), "partitions": 86 }],
    });
    let part = operation(
        "node",
        "How much this node has counted of each bucket.",
        "Each partition is counted by the first of its owners that counts, so the sum over all nodes has each object \
         once. Buckets are left out if the client may not list all of their keys.",
    );
    let part = with_query_params(part, PART_PARAMS)
        .response("200", document("The node's part.", "StoredPart", example));
    parts::read_only_path("/v1/node/stored", "getNodeStored", part, &[PARAMS])
}
