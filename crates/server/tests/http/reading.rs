//! `GET` and `HEAD` of objects.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::{Operation, ReplicaCounts, RequestError, Response};
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};
use stator_node::Readiness;

use crate::client::{Api, RawResponse, find};
use crate::fake::{Fake, SEALED, expired, get_response, key, state, value};

#[tokio::test]
async fn value_of_any_size_is_read_once() {
    for bytes in [10, 1 << 20] {
        let fake = Fake::with_state(state([value(&vec![7; bytes])]));
        let api = Api::open(fake.clone()).await;
        assert_eq!(api.get("/v1/kv/carts/alice").await.body.len(), bytes);
        assert_eq!(fake.operations().len(), 1, "{bytes} bytes");
    }
}

#[tokio::test]
async fn single_value_is_returned_verbatim() {
    let metadata = Metadata {
        content_type: "image/x-\u{fc}".into(),
        user: vec![("color".into(), "red".into()), ("raw".into(), Bytes::from_static(b"\xff"))],
        expires_at: None,
    };
    let bytes: Bytes = (0..=255).collect::<Vec<u8>>().into();
    let content = Content::Value(Value { bytes: bytes.clone(), metadata });
    let fake = Fake::with_state(state([content]));
    let api = Api::open(fake.clone()).await;
    let response = api.get("/v1/kv/carts/alice").await;

    assert_eq!((response.status, &response.body[..]), (200, &bytes[..]));
    assert_eq!(response.header("content-type"), Some("image/x-ü"));
    assert_eq!(response.header("content-length"), Some("256"));
    assert_eq!(response.header("etag"), Some(format!("\"{}\"", "d1".repeat(16)).as_str()));
    assert_eq!(response.header("last-modified"), Some("Sun, 06 Nov 1994 08:49:37 GMT"));
    assert_eq!(response.header("stator-context"), Some(SEALED));
    assert_eq!(response.header("stator-replicas"), Some("answered=2; primaries=2; fallbacks=0"));
    assert_eq!(response.header("stator-meta-color"), Some("red"));
    assert_eq!(response.header_bytes("stator-meta-raw"), Some(&b"\xff"[..]));
    assert_eq!(response.header("cache-control"), Some("no-cache"));
    assert_eq!(response.header("content-security-policy"), Some("sandbox"));
    let operations = fake.operations();
    let [Operation::Get { key: requested_key, quorum, with_context: true, .. }] = &operations[..]
    else {
        panic!("{operations:?}")
    };
    assert_eq!((requested_key, *quorum), (&key("carts", b"alice"), QuorumSettings::default()));
    assert_eq!(fake.timeouts(), [std::time::Duration::from_secs(2)]);
}

#[tokio::test]
async fn empty_untyped_value_is_found() {
    let empty = Content::Value(Value { bytes: Bytes::new(), metadata: Metadata::default() });
    let response = Api::open(Fake::with_state(state([empty]))).await.get("/v1/kv/b/k").await;
    assert_eq!((response.status, response.body.len()), (200, 0));
    assert_eq!(response.header("content-type"), Some("application/octet-stream"));
}

#[tokio::test]
async fn query_options_reach_coordinator() {
    let fake = Fake::with_state(state([value(b"v")]));
    let path = "/v1/kv/b/k?r=3&pr=one&quorum=strict&timeout=10000";
    assert_eq!(Api::open(fake.clone()).await.get(path).await.status, 200);
    let operations = fake.operations();
    let [Operation::Get { quorum, .. }] = &operations[..] else { panic!("{operations:?}") };
    assert_eq!(quorum.r, Some(Level::Count(3)));
    assert_eq!(quorum.pr, Some(Level::One));
    assert_eq!(quorum.mode, Some(QuorumMode::Strict));
    assert_eq!(fake.timeouts(), [std::time::Duration::from_secs(10)]);
}

#[tokio::test]
async fn replica_shortfall_is_reported() {
    let fake = Fake::with_handler(|_| {
        let mut reply = get_response(state([value(b"v")]));
        reply.replicas =
            ReplicaCounts { primaries: 1, configured: 3, existing: 1, ..ReplicaCounts::default() };
        Ok(Response::Get(Box::new(reply)))
    });
    let response = Api::open(fake).await.get("/v1/kv/b/k").await;
    let expected = "answered=1; primaries=1; fallbacks=0; n=1; wanted=3";
    assert_eq!(response.header("stator-replicas"), Some(expected));
}

#[tokio::test]
async fn key_may_contain_any_byte() {
    let fake = Fake::with_state(state([value(b"v")]));
    let api = Api::open(fake.clone()).await;
    let all_bytes: Vec<u8> = (0..=255).collect();
    let escaped = all_bytes.iter().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat();
    assert_eq!(api.get(&format!("/v1/kv/%00%2F%FF/{escaped}")).await.status, 200);
    assert_eq!(api.get("/v1/kv/b/a/../b//c+%2525/").await.status, 200);
    let keys: Vec<_> = fake
        .operations()
        .into_iter()
        .map(|operation| match operation {
            Operation::Get { key, .. } => key,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(keys[0].bucket().as_bytes(), &b"\0/\xff"[..]);
    assert_eq!(keys[0].key().as_bytes(), &all_bytes[..]);
    assert_eq!(keys[1], key("b", b"a/../b//c+%25/"));
}

#[tokio::test]
async fn key_may_be_query_parameter() {
    let fake = Fake::with_state(state([value(b"v")]));
    let api = Api::open(fake.clone()).await;
    let requests = [
        ("GET /v1/kv/b?key=%2E%2E", key("b", b"..")),
        ("GET /v1/kv/b/?key=.", key("b", b".")),
        ("GET /v1/kv/b?r=1&key=a/b+c%2B%FF&pr=1", key("b", b"a/b c+\xff")),
        ("DELETE /v1/kv/b%2Fc?key=k", key("b/c", b"k")),
        ("PUT /v1/kv/b?key=k&w=1", key("b", b"k")),
    ];
    for (line, _) in &requests {
        let response = api.send(line, &[], b"").await;
        assert!(response.status != 400 && response.status != 405, "{line}: {}", response.text());
    }
    let keys = fake.operations().into_iter().map(|operation| match operation {
        Operation::Get { key, .. } | Operation::Delete { key, .. } => key,
        Operation::Put(request) => request.key,
        Operation::List(_) | Operation::Keys(_) | Operation::Changes(_) | Operation::Strong(_) => {
            panic!("expected a get, put or delete")
        }
    });
    assert!(keys.eq(requests.map(|(_, key)| key)));
    for (line, slug) in [
        ("GET /v1/kv/b/k?key=k", "query-invalid"),
        ("GET /v1/kv/b?key=k&key=k", "query-invalid"),
        ("GET /v1/kv/b?key=", "key-empty"),
        ("GET /v1/kv/b?key=%4", "path-malformed"),
        ("GET /v1/kv/b?key=k&include=live", "query-unknown"),
    ] {
        let response = api.send(line, &[], b"").await;
        assert_eq!((response.status, response.slug().as_str()), (400, slug), "{line}");
    }
    assert_eq!(api.get("/v1/locate/b?key=%2E%2E").await.status, 200);
}

#[tokio::test]
async fn head_matches_get_without_body() {
    let api = Api::open(Fake::with_state(state([value(b"12345")]))).await;
    let (get, head) = (api.get("/v1/kv/b/k").await, api.send("HEAD /v1/kv/b/k", &[], b"").await);
    assert_eq!((head.status, head.body.len()), (200, 0));
    let shared_headers =
        ["content-length", "content-type", "etag", "stator-context", "last-modified"];
    for name in shared_headers {
        assert_eq!(head.header(name), get.header(name), "{name}");
    }

    let api = Api::open(Fake::with_state(state([value(b"1"), value(b"2")]))).await;
    let head = api.send("HEAD /v1/kv/b/k", &[], b"").await;
    assert_eq!((head.status, head.body.len()), (300, 0));
    let missing = Api::open(Fake::new()).await.send("HEAD /v1/kv/b/k", &[], b"").await;
    assert_eq!((missing.status, missing.body.len()), (404, 0));
}

#[tokio::test]
async fn matching_etag_returns_not_modified() {
    for versions in [vec![value(b"v")], vec![value(b"v"), value(b"w")]] {
        let api = Api::open(Fake::with_state(state(versions))).await;
        let tag = api.get("/v1/kv/b/k").await.header("etag").expect("a tag").to_owned();
        for condition in [tag.clone(), format!("\"x\", W/{tag}"), "*".to_owned()] {
            let headers = [("If-None-Match", condition.as_str())];
            let response = api.send("GET /v1/kv/b/k", &headers, b"").await;
            assert_eq!((response.status, response.body.len()), (304, 0), "{condition}");
            assert_eq!(response.header("etag"), Some(tag.as_str()));
            assert_eq!(response.header("stator-context"), Some(SEALED));
        }
        let mismatch = api.send("GET /v1/kv/b/k", &[("If-None-Match", "\"x\"")], b"").await;
        assert!([200, 300].contains(&mismatch.status));
    }
    let api = Api::open(Fake::with_state(state([Content::Tombstone]))).await;
    let response = api.send("GET /v1/kv/b/k", &[("If-None-Match", "*")], b"").await;
    assert_eq!(response.status, 404);
}

#[tokio::test]
async fn deleted_object_returns_404_with_context() {
    for versions in [
        vec![Content::Tombstone],
        vec![Content::Tombstone, Content::Tombstone],
        vec![expired(b"old")],
        vec![expired(b"old"), Content::Tombstone],
    ] {
        let response = Api::open(Fake::with_state(state(versions))).await.get("/v1/kv/b/k").await;
        assert_eq!((response.status, response.slug().as_str()), (404, "not-found"));
        assert_eq!(response.header("stator-context"), Some(SEALED));
        assert_eq!(response.header_count("cache-control"), 1);
        assert!(response.outcome().is_none(), "a read has no outcome");
    }
    let missing = Api::open(Fake::new()).await.get("/v1/kv/b/k").await;
    assert_eq!((missing.status, missing.slug().as_str()), (404, "not-found"));
    assert_eq!(missing.header("stator-context"), None);
}

#[derive(Debug)]
struct Part {
    headers: Vec<String>,
    body: Vec<u8>,
}

fn parts(response: &RawResponse) -> Vec<Part> {
    let content_type = response.header("content-type").expect("it has a type");
    let boundary = content_type.strip_prefix("multipart/mixed; boundary=").expect("multipart");
    let mut rest = response.body.strip_prefix(format!("--{boundary}").as_bytes()).expect("a part");
    let delimiter = format!("\r\n--{boundary}");
    let mut parts = Vec::new();
    while rest != b"--\r\n" {
        let part = rest.strip_prefix(b"\r\n").expect("a part begins on a line of its own");
        let end = find(part, delimiter.as_bytes()).expect("a part ends");
        let head = find(&part[..end], b"\r\n\r\n").expect("a part has a head");
        let headers = String::from_utf8_lossy(&part[..head]);
        parts.push(Part {
            headers: headers.split("\r\n").map(str::to_owned).collect(),
            body: part[head + 4..end].to_vec(),
        });
        rest = &part[end + delimiter.len()..];
    }
    parts
}

#[tokio::test]
async fn siblings_are_returned_as_multipart() {
    let metadata = Metadata {
        content_type: "text/plain".into(),
        user: vec![("from".into(), "phone".into())],
        expires_at: None,
    };
    let tricky = b"\r\n--stator-\r\n\0\xff".to_vec();
    let plain = Content::Value(Value { bytes: tricky.clone().into(), metadata });
    let siblings = state([plain, Content::Tombstone, value(b""), expired(b"old")]);
    let response = Api::open(Fake::with_state(siblings)).await.get("/v1/kv/b/k").await;
    assert_eq!((response.status, response.header("stator-context")), (300, Some(SEALED)));
    assert_eq!(response.header("stator-versions"), Some("values=2; deletions=2"));
    assert!(response.is_complete, "the body matches Content-Length");
    assert!(response.header("content-length").is_some());
    assert_eq!(response.header("vary"), Some("accept"));

    let parts = parts(&response);
    assert_eq!(parts.len(), 4);
    assert_eq!(parts[0].body, tricky);
    for header in [
        "Content-Type: text/plain",
        "Stator-Meta-From: phone",
        "ETag: \"0000000000000005-1\"",
        "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",
    ] {
        assert!(parts[0].headers.iter().any(|line| line == header), "{header} in {parts:?}");
    }
    let is_deleted = |part: &Part| part.headers.iter().any(|line| line == "Stator-Deleted: true");
    assert_eq!(parts.iter().map(is_deleted).collect::<Vec<_>>(), [false, true, false, true]);
    assert!(parts[1..].iter().all(|part| part.body.is_empty()));
}

#[tokio::test]
async fn tombstones_and_duplicates_are_not_conflicts() {
    for (versions, expected) in [
        (vec![value(b"v"), Content::Tombstone], Some("values=1; deletions=1")),
        (vec![expired(b"old"), value(b"v"), Content::Tombstone], Some("values=1; deletions=2")),
        (vec![value(b"v"), value(b"v")], None),
        (vec![value(b"v")], None),
    ] {
        let api = Api::open(Fake::with_state(state(versions))).await;
        let response = api.get("/v1/kv/b/k").await;
        assert_eq!((response.status, response.text()), (200, "v"));
        assert_eq!(response.header("stator-versions"), expected);
        assert_eq!(response.header("stator-context"), Some(SEALED), "it covers all versions");
    }
}

/// Different representations must have different strong entity tags (RFC 9110, 8.8.3).
#[tokio::test]
async fn sibling_representations_have_distinct_etags() {
    let api = Api::open(Fake::with_state(state([value(b"v"), value(b"w")]))).await;
    let json = [("Accept", "application/json")];
    let as_json = api.send("GET /v1/kv/b/k", &json, b"").await;
    let as_parts = api.get("/v1/kv/b/k").await;
    let tag = as_parts.header("etag").expect("a tag");
    assert_ne!(as_json.header("etag"), Some(tag));
    let headers = [json[0], ("If-None-Match", tag)];
    assert_eq!(api.send("GET /v1/kv/b/k", &headers, b"").await.status, 300);
}

#[tokio::test]
async fn siblings_are_returned_as_json_on_request() {
    let versions = [value(b"v\xff"), Content::Tombstone, value(b"")];
    let api = Api::open(Fake::with_state(state(versions))).await;
    let response = api.send("GET /v1/kv/b/k", &[("Accept", "application/json")], b"").await;
    assert_eq!(response.status, 300);
    assert_eq!(response.header("content-type"), Some("application/json"));
    let expected = serde_json::json!({
        "context": SEALED,
        "siblings": [
            {
                "value": STANDARD.encode(b"v\xff"),
                "content_type": "text/x-cart",
                "etag": "\"0000000000000005-1\"",
                "written_at": "1994-11-06T08:49:37.000Z",
                "deleted": false,
                "meta": {},
            },
            {
                "value": null,
                "content_type": null,
                "etag": "\"0000000000000005-2\"",
                "written_at": "1994-11-06T08:49:37.000Z",
                "deleted": true,
                "meta": {},
            },
            {
                "value": "",
                "content_type": "text/x-cart",
                "etag": "\"0000000000000005-3\"",
                "written_at": "1994-11-06T08:49:37.000Z",
                "deleted": false,
                "meta": {},
            },
        ],
    });
    assert_eq!(response.json(), expected);
    let unsupported = api.send("GET /v1/kv/b/k", &[("Accept", "image/png")], b"").await;
    assert_eq!(parts(&unsupported).len(), 3);
}

#[tokio::test]
async fn single_value_ignores_accept_header() {
    let api = Api::open(Fake::with_state(state([value(b"v")]))).await;
    let response = api.send("GET /v1/kv/b/k", &[("Accept", "application/json")], b"").await;
    assert_eq!((response.status, response.text()), (200, "v"));
    assert_eq!(response.header("content-type"), Some("text/x-cart"));
}

#[tokio::test]
async fn read_errors_map_to_problems() {
    for (error, status, slug) in [
        (RequestError::ReadTimeout { needed: 2, received: 1 }, 504, "read-timeout"),
        (RequestError::NotEnoughReplicas { needed: 2, reachable: 1 }, 503, "not-enough-replicas"),
        (RequestError::Overloaded, 503, "overloaded"),
        (RequestError::NotMember, 503, "not-member"),
        (RequestError::Expired, 503, "expired"),
        (RequestError::Damaged("checksum".to_owned()), 503, "damaged"),
    ] {
        let response = Api::open(Fake::refusing(error)).await.get("/v1/kv/b/k").await;
        assert_eq!((response.status, response.slug().as_str()), (status, slug));
        assert_eq!(response.header("retry-after"), (status == 503).then_some("1"));
        assert_eq!(response.outcome(), None);
    }
}

#[tokio::test]
async fn liveness_is_independent_of_readiness() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    assert_eq!(api.get("/livez").await.status, 200);
    assert_eq!(api.get("/readyz").await.status, 200);
    fake.set_readiness(Readiness::NotReady("no ring is known".to_owned()));
    let unready = api.get("/readyz").await;
    assert_eq!((unready.status, unready.slug().as_str()), (503, "not-ready"));
    assert_eq!(unready.detail(), "no ring is known");
    let probe_headers = [("Host", "n1.cluster.example")];
    assert_eq!(api.send("GET /livez", &probe_headers, b"").await.status, 200);
    assert_eq!(api.post("/livez", "").await.status, 405);
}
