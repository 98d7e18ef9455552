//! Clients that read their responses slowly or not at all.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::{TIMEOUT, read_to_close};
use crate::client::Api;
use crate::fake::{Fake, state, value};
use crate::resp::in_memory::memory_node;

/// Exceeds the buffers of both sockets combined.
const LARGE_BYTES: usize = 16 * 1024 * 1024;

const GET: &[u8] = b"GET /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// An API that serves a large object, with enough memory for two responses plus requests.
async fn api(reader_timeout: Duration) -> Api {
    let fake = Fake::with_state(state([value(&vec![7; LARGE_BYTES])]));
    let config =
        HttpConfig { memory: stator_server::Memory::new(LARGE_BYTES * 3), ..HttpConfig::default() };
    let limits = ConnectionLimits { write_timeout: reader_timeout, ..ConnectionLimits::default() };
    Api::with_config(fake, config, limits).await
}

/// Connects with a small receive buffer.
async fn connect_small_buffer(api: &Api) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(16 * 1024).expect("a small buffer");
    socket.connect(api.address).await.expect("the API listens")
}

/// Requests the object and reads only the response's status.
async fn start_get(api: &Api) -> TcpStream {
    let mut stream = connect_small_buffer(api).await;
    stream.write_all(GET).await.expect("write succeeds");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn slow_but_steady_reader_stays_connected() {
    let api = api(Duration::from_secs(2)).await;
    let mut stream = start_get(&api).await;
    let mut read = 0;
    let mut chunk = vec![0; 512 * 1024];
    // In total, this takes longer than the timeout for a stalled reader.
    for _ in 0..28 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        stream.read_exact(&mut chunk).await.expect("still connected");
        read += chunk.len();
    }
    while read < LARGE_BYTES {
        read += stream.read(&mut chunk).await.expect("still connected");
    }
}

/// The memory budget fits two large responses. Small requests bypass the budget, and a large request evicts
/// the longest-stalled reader.
#[tokio::test]
async fn stalled_reader_is_evicted_under_memory_pressure() {
    let config = HttpConfig {
        memory: stator_server::Memory::new(LARGE_BYTES * 3),
        max_object_bytes: LARGE_BYTES,
        ..HttpConfig::default()
    };
    let limits = ConnectionLimits { write_timeout: 10 * TIMEOUT, ..ConnectionLimits::default() };
    let api = Api::with_config(memory_node(), config, limits).await;
    assert_eq!(api.put("/v1/kv/b/k", &vec![7; LARGE_BYTES]).await.status, 204);
    let mut slow_readers = [start_get(&api).await, start_get(&api).await];
    assert_eq!(api.put("/v1/kv/b/other", b"v").await.status, 204);
    assert_eq!(api.get("/livez").await.status, 200);
    assert_eq!(api.put("/v1/kv/b/large", &vec![7; 4 * 1024 * 1024]).await.status, 204);
    let large_get = async { while api.get("/v1/kv/b/k").await.status != 200 {} };
    tokio::time::timeout(TIMEOUT, large_get).await.expect("memory is freed");
    let mut evicted = 0;
    for stream in &mut slow_readers {
        let mut rest = Vec::new();
        let mut response = stream.take(LARGE_BYTES as u64);
        let read = response.read_to_end(&mut rest);
        let _ = tokio::time::timeout(TIMEOUT, read).await.expect("it ends");
        evicted += usize::from(rest.len() < LARGE_BYTES);
    }
    assert_eq!(evicted, 1, "only one reader is evicted");
}

/// A stalled reader is disconnected even without memory pressure.
#[tokio::test]
async fn stalled_reader_is_disconnected() {
    let api = api(Duration::from_secs(3)).await;
    let mut stream = start_get(&api).await;
    let disconnect = async {
        while stream.write_all(b"\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, disconnect).await.expect("it is cut off");
    assert!(read_to_close(&mut stream).await < LARGE_BYTES);
}

/// No response is large enough to be tracked, but together they fill the socket.
#[tokio::test]
async fn client_that_pipelines_small_gets_without_reading_is_disconnected() {
    let fake = Fake::with_state(state([value(&[7; 2000])]));
    let limits =
        ConnectionLimits { write_timeout: Duration::from_secs(1), ..ConnectionLimits::default() };
    let api = Api::with_config(fake, HttpConfig::default(), limits).await;
    let mut stream = connect_small_buffer(&api).await;
    let requests = GET.repeat(100);
    let disconnect = async { while stream.write_all(&requests).await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, disconnect).await.expect("it is cut off");
}

#[tokio::test]
async fn stalled_http2_response_is_detected_on_busy_connection() {
    let api = Arc::new(api(Duration::from_millis(800)).await);
    for window in [0, 65_535] {
        let io = TokioIo::new(api.connect().await);
        let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
        builder.initial_stream_window_size(window);
        let (mut client, connection) = builder.handshake(io).await.expect("HTTP/2");
        let mut connection = tokio::spawn(connection);
        let request = |path: &str| {
            let target = format!("http://{}{path}", api.address);
            http::Request::get(target).body(Empty::<Bytes>::new()).expect("a request")
        };
        // This response's body is never read.
        let stalled = client.send_request(request("/v1/kv/b/k")).await.expect("a response");
        assert_eq!(stalled.status(), 200);
        let traffic = async {
            // Small responses keep flowing, as far as their window allows.
            loop {
                let head = http::Request::head(format!("http://{}/livez", api.address));
                let request = head.body(Empty::<Bytes>::new()).expect("a request");
                let Ok(response) = client.send_request(request).await else { return };
                let _ = response.into_body().collect().await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, traffic).await.expect("the connection is ended");
        let _ = tokio::time::timeout(TIMEOUT, &mut connection).await.expect("it is ended");
        drop(stalled);
    }
    assert_eq!(api.get("/v1/kv/b/k").await.body.len(), LARGE_BYTES);
}
