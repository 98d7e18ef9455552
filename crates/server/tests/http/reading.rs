//! Get and head.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use stator_core::object::{Content, Metadata, Value};
use stator_core::protocol::request::{Operation, ReplicaCounts, RequestError, Response};
use stator_core::quorum::{Level, QuorumMode, QuorumOptions};
use stator_node::Readiness;

use crate::client::{Answer, Api, find};
use crate::fake::{Fake, SEALED, expired, found, key, state, value};

#[tokio::test]
async fn one_value_comes_as_its_own_bytes() {
    let metadata = Metadata {
        content_type: "image/x-\u{fc}".into(),
        user: vec![("color".into(), "red".into()), ("raw".into(), Bytes::from_static(b"\xff"))],
        expires_at: None,
    };
    let bytes: Bytes = (0..=255).collect::<Vec<u8>>().into();
    let stored = Content::Value(Value { bytes: bytes.clone(), metadata });
    let fake = Fake::having(state([stored]));
    let api = Api::open(fake.clone()).await;
    let answer = api.get("/v1/kv/carts/alice").await;

    assert_eq!((answer.status, &answer.body[..]), (200, &bytes[..]));
    assert_eq!(answer.header("content-type"), Some("image/x-ü"));
    assert_eq!(answer.header("content-length"), Some("256"));
    assert_eq!(answer.header("etag"), Some(format!("\"{}\"", "d1".repeat(16)).as_str()));
    assert_eq!(answer.header("last-modified"), Some("Sun, 06 Nov 1994 08:49:37 GMT"));
    assert_eq!(answer.header("stator-context"), Some(SEALED));
    assert_eq!(answer.header("stator-replicas"), Some("answered=2; primaries=2; fallbacks=0"));
    assert_eq!(answer.header("stator-meta-color"), Some("red"));
    assert_eq!(answer.header_bytes("stator-meta-raw"), Some(&b"\xff"[..]));
    assert_eq!(answer.header("cache-control"), Some("no-cache"));
    assert_eq!(answer.header("content-security-policy"), Some("sandbox"));
    let asked = fake.operations();
    let [Operation::Get { key: asked, quorum, with_context: true }] = &asked[..] else {
        panic!("{asked:?}")
    };
    assert_eq!((asked, *quorum), (&key("carts", b"alice"), QuorumOptions::default()));
    assert_eq!(fake.timeouts(), [std::time::Duration::from_secs(2)]);
}

#[tokio::test]
async fn a_value_without_a_type_and_without_bytes_is_still_a_value() {
    let empty = Content::Value(Value { bytes: Bytes::new(), metadata: Metadata::default() });
    let answer = Api::open(Fake::having(state([empty]))).await.get("/v1/kv/b/k").await;
    assert_eq!((answer.status, answer.body.len()), (200, 0));
    assert_eq!(answer.header("content-type"), Some("application/octet-stream"));
}

#[tokio::test]
async fn a_query_reaches_the_coordinator() {
    let fake = Fake::having(state([value(b"v")]));
    let path = "/v1/kv/b/k?r=3&pr=one&quorum=strict&timeout=10000";
    assert_eq!(Api::open(fake.clone()).await.get(path).await.status, 200);
    let asked = fake.operations();
    let [Operation::Get { quorum, .. }] = &asked[..] else { panic!("{asked:?}") };
    assert_eq!(quorum.r, Some(Level::Count(3)));
    assert_eq!(quorum.pr, Some(Level::One));
    assert_eq!(quorum.mode, Some(QuorumMode::Strict));
    assert_eq!(fake.timeouts(), [std::time::Duration::from_secs(10)]);
}

#[tokio::test]
async fn fewer_replicas_than_wanted_are_told() {
    let fake = Fake::answering(|_| {
        let mut reply = found(state([value(b"v")]));
        reply.replicas =
            ReplicaCounts { primaries: 1, configured: 3, existing: 1, ..ReplicaCounts::default() };
        Ok(Response::Get(Box::new(reply)))
    });
    let answer = Api::open(fake).await.get("/v1/kv/b/k").await;
    let told = "answered=1; primaries=1; fallbacks=0; n=1; wanted=3";
    assert_eq!(answer.header("stator-replicas"), Some(told));
}

#[tokio::test]
async fn every_byte_may_stand_in_a_key() {
    let fake = Fake::having(state([value(b"v")]));
    let api = Api::open(fake.clone()).await;
    let all: Vec<u8> = (0..=255).collect();
    let escaped = all.iter().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat();
    assert_eq!(api.get(&format!("/v1/kv/%00%2F%FF/{escaped}")).await.status, 200);
    assert_eq!(api.get("/v1/kv/b/a/../b//c+%2525/").await.status, 200);
    let asked: Vec<_> = fake
        .operations()
        .into_iter()
        .map(|operation| match operation {
            Operation::Get { key, .. } => key,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(asked[0].bucket().as_bytes(), &b"\0/\xff"[..]);
    assert_eq!(asked[0].key().as_bytes(), &all[..]);
    assert_eq!(asked[1], key("b", b"a/../b//c+%25/"));
}

#[tokio::test]
async fn a_key_may_be_named_in_the_query() {
    let fake = Fake::having(state([value(b"v")]));
    let api = Api::open(fake.clone()).await;
    let requests = [
        ("GET /v1/kv/b?key=%2E%2E", key("b", b"..")),
        ("GET /v1/kv/b/?key=.", key("b", b".")),
        ("GET /v1/kv/b?r=1&key=a/b+c%2B%FF&pr=1", key("b", b"a/b c+\xff")),
        ("DELETE /v1/kv/b%2Fc?key=k", key("b/c", b"k")),
        ("PUT /v1/kv/b?key=k&w=1", key("b", b"k")),
    ];
    for (line, _) in &requests {
        let answer = api.send(line, &[], b"").await;
        assert!(answer.status != 400 && answer.status != 405, "{line}: {}", answer.text());
    }
    let asked = fake.operations().into_iter().map(|operation| match operation {
        Operation::Get { key, .. } | Operation::Delete { key, .. } => key,
        Operation::Put(request) => request.key,
        Operation::List(_) | Operation::Keys(_) | Operation::Changes(_) | Operation::Strong(_) => {
            panic!("it is no strong key, but a key is named")
        }
    });
    assert!(asked.eq(requests.map(|(_, key)| key)));
    for (line, slug) in [
        ("GET /v1/kv/b/k?key=k", "query-invalid"),
        ("GET /v1/kv/b?key=k&key=k", "query-invalid"),
        ("GET /v1/kv/b?key=", "key-empty"),
        ("GET /v1/kv/b?key=%4", "path-malformed"),
        ("GET /v1/kv/b?key=k&include=live", "query-unknown"),
    ] {
        let answer = api.send(line, &[], b"").await;
        assert_eq!((answer.status, answer.slug().as_str()), (400, slug), "{line}");
    }
    assert_eq!(api.get("/v1/locate/b?key=%2E%2E").await.status, 200);
}

#[tokio::test]
async fn a_head_is_a_get_without_a_body() {
    let api = Api::open(Fake::having(state([value(b"12345")]))).await;
    let (got, head) = (api.get("/v1/kv/b/k").await, api.send("HEAD /v1/kv/b/k", &[], b"").await);
    assert_eq!((head.status, head.body.len()), (200, 0));
    let both = ["content-length", "content-type", "etag", "stator-context", "last-modified"];
    for name in both {
        assert_eq!(head.header(name), got.header(name), "{name}");
    }

    let api = Api::open(Fake::having(state([value(b"1"), value(b"2")]))).await;
    let head = api.send("HEAD /v1/kv/b/k", &[], b"").await;
    assert_eq!((head.status, head.body.len()), (300, 0));
    let gone = Api::open(Fake::new()).await.send("HEAD /v1/kv/b/k", &[], b"").await;
    assert_eq!((gone.status, gone.body.len()), (404, 0));
}

#[tokio::test]
async fn what_the_client_has_is_not_sent_again() {
    for versions in [vec![value(b"v")], vec![value(b"v"), value(b"w")]] {
        let api = Api::open(Fake::having(state(versions))).await;
        let tag = api.get("/v1/kv/b/k").await.header("etag").expect("a tag").to_owned();
        for known in [tag.clone(), format!("\"x\", W/{tag}"), "*".to_owned()] {
            let headers = [("If-None-Match", known.as_str())];
            let answer = api.send("GET /v1/kv/b/k", &headers, b"").await;
            assert_eq!((answer.status, answer.body.len()), (304, 0), "{known}");
            assert_eq!(answer.header("etag"), Some(tag.as_str()));
            assert_eq!(answer.header("stator-context"), Some(SEALED));
        }
        let other = api.send("GET /v1/kv/b/k", &[("If-None-Match", "\"x\"")], b"").await;
        assert!([200, 300].contains(&other.status));
    }
    let api = Api::open(Fake::having(state([Content::Tombstone]))).await;
    let gone = api.send("GET /v1/kv/b/k", &[("If-None-Match", "*")], b"").await;
    assert_eq!(gone.status, 404);
}

#[tokio::test]
async fn a_deleted_object_is_not_found_and_keeps_its_context() {
    for versions in [
        vec![Content::Tombstone],
        vec![Content::Tombstone, Content::Tombstone],
        vec![expired(b"old")],
        vec![expired(b"old"), Content::Tombstone],
    ] {
        let answer = Api::open(Fake::having(state(versions))).await.get("/v1/kv/b/k").await;
        assert_eq!((answer.status, answer.slug().as_str()), (404, "not-found"));
        assert_eq!(answer.header("stator-context"), Some(SEALED));
        assert_eq!(answer.times("cache-control"), 1);
        assert!(answer.outcome().is_none(), "a read has no outcome");
    }
    let never = Api::open(Fake::new()).await.get("/v1/kv/b/k").await;
    assert_eq!((never.status, never.slug().as_str()), (404, "not-found"));
    assert_eq!(never.header("stator-context"), None);
}

#[derive(Debug)]
struct Part {
    headers: Vec<String>,
    body: Vec<u8>,
}

fn parts(answer: &Answer) -> Vec<Part> {
    let content_type = answer.header("content-type").expect("it has a type");
    let boundary = content_type.strip_prefix("multipart/mixed; boundary=").expect("multipart");
    let mut rest = answer.body.strip_prefix(format!("--{boundary}").as_bytes()).expect("a part");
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
async fn siblings_come_as_parts() {
    let metadata = Metadata {
        content_type: "text/plain".into(),
        user: vec![("from".into(), "phone".into())],
        expires_at: None,
    };
    let tricky = b"\r\n--stator-\r\n\0\xff".to_vec();
    let plain = Content::Value(Value { bytes: tricky.clone().into(), metadata });
    let all = state([plain, Content::Tombstone, value(b""), expired(b"old")]);
    let answer = Api::open(Fake::having(all)).await.get("/v1/kv/b/k").await;
    assert_eq!((answer.status, answer.header("stator-context")), (300, Some(SEALED)));
    assert_eq!(answer.header("stator-versions"), Some("values=2; deletions=2"));
    assert!(answer.whole, "the length that was told is the length that came");
    assert!(answer.header("content-length").is_some());
    assert_eq!(answer.header("vary"), Some("accept"));

    let parts = parts(&answer);
    assert_eq!(parts.len(), 4);
    assert_eq!(parts[0].body, tricky);
    for header in [
        "Content-Type: text/plain",
        "Stator-Meta-From: phone",
        "ETag: \"0000000000000005-1\"",
        "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT",
    ] {
        assert!(parts[0].headers.iter().any(|given| given == header), "{header} in {parts:?}");
    }
    let deleted = |part: &Part| part.headers.iter().any(|given| given == "Stator-Deleted: true");
    assert_eq!(parts.iter().map(deleted).collect::<Vec<_>>(), [false, true, false, true]);
    assert!(parts[1..].iter().all(|part| part.body.is_empty()));
}

#[tokio::test]
async fn one_value_is_one_whatever_was_deleted_or_repeated_beside_it() {
    for (versions, told) in [
        (vec![value(b"v"), Content::Tombstone], Some("values=1; deletions=1")),
        (vec![expired(b"old"), value(b"v"), Content::Tombstone], Some("values=1; deletions=2")),
        (vec![value(b"v"), value(b"v")], None),
        (vec![value(b"v")], None),
    ] {
        let api = Api::open(Fake::having(state(versions))).await;
        let answer = api.get("/v1/kv/b/k").await;
        assert_eq!((answer.status, answer.text()), (200, "v"));
        assert_eq!(answer.header("stator-versions"), told);
        assert_eq!(answer.header("stator-context"), Some(SEALED), "it covers all of them");
    }
}

/// RFC 9110, 8.8.3: strong entity tags differ where two representations differ.
#[tokio::test]
async fn each_form_of_siblings_has_an_entity_tag_of_its_own() {
    let api = Api::open(Fake::having(state([value(b"v"), value(b"w")]))).await;
    let json = [("Accept", "application/json")];
    let as_json = api.send("GET /v1/kv/b/k", &json, b"").await;
    let as_parts = api.get("/v1/kv/b/k").await;
    let tag = as_parts.header("etag").expect("a tag");
    assert_ne!(as_json.header("etag"), Some(tag));
    let known = [json[0], ("If-None-Match", tag)];
    assert_eq!(api.send("GET /v1/kv/b/k", &known, b"").await.status, 300);
}

#[tokio::test]
async fn siblings_come_as_json_to_who_prefers_it() {
    let versions = [value(b"v\xff"), Content::Tombstone, value(b"")];
    let api = Api::open(Fake::having(state(versions))).await;
    let answer = api.send("GET /v1/kv/b/k", &[("Accept", "application/json")], b"").await;
    assert_eq!(answer.status, 300);
    assert_eq!(answer.header("content-type"), Some("application/json"));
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
    assert_eq!(answer.json(), expected);
    let neither = api.send("GET /v1/kv/b/k", &[("Accept", "image/png")], b"").await;
    assert_eq!(parts(&neither).len(), 3);
}

#[tokio::test]
async fn a_single_object_ignores_what_the_request_accepts() {
    let api = Api::open(Fake::having(state([value(b"v")]))).await;
    let answer = api.send("GET /v1/kv/b/k", &[("Accept", "application/json")], b"").await;
    assert_eq!((answer.status, answer.text()), (200, "v"));
    assert_eq!(answer.header("content-type"), Some("text/x-cart"));
}

#[tokio::test]
async fn a_read_that_fails_says_how() {
    for (error, status, slug) in [
        (RequestError::ReadTimeout { needed: 2, received: 1 }, 504, "read-timeout"),
        (RequestError::NotEnoughReplicas { needed: 2, reachable: 1 }, 503, "not-enough-replicas"),
        (RequestError::Overloaded, 503, "overloaded"),
        (RequestError::NotMember, 503, "not-member"),
        (RequestError::Expired, 503, "expired"),
        (RequestError::Damaged("checksum".to_owned()), 503, "damaged"),
    ] {
        let answer = Api::open(Fake::refusing(error)).await.get("/v1/kv/b/k").await;
        assert_eq!((answer.status, answer.slug().as_str()), (status, slug));
        assert_eq!(answer.header("retry-after"), (status == 503).then_some("1"));
        assert_eq!(answer.outcome(), None);
    }
}

#[tokio::test]
async fn health_tells_alive_from_serving() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    assert_eq!(api.get("/livez").await.status, 200);
    assert_eq!(api.get("/readyz").await.status, 200);
    fake.set_readiness(Readiness::NotReady("no ring is known".to_owned()));
    let unready = api.get("/readyz").await;
    assert_eq!((unready.status, unready.slug().as_str()), (503, "not-ready"));
    assert_eq!(unready.detail(), "no ring is known");
    let watcher = [("Host", "n1.cluster.example")];
    assert_eq!(api.send("GET /livez", &watcher, b"").await.status, 200);
    assert_eq!(api.post("/livez", "").await.status, 405);
}
