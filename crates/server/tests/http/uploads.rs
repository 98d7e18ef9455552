//! Large bodies: which are refused, and that their senders see why.

use std::sync::Arc;

use stator_core::identity::NodeId;
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Answer, Api, read_all};
use crate::fake::{Fake, member};

const GO_ON: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// More than a connection buffers, so that all of it leaves only if the API reads it.
const LARGE: usize = 16 * 1024 * 1024;

/// Sends the head of a request with these headers.
async fn begin(api: &Api, line: &str, headers: &str) -> TcpStream {
    let mut stream = api.connect().await;
    let head = format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(head.as_bytes()).await.expect("it is taken");
    stream
}

/// Sends all of a body before it reads the answer, as many programs do.
async fn finish(mut stream: TcpStream, body: &[u8]) -> Answer {
    stream.write_all(body).await.expect("all of it is taken");
    read_all(&mut stream).await
}

async fn is_told_to_go_on(stream: &mut TcpStream) {
    let mut told = [0; GO_ON.len()];
    stream.read_exact(&mut told).await.expect("an answer");
    assert_eq!(&told[..], GO_ON);
}

#[tokio::test]
async fn whoever_sends_a_body_in_vain_sees_why() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let body = vec![b'7'; LARGE];
    for (line, status, slug) in [
        ("PUT /v1/kv/b/k", 413, "object-too-large"),
        ("PUT /v1/kv/b", 405, "method-not-allowed"),
        ("PATCH /v1/kv/b/k", 405, "method-not-allowed"),
        ("PUT /v1/batch", 405, "method-not-allowed"),
        ("PUT /v1/buckets/b", 413, "body-too-large"),
        ("PUT /b/k", 404, "no-such-path"),
    ] {
        let stream = begin(&api, line, &format!("Content-Length: {LARGE}\r\n")).await;
        let answer = finish(stream, &body).await;
        assert_eq!((answer.status, answer.slug().as_str()), (status, slug), "{line}");
    }
    assert!(fake.operations().is_empty() && fake.orders().is_empty());
}

/// So `curl` sends large bodies: it waits before it begins, and then sends all.
#[tokio::test]
async fn whoever_was_told_to_go_on_sees_why_as_well() {
    let api = Api::open(Fake::new()).await;
    let headers = "Expect: 100-continue\r\nTransfer-Encoding: chunked\r\n";
    let mut stream = begin(&api, "PUT /v1/kv/b/k", headers).await;
    is_told_to_go_on(&mut stream).await;
    let mut chunk = format!("{LARGE:x}\r\n").into_bytes();
    chunk.resize(chunk.len() + LARGE, b'7');
    chunk.extend_from_slice(b"\r\n0\r\n\r\n");
    let answer = finish(stream, &chunk).await;
    assert_eq!((answer.status, answer.slug().as_str()), (413, "object-too-large"));
}

/// Nothing is read from a client that waits, or it would be told to go on.
#[tokio::test]
async fn whoever_waits_is_refused_before_the_body() {
    let api = Api::open(Fake::new()).await;
    let headers = format!("Expect: 100-continue\r\nContent-Length: {LARGE}\r\n");
    for (line, status) in [("PUT /v1/kv/b/k", 413), ("PUT /v1/kv/b", 405)] {
        let mut stream = begin(&api, line, &headers).await;
        assert_eq!(read_all(&mut stream).await.status, status, "{line}");
    }
}

/// The replicas on other nodes could never have it.
#[tokio::test]
async fn a_value_that_nodes_can_not_exchange_is_only_for_a_single_node() {
    let most = 63 * 1024 * 1024;
    let config = HttpConfig { max_object_bytes: 2 * most, ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with(fake.clone(), config, ConnectionLimits::default()).await;
    let put = async |bytes: usize| {
        let headers = format!("Expect: 100-continue\r\nContent-Length: {bytes}\r\n");
        begin(&api, "PUT /v1/kv/b/k", &headers).await
    };
    is_told_to_go_on(&mut put(most + 1).await).await;

    fake.set_view(|view| {
        let ring = view.ring.as_mut().expect("the node is a member");
        Arc::make_mut(ring).members.insert(NodeId::new(2), member("n2"));
    });
    is_told_to_go_on(&mut put(most).await).await;
    let refused = read_all(&mut put(most + 1).await).await;
    assert_eq!((refused.status, refused.slug().as_str()), (413, "object-too-large"));
    assert!(refused.detail().contains("nodes of a cluster can exchange"), "{}", refused.detail());
}
