//! Invalid requests: each must get the right status, problem kind and outcome, and write nothing.

use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::AsyncWriteExt;

use crate::client::{Api, read_all};
use crate::fake::{Fake, SEALED};

struct BadRequest {
    line: String,
    headers: Vec<(&'static str, String)>,
    body: Vec<u8>,
    status: u16,
    slug: &'static str,
}

fn bad(line: &str, status: u16, slug: &'static str) -> BadRequest {
    BadRequest { line: line.to_owned(), headers: Vec::new(), body: b"v".to_vec(), status, slug }
}

fn bad_header(name: &'static str, value: &str, status: u16, slug: &'static str) -> BadRequest {
    let headers = vec![(name, value.to_owned())];
    BadRequest { headers, ..bad("PUT /v1/kv/b/k", status, slug) }
}

fn bad_puts() -> Vec<BadRequest> {
    let long = |length: usize| "k".repeat(length);
    let mut cases = vec![
        bad("PUT /v1/kv/b/", 400, "key-empty"),
        bad("PUT /v1/kv//k", 400, "bucket-empty"),
        bad("PUT /v1/kv/", 400, "bucket-empty"),
        bad("PUT /v1/kv/b/%", 400, "path-malformed"),
        bad("PUT /v1/kv/b/%4", 400, "path-malformed"),
        bad("PUT /v1/kv/b/a%zzb", 400, "path-malformed"),
        bad("PUT /v1/kv/%GG/k", 400, "path-malformed"),
        bad(&format!("PUT /v1/kv/{}/k", long(1025)), 413, "bucket-too-large"),
        bad(&format!("PUT /v1/kv/b/{}", long(65_537)), 413, "key-too-large"),
        bad(&format!("PUT /v1/kv/b/{}", "%41".repeat(65_537)), 413, "key-too-large"),
        bad("PUT /v1/kv/b/k?W=1", 400, "query-unknown"),
        bad("PUT /v1/kv/b/k?w=1&limit=2", 400, "query-unknown"),
        bad("PUT /v1/kv/b/k?w=1&w=2", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?w=two", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?w=", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?w=-1", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?w=%2", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?w=300", 422, "impossible-quorum"),
        bad("PUT /v1/kv/b/k?quorum=maybe", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?timeout=soon", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?timeout=0", 400, "query-invalid"),
        bad("PUT /v1/kv/b/k?timeout=10001", 400, "query-invalid"),
        bad("PUT /v1/kv/b", 405, "method-not-allowed"),
        bad("PATCH /v1/kv/b/k", 405, "method-not-allowed"),
        bad("PUT /v2/kv/b/k", 404, "no-such-path"),
        bad("PUT /", 404, "no-such-path"),
        bad_header("Stator-Context", "not base64!", 400, "context-invalid"),
        bad_header("Stator-Context", "", 400, "context-invalid"),
        bad_header("Stator-Context", "A", 400, "context-invalid"),
        bad_header("Stator-TTL", "soon", 400, "ttl-invalid"),
        bad_header("Stator-TTL", "0", 400, "ttl-invalid"),
        bad_header("Stator-Expires", "soon", 400, "ttl-invalid"),
        bad_header("Stator-Expires", "2001-01-01T00:00:00Z", 400, "ttl-invalid"),
        bad_header("Stator-TTL", "-5", 400, "ttl-invalid"),
        bad_header("Stator-TTL", "+5", 400, "ttl-invalid"),
        bad_header("Stator-TTL", "1.5", 400, "ttl-invalid"),
        bad_header("Stator-TTL", "18446744073709551616", 400, "ttl-invalid"),
        bad_header("Stator-Meta-", "nameless", 400, "metadata-invalid"),
        bad_header("Stator-Meta-Big", &long(16 * 1024), 431, "metadata-too-large"),
        bad_header("Content-Type", &long(16 * 1024 + 1), 431, "metadata-too-large"),
        bad_header("Content-Encoding", "gzip", 415, "coding-unsupported"),
        bad_header("If-Match", "\"x\"", 501, "not-built"),
        bad_header("If-None-Match", "*", 501, "not-built"),
        bad_header("If-Unmodified-Since", "Sun, 06 Nov 1994 08:49:37 GMT", 501, "not-built"),
        bad_header("Content-Range", "bytes 0-0/2", 501, "not-built"),
    ];
    for header in ["Stator-Context", "Stator-TTL", "Content-Type"] {
        let slug = match header {
            "Stator-Context" => "context-invalid",
            "Stator-TTL" => "ttl-invalid",
            _ => "metadata-invalid",
        };
        let mut duplicated = bad_header(header, SEALED, 400, slug);
        duplicated.headers.push((header, SEALED.to_owned()));
        cases.push(duplicated);
    }
    cases
}

#[tokio::test]
async fn invalid_put_writes_nothing() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for case in bad_puts() {
        let label = format!("{:.80} {:.80?}", case.line, case.headers);
        let headers: Vec<_> =
            case.headers.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let response = api.send(&case.line, &headers, &case.body).await;
        assert_eq!(
            (response.status, response.slug().as_str()),
            (case.status, case.slug),
            "{label}"
        );
        assert_eq!(response.outcome().as_deref(), Some("refused"), "{label}");
        assert!(response.detail().len() > 10, "{label}");
        assert!(fake.operations().is_empty() && fake.admin_requests().is_empty(), "{label}");
    }
}

#[tokio::test]
async fn invalid_delete_deletes_nothing() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for (line, header, status, slug) in [
        ("DELETE /v1/kv/b/", None, 400, "key-empty"),
        ("DELETE /v1/kv/b", None, 400, "query-invalid"),
        ("DELETE /v1/kv/b?prefix=", None, 400, "query-invalid"),
        ("DELETE /v1/kv/b/k?w=x", None, 400, "query-invalid"),
        ("DELETE /v1/kv/b/k?x=1", None, 400, "query-unknown"),
        ("DELETE /v1/kv/b/k", Some(("Stator-Context", "%%%")), 400, "context-invalid"),
        ("DELETE /v1/kv/b/k", Some(("If-Match", "\"x\"")), 501, "not-built"),
    ] {
        let headers: Vec<_> = header.into_iter().collect();
        let response = api.send(line, &headers, b"").await;
        assert_eq!((response.status, response.slug().as_str()), (status, slug), "{line}");
        assert_eq!(response.outcome().as_deref(), Some("refused"), "{line}");
        assert!(fake.operations().is_empty(), "{line}");
    }
}

#[tokio::test]
async fn invalid_read_is_rejected_without_outcome() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for (path, status, slug) in [
        ("/v1/kv/b/", 400, "key-empty"),
        ("/v1/kv/b/k?w=x", 400, "query-invalid"),
        ("/v1/kv/b?r=1&after=%25", 400, "cursor-invalid"),
        ("/v1/kv/b?after=AAAA", 400, "cursor-invalid"),
        ("/v1/kv/b?limit=0", 400, "query-invalid"),
        ("/v1/kv/b?limit=many", 400, "query-invalid"),
        ("/v1/kv/b?include=live,dead", 400, "query-invalid"),
        ("/v1/kv/b?include=", 400, "query-invalid"),
        ("/v1/kv/b?w=1", 400, "query-unknown"),
        ("/v1/kv", 404, "no-such-path"),
        ("/v1/locate/b", 400, "key-empty"),
        ("/v1/locate/b/", 400, "key-empty"),
        ("/v1/locate/b/k?r=1", 400, "query-unknown"),
        ("/v1/buckets/", 400, "bucket-empty"),
        ("/v1/buckets/a/b", 404, "no-such-path"),
        ("/v1/cluster/stage", 405, "method-not-allowed"),
        ("/v1/cluster?x", 400, "query-unknown"),
        ("/console/nothing", 404, "no-such-path"),
        ("/console?partition=x", 400, "query-invalid"),
        ("/v1/replica/b", 400, "key-empty"),
        ("/v1/replica/b/k?r=1", 400, "query-unknown"),
        ("/v1/node/history?x", 400, "query-unknown"),
        ("/v1/cluster/top?limit=0", 400, "query-invalid"),
        ("/v1/cluster/staleness?n=0", 400, "query-invalid"),
        ("/v1/cluster/staleness?n=33", 400, "query-invalid"),
        ("/v1/cluster/staleness?N=3", 400, "query-unknown"),
        ("/v1/cluster/staleness?r=x", 400, "query-invalid"),
        ("/v1/cluster/staleness?after_ms=", 400, "query-invalid"),
        ("/v1/cluster/staleness?after_ms=1,-1", 400, "query-invalid"),
        ("/v1/cluster/staleness?after_ms=NaN", 400, "query-invalid"),
        ("/v1/cluster/staleness?after_ms=60001", 400, "query-invalid"),
        ("/v1/cluster/staleness?after_ms=1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1,1", 400, "query-invalid"),
        ("/v1/cluster/staleness?n=3&r=4", 422, "impossible-quorum"),
        ("/v1/cluster/staleness?n=3&w=1&dw=2", 422, "impossible-quorum"),
        ("/v1/cluster/top?by=reads", 400, "query-unknown"),
    ] {
        let response = api.get(path).await;
        assert_eq!((response.status, response.slug().as_str()), (status, slug), "{path}");
        assert_eq!(response.outcome(), None, "{path}");
        assert!(fake.operations().is_empty(), "{path}");
    }
}

#[tokio::test]
async fn wrong_method_lists_allowed_methods() {
    let api = Api::open(Fake::new()).await;
    for (line, allowed) in [
        ("PATCH /v1/kv/b/k", "GET, HEAD, PUT, POST, DELETE"),
        ("OPTIONS /v1/kv/b/k", "GET, HEAD, PUT, POST, DELETE"),
        ("PUT /v1/kv/b", "GET, HEAD, DELETE"),
        ("POST /v1/buckets/b", "GET, HEAD, PUT, DELETE"),
        ("PUT /v1/cluster", "GET, HEAD"),
        ("GET /v1/cluster/commit", "POST"),
    ] {
        let response = api.send(line, &[], b"").await;
        assert_eq!((response.status, response.header("allow")), (405, Some(allowed)), "{line}");
    }
}

#[tokio::test]
async fn unknown_param_error_lists_known_params() {
    let response = Api::open(Fake::new()).await.put("/v1/kv/b/k?durable=3", b"v").await;
    let detail = response.detail();
    assert!(detail.contains("durable") && detail.contains("node_confirms"), "{detail}");
}

#[tokio::test]
async fn oversized_object_is_rejected() {
    let limit = 8 * 1024 * 1024;
    let body = vec![7; limit + 1];
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let with_length = api.put("/v1/kv/b/k", &body).await;
    assert_eq!((with_length.status, with_length.slug().as_str()), (413, "object-too-large"));
    assert!(with_length.detail().contains(&limit.to_string()), "the limit is named");

    let mut chunked = format!("{:x}\r\n", body.len()).into_bytes();
    chunked.extend_from_slice(&body);
    chunked.extend_from_slice(b"\r\n0\r\n\r\n");
    let headers = [("Transfer-Encoding", "chunked")];
    let response = api.send("PUT /v1/kv/b/k", &headers, &chunked).await;
    assert_eq!((response.status, response.slug().as_str()), (413, "object-too-large"));
    assert_eq!(response.outcome().as_deref(), Some("refused"));
    assert!(fake.operations().is_empty());
}

#[tokio::test]
async fn configured_size_limits_apply() {
    let fake = Fake::new();
    let config = HttpConfig { max_key_bytes: 3, max_object_bytes: 4, ..HttpConfig::default() };
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    assert_eq!(api.put("/v1/kv/b/kkk", b"1234").await.status, 204);
    assert_eq!(api.put("/v1/kv/b/kkkk", b"1234").await.slug(), "key-too-large");
    assert_eq!(api.put("/v1/kv/b/kkk", b"12345").await.slug(), "object-too-large");
    assert_eq!(fake.operations().len(), 1);
}

#[tokio::test]
async fn truncated_body_writes_nothing() {
    let head = "PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    for partial in
        ["Content-Length: 100\r\n\r\nhalf", "Transfer-Encoding: chunked\r\n\r\n9\r\nhalf"]
    {
        let fake = Fake::new();
        let mut api = Api::open(fake.clone()).await;
        let mut stream = api.connect().await;
        stream.write_all(format!("{head}{partial}").as_bytes()).await.expect("the write succeeds");
        stream.shutdown().await.expect("the write side closes");
        let response = read_all(&mut stream).await;
        assert_eq!((response.status, response.slug().as_str()), (400, "body-incomplete"));
        // Stop the server first, so that no operation can reach the backend after the check.
        drop(api.stop.take());
        api.server_task.await.expect("it ended").expect("it served");
        assert!(fake.operations().is_empty(), "{partial}");
    }
}

#[tokio::test]
async fn server_survives_malformed_http() {
    let api = Api::open(Fake::new()).await;
    for garbage in [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\r\n\r\n"[..],
        b"PUT /v1/kv/b/k HTTP/9.9\r\n\r\n",
        b"PUT  /v1/kv/b/k HTTP/1.1\r\n\r\n",
        b"PUT /v1/kv/b/\xff\xfe HTTP/1.1\r\nHost: localhost\r\n\r\n",
        b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: x\r\n\r\n",
    ] {
        let response = api.exchange(garbage).await;
        assert_eq!(response.status, 400, "{garbage:?}");
    }
    assert_eq!(api.get("/livez").await.status, 200);
}
