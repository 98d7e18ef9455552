//! Readers that take nothing of their answers, or take it slowly.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::rt::{TokioExecutor, TokioIo};
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use super::{PATIENCE, read_to_close};
use crate::client::Api;
use crate::fake::{Fake, state, value};
use crate::resp::shelf::shelf;

/// More than the buffers of both sockets take.
const LARGE: usize = 16 * 1024 * 1024;

const GET: &[u8] = b"GET /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// An API to a large object, with room for two answers of it and for requests.
async fn api(reader: Duration) -> Api {
    let fake = Fake::having(state([value(&vec![7; LARGE])]));
    let config =
        HttpConfig { memory: stator_server::Memory::of(LARGE * 3), ..HttpConfig::default() };
    let limits = ConnectionLimits { reader, ..ConnectionLimits::default() };
    Api::with(fake, config, limits).await
}

/// A connection that takes little at a time.
async fn narrow(api: &Api) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_recv_buffer_size(16 * 1024).expect("a small buffer");
    socket.connect(api.address).await.expect("the API listens")
}

/// Asks for the object and takes the beginning of the answer.
async fn begun(api: &Api) -> TcpStream {
    let mut stream = narrow(api).await;
    stream.write_all(GET).await.expect("it is taken");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("it is answered");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn a_reader_that_takes_some_all_the_while_is_not() {
    let api = api(Duration::from_secs(2)).await;
    let mut stream = begun(&api).await;
    let mut read = 0;
    let mut piece = vec![0; 512 * 1024];
    // Longer than the API waits for a reader that takes nothing.
    for _ in 0..28 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        stream.read_exact(&mut piece).await.expect("it goes on");
        read += piece.len();
    }
    while read < LARGE {
        read += stream.read(&mut piece).await.expect("it goes on");
    }
}

/// There is room for two such answers. Small requests need none of it, and for a large one the reader that
/// has stood still for longest makes room.
#[tokio::test]
async fn who_takes_nothing_gives_way_to_others() {
    let config = HttpConfig {
        memory: stator_server::Memory::of(LARGE * 3),
        max_object_bytes: LARGE,
        ..HttpConfig::default()
    };
    let limits = ConnectionLimits { reader: 10 * PATIENCE, ..ConnectionLimits::default() };
    let api = Api::with(shelf(), config, limits).await;
    assert_eq!(api.put("/v1/kv/b/k", &vec![7; LARGE]).await.status, 204);
    let mut slow = [begun(&api).await, begun(&api).await];
    assert_eq!(api.put("/v1/kv/b/other", b"v").await.status, 204);
    assert_eq!(api.get("/livez").await.status, 200);
    assert_eq!(api.put("/v1/kv/b/large", &vec![7; 4 * 1024 * 1024]).await.status, 204);
    let taken = async { while api.get("/v1/kv/b/k").await.status != 200 {} };
    tokio::time::timeout(PATIENCE, taken).await.expect("there is room");
    let mut cut_off = 0;
    for stream in &mut slow {
        let mut left = Vec::new();
        let mut answer = stream.take(LARGE as u64);
        let read = answer.read_to_end(&mut left);
        let _ = tokio::time::timeout(PATIENCE, read).await.expect("it ends");
        cut_off += usize::from(left.len() < LARGE);
    }
    assert_eq!(cut_off, 1, "one has made room, and the other one goes on");
}

/// Whoever takes nothing ends, whether others need the memory or not.
#[tokio::test]
async fn a_reader_that_takes_nothing_is_cut_off() {
    let api = api(Duration::from_secs(3)).await;
    let mut stream = begun(&api).await;
    let cut_off = async {
        while stream.write_all(b"\r\n").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(PATIENCE, cut_off).await.expect("it is cut off");
    assert!(read_to_close(&mut stream).await < LARGE);
}

#[tokio::test]
async fn a_stalled_answer_of_http2_is_found_on_a_busy_connection() {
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
        // Nobody reads its body.
        let stalled = client.send_request(request("/v1/kv/b/k")).await.expect("an answer");
        assert_eq!(stalled.status(), 200);
        let busy = async {
            // Small answers come and go meanwhile, if their window lets them.
            loop {
                let head = http::Request::head(format!("http://{}/livez", api.address));
                let request = head.body(Empty::<Bytes>::new()).expect("a request");
                let Ok(answer) = client.send_request(request).await else { return };
                let _ = answer.into_body().collect().await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(PATIENCE, busy).await.expect("the connection is ended");
        let _ = tokio::time::timeout(PATIENCE, &mut connection).await.expect("it is ended");
        drop(stalled);
    }
    assert_eq!(api.get("/v1/kv/b/k").await.body.len(), LARGE);
}
