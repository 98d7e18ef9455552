//! `/v1/batch`.

use serde_json::{Value, json};
use utoipa::openapi::path::{HttpMethod, PathItem};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{ArrayBuilder, ObjectBuilder, OneOfBuilder, Schema};
use utoipa::openapi::{Content, ContentBuilder, Required, ResponseBuilder};

use super::PathItems;
use super::parts::{NAME, PARAMS, operation, reference, typed, with_problems, with_query_params};
use crate::http::problem::{Intent, Kind, kind};
use crate::http::query::OBJECT_PARAMS;

/// `POST /v1/batch`.
pub(super) fn batch() -> PathItems {
    let body = RequestBodyBuilder::new()
        .description(Some(
            "A list of operations, alone or as the member `operations`; as NDJSON, one operation \
             per line. At most 1,000, and 32 MiB unless objects may be larger than 8 MiB.",
        ))
        .content("application/json", request_content())
        .content("application/x-ndjson", typed("BatchOperation", operations()[0].clone()))
        .required(Some(Required::True))
        .build();
    let results = ArrayBuilder::new().items(reference("BatchOutcome")).build();
    let results = ObjectBuilder::new().property("results", results).required("results").build();
    let results = ContentBuilder::new()
        .schema(Some(Schema::Object(results)))
        .example(Some(json!({ "results": outcomes() })))
        .build();
    let response = ResponseBuilder::new()
        .description("One result for each operation, in the same order; as NDJSON, one per line.")
        .content("application/json", results)
        .content("application/x-ndjson", typed("BatchOutcome", outcomes()[0].clone()));
    let batch = operation(
        "objects",
        "Many gets, puts and deletes in one request.",
        "Each operation has its own outcome; the batch is not atomic. Operations run concurrently, \
         but those on the same object keep their order. If anything is malformed, the whole batch \
         is refused and nothing is written. Options that an operation omits are taken from the \
         query.",
    )
    .operation_id(Some("batch"))
    .parameter(super::objects::confirm_header())
    .request_body(Some(body));
    let batch = with_query_params(batch, OBJECT_PARAMS).response("200", response);
    let extra_errors: &[Kind] = &[
        kind::BATCH_MALFORMED,
        kind::BODY_INCOMPLETE,
        kind::CONTEXT_INVALID,
        kind::METADATA_INVALID,
        kind::TTL_INVALID,
        kind::BODY_TIMEOUT,
        kind::BATCH_TOO_LARGE,
        kind::IMPOSSIBLE_QUORUM,
        kind::OVERLOADED,
    ];
    let batch = with_problems(batch, Intent::Write, &[extra_errors, PARAMS, &NAME[..3]]);
    vec![("/v1/batch", PathItem::new(HttpMethod::Post, batch))]
}

fn request_content() -> Content {
    let list = ArrayBuilder::new().items(reference("BatchOperation")).build();
    let object =
        ObjectBuilder::new().property("operations", list.clone()).required("operations").build();
    let either = OneOfBuilder::new().item(Schema::Array(list)).item(Schema::Object(object)).build();
    ContentBuilder::new()
        .schema(Some(Schema::OneOf(either)))
        .example(Some(json!({ "operations": operations() })))
        .build()
}

fn operations() -> Vec<Value> {
    vec![
        json!({
            "op": "put", "bucket": "carts", "key": "alice", "text": "apple",
            "meta": { "colour": "red" }, "ttl": 3600, "w": "quorum",
        }),
        json!({ "op": "put", "bucket": "carts", "key": "dave", "json": ["apple", "pear"] }),
        json!({ "op": "get", "bucket": "carts", "key": "bob", "r": 1, "timeout": 500 }),
        json!({ "op": "delete", "key": "carol", "context": "AfNc4pVgT2kq" }),
    ]
}

fn outcomes() -> Vec<Value> {
    vec![
        json!({
            "index": 0, "status": 204, "context": "AfNc4pVgT2kq",
            "replicas": { "acked": 3, "primaries": 3, "fallbacks": 0, "durable": 3 },
        }),
        json!({
            "index": 1, "status": 200, "context": "AfNc4pVgT2kq",
            "replicas": { "answered": 1, "primaries": 1, "fallbacks": 0 },
            "etag": "\"9fbf261b62c1d7c00db73afb81dd97fd\"",
            "object": {
                "value": "cGVhcg==", "content_type": "text/plain", "etag": "\"2e4f7a90c1b3d586-1\"",
                "written_at": "2026-03-01T12:00:00.000Z", "deleted": false, "meta": {},
            },
        }),
        json!({
            "index": 2, "status": 503,
            "problem": {
                "type": "https://stator.invalid/problems/not-enough-replicas",
                "title": "Not enough healthy replicas", "status": 503,
                "detail": "1 of 2 replicas that are needed can be reached", "outcome": "refused",
            },
        }),
    ]
}
