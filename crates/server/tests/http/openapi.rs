//! Checks the OpenAPI description: its examples against its own schemas, its methods against the API, and a
//! real node's responses against their schemas.

mod document;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stator_client::{HistoryDocument, LocateDocument, ReplicaDocument, StalenessDocument};

use self::document::Description;
use crate::client::{Api, RawResponse};
use crate::fake::Fake;
use crate::single_node::SingleNode;

#[tokio::test]
async fn examples_match_their_schemas() {
    let description = Description::fetch(&Api::open(Fake::new()).await).await;
    let mut checked = 0;
    for (location, content) in description.contents() {
        // Generators omit an operation whose body has no schema.
        let schema = content.get("schema").unwrap_or_else(|| panic!("{location} has no schema"));
        if schema["format"] == "binary" {
            let types = ["*~1*", "multipart~1mixed", "application~1octet-stream"];
            assert!(types.iter().any(|name| location.ends_with(name)), "{location}: bytes");
            continue;
        }
        let Some(example) = content.get("example") else {
            assert!(location.starts_with("/~1openapi.json/"), "{location} has no example");
            continue;
        };
        description.check(&location, schema, example);
        checked += 1;
    }
    for (location, parameter) in description.parameters_and_headers() {
        let example = parameter.get("example").unwrap_or_else(|| panic!("{location}: no example"));
        description.check(&location, &parameter["schema"], example);
        assert!(
            parameter["description"].as_str().is_some_and(|text| !text.is_empty()),
            "{location}"
        );
        checked += 1;
    }
    assert!(checked > 300, "only {checked} examples were found");
}

/// Returns a path's example response after a round trip through `T`, and the original.
fn round_trip<T: DeserializeOwned + Serialize>(spec: &Value, path: &str) -> (Value, Value) {
    let content = &spec["paths"][path]["get"]["responses"]["200"]["content"];
    let mut example = content["application/json"]["example"].clone();
    // The server adds this field to staleness estimates.
    example.as_object_mut().expect("a document").remove("scope");
    let parsed: T = serde_json::from_value(example.clone()).expect("the client reads it");
    (serde_json::to_value(parsed).expect("a document"), example)
}

/// Nodes serialise their responses with the client's types, so the examples pin those types to the 0.1.0
/// format.
#[tokio::test]
async fn client_types_round_trip_examples() {
    let spec = Description::fetch(&Api::open(Fake::new()).await).await.spec;
    for (actual, example) in [
        round_trip::<StalenessDocument>(&spec, "/v1/cluster/staleness"),
        round_trip::<HistoryDocument>(&spec, "/v1/node/history"),
        round_trip::<ReplicaDocument>(&spec, "/v1/replica/{bucket}/{key}"),
    ] {
        assert_eq!(actual, example);
    }
    // The client's released type can't get a field for the region.
    let (actual, mut example) = round_trip::<LocateDocument>(&spec, "/v1/locate/{bucket}/{key}");
    for list in ["primaries", "fallbacks"] {
        for node in example[list].as_array_mut().expect("a list") {
            assert!(node.as_object_mut().and_then(|node| node.remove("region")).is_some());
        }
    }
    assert_eq!(actual, example);
}

#[tokio::test]
async fn spec_is_openapi_3_1_and_references_resolve() {
    let api = Api::open(Fake::new()).await;
    let response = api.get("/openapi.json").await;
    assert_eq!(response.header("content-type"), Some("application/json"));
    let description = Description::fetch(&api).await;
    assert_eq!(description.spec["openapi"], "3.1.0");
    let references = description.references();
    assert!(references.len() > 100);
    for reference in references {
        let pointer = reference.strip_prefix('#').expect("a local reference");
        assert!(description.spec.pointer(pointer).is_some(), "{reference}");
    }
    let schemes = &description.spec["components"]["securitySchemes"];
    assert_eq!([&schemes["token"]["scheme"], &schemes["password"]["scheme"]], ["bearer", "basic"]);
    assert_eq!(description.spec["security"], json!([{ "token": [] }, { "password": [] }, {}]));
    let mut names: Vec<_> = description.operations().map(|(_, _, op)| &op["operationId"]).collect();
    let count = names.len();
    names.sort_by_key(|name| name.as_str());
    names.dedup();
    assert_eq!(names.len(), count, "operation ids are unique");
}

/// Catches methods that are described but not served, and vice versa. Entirely undocumented routes are caught
/// by the generator's own tests.
#[tokio::test]
async fn described_methods_match_served_methods() {
    let api = Api::open(Fake::new()).await;
    let description = Description::fetch(&api).await;
    for (path, item) in description.paths() {
        let target =
            path.replace("{bucket}", "strong.b").replace("{key}", "k").replace("{name}", "ann");
        let target = target.replace("{partition}", "0");
        // By default, a change feed never ends.
        let target = target + if path.starts_with("/v1/changes/") { "?follow=false" } else { "" };
        for method in ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "TRACE"] {
            let response = api.send(&format!("{method} {target}"), &[], b"").await;
            let is_described = item.get(method.to_lowercase()).is_some();
            assert_ne!(
                response.status,
                404 * u16::from(response.slug_unless_head(method) == "no-such-path")
            );
            assert_eq!(response.status != 405, is_described, "{method} {path}");
            if !is_described {
                let allowed = response.header("allow").expect("an Allow header").split(", ");
                let mut allowed: Vec<_> = allowed.map(str::to_lowercase).collect();
                allowed.sort();
                let mut documented: Vec<_> = item.as_object().expect("an item").keys().collect();
                documented.retain(|name| *name != "parameters");
                documented.sort();
                assert_eq!(allowed.iter().collect::<Vec<_>>(), documented, "{path}");
            }
        }
    }
}

impl RawResponse {
    /// The problem slug, or an empty string for `HEAD`, whose response has no body.
    fn slug_unless_head(&self, method: &str) -> String {
        if method == "HEAD" { String::new() } else { self.slug() }
    }
}

/// A request and its expected status.
struct Case {
    line: String,
    path: &'static str,
    headers: Vec<(&'static str, &'static str)>,
    body: &'static str,
    status: u16,
}

fn case(line: &str, path: &'static str, body: &'static str, status: u16) -> Case {
    Case { line: line.to_owned(), path, headers: Vec::new(), body, status }
}

fn with_header(name: &'static str, value: &'static str, case: Case) -> Case {
    Case { headers: vec![(name, value)], ..case }
}

const OBJECT: &str = "/v1/kv/{bucket}/{key}";
const BUCKET: &str = "/v1/buckets/{bucket}";
const USER: &str = "/v1/users/{name}";
const BACKUP: &str = "/v1/backup";
const REPLICA: &str = "/v1/backup/{partition}";

#[tokio::test]
async fn real_node_responses_match_spec() {
    let node = SingleNode::start().await;
    let api = &node.api;
    let description = Description::fetch(api).await;
    let batch = r#"[{"op":"put","key":"k","value":"AA==","meta":{"a":"b"}},{"op":"get","key":"k"},
        {"op":"get","key":"none"},{"op":"put","key":"k","value":"","w":9},{"op":"delete","key":"k"},
        {"op":"get","bucket":"b","key":"two"}]"#;
    let cases = [
        case("GET /v1/kv/b/k", OBJECT, "", 404),
        with_header("Stator-Meta-Colour", "red", case("PUT /v1/kv/b/k", OBJECT, "v", 204)),
        case("GET /v1/kv/b/k", OBJECT, "", 200),
        case("PUT /v1/kv/b/two", OBJECT, "v", 204),
        with_header("Stator-TTL", "1000", case("PUT /v1/kv/b/two", OBJECT, "w", 204)),
        with_header("Accept", "application/json", case("GET /v1/kv/b/two", OBJECT, "", 300)),
        case("GET /v1/kv/b/two", OBJECT, "", 300),
        case("DELETE /v1/kv/b/k", OBJECT, "", 204),
        case("GET /v1/kv/b/k", OBJECT, "", 404),
        case("PUT /v1/kv/b/k?w=9", OBJECT, "v", 422),
        case("PUT /v1/kv/b/k?W=9", OBJECT, "v", 400),
        with_header("Stator-Context", "AAAA", case("PUT /v1/kv/b/k", OBJECT, "v", 400)),
        with_header("If-Match", "\"x\"", case("PUT /v1/kv/b/k", OBJECT, "v", 501)),
        with_header("If-None-Match", "*", case("PUT /v1/kv/strong.b/k", OBJECT, "1", 204)),
        with_header("If-None-Match", "*", case("PUT /v1/kv/strong.b/k", OBJECT, "1", 412)),
        with_header("If-Match", "\"9\"", case("DELETE /v1/kv/strong.b/k", OBJECT, "", 412)),
        case("POST /v1/kv/strong.b/k?add=2", OBJECT, "", 200),
        case("POST /v1/kv/strong.b/k?add=two", OBJECT, "", 400),
        case("POST /v1/kv/b/counter", OBJECT, r#"{"add":1.5}"#, 200),
        case("POST /v1/kv/b/set", OBJECT, r#"{"insert":["a"],"remove":["b"]}"#, 200),
        case("POST /v1/kv/b/map", OBJECT, r#"{"fields":{"a":"x","n":{"add":1},"b":null}}"#, 200),
        case("POST /v1/kv/b/scores", OBJECT, r#"{"scores":{"ann":7}}"#, 200),
        case("POST /v1/kv/b/flag", OBJECT, r#"{"set":true}"#, 200),
        case("POST /v1/kv/b/min", OBJECT, r#"{"min":2}"#, 200),
        case("POST /v1/kv/b/max", OBJECT, r#"{"max":2}"#, 200),
        case("POST /v1/kv/b/distinct", OBJECT, r#"{"observe":["a"]}"#, 200),
        case("GET /v1/kv/strong.b/k", OBJECT, "", 200),
        case("GET /v1/kv/strong.b/k?r=1", OBJECT, "", 400),
        case("GET /v1/kv/b?include=live,conflict,tombstone", "/v1/kv/{bucket}", "", 200),
        case("GET /v1/kv/b?after=%25", "/v1/kv/{bucket}", "", 400),
        case("POST /v1/batch", "/v1/batch", batch, 200),
        with_header(
            "Content-Type",
            "application/x-ndjson",
            case("POST /v1/batch", "/v1/batch", "{\"op\":\"get\",\"key\":\"k\"}\n", 200),
        ),
        case("POST /v1/batch", "/v1/batch", "[7]", 400),
        case("GET /v1/buckets/b", BUCKET, "", 200),
        case("GET /v1/buckets", "/v1/buckets", "", 200),
        case("PUT /v1/buckets/c", BUCKET, r#"{"n":2,"r":"one","ttl":9}"#, 200),
        case("PUT /v1/buckets/c", BUCKET, r#"{"n":3}"#, 409),
        case("PUT /v1/buckets/c", BUCKET, r#"{"m":3}"#, 400),
        case("GET /v1/changes/b?follow=false", "/v1/changes/{bucket}", "", 200),
        case("GET /v1/changes/b?since=1", "/v1/changes/{bucket}", "", 400),
        case("GET /v1/stored", "/v1/stored", "", 200),
        case("GET /v1/stored?x", "/v1/stored", "", 400),
        case("GET /v1/stored/b?prefix=%FF&delimiter=", "/v1/stored/{bucket}", "", 200),
        case("GET /v1/stored/b?timeout=never", "/v1/stored/{bucket}", "", 400),
        case("GET /v1/stored/", "/v1/stored/{bucket}", "", 400),
        case("GET /v1/node/stored", "/v1/node/stored", "", 200),
        case("GET /v1/node/stored?without=n2", "/v1/node/stored", "", 400),
        case("GET /v1/locate/b/k", "/v1/locate/{bucket}/{key}", "", 200),
        case("GET /v1/locate/b/", "/v1/locate/{bucket}/{key}", "", 400),
        case("GET /v1/cluster", "/v1/cluster", "", 200),
        case("GET /v1/cluster/plan", "/v1/cluster/plan", "", 200),
        case(
            "POST /v1/cluster/stage",
            "/v1/cluster/stage",
            r#"{"kind":"weight","node":"alone","weight":7}"#,
            200,
        ),
        case("POST /v1/cluster/stage", "/v1/cluster/stage", r#"{"kind":"x","node":"alone"}"#, 400),
        case("GET /v1/cluster/plan", "/v1/cluster/plan", "", 200),
        case("POST /v1/cluster/commit", "/v1/cluster/commit", r#"{"version":9}"#, 409),
        case("POST /v1/cluster/commit", "/v1/cluster/commit", r#"{"version":2}"#, 202),
        case("POST /v1/cluster/cancel", "/v1/cluster/cancel", "", 409),
        case("POST /v1/cluster/discard", "/v1/cluster/discard", "", 204),
        case("POST /v1/cluster/recover", "/v1/cluster/recover", "{}", 400),
        case("POST /v1/cluster/rescue", "/v1/cluster/rescue", "{}", 400),
        case("POST /v1/cluster/make-strong?database=9", "/v1/cluster/make-strong", "", 204),
        case("POST /v1/cluster/make-strong?database=16", "/v1/cluster/make-strong", "", 400),
        case("DELETE /v1/buckets/b", "/v1/buckets/{bucket}", "", 400),
        case("DELETE /v1/buckets/none?confirm=none", "/v1/buckets/{bucket}", "", 404),
        case("GET /v1/kv/b?prefix=two&values=true", "/v1/kv/{bucket}", "", 200),
        case("DELETE /v1/kv/b?prefix=none", "/v1/kv/{bucket}", "", 200),
        case("GET /v1/cluster/top", "/v1/cluster/top", "", 200),
        case("GET /v1/cluster/staleness", "/v1/cluster/staleness", "", 200),
        case("GET /v1/cluster/staleness?n=3&r=1&w=2", "/v1/cluster/staleness", "", 200),
        case("GET /v1/cluster/staleness?r=all&w=9", "/v1/cluster/staleness", "", 422),
        case("GET /v1/node", "/v1/node", "", 200),
        case("GET /v1/node?partitions=no", "/v1/node", "", 200),
        case("GET /v1/node?partitions=maybe", "/v1/node", "", 400),
        case("GET /livez", "/livez", "", 200),
        case("GET /readyz", "/readyz", "", 200),
        with_header("Host", "evil.example", case("GET /v1/node", "/v1/node", "", 403)),
        case("GET /openapi.json", "/openapi.json", "", 200),
        case("GET /metrics", "/metrics", "", 200),
        with_header(
            "Accept",
            "application/openmetrics-text",
            case("GET /metrics", "/metrics", "", 200),
        ),
        case("GET /console", "/console", "", 200),
        case("GET /v1/node/history", "/v1/node/history", "", 200),
        case("GET /v1/node/history?x", "/v1/node/history", "", 400),
        case("GET /v1/replica/b/two", "/v1/replica/{bucket}/{key}", "", 200),
        case("GET /v1/replica/b/k", "/v1/replica/{bucket}/{key}", "", 200),
        case("GET /v1/replica/b/never", "/v1/replica/{bucket}/{key}", "", 200),
        case("GET /v1/replica/b/", "/v1/replica/{bucket}/{key}", "", 400),
        case("GET /v1/backup", BACKUP, "", 200),
        case("PUT /v1/backup", BACKUP, r#"{"versions_above":9}"#, 204),
        case("PUT /v1/backup", BACKUP, r#"{"users":"?"}"#, 400),
        case("PUT /v1/backup", BACKUP, r#"{"versions_above":18446744073709551615}"#, 400),
        case("GET /v1/backup/0?round=18446744073709551615", REPLICA, "", 400),
        case("POST /v1/node/pause-collection", "/v1/node/pause-collection", "", 204),
        case("POST /v1/node/acknowledge-loss", "/v1/node/acknowledge-loss", "", 200),
        case("POST /v1/backup/complete", "/v1/backup/complete", "", 204),
        case("POST /v1/backup/restore?no=1", "/v1/backup/restore", "", 400),
        case(
            "POST /v1/node/leftovers",
            "/v1/node/leftovers",
            r#"{"node":"n4","summary":"1 is left"}"#,
            204,
        ),
        case(
            "POST /v1/node/leftovers",
            "/v1/node/leftovers",
            r#"{"node":"n4","summary":"\u001b"}"#,
            400,
        ),
        case("GET /v1/backup/0", REPLICA, "", 200),
        case("GET /v1/backup/0?leaves=0-63,70&from=00", REPLICA, "", 200),
        case("GET /v1/backup/0?leaves=0-4095", REPLICA, "", 400),
        case("GET /v1/backup/zero", REPLICA, "", 400),
        case("GET /v1/members", "/v1/members", "", 200),
        case("GET /v1/users", "/v1/users", "", 200),
        case("GET /v1/users/ann", USER, "", 404),
        case("POST /v1/users/ann", USER, r#"{"grant":["read:b"],"token":true}"#, 409),
        case("POST /v1/users/anonymous", USER, r#"{"grant":["cluster"]}"#, 201),
        case("POST /v1/users/ann", USER, r#"{"grant":["read:b"],"token":true}"#, 201),
        case("POST /v1/users/ann", USER, r#"{"grant":["read:b"]}"#, 409),
        case("PATCH /v1/users/ann", USER, r#"{"grant":["fly:b"]}"#, 400),
        case("PATCH /v1/users/ann", USER, r#"{"grant":["write:b"]}"#, 200),
        case("GET /v1/users/ann", USER, "", 200),
        case("GET /v1/users/native", USER, "", 200),
        case("GET /v1/kv/b/k", OBJECT, "", 401),
        with_header("Authorization", "Bearer none", case("GET /v1/kv/b/k", OBJECT, "", 401)),
        case("GET /v1/users", "/v1/users", "", 200),
        case("DELETE /v1/users/ann", USER, "", 204),
        case("DELETE /v1/users", "/v1/users", "", 204),
    ];
    let paths: std::collections::BTreeSet<_> = cases.iter().map(|case| case.path).collect();
    let all_paths: std::collections::BTreeSet<_> =
        description.paths().map(|(path, _)| path).collect();
    assert_eq!(paths, all_paths, "every path is covered");
    for Case { line, path, headers, body, status } in cases {
        let response = api.send(&line, &headers, body.as_bytes()).await;
        assert_eq!(response.status, status, "{line}: {}", String::from_utf8_lossy(&response.body));
        let method = line.split(' ').next().unwrap_or_default().to_lowercase();
        description.check_response(path, &method, &line, &response);
        if status < 300
            && !body.is_empty()
            && !headers.contains(&("Content-Type", "application/x-ndjson"))
        {
            description.check_request(path, &method, &line, body);
        }
    }
}

#[test]
fn strict_schema_rejects_unknown_fields() {
    let schema = json!({
        "type": "object", "properties": { "a": { "type": "object", "properties": {} } },
    });
    let strict = document::make_strict(&schema);
    let is_valid = |document: Value| jsonschema::is_valid(&strict, &document);
    assert!(is_valid(json!({ "a": {} })));
    assert!(!is_valid(json!({ "b": 1 })));
    assert!(!is_valid(json!({ "a": { "b": 1 } })));
}
