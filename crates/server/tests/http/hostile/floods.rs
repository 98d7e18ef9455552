//! Request heads that are too long, have too many headers, or never end.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{TIMEOUT, read_to_close, send_raw, statuses};
use crate::client::Api;
use crate::fake::Fake;

#[tokio::test]
async fn too_many_headers_are_refused() {
    let api = Api::open(Fake::new()).await;
    for count in [101, 10_000] {
        let headers: Vec<_> = (0..count).map(|number| format!("X-{number}: y\r\n")).collect();
        let headers = headers.concat();
        let head = format!("GET /livez HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n");
        let response = send_raw(&api, head.as_bytes()).await;
        assert_eq!(statuses(&response), [431], "{count}: {response}");
    }
    assert_eq!(api.get("/livez").await.status, 200);
}

#[tokio::test]
async fn oversized_head_is_refused() {
    let api = Api::open(Fake::new()).await;
    for length in [200_000, 4_000_000] {
        let long_value = "x".repeat(length);
        let head = format!("GET /livez HTTP/1.1\r\nHost: localhost\r\nX: {long_value}\r\n\r\n");
        let response = send_raw(&api, head.as_bytes()).await;
        assert_eq!(statuses(&response), [431], "{length}: {response}");
    }
    assert_eq!(api.get("/livez").await.status, 200);
}

#[tokio::test]
async fn endless_request_target_is_refused() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let (mut reader, mut writer) = api.connect().await.into_split();
    let sender = tokio::spawn(async move {
        let mut sent = 0;
        writer.write_all(b"GET /v1/kv/b/").await?;
        loop {
            writer.write_all(&[b'k'; 16 * 1024]).await?;
            sent += 16 * 1024;
            assert!(sent < 1 << 30, "the API reads for ever");
        }
        #[expect(unreachable_code, reason = "sets the block's error type")]
        Ok::<(), std::io::Error>(())
    });
    let mut response = vec![0; 12];
    let read = reader.read_exact(&mut response);
    tokio::time::timeout(TIMEOUT, read).await.expect("in time").expect("a response");
    assert_eq!(response, b"HTTP/1.1 414");
    let result = tokio::time::timeout(TIMEOUT, sender).await.expect("it is stopped");
    assert!(result.expect("it ends").is_err(), "the connection is closed");
    assert!(fake.operations().is_empty());
}

/// Once long request lines have exhausted their memory budget, further long requests get a 503. Short
/// requests are still served.
#[tokio::test]
async fn long_request_lines_use_bounded_memory() {
    let config =
        HttpConfig { memory: stator_server::Memory::new(2 * 1024 * 1024), ..HttpConfig::default() };
    let api = Api::with_config(Fake::new(), config, ConnectionLimits::default()).await;
    let long_line = [&b"GET /v1/kv/b/"[..], &vec![b'k'; 150_000]].concat();
    let mut streams = Vec::new();
    for _ in 0..10 {
        let mut stream = api.connect().await;
        stream.write_all(&long_line).await.expect("write succeeds");
        streams.push(stream);
    }
    let mut responses: FuturesUnordered<_> = streams
        .into_iter()
        .map(|mut stream| async move {
            let mut status = [0; 12];
            stream.read_exact(&mut status).await.map(|_| status)
        })
        .collect();
    for _ in 0..5 {
        let response = tokio::time::timeout(TIMEOUT, responses.next()).await.expect("in time");
        assert_eq!(&response.expect("one more").expect("a response"), b"HTTP/1.1 503");
    }
    assert_eq!(api.get("/v1/kv/b/short").await.status, 404, "others are served");
}

#[tokio::test]
async fn http2_headers_are_bounded() {
    use hyper_util::rt::{TokioExecutor, TokioIo};
    let api = Api::open(Fake::new()).await;
    let io = TokioIo::new(api.connect().await);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request = |length: usize| {
        http::Request::get(format!("http://{}/livez", api.address))
            .header("x", "x".repeat(length))
            .body(http_body_util::Empty::<bytes::Bytes>::new())
            .expect("a request")
    };
    assert_eq!(client.send_request(request(100)).await.expect("a response").status(), 200);
    match client.send_request(request(200_000)).await {
        Ok(response) => assert_eq!(response.status(), 431),
        Err(error) => assert!(!error.is_timeout(), "{error}"),
    }
    assert_eq!(api.get("/livez").await.status, 200);
    let mut stream = api.connect().await;
    // A valid preface followed by invalid frames.
    let garbage = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &[0xff; 4096]].concat();
    stream.write_all(&garbage).await.expect("write succeeds");
    read_to_close(&mut stream).await;
}
