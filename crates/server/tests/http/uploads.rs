//! Large request bodies. The sender of a refused body must still receive the error.

use std::sync::Arc;

use stator_core::identity::NodeId;
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Api, RawResponse, read_all};
use crate::fake::{Fake, member};

const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// Exceeds the socket buffers, so a write only completes if the API reads the body.
const LARGE_BYTES: usize = 16 * 1024 * 1024;

/// Sends the head of a request with these headers.
async fn send_head(api: &Api, line: &str, headers: &str) -> TcpStream {
    let mut stream = api.connect().await;
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.expect("write succeeds");
    stream
}

/// Sends the whole body before reading the response, as many clients do.
async fn finish(mut stream: TcpStream, body: &[u8]) -> RawResponse {
    stream.write_all(body).await.expect("the whole body is read");
    read_all(&mut stream).await
}

async fn expect_continue(stream: &mut TcpStream) {
    let mut response = [0; CONTINUE.len()];
    stream.read_exact(&mut response).await.expect("a response");
    assert_eq!(&response[..], CONTINUE);
}

#[tokio::test]
async fn sender_of_refused_body_receives_error() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let body = vec![b'7'; LARGE_BYTES];
    for (line, status, slug) in [
        ("PUT /v1/kv/b/k", 413, "object-too-large"),
        ("PUT /v1/kv/b", 405, "method-not-allowed"),
        ("PATCH /v1/kv/b/k", 405, "method-not-allowed"),
        ("PUT /v1/batch", 405, "method-not-allowed"),
        ("PUT /v1/buckets/b", 413, "body-too-large"),
        ("PUT /b/k", 404, "no-such-path"),
    ] {
        let stream = send_head(&api, line, &format!("Content-Length: {LARGE_BYTES}\r\n")).await;
        let response = finish(stream, &body).await;
        assert_eq!((response.status, response.slug().as_str()), (status, slug), "{line}");
    }
    assert!(fake.operations().is_empty() && fake.admin_requests().is_empty());
}

/// This is how `curl` uploads: it waits for `100 Continue`, then sends the whole body.
#[tokio::test]
async fn sender_receives_error_after_100_continue() {
    let api = Api::open(Fake::new()).await;
    let headers = "Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n";
    let mut stream = send_head(&api, "PUT /v1/kv/b/k", headers).await;
    expect_continue(&mut stream).await;
    let mut chunk = format!("{LARGE_BYTES:x}\r\n").into_bytes();
    chunk.resize(chunk.len() + LARGE_BYTES, b'7');
    chunk.extend_from_slice(b"\r\n0\r\n\r\n");
    let response = finish(stream, &chunk).await;
    assert_eq!((response.status, response.slug().as_str()), (413, "object-too-large"));
}

/// The server must not read the body, because that would send `100 Continue`.
#[tokio::test]
async fn expect_continue_is_refused_before_body() {
    let api = Api::open(Fake::new()).await;
    let headers = format!("Expect: 100-continue\r\nContent-Length: {LARGE_BYTES}\r\n");
    for (line, status) in [("PUT /v1/kv/b/k", 413), ("PUT /v1/kv/b", 405)] {
        let mut stream = send_head(&api, line, &headers).await;
        assert_eq!(read_all(&mut stream).await.status, status, "{line}");
    }
}

/// A value above the limit could never be replicated to other nodes.
#[tokio::test]
async fn value_above_replication_limit_requires_single_node() {
    let max_bytes = 63 * 1024 * 1024;
    let config = HttpConfig { max_object_bytes: 2 * max_bytes, ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let put = async |bytes: usize| {
        let headers = format!("Expect: 100-continue\r\nContent-Length: {bytes}\r\n");
        send_head(&api, "PUT /v1/kv/b/k", &headers).await
    };
    expect_continue(&mut put(max_bytes + 1).await).await;

    fake.set_view(|view| {
        let ring = view.ring.as_mut().expect("the node is a member");
        Arc::make_mut(ring).members.insert(NodeId::new(2), member("n2"));
    });
    expect_continue(&mut put(max_bytes).await).await;
    let response = read_all(&mut put(max_bytes + 1).await).await;
    assert_eq!((response.status, response.slug().as_str()), (413, "object-too-large"));
    assert!(response.detail().contains("nodes of a cluster can exchange"), "{}", response.detail());
}
