//! `/v1/backup` and `/v1/cluster/rescue`.

use serde_json::json;
use utoipa::openapi::ResponseBuilder;
use utoipa::openapi::path::{HttpMethod, PathItem};

use super::PathItems;
use super::parts::{
    self, ADMINISTRATION, BODY, NAME, PARAMS, READ, WRITE, bytes, document, in_path, operation,
    with_problems, with_query_params,
};
use crate::http::backup;
use crate::http::problem::{Intent, Kind, kind};

const BUSY: &[Kind] = &[kind::OVERLOADED];

/// `/v1/backup`.
pub(super) fn settings() -> PathItems {
    let read = operation(
        "backup",
        "What a backup has beside objects and buckets.",
        "For `stator backup`. Users, with the hashes of their passwords, and the limits of buckets.",
    );
    let example = json!({ "users": "" });
    let read = read.response("200", document("The users.", "BackupSettings", example));
    let mut item = parts::get_and_head(
        "getBackupSettings",
        with_problems(read, Intent::Read, &[PARAMS, ADMINISTRATION]),
    );
    let write = operation(
        "backup",
        "Prepares a cluster for what is restored.",
        "For `stator restore`. Users that exist, or were removed since, stay as they are.",
    );
    let write = write
        .operation_id(Some("putBackupSettings"))
        .request_body(Some(parts::body(
            "What to set.",
            "BackupChanges",
            json!({ "versions_above": 1000 }),
        )))
        .response("204", ResponseBuilder::new().description("It is done."));
    let extra_errors: &[Kind] = &[kind::OLD_NODES];
    let write = with_problems(write, Intent::Write, &[extra_errors, PARAMS, BODY, ADMINISTRATION]);
    item.merge_operations(PathItem::new(HttpMethod::Put, write));
    let complete = operation(
        "backup",
        "Reports that a backup is complete.",
        "For `stator backup`. The node keeps the time for its metrics, and writes a line to its audit log.",
    )
    .operation_id(Some("recordBackup"))
    .response("204", ResponseBuilder::new().description("It is recorded."));
    let complete = with_problems(complete, Intent::Write, &[&[kind::INTERNAL], PARAMS]);
    let restore = operation(
        "backup",
        "Announces a restore.",
        "For `stator restore`, `import` and `bucket copy`. Nodes that were removed before it no longer hand over their objects by themselves.",
    )
    .operation_id(Some("recordRestore"))
    .response("204", ResponseBuilder::new().description("It is recorded."));
    let restore = with_problems(restore, Intent::Write, &[&[kind::NOT_MEMBER], PARAMS]);
    vec![
        ("/v1/backup", item),
        ("/v1/backup/complete", PathItem::new(HttpMethod::Post, complete)),
        ("/v1/backup/restore", PathItem::new(HttpMethod::Post, restore)),
    ]
}

/// `/v1/backup/{partition}`.
pub(super) fn replica() -> PathItems {
    let read = operation(
        "backup",
        "This node's replica of a partition.",
        "For `stator backup`: the sums of its Merkle tree's leaves, or all objects of some leaves, in the \
         format of messages between nodes. Objects of data format 3 need the header `Stator-Data-Format: 3`.",
    );
    let response =
        ResponseBuilder::new().description("An encoded message.").content(parts::BYTES, bytes());
    let read = with_query_params(read, backup::PARAMS)
        .parameter(in_path("partition", "The number of the partition, from 0.", "0"))
        .response("200", response);
    let errors = [NAME, PARAMS, BUSY, &[kind::OLD_CLIENT]];
    parts::read_only_path("/v1/backup/{partition}", "getBackup", read, &errors)
}

/// `/v1/cluster/rescue`.
pub(super) fn rescue() -> PathItems {
    let example = json!({ "name": ["bGlrZXM=", "cG9zdA=="], "state": "…", "round": 4 });
    let response = document("The outcome.", "RescueResponse", json!({ "outcome": "merged" }));
    let write = operation(
        "backup",
        "Merges a row that only a removed node has.",
        "For `stator cluster rescue`. The name and the state are in the format of the store.",
    )
    .operation_id(Some("rescue"))
    .request_body(Some(parts::body("The row.", "RescueRequest", example)))
    .response("200", response);
    let extra_errors: &[Kind] = &[kind::RESCUE_CONFLICT];
    let write = with_problems(
        write,
        Intent::Write,
        &[extra_errors, PARAMS, BODY, READ, WRITE, ADMINISTRATION],
    );
    vec![("/v1/cluster/rescue", PathItem::new(HttpMethod::Post, write))]
}
