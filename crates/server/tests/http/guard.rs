//! Who may ask.

use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_server::{ConnectionLimits, HttpConfig};

use crate::client::Api;
use crate::fake::{Fake, status};

fn discarding() -> std::sync::Arc<Fake> {
    Fake::administered(|request| match request {
        AdminRequest::Discard => Ok(AdminResponse::Discarded),
        _ => Ok(status(Vec::new())),
    })
}

#[tokio::test]
async fn a_web_page_can_not_reach_a_node_on_loopback() {
    let fake = discarding();
    let api = Api::open(fake.clone()).await;
    for (header, slug) in [
        (("Origin", "https://evil.example"), "foreign-origin"),
        (("Origin", "null"), "foreign-origin"),
        (("Host", "evil.example"), "foreign-host"),
        (("Host", "evil.example:7411"), "foreign-host"),
    ] {
        for line in ["POST /v1/cluster/discard", "PUT /v1/buckets/b", "PUT /v1/kv/b/k"] {
            let answer = api.send(line, &[header], b"").await;
            assert_eq!((answer.status, answer.slug().as_str()), (403, slug), "{line}");
            assert_eq!(answer.outcome().as_deref(), Some("refused"));
        }
        assert_eq!(api.send("GET /v1/kv/b/k", &[header], b"").await.status, 403);
    }
    assert!(fake.orders().is_empty() && fake.operations().is_empty());
    let own = [("Host", "127.0.0.1:7411"), ("Origin", "http://127.0.0.1:7411")];
    assert_eq!(api.send("POST /v1/cluster/discard", &own, b"").await.status, 204);
}

#[tokio::test]
async fn off_loopback_administration_wants_the_token() {
    let config = HttpConfig {
        is_loopback: false,
        admin_token: Some("t0ken".to_owned()),
        ..HttpConfig::default()
    };
    let fake = discarding();
    let api = Api::with(fake.clone(), config, ConnectionLimits::default()).await;
    let discard = "POST /v1/cluster/discard";
    let without = api.send(discard, &[], b"").await;
    assert_eq!((without.status, without.slug().as_str()), (401, "unauthorized"));
    assert_eq!(without.header("www-authenticate"), Some("Bearer"));
    let wrong = api.send(discard, &[("Authorization", "Bearer nope")], b"").await;
    assert_eq!((wrong.status, wrong.slug().as_str()), (403, "forbidden"));
    let bucket = api.put("/v1/buckets/b", b"{}").await;
    assert_eq!(bucket.status, 401);
    assert!(fake.orders().is_empty());

    let right = [("Authorization", "Bearer t0ken"), ("Host", "n1.example")];
    assert_eq!(api.send(discard, &right, b"").await.status, 204);
    assert_eq!(api.get("/v1/cluster").await.status, 200, "reading is free");
    assert_eq!(api.put("/v1/kv/b/k", b"v").await.status, 204, "data is");
}

/// A page that somebody has open can send this without asking first.
#[tokio::test]
async fn off_loopback_a_foreign_page_changes_nothing() {
    let config = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with(fake.clone(), config, ConnectionLimits::default()).await;
    let batch = br#"[{"op":"delete","key":"k"}]"#;
    let headers = [
        ("Host", "10.0.0.1:7411"),
        ("Origin", "https://evil.example"),
        ("Content-Type", "text/plain"),
    ];
    let refused = api.send("POST /v1/batch", &headers, batch).await;
    assert_eq!((refused.status, refused.slug().as_str()), (403, "foreign-origin"));
    assert!(fake.operations().is_empty());
    assert_eq!(api.send("POST /v1/batch", &[headers[0], headers[2]], batch).await.status, 200);
}

/// RFC 9112, 3.2.
#[tokio::test]
async fn a_request_is_for_one_host() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for (version, hosts, status) in [
        ("HTTP/1.1", "", 400),
        ("HTTP/1.1", "Host: localhost\r\nHost: localhost\r\n", 400),
        ("HTTP/1.1", "Host: localhost\r\n", 204),
        ("HTTP/1.0", "", 204),
        ("HTTP/1.0", "Host: localhost\r\nHost: localhost\r\n", 400),
    ] {
        let request = format!(
            "PUT /v1/kv/b/k {version}\r\n{hosts}Connection: close\r\nContent-Length: 1\r\n\r\nv"
        );
        let answer = api.exchange(request.as_bytes()).await;
        assert_eq!(answer.status, status, "{version} {hosts:?}");
        assert!(status == 204 || answer.slug() == "host-invalid");
    }
    assert_eq!(fake.operations().len(), 2);
    let health = api.exchange(b"GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n").await;
    assert_eq!(health.status, 400);
}

#[tokio::test]
async fn off_loopback_without_a_secret_nobody_administers() {
    let config = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let api = Api::with(discarding(), config, ConnectionLimits::default()).await;
    let headers = [("Authorization", "Bearer ")];
    let answer = api.send("POST /v1/cluster/discard", &headers, b"").await;
    assert_eq!((answer.status, answer.slug().as_str()), (403, "administration-disabled"));
}
