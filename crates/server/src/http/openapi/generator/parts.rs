//! Building blocks for operation descriptions.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{
    HttpMethod, Operation, OperationBuilder, Parameter, ParameterBuilder, ParameterIn, PathItem,
};
use utoipa::openapi::request_body::{RequestBody, RequestBodyBuilder};
use utoipa::openapi::schema::{
    KnownFormat, Object, ObjectBuilder, OneOfBuilder, Schema, SchemaFormat, SchemaType, Type,
};
use utoipa::openapi::{Content, ContentBuilder, Header, Ref, RefOr, Required, ResponseBuilder};

use super::{PathItems, request_id};
use crate::http::problem::{Intent, Kind, Problem, kind};

/// Errors from the host, origin, authentication and limit checks, which apply to every operation.
const GUARD_ERRORS: &[Kind] = &[
    kind::HOST_INVALID,
    kind::NOT_SIGNED_IN,
    kind::WRONG_PASSWORD,
    kind::PERMISSION_DENIED,
    kind::FOREIGN_HOST,
    kind::FOREIGN_ORIGIN,
    kind::RATE_LIMITED,
    kind::BUCKET_FULL,
];

/// Registers an operation for both `GET` and `HEAD`.
pub(super) fn get_and_head(id: &str, operation: OperationBuilder) -> PathItem {
    let get = operation.operation_id(Some(id)).build();
    let mut head: Operation = get.clone();
    head.operation_id = Some(format!("{id}Head"));
    let mut item = PathItem::new(HttpMethod::Get, get);
    item.merge_operations(PathItem::new(HttpMethod::Head, head));
    item
}

/// Describes a read-only path.
pub(super) fn read_only_path(
    path: &'static str,
    id: &str,
    operation: OperationBuilder,
    kinds: &[&[Kind]],
) -> PathItems {
    vec![(path, get_and_head(id, with_problems(operation, Intent::Read, kinds)))]
}

pub(super) fn operation(tag: &str, summary: &str, description: &str) -> OperationBuilder {
    OperationBuilder::new().tag(tag).summary(Some(summary)).description(Some(description))
}

/// Adds responses for `kinds` and the common guard errors, grouped by status.
pub(super) fn with_problems(
    mut operation: OperationBuilder,
    intent: Intent,
    kinds: &[&[Kind]],
) -> OperationBuilder {
    let mut by_status: BTreeMap<u16, Vec<Kind>> = BTreeMap::new();
    for kind in kinds.iter().copied().chain([GUARD_ERRORS]).flatten() {
        let group = by_status.entry(kind.status).or_default();
        if !group.contains(kind) {
            group.push(*kind);
        }
    }
    for (status, kinds) in by_status {
        operation = operation.response(status.to_string(), problem(intent, &kinds));
    }
    operation
}

pub(super) fn problem(intent: Intent, kinds: &[Kind]) -> ResponseBuilder {
    let descriptions: Vec<_> =
        kinds.iter().map(|kind| format!("`{}`: {}.", kind.slug, kind.title)).collect();
    let example = Problem::new(kinds[0], "what happened this time, and what to do about it");
    let example = json!(example.document_with_id(intent, request_id::example()));
    let content =
        ContentBuilder::new().schema(Some(reference("Problem"))).example(Some(example)).build();
    let mut response = ResponseBuilder::new()
        .description(descriptions.join(" "))
        .content("application/problem+json", content);
    if kinds[0].status == 503 {
        let seconds = header("How many seconds to wait before trying again.", integer(0), json!(1));
        response = response.header("Retry-After", seconds);
    }
    response
}

pub(super) fn document(description: &str, name: &str, example: Value) -> ResponseBuilder {
    ResponseBuilder::new()
        .description(description)
        .content("application/json", typed(name, example))
}

pub(super) fn typed(name: &str, example: Value) -> Content {
    ContentBuilder::new().schema(Some(reference(name))).example(Some(example)).build()
}

/// A JSON request body with the schema `name`.
pub(super) fn body(description: &str, name: &str, example: Value) -> RequestBody {
    RequestBodyBuilder::new()
        .description(Some(description))
        .content("application/json", typed(name, example))
        .required(Some(Required::True))
        .build()
}

/// The media type for binary bodies. Client generators recognise it, whereas they omit a body declared only
/// as `*/*`.
pub(super) const BYTES: &str = "application/octet-stream";

pub(super) fn bytes() -> Content {
    let binary = SchemaFormat::KnownFormat(KnownFormat::Binary);
    Content::new(Some(Schema::Object(ObjectBuilder::from(text()).format(Some(binary)).build())))
}

pub(super) fn reference(name: &str) -> RefOr<Schema> {
    RefOr::Ref(Ref::from_schema_name(name))
}

pub(super) fn header(description: &str, schema: Object, example: Value) -> Header {
    HeaderBuilder::new()
        .schema(Some(Schema::Object(schema)))
        .description(Some(description))
        .example(Some(example))
        .build()
}

pub(super) fn text() -> Object {
    Object::with_type(SchemaType::Type(Type::String))
}

pub(super) fn integer(min: u64) -> Object {
    ObjectBuilder::new().schema_type(SchemaType::Type(Type::Integer)).minimum(Some(min)).build()
}

fn one_of(values: &[&str]) -> Object {
    ObjectBuilder::new()
        .schema_type(SchemaType::Type(Type::String))
        .enum_values(Some(values.iter().copied()))
        .build()
}

pub(super) fn in_path(name: &str, description: &str, example: &str) -> Parameter {
    ParameterBuilder::new()
        .name(name)
        .parameter_in(ParameterIn::Path)
        .required(Required::True)
        .description(Some(description))
        .schema(Some(Schema::Object(text())))
        .example(Some(json!(example)))
        .build()
}

pub(super) fn bucket() -> Parameter {
    in_path("bucket", "1 to 1024 bytes, percent-encoded, up to the first slash.", "carts")
}

pub(super) fn key() -> Parameter {
    in_path(
        "key",
        "The raw bytes after the bucket's slash, percent-decoded once; literal slashes belong to \
         the key, and it need not be UTF-8. 1 byte to 64 KiB. Any key can also be given as the \
         query parameter `key` of the path without a key. Clients remove the segments `.` and `..` \
         from paths, so these two keys are written `?key=%2E` and `?key=%2E%2E`.",
        "alice",
    )
}

pub(super) fn in_header(
    name: &str,
    description: &str,
    schema: Object,
    example: Value,
) -> Parameter {
    ParameterBuilder::new()
        .name(name)
        .parameter_in(ParameterIn::Header)
        .required(Required::False)
        .description(Some(description))
        .schema(Some(Schema::Object(schema)))
        .example(Some(example))
        .build()
}

/// Adds query parameters, from the same list that validates requests.
pub(super) fn with_query_params(
    mut operation: OperationBuilder,
    params: &[&str],
) -> OperationBuilder {
    for name in params {
        let (schema, description, example) = describe_param(name);
        let parameter = ParameterBuilder::new()
            .name(*name)
            .parameter_in(ParameterIn::Query)
            .required(Required::False)
            .description(Some(description))
            .schema(Some(schema))
            .example(Some(example))
            .build();
        operation = operation.parameter(parameter);
    }
    operation
}

fn level() -> Schema {
    let number = ObjectBuilder::new()
        .schema_type(SchemaType::Type(Type::Integer))
        .minimum(Some(0_u64))
        .maximum(Some(255_u64));
    let levels = OneOfBuilder::new()
        .item(Schema::Object(number.build()))
        .item(Schema::Object(one_of(&["one", "quorum", "all"])));
    Schema::OneOf(levels.build())
}

/// Returns a parameter's schema, description and example. Panics on an undocumented parameter, which fails
/// the generator test.
fn describe_param(name: &str) -> (Schema, &'static str, Value) {
    let plain = |object: Object| Schema::Object(object);
    let millis = || ObjectBuilder::from(integer(1)).maximum(Some(10_000_u64)).build();
    match name {
        "n" => (
            plain(ObjectBuilder::from(integer(1)).maximum(Some(32_u64)).build()),
            "Number of replicas; the default is that of a new bucket.",
            json!(3),
        ),
        "strict" => (
            plain(one_of(&["true", "false"])),
            "Also fail while the node has no quorum, or is still receiving its partitions.",
            json!("true"),
        ),
        "after_ms" => (
            plain(text()),
            "How long before the read the write was acknowledged: at most 16 numbers of \
             milliseconds, separated by commas. The default is 0, 1, 5, 10 and 50.",
            json!("0,2.5,100"),
        ),
        "r" => (level(), "Replicas that must answer a read.", json!(2)),
        "pr" | "pw" => (level(), "How many of those that must answer must be primaries.", json!(0)),
        "w" => (level(), "Replicas that must acknowledge a write.", json!("quorum")),
        "dw" => (level(), "How many of those must have the write on disk.", json!("all")),
        "node_confirms" => (level(), "How many of those must be different nodes.", json!(2)),
        "region_confirms" => (level(), "Regions in which a write must reach its quorum.", json!(1)),
        "region" => (
            plain(one_of(&["all"])),
            "`all` lists the nodes of all regions, not only this node's.",
            json!("all"),
        ),
        "quorum" => (
            plain(one_of(&["sloppy", "strict"])),
            "Whether fallbacks may stand in for primaries that can't be reached.",
            json!("sloppy"),
        ),
        "timeout" => (plain(millis()), "How long to wait, in milliseconds.", json!(2000)),
        "add" => (plain(text()), "Adds this whole number, such as `1` or `-1`.", json!("1")),
        "availability" => (
            plain(one_of(&["true", "false"])),
            "Also asks each member, and reports which requests fail.",
            json!("true"),
        ),
        "reports" => (
            plain(one_of(&["true", "false"])),
            "Also asks each member, and includes its report.",
            json!("true"),
        ),
        "repairs" => (
            plain(one_of(&["true", "false"])),
            "Also asks each member whether it has hints or repairs for a running one.",
            json!("true"),
        ),
        "tokens" => (
            plain(one_of(&["true", "false"])),
            "Returns the last `version` and the highest `fence` of a strong key as JSON, even if it is deleted.",
            json!("false"),
        ),
        "member" => (
            plain(text()),
            "Returns only this field of a map, or `true` for this member of a set.",
            json!("city"),
        ),
        "renew" => (
            plain(text()),
            "Lets the value expire in so many seconds instead, or at a date in RFC 3339, or `never`. Its \
             version stays.",
            json!("30"),
        ),
        "limit" => (
            plain(integer(1)),
            "The maximum number of keys or members. By default, a listing has all keys, a page of members has \
             100, and a list of busy keys has 20.",
            json!(100),
        ),
        "after" => (
            plain(text()),
            "Continue after the line that has this cursor, or after the page that has this `Stator-Next`.",
            json!("AAAA"),
        ),
        "include" => (
            plain(text()),
            "States to list, separated by commas: `live`, `tombstone`, `conflict`. The default is \
             live keys and conflicts.",
            json!("live,tombstone"),
        ),
        "order" => (
            plain(one_of(&["key", "token", "asc", "desc"])),
            "For a listing, `key` (also `asc`), `desc` or `token`: the default is `key` with a prefix or a bound, and otherwise `token`. For a sorted set, `asc` or `desc` by score.",
            json!("key"),
        ),
        "offset" => {
            (plain(integer(0)), "Skips this many members of a sorted set's range.", json!(20))
        }
        "rank" => (
            plain(text()),
            "Returns the position and score of this member of a sorted set.",
            json!("ann"),
        ),
        "count" => (
            plain(one_of(&["true", "false"])),
            "Counts a sorted set's members from `min` to `max`.",
            json!("true"),
        ),
        "min" | "max" => (
            plain(text()),
            "A bound on the scores of a sorted set. With `(` before it, that score is left out.",
            json!("(2.5"),
        ),
        "values" => (
            plain(one_of(&["true", "false"])),
            "Whether each line has the key's values and its context.",
            json!("true"),
        ),
        "members" => (
            plain(one_of(&["true", "false"])),
            "Whether to send only the changed members of a set or a map, in place of all of it.",
            json!("true"),
        ),
        "confirm" => (plain(text()), "The bucket's name again.", json!("carts")),
        "database" => (
            plain(ObjectBuilder::from(integer(0)).maximum(Some(15_u64)).build()),
            "The number of a Redis database.",
            json!(0),
        ),
        "round" => (
            plain(integer(0)),
            "A collection round that another owner has reported, so that the node advances to it.",
            json!(0),
        ),
        "leaves" => (
            plain(text()),
            "Return the objects of these leaves, at most 512, instead of all leaves' sums.",
            json!("0-63,70"),
        ),
        "from" => (
            plain(text()),
            "Where to go on, as the last answer says, in hexadecimal digits.",
            json!("00ff"),
        ),
        "start" => (
            plain(text()),
            "The lowest key to list, in either order: bytes, percent-encoded.",
            json!("2026/05"),
        ),
        "end" => (
            plain(text()),
            "Lists only the keys below this one, in either order.",
            json!("2026/08"),
        ),
        "prefix" => (
            plain(text()),
            "How keys begin that are meant: bytes, percent-encoded.",
            json!("2026/"),
        ),
        "since" => (
            plain(text()),
            "A position to continue from, or `now`. Without it, the feed begins with all objects. The header `Last-Event-ID` overrides it.",
            json!("now"),
        ),
        "follow" => (
            plain(one_of(&["true", "false"])),
            "Whether to wait for further changes once all are sent, as by default.",
            json!("false"),
        ),
        "delimiter" => (
            plain(text()),
            "What ends a level; empty for none. The default is a slash.",
            json!("/"),
        ),
        "without" => (
            plain(text()),
            "Ids of nodes that don't count, separated by commas. Others count their partitions.",
            json!("fedcba9876543210"),
        ),
        "partitions" => (
            plain(one_of(&["yes", "no"])),
            "Whether to list every replica, which makes the answer long.",
            json!("no"),
        ),
        other => unreachable!("the query word {other} is not described"),
    }
}

/// Errors in a request's parameters.
pub(super) const PARAMS: &[Kind] = &[kind::QUERY_INVALID, kind::QUERY_UNKNOWN];

/// Errors in an object's name.
pub(super) const NAME: &[Kind] = &[
    kind::BUCKET_EMPTY,
    kind::KEY_EMPTY,
    kind::PATH_MALFORMED,
    kind::BUCKET_TOO_LARGE,
    kind::KEY_TOO_LARGE,
];

pub(super) const BODY: &[Kind] = &[
    kind::BODY_INCOMPLETE,
    kind::BODY_MALFORMED,
    kind::BODY_TIMEOUT,
    kind::BODY_TOO_LARGE,
    kind::OVERLOADED,
];

pub(super) const READ: &[Kind] = &[
    kind::DATABASE_STRONG,
    kind::IMPOSSIBLE_QUORUM,
    kind::NOT_ENOUGH_REPLICAS,
    kind::NOT_MEMBER,
    kind::OVERLOADED,
    kind::MOVING,
    kind::EXPIRED,
    kind::DAMAGED,
    kind::REFUSED,
    kind::READ_TIMEOUT,
];

pub(super) const WRITE: &[Kind] = &[
    kind::DATABASE_STRONG,
    kind::CONTEXT_INVALID,
    kind::IMPOSSIBLE_QUORUM,
    kind::TOO_MANY_BUCKETS,
    kind::TOO_MANY_SIBLINGS,
    kind::NOT_ENOUGH_REPLICAS,
    kind::NOT_MEMBER,
    kind::OVERLOADED,
    kind::MOVING,
    kind::EXPIRED,
    kind::DAMAGED,
    kind::READ_REFUSED,
    kind::REFUSED,
    kind::INDETERMINATE,
];

pub(super) const ADMINISTRATION: &[Kind] = &[
    kind::UNAUTHORIZED,
    kind::FORBIDDEN,
    kind::ADMIN_DISABLED,
    kind::NOT_MEMBER,
    kind::UNREACHABLE,
    kind::INTERNAL,
];
