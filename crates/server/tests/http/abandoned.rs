//! Requests whose clients may have given up. The API shares the test's thread, so it is effectively frozen
//! until the test awaits.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::request::{Operation, RequestError};
use stator_node::FreezeDetector;
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Api, RawResponse, TIMEOUT, read_all};
use crate::fake::{Fake, default_response};

pub(crate) const FREEZE: Duration = Duration::from_secs(6);

/// A node at which each request for the key `slow` times out, and each one for `long` takes as long but succeeds.
pub(crate) fn slow_node(clock: &FreezeDetector) -> Arc<Fake> {
    let clock = clock.clone();
    Fake::with_handler(move |operation| {
        let name = operation.key().map_or(&[][..], |key| key.key().as_bytes());
        if name == b"slow" || name == b"long" {
            clock.advance(FREEZE);
        }
        match (name, operation.is_write()) {
            (b"slow", true) => Err(RequestError::Indeterminate { needed: 2, acked: 1 }),
            (b"slow", false) => Err(RequestError::ReadTimeout { needed: 2, received: 1 }),
            _ => Ok(default_response(operation)),
        }
    })
}

async fn open_slow() -> (Api, Arc<Fake>) {
    let config = HttpConfig::default();
    let fake = slow_node(&config.freezes);
    (Api::with_config(fake.clone(), config, ConnectionLimits::default()).await, fake)
}

async fn open() -> (Api, Arc<Fake>, FreezeDetector) {
    let (fake, config) = (Fake::new(), HttpConfig::default());
    let freezes = config.freezes.clone();
    (Api::with_config(fake.clone(), config, ConnectionLimits::default()).await, fake, freezes)
}

/// Sends a request on a connection that stays in the listener's backlog.
fn send_unaccepted(api: &Api, line: &str, body: &str) -> TcpStream {
    let mut stream = std::net::TcpStream::connect(api.address).expect("the kernel accepts");
    let request = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).expect("the kernel has room");
    stream.set_nonblocking(true).expect("a socket");
    TcpStream::from_std(stream).expect("a socket")
}

async fn send_put(stream: &mut TcpStream) {
    let request = b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv";
    stream.write_all(request).await.expect("the API is open");
}

async fn read_status(stream: &mut TcpStream) -> u16 {
    let mut bytes = Vec::new();
    while !(bytes.windows(4).any(|end| end == b"\r\n\r\n")
        && RawResponse::parse(&bytes).is_complete)
    {
        assert_ne!(stream.read_buf(&mut bytes).await.expect("the API is open"), 0);
    }
    RawResponse::parse(&bytes).status
}

#[tokio::test]
async fn backlogged_writes_are_refused_after_freeze() {
    let (api, fake, freezes) = open().await;
    let streams = [
        ("PUT /v1/kv/b/k", "v"),
        ("PUT /v1/kv/strong.b/k", "v"),
        ("DELETE /v1/kv/b/k", ""),
        ("DELETE /v1/buckets/b?confirm=b", ""),
        ("POST /v1/batch", r#"[{"op":"put","key":"k","text":"v"}]"#),
    ]
    .map(|(line, body)| send_unaccepted(&api, line, body));
    freezes.record(FREEZE);
    for mut stream in streams {
        let response = read_all(&mut stream).await;
        let text = response.text();
        assert!(text.contains("/expired") && text.contains("refused"), "{text}");
    }
    assert!(fake.operations().is_empty() && fake.admin_requests().is_empty());
    assert_eq!(api.put("/v1/kv/b/k", b"v").await.status, 204);
}

#[tokio::test]
async fn reads_and_long_timeout_writes_survive_freeze() {
    let (api, _, freezes) = open().await;
    let mut get = send_unaccepted(&api, "GET /v1/kv/b/k", "");
    let mut put = send_unaccepted(&api, "PUT /v1/kv/b/k?timeout=10s", "v");
    freezes.record(Duration::from_secs(3));
    assert_eq!([read_status(&mut get).await, read_status(&mut put).await], [404, 204]);
}

#[tokio::test]
async fn freeze_refuses_only_pending_writes() {
    let (api, _, freezes) = open().await;
    let mut unused = api.connect().await;
    let (mut busy, mut idle) = (api.connect().await, api.connect().await);
    for stream in [&mut busy, &mut idle] {
        send_put(stream).await;
        assert_eq!(read_status(stream).await, 204);
    }
    send_put(&mut busy).await;
    send_put(&mut unused).await;
    freezes.record(FREEZE);
    assert_eq!([read_status(&mut busy).await, read_status(&mut unused).await], [503; 2]);
    for stream in [&mut busy, &mut idle, &mut unused] {
        send_put(stream).await;
        assert_eq!(read_status(stream).await, 204);
    }
}

#[tokio::test]
async fn prefix_delete_stops_on_disconnect() {
    let fake = Fake::new().gated(|operation| matches!(operation, Operation::Keys(_)));
    let api = Api::open(fake.clone()).await;
    let mut stream = send_unaccepted(&api, "DELETE /v1/kv/b?prefix=k", "");
    fake.gate.wait_for_in_flight(1).await;
    stream.shutdown().await.expect("it is open");
    let closed = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await;
    assert!(closed.is_ok(), "the API drops the connection");
    fake.gate.release(1000);
    assert_eq!(api.put("/v1/kv/b/k", b"new").await.status, 204);
    assert!(matches!(fake.operations()[..], [Operation::Put(_)]));
}

#[tokio::test]
async fn batch_checks_late_writes_and_refuses_those_behind_a_timeout() {
    for (first, expected) in
        [("slow", &["get slow"][..]), ("long", &["get long", "get k", "put k"])]
    {
        let (api, fake) = open_slow().await;
        let body =
            format!(r#"[{{"op":"get","key":"{first}"}},{{"op":"put","key":"k","text":"v"}}]"#);
        let response = read_all(&mut send_unaccepted(&api, "POST /v1/batch", &body)).await;
        assert_eq!(response.text().contains("/expired"), first == "slow");
        assert_eq!(fake.gate.wait_for_started(1).await, expected);
    }
}

#[tokio::test]
async fn pipelined_request_is_refused_behind_a_timeout() {
    let (api, fake) = open_slow().await;
    let mut stream = api.connect().await;
    let requests = "GET /v1/kv/b/slow HTTP/1.1\r\nHost: localhost\r\n\r\n\
                    DELETE /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(requests.as_bytes()).await.expect("the API is open");
    let mut responses = Vec::new();
    while !String::from_utf8_lossy(&responses).contains("/expired")
        || !responses.ends_with(b"}\n") && !responses.ends_with(b"}")
    {
        assert_ne!(stream.read_buf(&mut responses).await.expect("the API is open"), 0);
        assert_eq!(fake.operations().len(), 1);
    }
    send_put(&mut stream).await;
    assert_eq!(read_status(&mut stream).await, 204);
}

#[tokio::test]
async fn slow_upload_is_not_late() {
    let (api, fake, clock) = open().await;
    let mut stream = api.connect().await;
    let head = "PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n";
    stream.write_all(head.as_bytes()).await.expect("the API is open");
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).await.expect("the API waits for the body");
    clock.advance(FREEZE);
    stream.write_all(b"v").await.expect("the API is open");
    assert_eq!(read_status(&mut stream).await, 204);
    assert!(matches!(fake.operations()[..], [Operation::Put(_)]));
}
