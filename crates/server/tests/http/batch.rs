//! Tests for batch requests.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use stator_core::object::Content;
use stator_core::protocol::request::{NewValue, Operation, RequestError};
use stator_core::quorum::Level;
use stator_core::time::WallTime;
use stator_server::{ConnectionLimits, HttpConfig};

use crate::client::{Api, RawResponse};
use crate::fake::{Fake, SEALED, default_response, get_response, key, sealed, state, value};

const NDJSON: (&str, &str) = ("Content-Type", "application/x-ndjson");

async fn batch(api: &Api, operations: &Value) -> Vec<Value> {
    let response = api.post("/v1/batch", &operations.to_string()).await;
    assert_eq!(response.status, 200, "{}", response.text());
    assert!(response.is_complete);
    assert_eq!(response.header("content-type"), Some("application/json"));
    let results = response.json()["results"].as_array().expect("results").clone();
    for (index, result) in results.iter().enumerate() {
        assert_eq!(result["index"], index);
    }
    results
}

fn statuses(results: &[Value]) -> Vec<u64> {
    results.iter().map(|result| result["status"].as_u64().expect("a status")).collect()
}

#[tokio::test]
async fn batch_operations_match_single_requests() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let results = batch(
        &api,
        &json!([
            { "op": "put", "bucket": "b", "key": "a%2Fb/c", "value": "AAH/", "ttl": 60,
              "content_type": "text/x", "meta": { "Colour": "red" }, "context": SEALED,
              "w": 1, "dw": "all", "timeout": 77 },
            { "op": "get", "key": "é" },
            { "op": "delete", "bucket": "b", "key": "k", "context": SEALED },
            { "op": "delete", "bucket": "b", "key": "l", "quorum": "strict" },
        ]),
    )
    .await;
    assert_eq!(statuses(&results), [204, 404, 204, 204]);
    assert_eq!(results[0]["context"], SEALED);
    let acked = json!({ "acked": 3, "primaries": 2, "fallbacks": 1, "durable": 3 });
    assert_eq!(results[0]["replicas"], acked);
    assert_eq!(results[1]["problem"]["status"], 404);
    assert_eq!(results[1]["problem"]["outcome"], Value::Null, "a read has no outcome");

    let operations = fake.operations();
    let Operation::Put(put) = &operations[0] else { panic!("{operations:?}") };
    assert_eq!(put.key, key("b", b"a/b/c"));
    assert_eq!(put.context, Some(sealed()));
    assert_eq!((put.quorum.w, put.quorum.dw), (Some(Level::Count(1)), Some(Level::All)));
    let NewValue::Value(stored) = &put.value else { panic!("a value") };
    assert_eq!(stored.bytes, &b"\x00\x01\xff"[..]);
    assert_eq!(stored.metadata.content_type, "text/x");
    assert_eq!(stored.metadata.user, [("colour".into(), "red".into())]);
    assert!(stored.metadata.expires_at > Some(WallTime::from_millis(0)));
    assert_eq!(fake.timeouts()[0], Duration::from_millis(77));
    assert!(
        matches!(&operations[1], Operation::Get { key: k, .. } if *k == key("default", "é".as_bytes()))
    );
    let Operation::Put(tombstone) = &operations[2] else { panic!("{operations:?}") };
    assert_eq!(
        (&tombstone.value, &tombstone.context),
        (&Content::Tombstone.into(), &Some(sealed()))
    );
    assert!(matches!(&operations[3], Operation::Delete { quorum, .. } if quorum.mode.is_some()));
}

#[tokio::test]
async fn query_supplies_defaults_for_operations() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let operations =
        r#"{"operations":[{"op":"get","key":"a"},{"op":"get","key":"b","r":3,"timeout":5}]}"#;
    assert_eq!(api.post("/v1/batch?r=1&pr=one&timeout=9", operations).await.status, 200);
    let quorums: Vec<_> = fake
        .operations()
        .iter()
        .map(|operation| match operation {
            Operation::Get { quorum, .. } => (quorum.r, quorum.pr),
            other => panic!("{other:?}"),
        })
        .collect();
    let pr = Some(Level::One);
    assert_eq!(quorums, [(Some(Level::Count(1)), pr), (Some(Level::Count(3)), pr)]);
    assert_eq!(fake.timeouts(), [9, 5].map(Duration::from_millis));
}

#[tokio::test]
async fn get_returns_object_or_siblings() {
    let fake = Fake::with_handler(|operation| {
        let Operation::Get { key, .. } = operation else { return Ok(default_response(operation)) };
        let versions = match &key.key().as_bytes()[..] {
            b"one" => vec![value(b"\xff")],
            b"gone" => vec![Content::Tombstone],
            b"again" => vec![Content::Tombstone, value(b"x"), value(b"x")],
            _ => vec![value(b"x"), Content::Tombstone, value(b"y")],
        };
        Ok(stator_core::protocol::request::Response::Get(Box::new(get_response(state(versions)))))
    });
    let api = Api::open(fake).await;
    let gets: Vec<_> =
        ["one", "two", "gone", "again"].map(|key| json!({ "op": "get", "key": key })).into();
    let results = batch(&api, &json!(gets)).await;
    assert_eq!(statuses(&results), [200, 300, 404, 200]);
    assert_eq!(results[3]["object"]["value"], "eA==");
    assert_eq!(results[3]["versions"], json!({ "values": 1, "deletions": 1 }));
    assert_eq!(results[0]["versions"], Value::Null);
    assert_eq!(results[0]["object"]["value"], "/w==");
    assert_eq!(results[0]["object"]["content_type"], "text/x-cart");
    assert_eq!(results[0]["etag"], format!("\"{}\"", "d1".repeat(16)));
    assert_eq!(results[0]["replicas"], json!({ "answered": 2, "primaries": 2, "fallbacks": 0 }));
    let siblings = results[1]["siblings"].as_array().expect("siblings");
    assert_eq!((&siblings[0]["value"], &siblings[1]["deleted"]), (&json!("eA=="), &json!(true)));
    for result in &results {
        assert_eq!(result["context"], SEALED, "a deleted key's too");
    }

    // A single get with JSON siblings returns the same representation.
    let headers = [("Accept", "application/json")];
    let single = api.send("GET /v1/kv/default/two", &headers, b"").await;
    assert_eq!(single.json()["siblings"], results[1]["siblings"]);
    assert_eq!(single.header("etag"), results[1]["etag"].as_str());
}

#[tokio::test]
async fn text_and_json_are_stored_verbatim() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let operations = r#"
        {"op":"put","key":"a","text":"blue"}
        {"op":"put","key":"a","text":"é\n","content_type":"text/markdown"}
        {"op":"put","key":"a","json":{"b": [1.0, "é"]}}
        {"op":"put","key":"a","json":null}
        {"op":"put","key":"a","value":"blue"}"#;
    // Some programs begin a file with a byte-order mark.
    let with_bom = [b"\xef\xbb\xbf", operations.trim_start().as_bytes()].concat();
    let response = api.send("POST /v1/batch", &[NDJSON], &with_bom).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let stored: Vec<_> = fake
        .operations()
        .into_iter()
        .map(|operation| match operation {
            Operation::Put(request) => match request.value {
                NewValue::Value(value) => (value.bytes, value.metadata.content_type),
                _ => panic!("a value"),
            },
            other => panic!("{other:?}"),
        })
        .collect();
    let expected: [(&[u8], &str); 5] = [
        (b"blue", "text/plain; charset=utf-8"),
        ("é\n".as_bytes(), "text/markdown"),
        (r#"{"b": [1.0, "é"]}"#.as_bytes(), "application/json"),
        (b"null", "application/json"),
        (b"\x6e\x5b\x9e", ""),
    ];
    for ((bytes, content_type), (expected, expected_type)) in stored.iter().zip(expected) {
        assert_eq!((&bytes[..], &content_type[..]), (expected, expected_type.as_bytes()));
    }
    assert_eq!(stored.len(), expected.len());
    let with_bom = [&b"\xef\xbb\xbf"[..], b"[]"].concat();
    assert_eq!(api.send("POST /v1/batch", &[], &with_bom).await.status, 200);
}

#[tokio::test]
async fn operations_fail_independently_with_outcome() {
    let fake = Fake::with_handler(|operation| match operation {
        Operation::Put(put) if put.key.key().as_bytes() == "doubt" => {
            Err(RequestError::Indeterminate { needed: 2, acked: 1 })
        }
        Operation::Put(put) if put.key.key().as_bytes() == "no" => Err(RequestError::Overloaded),
        _ => Ok(default_response(operation)),
    });
    let config = HttpConfig { max_object_bytes: 3, max_key_bytes: 9, ..HttpConfig::default() };
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let put = |key: &str, value: &str| json!({ "op": "put", "key": key, "value": value });
    let mut bad_quorum = put("k", "");
    bad_quorum["w"] = json!(300);
    let mut large_metadata = put("k", "");
    large_metadata["meta"] = json!({ "m": "x".repeat(17_000) });
    let results = batch(
        &api,
        &json!([
            put("doubt", ""),
            put("no", ""),
            put("ok", "YWJj"),
            put("k", "YWJjZA=="),
            put("0123456789", ""),
            bad_quorum,
            large_metadata,
            put("last", ""),
        ]),
    )
    .await;
    assert_eq!(statuses(&results), [504, 503, 204, 413, 413, 422, 431, 204]);
    let problem = |index: usize, member: &str| results[index]["problem"][member].clone();
    assert_eq!(problem(0, "outcome"), "indeterminate");
    for index in [1, 3, 4, 5, 6] {
        assert_eq!(problem(index, "outcome"), "refused", "{index}");
        assert!(problem(index, "detail").as_str().is_some_and(|text| text.len() > 10));
    }
    assert_eq!(problem(3, "type"), "https://stator.invalid/problems/object-too-large");
    assert_eq!(fake.operations().len(), 4, "invalid operations never reach the node");
}

#[tokio::test]
async fn ndjson_request_gets_ndjson_response() {
    let api = Api::open(Fake::new()).await;
    let lines =
        "{\"op\":\"put\",\"key\":\"a\",\"value\":\"\"}\n\n{\"op\":\"get\",\"key\":\"a\"}\r\n";
    let response = api.send("POST /v1/batch", &[NDJSON], lines.as_bytes()).await;
    assert_eq!(response.header("content-type"), Some("application/x-ndjson"));
    let results: Vec<Value> =
        response.text().lines().map(|line| serde_json::from_str(line).expect("a line")).collect();
    assert_eq!(statuses(&results), [204, 404]);

    let headers = [NDJSON, ("Accept", "application/json")];
    let response = api.send("POST /v1/batch", &headers, lines.as_bytes()).await;
    assert_eq!(response.json()["results"].as_array().map(Vec::len), Some(2));
}

#[tokio::test]
async fn empty_batch_has_no_results() {
    let api = Api::open(Fake::new()).await;
    for empty in ["[]", "{\"operations\":[]}"] {
        assert_eq!(api.post("/v1/batch", empty).await.json(), json!({ "results": [] }));
    }
    let response = api.send("POST /v1/batch", &[NDJSON], b"\n").await;
    assert_eq!((response.status, response.body.len()), (200, 0));
}

#[tokio::test]
async fn malformed_operation_rejects_whole_batch() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for (bad, slug) in [
        (r#"{"op":"put","key":"k"}"#, "batch-malformed"),
        (r#"{"op":"put","key":"k","value":"A"}"#, "batch-malformed"),
        (r#"{"op":"put","key":"k","value":"","text":""}"#, "batch-malformed"),
        (r#"{"op":"put","key":"k","json":null,"text":""}"#, "batch-malformed"),
        (r#"{"op":"delete","key":"k","json":1}"#, "batch-malformed"),
        (r#"{"op":"put","key":"k","value":"_-8="}"#, "batch-malformed"),
        (r#"{"op":"put","key":"k","value":"","value":""}"#, "batch-malformed"),
        (r#"{"op":"increment","key":"k"}"#, "batch-malformed"),
        (r#"{"op":"get"}"#, "batch-malformed"),
        (r#"{"op":"get","key":"k","colour":1}"#, "batch-malformed"),
        (r#"{"op":"get","key":"k","value":""}"#, "batch-malformed"),
        (r#"{"op":"get","key":"k","context":"AA"}"#, "batch-malformed"),
        (r#"{"op":"delete","key":"k","ttl":1}"#, "batch-malformed"),
        (r#"{"op":"get","key":""}"#, "key-empty"),
        (r#"{"op":"get","bucket":"","key":"k"}"#, "bucket-empty"),
        (r#"{"op":"get","key":"50%"}"#, "path-malformed"),
        (r#"{"op":"get","key":"k","r":"two"}"#, "query-invalid"),
        (r#"{"op":"get","key":"k","r":-1}"#, "query-invalid"),
        (r#"{"op":"get","key":"k","timeout":0}"#, "query-invalid"),
        (r#"{"op":"get","key":"k","quorum":"maybe"}"#, "query-invalid"),
        (r#"{"op":"put","key":"k","value":"","ttl":0}"#, "ttl-invalid"),
        (r#"{"op":"put","key":"k","value":"","ttl":1.5}"#, "ttl-invalid"),
        (r#"{"op":"put","key":"k","value":"","context":"%"}"#, "context-invalid"),
        (r#"{"op":"put","key":"k","value":"","meta":{"a b":"c"}}"#, "metadata-invalid"),
        (r#"{"op":"put","key":"k","value":"","content_type":"a\nb"}"#, "metadata-invalid"),
        ("7", "batch-malformed"),
    ] {
        let good = r#"{"op":"put","key":"good","value":""}"#;
        for (headers, body) in
            [(vec![], format!("[{good},{bad}]")), (vec![NDJSON], format!("{good}\n{bad}\n"))]
        {
            let response = api.send("POST /v1/batch", &headers, body.as_bytes()).await;
            assert_eq!((response.status, response.slug().as_str()), (400, slug), "{bad}");
            assert_eq!(response.json()["index"], 1, "{bad}");
            assert_eq!(response.outcome().as_deref(), Some("refused"), "{bad}");
        }
    }
    assert!(fake.operations().is_empty());
}

#[tokio::test]
async fn malformed_batch_is_rejected() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for bad in
        ["", "{", "[", "7", "[{}", "{\"operations\":7}", "{\"operations\":[],\"w\":2}", "[]x"]
    {
        let response = api.post("/v1/batch", bad).await;
        assert_eq!((response.status, response.slug().as_str()), (400, "batch-malformed"), "{bad}");
    }
    let response = api.send("POST /v1/batch", &[], b"[\"\xff\"]").await;
    assert_eq!((response.status, response.slug().as_str()), (400, "batch-malformed"));
    let response = api.post("/v1/batch?w=two", "[]").await;
    assert_eq!((response.status, response.slug().as_str()), (400, "query-invalid"));
    let response = api.get("/v1/batch").await;
    assert_eq!((response.status, response.header("allow")), (405, Some("POST")));
    assert!(fake.operations().is_empty());
}

#[tokio::test]
async fn oversized_batch_is_rejected() {
    let fake = Fake::new();
    let config = HttpConfig { max_object_bytes: 0, ..HttpConfig::default() };
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let put = r#"{"op":"put","key":"k","value":""}"#;
    let response = api.post("/v1/batch", &format!("[{}]", vec![put; 1001].join(","))).await;
    assert_eq!((response.status, response.slug().as_str()), (413, "batch-too-large"));
    let max_bytes = 16 * 1024 * 1024;
    let response = api.post("/v1/batch", &format!("[{put}]{}", " ".repeat(max_bytes))).await;
    assert_eq!((response.status, response.slug().as_str()), (413, "batch-too-large"));
    assert_eq!(response.outcome().as_deref(), Some("refused"));
    assert!(fake.operations().is_empty());
    let response = api.post("/v1/batch", &format!("[{}]", vec![put; 1000].join(","))).await;
    assert_eq!((response.status, fake.operations().len()), (200, 1000));
}

/// Values read in a batch count against the API's memory limit, as they do for standalone gets.
#[tokio::test]
async fn gets_exceeding_memory_fail_individually() {
    let fake = Fake::with_handler(|operation| {
        let is_large =
            matches!(operation, Operation::Get { key, .. } if key.key().as_bytes() == "1");
        let bytes = if is_large { 2048 * 1024 } else { 64 * 1024 };
        Ok(stator_core::protocol::request::Response::Get(Box::new(crate::fake::get_response(
            state([value(&vec![7; bytes])]),
        ))))
    });
    let config =
        HttpConfig { memory: stator_server::Memory::new(6 * 1024 * 1024), ..HttpConfig::default() };
    let api = Api::with_config(fake, config, ConnectionLimits::default()).await;
    let gets: Vec<_> = (0..3).map(|key| json!({ "op": "get", "key": key.to_string() })).collect();
    let results = batch(&api, &json!(gets)).await;
    assert_eq!(statuses(&results), [200, 503, 200]);
    for result in results.iter().filter(|result| result["status"] == 503) {
        assert_eq!(result["problem"]["type"], "https://stator.invalid/problems/overloaded");
        assert_eq!(result["problem"]["outcome"], Value::Null);
    }
    let retry = batch(&api, &json!(gets[..1])).await;
    assert_eq!(retry[0]["status"], 200, "the memory is released");
}

async fn spawn_batch(node: &Arc<Fake>, operations: Value) -> tokio::task::JoinHandle<RawResponse> {
    let api = Api::open(node.clone()).await;
    tokio::spawn(async move { api.post("/v1/batch", &operations.to_string()).await })
}

#[tokio::test]
async fn only_same_key_operations_are_ordered() {
    let node = Fake::new().gated(|_| true);
    let put = |key: &str| json!({ "op": "put", "key": key, "value": "" });
    let get = |key: &str| json!({ "op": "get", "key": key });
    // A differently encoded key is the same object; the same key in another bucket is not.
    let other_bucket = json!({ "op": "delete", "bucket": "c", "key": "a" });
    let operations = json!([put("a"), get("%61"), put("b"), other_bucket, put("a")]);
    let response = spawn_batch(&node, operations).await;
    assert_eq!(node.gate.wait_for_started(3).await, ["put a", "put b", "delete a"]);
    node.gate.release(3);
    assert_eq!(node.gate.wait_for_started(4).await[3..], ["get a"]);
    node.gate.release(1);
    assert_eq!(node.gate.wait_for_started(5).await[4..], ["put a"]);
    node.gate.release(1);
    let response = response.await.expect("an answer");
    let results = response.json()["results"].as_array().expect("results").clone();
    assert_eq!(statuses(&results), [204, 404, 204, 204, 204]);
}

#[tokio::test]
async fn batch_concurrency_is_limited() {
    let node = Fake::new().gated(|_| true);
    let gets: Vec<_> = (0..100).map(|key| json!({ "op": "get", "key": key.to_string() })).collect();
    let response = spawn_batch(&node, json!(gets)).await;
    node.gate.wait_for_started(32).await;
    node.gate.release(100);
    let response = response.await.expect("an answer");
    assert_eq!(response.json()["results"].as_array().map(Vec::len), Some(100));
    assert_eq!(node.gate.max_in_flight(), 32);
}

#[tokio::test]
async fn timeout_defaults_to_node_setting() {
    let fake = Fake::with_handler(|operation| Ok(default_response(operation)));
    let request_timeout = Duration::from_secs(5);
    let config = HttpConfig { request_timeout, ..HttpConfig::default() };
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let operations =
        r#"{"operations":[{"op":"delete","key":"a"},{"op":"delete","key":"b","timeout":9}]}"#;
    assert_eq!(api.post("/v1/batch", operations).await.status, 200);
    assert_eq!(fake.timeouts(), [request_timeout, Duration::from_millis(9)]);
}
