//! `/v1/cluster` and the paths below it.

use serde_json::json;
use utoipa::openapi::ResponseBuilder;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};

use super::PathItems;
use super::parts::{
    self, ADMINISTRATION, BODY, PARAMS, body, document, operation, with_problems, with_query_params,
};
use crate::http::problem::{Intent, Kind, kind};

fn cluster(summary: &str, description: &str) -> OperationBuilder {
    with_query_params(operation("cluster", summary, description), &["timeout"])
}

fn post(path: &'static str, id: &str, operation: OperationBuilder, kinds: &[&[Kind]]) -> PathItems {
    let kinds: Vec<&[Kind]> = kinds.iter().copied().chain([PARAMS, ADMINISTRATION]).collect();
    let operation = with_problems(operation.operation_id(Some(id)), Intent::Write, &kinds);
    vec![(path, PathItem::new(HttpMethod::Post, operation))]
}

/// `GET /v1/cluster`.
pub(super) fn status() -> PathItems {
    let example = json!({
        "ring_version": 3, "forced_versions": [],
        "members": [{
            "name": "n1", "id": "0123456789abcdef", "address": "127.0.0.1:7410",
            "http": "127.0.0.1:7411", "resp": "127.0.0.1:7412", "zone": "z1", "weight": 100,
            "state": "up", "phi": 0.0, "share": 0.25, "hints": 0, "ring_version": 3,
            "silent_ms": null, "region": "eu",
        }],
        "regions": [{ "name": "eu", "members": ["0123456789abcdef"], "replicas": 3, "in_service": true, "is_local": true }],
        "endures": {
            "data": { "nodes": 2, "zones": 2, "partitions_short": 0 },
            "quorum": { "nodes": 1, "zones": 1, "partitions_short": 0 },
        },
        "transition": {
            "version": 3, "partitions": 64, "partitions_left": 12, "bytes_left": 1_048_576,
            "waits_for": ["n4"],
        },
    });
    let status = cluster("The cluster as this node sees it.", "Members, the ring, and changes.")
        .response("200", document("Members and ring.", "Cluster", example));
    parts::read_only_path(
        "/v1/cluster",
        "getCluster",
        with_query_params(status, &["availability", "reports"]),
        &[PARAMS, ADMINISTRATION],
    )
}

/// `GET /v1/members`.
pub(super) fn members() -> PathItems {
    let example = json!({ "members": [{
        "name": "n1", "id": "0123456789abcdef", "state": "up", "address": "127.0.0.1:7410",
        "http": "127.0.0.1:7411", "resp": "127.0.0.1:7412", "region": "eu",
    }] });
    let members = cluster("Where the members are.", "For clients of any user.")
        .response("200", document("The members, by name.", "Members", example));
    let members = with_query_params(members, &["repairs", "region"]);
    parts::read_only_path("/v1/members", "getMembers", members, &[PARAMS, ADMINISTRATION])
}

/// `GET /v1/cluster/plan`.
pub(super) fn plan() -> PathItems {
    let example = json!({
        "version": 2,
        "digest": "5f0c2e91",
        "changes": [{
            "kind": "join", "node": "n2", "id": "0123456789abcdef", "zone": "z1", "weight": 100,
        }],
        "moves": [{ "partition": 3, "from": "n1", "to": "n2" }],
        "members": [{
            "name": "n2", "id": "0123456789abcdef", "share_before": 0.0, "share_after": 0.5,
        }],
        "partitions": 1, "bytes": 65_536, "seconds": 5, "warnings": [],
    });
    let plan = cluster("What a commit would do.", "The staged changes, and what they would move.")
        .response("200", document("The plan.", "Plan", example));
    let extra_errors: &[Kind] =
        &[kind::NOTHING_STAGED, kind::PLAN_IMPOSSIBLE, kind::CHANGE_IN_PROGRESS];
    parts::read_only_path(
        "/v1/cluster/plan",
        "getPlan",
        plan,
        &[extra_errors, PARAMS, ADMINISTRATION],
    )
}

/// `POST /v1/cluster/stage`.
pub(super) fn change() -> PathItems {
    let stage = cluster(
        "Stages changes.",
        "Nothing changes until a commit. A `join` is staged by the joining node itself.",
    )
    .request_body(Some(body(
        "One change, or several as `changes`: `kind` is `join`, `leave`, `remove-dead`, `replace` \
         (`with`), `weight` (`weight`) or `zone` (`zone`), which all name a `node`; or, for the whole ring, \
         `replicas` (`replicas`), `rebalance` or `rename-region` (`region`).",
        "StageRequest",
        json!({ "kind": "weight", "node": "n2", "weight": 200 }),
    )))
    .response("200", document("All changes are staged.", "ChangesStaged", json!({ "staged": 1 })));
    let extra_errors: &[Kind] =
        &[kind::CHANGE_INVALID, kind::NODE_UNKNOWN, kind::UNSUPPORTED, kind::DATA_LOSS];
    post("/v1/cluster/stage", "stageChanges", stage, &[extra_errors, BODY])
}

fn committed() -> ResponseBuilder {
    document("Chosen.", "Committed", json!({ "ring_version": 2, "members": 3 }))
}

/// `POST /v1/cluster/commit`.
pub(super) fn commit() -> PathItems {
    let commit = cluster("Commits a plan.", "The ring changes, and partitions start to move.")
        .request_body(Some(body(
            "The version of the plan to commit. With the plan's `digest`, the commit is refused if \
             other changes are staged by now. If the plan loses data, `give_up` must list the names \
             of the nodes with which it is lost. A plan that doesn't fit on the disks needs `ignore_space`.",
            "CommitRequest",
            json!({ "version": 2, "digest": "5f0c2e91" }),
        )))
        .response("202", committed());
    let extra_errors: &[Kind] = &[
        kind::STALE_VERSION,
        kind::NOTHING_STAGED,
        kind::PLAN_TOO_LARGE,
        kind::PLAN_IMPOSSIBLE,
        kind::COMMIT_IN_PROGRESS,
        kind::CHANGE_IN_PROGRESS,
        kind::DATA_LOSS,
    ];
    post("/v1/cluster/commit", "commitPlan", commit, &[extra_errors, BODY])
}

/// `POST /v1/cluster/cancel`.
pub(super) fn cancel() -> PathItems {
    let example = json!({ "version": 3, "finishing": 200, "returning": 568, "waits_for": [] });
    let cancel = cluster(
        "Cancels the ring change in progress.",
        "Partitions that have moved stay, and the next ring returns the others.",
    )
    .response("202", document("The change is halted.", "Cancellation", example));
    post(
        "/v1/cluster/cancel",
        "cancelChange",
        cancel,
        &[&[kind::NOTHING_TO_CANCEL, kind::OLD_NODES]],
    )
}

/// `POST /v1/cluster/discard`.
pub(super) fn discard() -> PathItems {
    let response = ResponseBuilder::new().description("Nothing is staged now.");
    let discard = cluster("Discards the staged changes.", "The ring does not change.")
        .response("204", response);
    post("/v1/cluster/discard", "discardChanges", discard, &[])
}

/// `POST /v1/cluster/recover`.
pub(super) fn recover() -> PathItems {
    let recover = cluster(
        "Removes a majority that is gone for good from the ring.",
        "Data that only those members have is lost, and if they are still running, there will be \
         two clusters.",
    )
    .request_body(Some(body(
        "`force` confirms the request.",
        "RecoverRequest",
        json!({ "force": true }),
    )))
    .response("202", committed());
    let extra_errors: &[Kind] =
        &[kind::MAJORITY_REACHABLE, kind::COMMIT_IN_PROGRESS, kind::DATA_LOSS];
    post("/v1/cluster/recover", "recoverCluster", recover, &[extra_errors, BODY])
}

/// `GET /v1/cluster/top`.
pub(super) fn top() -> PathItems {
    let hot_keys = |count: u64| {
        json!([{
            "bucket": "carts", "key": "alice", "is_cut": false,
            "token": "8a2d0f4c6b1e7395d4c3b2a1f0e9d8c7", "count": count, "error": 0,
        }])
    };
    let example = json!({
        "node": "n1", "scope": "node", "span_seconds": 731, "reads": hot_keys(1200),
        "writes": hot_keys(300), "bytes": hot_keys(1_536_000), "siblings": hot_keys(2),
    });
    let top = operation(
        "cluster",
        "The busiest keys on this node.",
        "By reads, writes, bytes of values and siblings. Always counted, with space-saving \
         counters: a count is never too low, and too high by at most its `error`. Beyond 4,096 \
         requests of a shard in ten minutes, counts are estimated from a sample.",
    );
    let top = with_query_params(top, crate::http::top::PARAMS)
        .response("200", document("The busiest keys.", "Top", example));
    parts::read_only_path("/v1/cluster/top", "getTop", top, &[PARAMS])
}

/// `GET /v1/cluster/staleness`.
pub(super) fn staleness() -> PathItems {
    let percentiles =
        |p50: f64| json!({ "p50_ms": p50, "p99_ms": p50 * 3.0, "p999_ms": p50 * 7.0 });
    let stale = |after_ms: f64, probability: f64| json!({ "after_ms": after_ms, "probability": probability });
    let example = json!({
        "node": "n1", "id": "0123456789abcdef", "scope": "node", "watched_puts": 6210,
        "own_sync": percentiles(1.5),
        "replicas": [{ "node": "n2", "trip": percentiles(0.5), "sync": percentiles(1.5) }],
        "estimates": [{
            "n": 3, "r": 1, "w": 1, "dw": 1, "stale": [stale(0.0, 0.012), stale(1.0, 0.004)],
            "seen_by_99_percent_ms": 0.2, "seen_by_999_per_mille_ms": 3.1,
        }],
    });
    let staleness = operation(
        "cluster",
        "How stale reads may be after writes through this node.",
        "Probabilistically bounded staleness, estimated from the node's own writes. Without \
         parameters, the answer covers some common settings; with any of them, the setting that \
         they describe.",
    );
    let staleness = with_query_params(staleness, crate::http::staleness::PARAMS)
        .response("200", document("The estimates.", "Staleness", example));
    let extra_errors: &[Kind] = &[kind::IMPOSSIBLE_QUORUM];
    parts::read_only_path(
        "/v1/cluster/staleness",
        "getStaleness",
        staleness,
        &[PARAMS, extra_errors],
    )
}
