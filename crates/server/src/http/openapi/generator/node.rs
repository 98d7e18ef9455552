//! Node status, health, metrics and console routes.

use serde_json::json;
use utoipa::openapi::ResponseBuilder;
use utoipa::openapi::schema::{ObjectBuilder, Schema, SchemaType, Type};
use utoipa::openapi::{Content, ContentBuilder, HttpMethod, PathItem};

use super::PathItems;
use super::parts::{
    self, ADMINISTRATION, BODY, PARAMS, document, operation, text, with_problems, with_query_params,
};
use crate::http::problem::{Intent, Kind, kind};

/// `GET /v1/node`.
pub(super) fn node() -> PathItems {
    let partition = json!({
        "partition": 0, "root": "9fbf261b62c1d7c00db73afb81dd97fd", "counts": true,
        "in_sync": ["n1", "n2", "n3"], "wanted": 3, "compared_ms": 812_000, "bytes": 4096, "round": 1, "tombstones": 0, "oldest_tombstone_unix_ms": null,
        "longest_vector": 3, "actor": "2e4f7a90c1b3d586", "set_aside": 0,
    });
    let mut example = json!({
        "name": "n1", "id": "0123456789abcdef", "ring_version": 2, "ring_partitions": 256,
        "removed": false, "version": "0.1.0", "uptime_seconds": 3600, "disk_bytes": 1_048_576,
        "approximate_objects": 120, "shards": 2, "silent_shards": 0,
        "hints": [{
            "for": "n2", "id": "fedcba9876543210", "objects": 3, "bytes": 3072,
            "oldest_unix_ms": 1_772_366_400_000_u64,
        }],
        "counting_hints": false, "misplaced_hints": false, "replicas": 1, "trees_building": 0, "not_counting": 0,
        "set_aside": 0, "compared_within_seconds": 812, "comparisons_outstanding": 0,
        "scrubbed_within_seconds": 3600, "under_replicated": [], "disk_reserved": false, "unencrypted": [],
        "disk_stalled": false, "clock_offset_ms": 0, "lagging_clocks": [], "silent_peers": [], "region_lags_ms": {}, "lost_partitions": [],
        "lost_choices": [], "refuses_expired_keys": false, "refuses_expired_strong_keys": false,
        "data_format": 3, "newest_data_format": 3, "last_backup_unix_ms": null,
        "disk": { "free_bytes": 80_000_000_000_u64, "size_bytes": 100_000_000_000_u64, "reserve_bytes": 1_073_741_824 },
        "open_to_all": [],
        "since_start": { "exchanges": 12, "hints_delivered": 3 },
        "partitions": [partition],
    });
    // One more field would exceed the macro's recursion limit.
    example["peer_lags_ms"] = json!({});
    let node = operation(
        "node",
        "The condition of the node.",
        "The hints that it stores, the state of its replicas, and its background work.",
    );
    let node = with_query_params(node, &["partitions"])
        .response("200", document("Its condition.", "Node", example));
    parts::read_only_path("/v1/node", "getNode", node, &[PARAMS])
}

/// `POST /v1/node/pause-collection`.
pub(super) fn pause_collection() -> PathItems {
    let write = operation(
        "node",
        "Makes this node start no collection round for a minute.",
        "For `stator cluster rescue`, which repeats it while it runs.",
    )
    .operation_id(Some("pauseCollection"))
    .response("204", ResponseBuilder::new().description("Collection is paused."));
    let write = with_problems(write, Intent::Write, &[&[kind::OVERLOADED], PARAMS, ADMINISTRATION]);
    vec![("/v1/node/pause-collection", PathItem::new(HttpMethod::Post, write))]
}

/// `POST /v1/node/leftovers`.
pub(super) fn leftovers() -> PathItems {
    let example = json!({ "node": "n4", "summary": "2 objects of carts are left" });
    let write = operation(
        "node",
        "Makes this node report for a minute what a removed node has kept.",
        "For a removed node, which repeats it while it runs.",
    )
    .operation_id(Some("reportLeftovers"))
    .request_body(Some(parts::body("What is left.", "Leftovers", example)))
    .response("204", ResponseBuilder::new().description("It is recorded."));
    let write = with_problems(write, Intent::Write, &[PARAMS, BODY, ADMINISTRATION]);
    vec![("/v1/node/leftovers", PathItem::new(HttpMethod::Post, write))]
}

/// `POST /v1/node/acknowledge-loss`.
pub(super) fn acknowledge_loss() -> PathItems {
    let example = json!({ "name": "n1", "id": "0123456789abcdef", "partitions": [7] });
    let write = operation(
        "node",
        "Stops reporting the partitions that all owners had lost.",
        "For `stator cluster acknowledge-loss`. It changes no object.",
    )
    .operation_id(Some("acknowledgeLoss"))
    .response("200", document("The partitions that it reported.", "AcknowledgedLoss", example));
    let write = with_problems(write, Intent::Write, &[&[kind::OVERLOADED], PARAMS, ADMINISTRATION]);
    vec![("/v1/node/acknowledge-loss", PathItem::new(HttpMethod::Post, write))]
}

fn plain(example: &str) -> Content {
    ContentBuilder::new().schema(Some(Schema::Object(text()))).example(Some(json!(example))).build()
}

/// `GET /livez`.
pub(super) fn livez() -> PathItems {
    let alive = ResponseBuilder::new()
        .description("The node answers.")
        .content("text/plain; charset=utf-8", plain("alive\n"));
    let livez = operation("health", "Is the node alive?", "Accepts any Host header.");
    vec![("/livez", parts::get_and_head("livez", livez.response("200", alive)))]
}

/// `GET /readyz`.
pub(super) fn readyz() -> PathItems {
    let ready = ResponseBuilder::new()
        .description(
            "The node is a member and has reached enough others for a put and a get with \
                      default settings.",
        )
        .content("text/plain; charset=utf-8", plain("ready\n"));
    let readyz = operation("health", "Is the node ready?", "Accepts any Host header.");
    let readyz = with_query_params(readyz, &["strict"]).response("200", ready);
    let extra_errors: &[Kind] = &[kind::NOT_READY];
    parts::read_only_path("/readyz", "readyz", readyz, &[extra_errors])
}

/// `GET /openapi.json`.
pub(super) fn openapi() -> PathItems {
    let object = ObjectBuilder::new().schema_type(SchemaType::Type(Type::Object)).build();
    let content = ContentBuilder::new().schema(Some(Schema::Object(object))).build();
    let response = ResponseBuilder::new()
        .description("An OpenAPI 3.1 document.")
        .content("application/json", content);
    let openapi = operation("node", "This document.", "Made from the code that answers.");
    parts::read_only_path(
        "/openapi.json",
        "getOpenapi",
        openapi.response("200", response),
        &[PARAMS],
    )
}

/// `GET /metrics`.
pub(super) fn metrics() -> PathItems {
    const PLAIN: &str = "# HELP stator_ready 1 if the node is ready: it is a member and has reached \
                         enough others for a put and a get.\n# TYPE stator_ready gauge\nstator_ready 1\n";
    let open_metrics = format!("{PLAIN}# EOF\n");
    let page = ResponseBuilder::new()
        .description("A page of metrics.")
        .content("text/plain; version=0.0.4; charset=utf-8", plain(PLAIN))
        .content(
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            plain(&open_metrics),
        );
    let metrics = operation(
        "node",
        "Metrics for Prometheus.",
        "Prometheus' text format, or OpenMetrics if the client accepts it.",
    );
    parts::read_only_path("/metrics", "getMetrics", metrics.response("200", page), &[])
}

/// `GET /v1/node/history`.
pub(super) fn history() -> PathItems {
    let example = json!({
        "name": "n1", "id": "0123456789abcdef", "step_seconds": 5,
        "steps": [{
            "gets": 400, "gets_failed": 0, "puts": 398, "puts_refused": 1,
            "puts_indeterminate": 0, "get_micros": { "500": 390, "1000": 10 },
            "put_micros": { "2500": 399 }, "read_repairs": 2, "hedged": 1, "hints_stored": 12,
            "hints_delivered": 0, "hints_held": 12, "exchanged_objects": 0,
        }],
    });
    let history = operation(
        "node",
        "What the node did in the last ten minutes.",
        "In steps of five seconds, kept in memory: a node that has just started has few.",
    );
    let history = history.response("200", document("Its steps.", "History", example));
    parts::read_only_path("/v1/node/history", "getHistory", history, &[PARAMS])
}

/// `GET /console`. The pages and forms below it aren't a stable API, so they are not described.
pub(super) fn console() -> PathItems {
    let page = ResponseBuilder::new()
        .description("The first page of the console.")
        .content("text/html; charset=utf-8", plain("<!DOCTYPE html>…"));
    let console = operation(
        "node",
        "The console.",
        "Pages that show the cluster and its objects. The pages below this one are not an API: \
         they may change in any version.",
    );
    let console = console.response("200", page);
    parts::read_only_path("/console", "getConsole", console, &[])
}
