//! `/v1/buckets`.

use serde_json::{Value, json};
use utoipa::openapi::ResponseBuilder;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};

use super::PathItems;
use super::parts::{
    self, ADMINISTRATION, BODY, PARAMS, document, operation, with_problems, with_query_params,
};
use crate::http::bucket::{CONVERSION_PARAMS, DROP_PARAMS};
use crate::http::problem::{Intent, Kind, kind};

const NAME: &[Kind] =
    &[kind::BUCKET_EMPTY, kind::PATH_MALFORMED, kind::NO_SUCH_PATH, kind::BUCKET_TOO_LARGE];

/// `GET /v1/buckets`.
pub(super) fn all_buckets() -> PathItems {
    let example = json!({ "buckets": [example()], "complete": false, "not_asked": ["n3"] });
    let list = operation(
        "buckets",
        "All buckets.",
        "Buckets that objects were written to, and buckets whose properties were set. Every member \
         is asked; those that did not answer are named.",
    );
    let list = with_query_params(list, &["timeout"])
        .response("200", document("The buckets, by name.", "Buckets", example));
    parts::read_only_path("/v1/buckets", "listBuckets", list, &[PARAMS, ADMINISTRATION])
}

/// `/v1/buckets/{bucket}`.
pub(super) fn buckets() -> PathItems {
    let read = bucket("A bucket's properties.", "The defaults for requests to the bucket.");
    let read = with_problems(read, Intent::Read, &[PARAMS, NAME, ADMINISTRATION]);
    let mut item = parts::get_and_head("getBucket", read);
    item.merge_operations(PathItem::new(HttpMethod::Put, set()));
    item.merge_operations(PathItem::new(HttpMethod::Delete, drop_bucket()));
    vec![
        ("/v1/buckets/{bucket}", item),
        ("/v1/cluster/make-strong", PathItem::new(HttpMethod::Post, make_strong())),
    ]
}

fn drop_bucket() -> OperationBuilder {
    let drop = operation("buckets", "Drops a bucket.", "Deletes all its objects and its properties, at once and for good. Its name can be used again. Requires a majority of the members.")
.operation_id(Some("dropBucket"))
.parameter(parts::bucket());
    let drop = with_query_params(drop, DROP_PARAMS)
        .response("204", ResponseBuilder::new().description("It is dropped."));
    let extra_errors: &[Kind] =
        &[kind::UNCONFIRMED, kind::BUCKET_UNKNOWN, kind::DATABASE_STRONG, kind::OLD_NODES];
    with_problems(drop, Intent::Write, &[extra_errors, PARAMS, NAME, ADMINISTRATION])
}

fn make_strong() -> OperationBuilder {
    let convert = operation("buckets", "Makes an empty Redis database strong.", "All members must be up. They refuse the database's commands while they confirm that it is empty.")
.operation_id(Some("makeDatabaseStrong"));
    let convert = with_query_params(convert, CONVERSION_PARAMS)
        .response("204", ResponseBuilder::new().description("It is strong."));
    let extra_errors: &[Kind] =
        &[kind::NOT_EMPTY, kind::OLD_NODES, kind::CHANGE_IN_PROGRESS, kind::COMMIT_IN_PROGRESS];
    with_problems(convert, Intent::Write, &[extra_errors, PARAMS, ADMINISTRATION])
}

fn bucket(summary: &str, description: &str) -> OperationBuilder {
    let base = operation("buckets", summary, description).parameter(parts::bucket());
    with_query_params(base, &["timeout"]).response("200", properties())
}

fn properties() -> ResponseBuilder {
    document("The properties.", "Bucket", example())
}

fn example() -> Value {
    json!({
        "bucket": "carts", "n": 3, "r": 2, "w": "quorum", "dw": 2, "pr": 0, "pw": 0,
        "node_confirms": 2, "quorum": "sloppy", "conflicts": "siblings", "ttl": null,
        "max_siblings": 50, "requests_per_second": null, "max_object_bytes": 65536,
        "max_bytes": null, "made": true,
    })
}

fn set() -> OperationBuilder {
    let body = parts::body(
        "Only the properties in the document change; null restores the default. `n` and \
         `conflicts` can be set only when the bucket is created.",
        "BucketChanges",
        json!({ "n": 3, "w": "quorum", "ttl": 86400 }),
    );
    let set =
        bucket("Creates a bucket, or changes its properties.", "Returns the resulting properties.")
            .operation_id(Some("setBucket"))
            .request_body(Some(body));
    let extra_errors: &[Kind] = &[
        kind::PROPERTY_INVALID,
        kind::PROPERTY_UNKNOWN,
        kind::BUCKET_INVALID,
        kind::BUCKET_FIXED,
        kind::DATABASE_STRONG,
        kind::TOO_MANY_BUCKETS,
        kind::IMPOSSIBLE_QUORUM,
        kind::UNSUPPORTED,
    ];
    with_problems(set, Intent::Write, &[extra_errors, PARAMS, NAME, BODY, ADMINISTRATION])
}
