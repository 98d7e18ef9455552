//! `/v1/kv` and `/v1/locate`.

use serde_json::json;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{ObjectBuilder, SchemaType};
use utoipa::openapi::{ContentBuilder, Object, Required, ResponseBuilder, Schema};

use super::PathItems;
use super::parts::{
    self, BYTES, NAME, PARAMS, READ, WRITE, bytes, document, header, in_header, integer, operation,
    text, typed, with_problems, with_query_params,
};
use crate::http::kv::listing;
use crate::http::problem::{Intent, Kind, kind};
use crate::http::query::{OBJECT_PARAMS, PREFIX_DELETE_PARAMS};

const CONTEXT: &str = "An opaque, sealed context, in base64url.";
const CONTEXT_EXAMPLE: &str = "AfNc4pVgT2kq";
const VERSIONS: &str = "How many versions there are, as far as the node knows: different values, \
                        and concurrent deletions. Absent if there is only one.";
const EXPIRES: &str = "When the value expires; absent if never. Send it back with a changed value \
                       to keep it.";
const EXPIRES_EXAMPLE: &str = "2030-01-31T12:00:00.000Z";
const META: &str = "Any header whose name begins with `Stator-Meta-` (the `*` stands for the rest) \
                    is stored with the value and returned with it.";

/// `/v1/kv/{bucket}/{key}` and the listing of `/v1/kv/{bucket}`.
pub(super) fn objects() -> PathItems {
    let mut object = parts::get_and_head("getObject", get());
    let methods =
        [(HttpMethod::Put, put()), (HttpMethod::Post, add()), (HttpMethod::Delete, delete())];
    for (method, operation) in methods {
        object.merge_operations(PathItem::new(method, operation));
    }
    let mut bucket = parts::get_and_head("listKeys", list());
    bucket.merge_operations(PathItem::new(HttpMethod::Delete, delete_by_prefix()));
    vec![("/v1/kv/{bucket}/{key}", object), ("/v1/kv/{bucket}", bucket)]
}

fn object(summary: &str, description: &str) -> OperationBuilder {
    let base = operation("objects", summary, description);
    with_query_params(base.parameter(parts::bucket()).parameter(parts::key()), OBJECT_PARAMS)
}

/// Adds the headers common to all responses about an object's state.
fn with_state_headers(response: ResponseBuilder, replicas: &str) -> ResponseBuilder {
    response
        .header("Stator-Context", header(CONTEXT, text(), json!(CONTEXT_EXAMPLE)))
        .header("Stator-Replicas", header("Which replicas answered.", text(), json!(replicas)))
        .header("Stator-Versions", header(VERSIONS, text(), json!("values=2; deletions=0")))
}

fn get() -> OperationBuilder {
    let replicas = "answered=2; primaries=2; fallbacks=0";
    let etag = header(
        "Identifies the content of the answer: it changes with the object, and when a sibling \
         expires.",
        text(),
        json!("\"9fbf261b62c1d7c00db73afb81dd97fd\""),
    );
    let date = "Sun, 06 Nov 1994 08:49:37 GMT";
    let single_value = ResponseBuilder::new()
        .description("One value: its bytes, with the Content-Type that it was stored with. With `limit` or `after`, some members of a set or a map. With `order`, `min`, `max` or `offset`, a JSON array of `ScoredMember`. With `rank`, one of them. With `count`, a number.")
.header("Stator-Next", header("The `after` of the next page of members; absent after the last one.", text(), json!("42")))
        .content(BYTES, bytes())
        .content("*/*", bytes())
        .header("ETag", etag.clone())
        .header("Last-Modified", header("When it was written.", text(), json!(date)))
        .header("Stator-Expires", header(EXPIRES, text(), json!(EXPIRES_EXAMPLE)))
        .header("Stator-Meta-*", header(META, text(), json!("red")));
    let multiple_choices = ResponseBuilder::new()
        .description(
            "Siblings: one part for each, or JSON if the client prefers it. A put with the context \
             of this answer resolves them.",
        )
        .content("multipart/mixed", bytes())
        .content("application/json", typed("Siblings", siblings()))
        .header("ETag", etag.clone());
    let not_modified = ResponseBuilder::new()
        .description("The object still matches If-None-Match.")
        .header("ETag", etag);
    let read = object(
        "Reads an object.",
        "Returns the bytes of its only value, or all its siblings. Equal values count as one, and \
         a concurrent deletion does not hide a value. Every answer has the context for a later \
         write, even if the object was deleted.",
    )
    .parameter(in_header(
        "Accept",
        "`application/json` returns siblings as JSON instead of parts. Generated clients send it by default.",
        ObjectBuilder::from(text()).default(Some(json!("application/json"))).build(),
        json!("application/json"),
    ))
    .parameter(in_header(
        "If-None-Match",
        "Entity tags of versions that the client already has.",
        text(),
        json!("\"9fbf261b62c1d7c00db73afb81dd97fd\""),
    ))
    .parameter(confirm_header())
    .response("200", with_state_headers(single_value, replicas))
    .response("300", with_state_headers(multiple_choices, replicas))
    .response("304", with_state_headers(not_modified, replicas));
    let read = with_query_params(
        read,
        &["member", "limit", "after", "order", "min", "max", "offset", "rank", "count", "tokens"],
    );
    let extra_errors: &[Kind] =
        &[kind::UNSUPPORTED, kind::WRONG_TYPE, kind::TYPED_INVALID, kind::CURSOR_INVALID];
    let not_found = parts::problem(Intent::Read, &[kind::NOT_FOUND]);
    with_problems(read, Intent::Read, &[extra_errors, PARAMS, NAME, READ])
        .response("404", with_state_headers(not_found, replicas))
}

pub(super) fn confirm_header() -> utoipa::openapi::path::Parameter {
    in_header(
        "Stator-Confirm",
        "Waits until as many regions have the objects that are read, or the deletions that a listing omits, as `region_confirms` demands.",
        text(),
        json!("regions"),
    )
}

fn exclusive_header() -> utoipa::openapi::path::Parameter {
    in_header(
        "Stator-Exclusive",
        "For `stator import`, with Stator-Yield: `true` makes the write fail with 412 if its replica has a version that a plain put's context doesn't cover, or one from that period which a typed write would replace.",
        text(),
        json!("true"),
    )
}

fn yield_header() -> utoipa::openapi::path::Parameter {
    in_header(
        "Stator-Yield",
        "For `stator restore`: a period in seconds. The write loses to other writes from that period, and keeps existing fields and typed values.",
        integer(0),
        json!(10),
    )
}

fn siblings() -> serde_json::Value {
    let version = |value: Option<&str>, counter: u64| {
        json!({
            "value": value,
            "content_type": value.map(|_| "text/plain"),
            "etag": format!("\"2e4f7a90c1b3d586-{counter:x}\""),
            "written_at": "2026-03-01T12:00:00.000Z",
            "deleted": value.is_none(),
            "meta": value.map_or(json!({}), |_| json!({ "colour": "red" })),
        })
    };
    json!({ "context": CONTEXT_EXAMPLE, "siblings": [version(Some("YXBwbGU="), 1), version(None, 2)] })
}

fn ack_response() -> ResponseBuilder {
    let version = format!("{STRONG}the key's version.");
    let response = ResponseBuilder::new()
        .description("Acknowledged, and on disk as `dw` requires.")
        .header("ETag", header(&version, text(), json!("\"7\"")));
    with_state_headers(response, "acked=3; primaries=3; fallbacks=0; durable=3")
}

fn with_context_header(operation: OperationBuilder, description: &str) -> OperationBuilder {
    operation.parameter(in_header("Stator-Context", description, text(), json!(CONTEXT_EXAMPLE)))
}

const TYPED: &[Kind] =
    &[kind::WRONG_TYPE, kind::TYPED_INVALID, kind::TOO_MANY_ENTRIES, kind::OLD_NODES];
const STRONG: &str = "Only in buckets whose names begin with `strong.`: ";

/// Adds the precondition headers of writes to strong keys.
fn with_conditions(operation: OperationBuilder) -> OperationBuilder {
    let headers = [
        ("If-Match", "the versions of which the key must have one, or `*` for any value.", "\"7\""),
        ("If-None-Match", "`*` if the key must have no value.", "*"),
        ("Stator-Fence", "refused if an earlier write to the key named a higher number.", "7"),
        (
            "Idempotency-Key",
            "a UUID of version 7. A write that was carried out under it before is not repeated.",
            "019b4448-7f00-7000-8000-000000000001",
        ),
    ];
    headers.into_iter().fold(operation, |operation, (name, description, example)| {
        let description = format!("{STRONG}{description}");
        operation.parameter(in_header(name, &description, text(), json!(example)))
    })
}

/// The response to a failed precondition.
fn precondition_failed() -> ResponseBuilder {
    let problem = parts::problem(Intent::Write, &[kind::CONDITION_FAILED]);
    with_state_headers(problem, "acked=2; primaries=2; fallbacks=0; durable=2")
        .header("ETag", header("The key's present version.", text(), json!("\"7\"")))
}

fn add() -> OperationBuilder {
    let base = operation(
        "objects",
        "Adds to a number, updates a typed object, or renews a value.",
        "With `add`, `renew` or a body. An update creates the object if there is none. `renew` never brings back \
         a deleted value. Outside strong buckets, `Idempotency-Key` makes increments count once.",
    )
    .request_body(Some(
        RequestBodyBuilder::new()
            .description(Some("An update of a typed object. Its Content-Type is not checked."))
            .content("application/json", typed("TypedUpdate", json!({ "insert": ["alice"] })))
            .build(),
    ))
    .operation_id(Some("addToObject"));
    let base = with_query_params(
        base.parameter(parts::bucket()).parameter(parts::key()),
        &["add", "renew"],
    );
    let add = with_query_params(base, OBJECT_PARAMS)
        .parameter(yield_header())
        .parameter(exclusive_header());
    let sum = ContentBuilder::new().schema(Some(Schema::Object(text()))).example(Some(json!("8")));
    let any = Schema::Object(Object::with_type(SchemaType::AnyValue));
    let value = ContentBuilder::new().schema(Some(any)).example(Some(json!({"visits": 8})));
    let sum = ResponseBuilder::new()
        .description("The sum, in decimal digits. After a body, the value; of a set or a map, the members that it names.")
        .content(stator_client::types::json::MEDIA_TYPE, value.build())
        .content("text/plain", sum.build())
        .header("ETag", header("The key's version.", text(), json!("\"8\"")));
    let add = with_conditions(with_context_header(add, "The key must not have changed since."))
        .response("200", with_state_headers(sum, "acked=2; primaries=2; fallbacks=0; durable=2"))
        .response("204", ack_response());
    let extra_errors: &[Kind] =
        &[kind::CONDITION_INVALID, kind::NOT_A_NUMBER, kind::TTL_INVALID, kind::UNSUPPORTED];
    let body: &[Kind] = &[
        kind::BODY_INCOMPLETE,
        kind::BODY_TIMEOUT,
        kind::OBJECT_TOO_LARGE,
        kind::CODING_UNSUPPORTED,
    ];
    with_problems(add, Intent::Write, &[extra_errors, body, TYPED, PARAMS, NAME, WRITE])
        .response("412", precondition_failed())
}

fn put() -> OperationBuilder {
    let body = RequestBodyBuilder::new()
        .description(Some("The value: any bytes, at most 8 MiB unless configured otherwise. Any Content-Type is stored with it."))
        .content(BYTES, bytes())
        .required(Some(Required::True))
        .build();
    let put = object(
        "Stores a value.",
        "With the context of an earlier answer, the value replaces the versions that the context \
         covers; without one, it replaces nothing and may become a sibling.",
    )
    .operation_id(Some("putObject"))
    .request_body(Some(body));
    let put =
        with_context_header(put, "The versions that the writer has seen; the value replaces them.")
            .parameter(in_header(
                "Stator-TTL",
                "How long to keep the value, in seconds; the default is the bucket's.",
                integer(1),
                json!(3600),
            ))
            .parameter(in_header(
                "Stator-Expires",
                "Instead of Stator-TTL: when the value expires, or `never`.",
                text(),
                json!(EXPIRES_EXAMPLE),
            ))
            .parameter(in_header(
                "Stator-Keep-Expiry",
                "If a strong key has a value, the new one takes over its expiry. Other buckets ignore this.",
                text(),
                json!("true"),
            ))
            .parameter(in_header("Stator-Meta-*", META, text(), json!("red")))
            .parameter(yield_header())
            .parameter(exclusive_header())
            .response("204", ack_response());
    let put = with_conditions(put);
    let extra_errors: &[Kind] = &[
        kind::BODY_INCOMPLETE,
        kind::METADATA_INVALID,
        kind::TTL_INVALID,
        kind::BODY_TIMEOUT,
        kind::OBJECT_TOO_LARGE,
        kind::CODING_UNSUPPORTED,
        kind::METADATA_TOO_LARGE,
        kind::CONDITION_INVALID,
        kind::UNSUPPORTED,
    ];
    with_problems(put, Intent::Write, &[extra_errors, TYPED, PARAMS, NAME, WRITE])
        .response("412", precondition_failed())
}

fn delete() -> OperationBuilder {
    let delete = object(
        "Deletes an object.",
        "With a context, deletes only the versions that it covers; without one, those that the \
         coordinator reads first.",
    )
    .operation_id(Some("deleteObject"));
    let delete =
        with_context_header(delete, "The versions to delete.").response("204", ack_response());
    let delete = with_conditions(delete);
    let extra_errors: &[Kind] = &[kind::CONDITION_INVALID, kind::UNSUPPORTED];
    let delete = with_problems(delete, Intent::Write, &[extra_errors, PARAMS, NAME, WRITE]);
    delete.response("412", precondition_failed())
}

fn list() -> OperationBuilder {
    let example = json!({
        "key": "alice", "state": "live", "siblings": 1,
        "token": "000a8c2e6f7d43b1900c5a7e8f2d1b3c", "cursor": "AAqMLm99Q7GQDFp-jy0bPGNhcnRz",
    });
    let lines = ResponseBuilder::new()
        .description(
            "One line for each key, each with such a document. A listing that \
             fails ends with a problem document as its last line, and the connection is closed.",
        )
        .content("application/x-ndjson", typed("ListedKey", example))
        .header(
            "Stator-Filtered",
            header("The user may list only some of these keys.", text(), json!("true")),
        )
        .header("Stator-Scan", header("The whole bucket is scanned.", text(), json!("true")));
    let list = operation(
        "objects",
        "Lists a bucket's keys.",
        "Streamed, in token order or in key order. A page costs in proportion to its size.",
    )
    .parameter(parts::bucket())
    .parameter(confirm_header());
    let list = with_query_params(list, listing::PARAMS).response("200", lines);
    let extra_errors: &[Kind] = &[
        kind::CURSOR_INVALID,
        kind::HTTP_VERSION,
        kind::OLD_NODES,
        kind::BUCKET_EMPTY,
        kind::PATH_MALFORMED,
        kind::BUCKET_TOO_LARGE,
    ];
    with_problems(list, Intent::Read, &[extra_errors, PARAMS, READ])
}

fn delete_by_prefix() -> OperationBuilder {
    let lines = ResponseBuilder::new()
.description("A line of progress now and then. A deletion that fails ends with a problem document, and the connection is closed.")
.content("application/x-ndjson", typed("DeletionProgress", json!({ "deleted": 1200, "done": true })));
    let delete = operation("objects", "Deletes the keys with a prefix.", "One by one, for as long as the client reads the response. Keys that are written meanwhile may stay.")
.operation_id(Some("deleteByPrefix"))
.parameter(parts::bucket());
    let delete = with_query_params(delete, PREFIX_DELETE_PARAMS).response("200", lines);
    let extra_errors: &[Kind] =
        &[kind::OLD_NODES, kind::BUCKET_EMPTY, kind::PATH_MALFORMED, kind::BUCKET_TOO_LARGE];
    with_problems(delete, Intent::Write, &[extra_errors, PARAMS, WRITE])
}

/// `/v1/locate/{bucket}/{key}`.
pub(super) fn locate() -> PathItems {
    let node = |number: u8| json!({ "name": format!("n{number}"), "id": format!("{number:016x}"), "state": "up", "region": "eu" });
    let example = json!({
        "token": "8a2d0f4c6b1e7395d4c3b2a1f0e9d8c7", "partition": 138, "ring_version": 2,
        "primaries": [node(1), node(2), node(3)], "fallbacks": [node(4)],
    });
    let locate = operation(
        "objects",
        "Where an object is stored.",
        "From what this node knows; no other node is asked, and the object need not exist.",
    )
    .parameter(parts::bucket())
    .parameter(parts::key())
    .response("200", document("Its token, partition and preference list.", "Located", example));
    let locate = parts::with_query_params(locate, &["region"]);
    let extra_errors: &[Kind] = &[kind::NOT_MEMBER];
    parts::read_only_path(
        "/v1/locate/{bucket}/{key}",
        "locateObject",
        locate,
        &[extra_errors, PARAMS, NAME],
    )
}

/// `/v1/replica/{bucket}/{key}`.
pub(super) fn replica() -> PathItems {
    let dot = json!({ "actor": "2e4f7a90c1b3d586", "counter": 7 });
    let state = json!({
        "digest": "9fbf261b62c1d7c00db73afb81dd97fd", "bytes": 68, "conflicts": "siblings",
        "vector": [dot], "siblings_count": 1,
        "siblings": [{
            "dot": dot, "written_at": "2026-03-01T10:00:00.000Z", "deleted": false,
            "expires_at": null, "content_type": "text/plain", "bytes": 6, "value": "YXBwbGVz",
        }],
    });
    let example = json!({
        "name": "n1", "id": "0000000000000001", "partition": 138, "is_replica": true,
        "counts": true, "round": 1, "state": state, "unreadable": null,
        "hints": [{ "for": "n2", "id": "0000000000000002", "state": state }],
    });
    let replica = operation(
        "objects",
        "This node's own copy of an object.",
        "For comparing replicas: no other node is asked, and nothing is repaired. A single replica \
         may be behind, so read objects at `/v1/kv`.",
    )
    .parameter(parts::bucket())
    .parameter(parts::key())
    .response("200", document("Its copy, and its hints for other nodes.", "OwnCopy", example));
    let extra_errors: &[Kind] = &[kind::NOT_MEMBER, kind::OVERLOADED];
    parts::read_only_path(
        "/v1/replica/{bucket}/{key}",
        "getReplica",
        replica,
        &[extra_errors, PARAMS, NAME],
    )
}
