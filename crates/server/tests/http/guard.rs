//! Validation of the `Origin` and `Host` headers and the admin token.

use stator_core::membership::admin::{AdminRequest, AdminResponse};
use stator_server::{ConnectionLimits, HttpConfig};

use crate::client::Api;
use crate::fake::{Fake, status};

fn admin_fake() -> std::sync::Arc<Fake> {
    Fake::with_admin_handler(|request| match request {
        AdminRequest::Discard => Ok(AdminResponse::Discarded),
        _ => Ok(status(Vec::new())),
    })
}

#[tokio::test]
async fn foreign_origin_and_host_are_refused_on_loopback() {
    let fake = admin_fake();
    let api = Api::open(fake.clone()).await;
    for (header, slug) in [
        (("Origin", "https://evil.example"), "foreign-origin"),
        (("Origin", "null"), "foreign-origin"),
        (("Host", "evil.example"), "foreign-host"),
        (("Host", "evil.example:7411"), "foreign-host"),
    ] {
        for line in ["POST /v1/cluster/discard", "PUT /v1/buckets/b", "PUT /v1/kv/b/k"] {
            let response = api.send(line, &[header], b"").await;
            assert_eq!((response.status, response.slug().as_str()), (403, slug), "{line}");
            assert_eq!(response.outcome().as_deref(), Some("refused"));
        }
        assert_eq!(api.send("GET /v1/kv/b/k", &[header], b"").await.status, 403);
    }
    assert!(fake.admin_requests().is_empty() && fake.operations().is_empty());
    let same_origin = [("Host", "127.0.0.1:7411"), ("Origin", "http://127.0.0.1:7411")];
    assert_eq!(api.send("POST /v1/cluster/discard", &same_origin, b"").await.status, 204);
}

#[tokio::test]
async fn admin_requires_token_off_loopback() {
    let config = HttpConfig {
        is_loopback: false,
        admin_token: Some("t0ken".to_owned()),
        ..HttpConfig::default()
    };
    let fake = admin_fake();
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let discard = "POST /v1/cluster/discard";
    let no_token = api.send(discard, &[], b"").await;
    assert_eq!((no_token.status, no_token.slug().as_str()), (401, "unauthorized"));
    assert_eq!(no_token.header("www-authenticate"), Some("Bearer"));
    let wrong_token = api.send(discard, &[("Authorization", "Bearer nope")], b"").await;
    assert_eq!((wrong_token.status, wrong_token.slug().as_str()), (403, "forbidden"));
    let bucket = api.put("/v1/buckets/b", b"{}").await;
    assert_eq!(bucket.status, 401);
    assert!(fake.admin_requests().is_empty());

    let valid_headers = [("Authorization", "Bearer t0ken"), ("Host", "n1.example")];
    assert_eq!(api.send(discard, &valid_headers, b"").await.status, 204);
    assert_eq!(api.get("/v1/cluster").await.status, 200, "reads need no token");
    assert_eq!(api.put("/v1/kv/b/k", b"v").await.status, 204, "data requests need no token");
}

/// Any web page can send this request without a CORS preflight.
#[tokio::test]
async fn cross_origin_write_is_refused_off_loopback() {
    let config = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let batch = br#"[{"op":"delete","key":"k"}]"#;
    let headers = [
        ("Host", "10.0.0.1:7411"),
        ("Origin", "https://evil.example"),
        ("Content-Type", "text/plain"),
    ];
    let response = api.send("POST /v1/batch", &headers, batch).await;
    assert_eq!((response.status, response.slug().as_str()), (403, "foreign-origin"));
    assert!(fake.operations().is_empty());
    assert_eq!(api.send("POST /v1/batch", &[headers[0], headers[2]], batch).await.status, 200);
}

/// RFC 9112, 3.2.
#[tokio::test]
async fn missing_or_duplicate_host_is_refused() {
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
        let response = api.exchange(request.as_bytes()).await;
        assert_eq!(response.status, status, "{version} {hosts:?}");
        assert!(status == 204 || response.slug() == "host-invalid");
    }
    assert_eq!(fake.operations().len(), 2);
    let health = api.exchange(b"GET /livez HTTP/1.1\r\nConnection: close\r\n\r\n").await;
    assert_eq!(health.status, 400);
}

#[tokio::test]
async fn admin_is_disabled_off_loopback_without_secret() {
    let config = HttpConfig { is_loopback: false, ..HttpConfig::default() };
    let api = Api::with_config(admin_fake(), config, ConnectionLimits::default()).await;
    let headers = [("Authorization", "Bearer ")];
    let response = api.send("POST /v1/cluster/discard", &headers, b"").await;
    assert_eq!((response.status, response.slug().as_str()), (403, "administration-disabled"));
}
