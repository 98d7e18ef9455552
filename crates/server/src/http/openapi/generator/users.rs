//! `/v1/users`.

use serde_json::{Value, json};
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::{Required, ResponseBuilder};

use super::PathItems;
use super::parts::{self, ADMINISTRATION, BODY, PARAMS, document, operation, with_problems};
use crate::http::problem::{Intent, Kind, kind};

const NAME: &[Kind] = &[kind::USER_INVALID, kind::USER_UNKNOWN];
const CHANGE: &[Kind] = &[kind::USER_INVALID, kind::LOCKED_OUT, kind::OLD_NODES];

/// `/v1/users`.
pub(super) fn users() -> PathItems {
    let list = operation(
        "users",
        "All users.",
        "Without users, only a port on loopback lets everybody do everything.",
    )
    .response(
        "200",
        document("The users, by name.", "Users", json!({ "enforced": true, "users": [example()] })),
    );
    let mut item = parts::get_and_head(
        "listUsers",
        with_problems(list, Intent::Read, &[PARAMS, ADMINISTRATION]),
    );
    let remove = operation(
        "users",
        "Removes all users.",
        "From then on, a port on loopback lets everybody do everything.",
    )
    .operation_id(Some("removeAllUsers"))
    .response("204", removed());
    let remove = with_problems(remove, Intent::Write, &[PARAMS, ADMINISTRATION]);
    item.merge_operations(PathItem::new(HttpMethod::Delete, remove));
    vec![("/v1/users", item)]
}

/// `/v1/users/{name}`.
pub(super) fn user() -> PathItems {
    let user_operation =
        |summary, description| operation("users", summary, description).parameter(name());
    let user_response = || document("The user.", "User", example());
    let read = user_operation(
        "A user.",
        "Its rights, its limits, and the ids of its passwords and tokens.",
    );
    let read = with_problems(
        read.response("200", user_response()),
        Intent::Read,
        &[NAME, PARAMS, ADMINISTRATION],
    );
    let mut item = parts::get_and_head("getUser", read);

    let create =
        user_operation("Creates a user.", "With the first user, requests without one are refused.")
            .operation_id(Some("addUser"))
            .response("201", user_response());
    item.merge_operations(PathItem::new(
        HttpMethod::Post,
        with_changes_body(create, &[kind::USER_EXISTS]),
    ));
    let change = user_operation("Changes a user.", "What the document leaves out stays as it is.")
        .operation_id(Some("setUser"))
        .response("200", user_response());
    item.merge_operations(PathItem::new(
        HttpMethod::Patch,
        with_changes_body(change, &[kind::USER_UNKNOWN]),
    ));
    let remove =
        user_operation("Removes a user.", "Its passwords and tokens end on all connections.")
            .operation_id(Some("removeUser"))
            .response("204", removed());
    let remove = with_problems(remove, Intent::Write, &[NAME, CHANGE, PARAMS, ADMINISTRATION]);
    item.merge_operations(PathItem::new(HttpMethod::Delete, remove));
    vec![("/v1/users/{name}", item)]
}

fn with_changes_body(operation: OperationBuilder, extra_errors: &[Kind]) -> OperationBuilder {
    let operation = operation.request_body(Some(body()));
    with_problems(operation, Intent::Write, &[CHANGE, extra_errors, PARAMS, BODY, ADMINISTRATION])
}

fn body() -> RequestBody {
    let example =
        json!({ "grant": ["read,write:carts"], "password": "correct horse battery staple" });
    RequestBodyBuilder::new()
        .description(Some("What to set."))
        .content("application/json", parts::typed("UserChanges", example))
        .required(Some(Required::True))
        .build()
}

fn name() -> utoipa::openapi::path::Parameter {
    parts::in_path("name", "The user's name.", "ann")
}

fn removed() -> ResponseBuilder {
    ResponseBuilder::new().description("It is done.")
}

fn example() -> Value {
    json!({
        "name": "ann", "grants": ["read:carts", "write:carts"],
        "secrets": [{ "id": "6a2b3c4d00f31e07", "kind": "password", "created": "2026-06-11T22:50:21.000Z" }],
        "requests_per_second": null, "max_object_bytes": null,
    })
}
