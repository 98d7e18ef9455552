//! Connection handling: target length, connection limits and shutdown.

use std::time::Duration;

use stator_core::object::Key;
use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::Operation;
use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::{Api, RawResponse, find, read_all};
use crate::fake::Fake;

#[tokio::test]
async fn max_length_key_works_plain_and_escaped() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    for raw in ["k".repeat(Key::MAX_LEN), "%FE".repeat(Key::MAX_LEN)] {
        let response = api.put(&format!("/v1/kv/b/{raw}?w=2"), b"value").await;
        assert_eq!(response.status, 204);
    }
    let puts: Vec<_> = fake
        .operations()
        .into_iter()
        .map(|operation| match operation {
            Operation::Put(put) => put,
            other => panic!("{other:?}"),
        })
        .collect();
    assert!(puts[0].key.key().as_bytes().iter().all(|&byte| byte == b'k'));
    assert!(puts[1].key.key().as_bytes().iter().all(|&byte| byte == 0xfe));
    for put in puts {
        assert_eq!(put.key.key().as_bytes().len(), Key::MAX_LEN);
        assert!(put.quorum.w.is_some(), "the query after the key is parsed");
        let NewValue::Value(value) = put.value else { panic!("a value") };
        assert_eq!(value.bytes, &b"value"[..]);
    }
}

#[tokio::test]
async fn oversized_target_gets_414() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let response = api.put(&format!("/v1/kv/b/{}", "k".repeat(400_000)), b"v").await;
    assert_eq!(response.status, 414);
    assert!(fake.operations().is_empty());
}

#[tokio::test]
async fn one_connection_serves_many_requests() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let mut stream = api.connect().await;
    let put = b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv";
    let last = b"GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(&[&put[..], put, last].concat()).await.expect("the write succeeds");
    let mut bytes = Vec::new();
    stream.read_to_end(&mut bytes).await.expect("they are answered");
    let text = String::from_utf8_lossy(&bytes);
    assert_eq!(text.matches("HTTP/1.1 204").count(), 2, "{text}");
    assert_eq!(text.matches("HTTP/1.1 200").count(), 1, "{text}");
    assert_eq!(fake.operations().len(), 2);
}

#[tokio::test]
async fn connection_above_limit_gets_503() {
    let limits = ConnectionLimits { max_connections: 2, ..ConnectionLimits::default() };
    let api = Api::with_config(Fake::new(), HttpConfig::default(), limits).await;
    let first = keep_alive_connection(&api).await;
    let second = keep_alive_connection(&api).await;
    let mut third = api.connect().await;
    let refused = read_all(&mut third).await;
    assert_eq!((refused.status, refused.header("retry-after")), (503, Some("1")));
    drop(first);
    // The server notices the close asynchronously, and keeps refusing until then.
    let retry = async { while api.get("/livez").await.status != 200 {} };
    tokio::time::timeout(Duration::from_secs(20), retry).await.expect("there is room again");
    drop(second);
}

/// Opens a connection, sends one request, and keeps it alive.
async fn keep_alive_connection(api: &Api) -> TcpStream {
    let mut stream = api.connect().await;
    let request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(request).await.expect("the write succeeds");
    let mut response = [0; 12];
    stream.read_exact(&mut response).await.expect("it is answered");
    assert_eq!(&response, b"HTTP/1.1 200");
    stream
}

#[tokio::test]
async fn incomplete_head_times_out() {
    let head_timeout = Duration::from_millis(50);
    let limits = ConnectionLimits { head_timeout, ..ConnectionLimits::default() };
    let api = Api::with_config(Fake::new(), HttpConfig::default(), limits).await;
    for partial in ["", "PRI * HT", "GET /livez HTTP/1.1\r\nHost: loc", "GET /livez"] {
        let mut stream = api.connect().await;
        stream.write_all(partial.as_bytes()).await.expect("the write succeeds");
        let mut bytes = Vec::new();
        let closed = tokio::time::timeout(Duration::from_secs(20), stream.read_to_end(&mut bytes));
        closed.await.expect("the API closes it").ok();
    }
}

#[tokio::test]
async fn shutdown_finishes_requests_and_stops_accepting() {
    let fake = Fake::new();
    let mut api = Api::open(fake.clone()).await;
    let mut stream = api.connect().await;
    let head = b"PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nha";
    stream.write_all(head).await.expect("the write succeeds");
    // Connections share one thread, so this response proves that the first request has started.
    assert_eq!(api.get("/livez").await.status, 200);
    drop(api.stop.take());
    while TcpStream::connect(api.address).await.is_ok() {}
    stream.write_all(b"lf").await.expect("the write succeeds");
    let response: RawResponse = read_all(&mut stream).await;
    assert_eq!((response.status, fake.operations().len()), (204, 1));
    api.server_task.await.expect("it ended").expect("it served");
}

/// The shards of a failed node are gone before its ports close, while health checks keep connecting.
#[tokio::test]
async fn shutdown_ends_although_connections_keep_failing() {
    let shard =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let fake = Fake::new();
    fake.runtime.get_or_init(|| shard.handle().clone());
    shard.shutdown_background();
    let mut api = Api::open(fake).await;
    let _first = api.connect().await;
    drop(api.stop.take());
    let connect_until_refused = async {
        while TcpStream::connect(api.address).await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), connect_until_refused)
        .await
        .expect("the port closes");
    api.server_task.await.expect("it ended").expect("it served");
}

#[tokio::test]
async fn shutdown_does_not_wait_for_idle_connections() {
    let limits = ConnectionLimits { drain_timeout: Duration::from_mins(10), ..Default::default() };
    let mut api = Api::with_config(Fake::new(), HttpConfig::default(), limits).await;
    let _silent = api.connect().await;
    let _idle = keep_alive_connection(&api).await;
    drop(api.stop.take());
    let result = tokio::time::timeout(Duration::from_secs(20), api.server_task).await;
    result.expect("it does not wait").expect("it ended").expect("it served");
}

#[tokio::test]
async fn connections_are_kept_alive_by_default() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let mut stream = api.connect().await;
    // Sequential requests, including a successful write, a rejected one and a missing key.
    for (request, status) in [
        ("PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv", "204"),
        ("PUT /v1/kv/b/k?x=1 HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nv", "400"),
        ("GET /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\n\r\n", "404"),
        ("HEAD /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", "200"),
        ("GET /livez HTTP/1.1\r\nHost: localhost\r\nUpgrade: h2c\r\n\r\n", "200"),
    ] {
        stream.write_all(request.as_bytes()).await.expect("it is open");
        let response = read_response(&mut stream, request.starts_with("HEAD")).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{request}\n{response}");
        assert!(!response.to_lowercase().contains("connection: close"), "{response}");
    }
    for last in ["HTTP/1.1\r\nConnection: close\r\n", "HTTP/1.0\r\n"] {
        let mut stream = api.connect().await;
        let request = format!("GET /livez {last}Host: localhost\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("it is open");
        let closed = tokio::time::timeout(Duration::from_secs(20), read_all(&mut stream));
        assert_eq!(closed.await.expect("it is closed").status, 200);
    }
}

/// Reads one response from a keep-alive connection.
async fn read_response(stream: &mut TcpStream, is_head: bool) -> String {
    let mut bytes = Vec::new();
    loop {
        if let Some(end) = find(&bytes, b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&bytes[..end]).to_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length: usize = length.and_then(|length| length.parse().ok()).unwrap_or(0);
            if is_head || bytes.len() == end + 4 + length {
                return String::from_utf8_lossy(&bytes).into_owned();
            }
        }
        let read = stream.read_buf(&mut bytes);
        let read = tokio::time::timeout(Duration::from_secs(20), read).await.expect("in time");
        assert_ne!(read.expect("it is open"), 0, "it is closed");
    }
}

#[tokio::test]
async fn http2_multiplexes_requests() {
    use http_body_util::{BodyExt, Full};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    let large: Vec<u8> = (0..3_000_000_u32).map(|byte| byte as u8).collect();
    let fake = Fake::with_state(crate::fake::state([crate::fake::value(&large)]));
    let api = Api::open(fake.clone()).await;
    let io = TokioIo::new(api.connect().await);
    let (client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    tokio::spawn(connection);
    let gets = (0..20).map(|number| {
        let mut client = client.clone();
        let request = http::Request::get(format!("http://{}/v1/kv/b/{number}", api.address))
            .body(Full::new(bytes::Bytes::new()))
            .expect("a request");
        async move {
            let response = client.send_request(request).await.expect("an answer");
            assert_eq!(response.status(), 200);
            response.into_body().collect().await.expect("a body").to_bytes()
        }
    });
    let bodies = tokio::time::timeout(Duration::from_mins(1), futures_util::future::join_all(gets));
    for body in bodies.await.expect("in time") {
        assert!(body == large, "each has the whole value");
    }
    assert_eq!(fake.operations().len(), 20);
}

#[tokio::test]
async fn http2_works_with_prior_knowledge() {
    use hyper_util::rt::{TokioExecutor, TokioIo};
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let io = TokioIo::new(api.connect().await);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.expect("HTTP/2");
    let connection = tokio::spawn(connection);
    let request = http::Request::put(format!("http://{}/v1/kv/b/k", api.address))
        .body(http_body_util::Full::new(bytes::Bytes::from_static(b"v")))
        .expect("a request");
    let response = client.send_request(request).await.expect("an answer");
    assert_eq!((response.status().as_u16(), fake.operations().len()), (204, 1));
    let foreign = http::Request::get("http://evil.example/v1/kv/b/k")
        .body(http_body_util::Full::default())
        .expect("a request");
    let response = client.send_request(foreign).await.expect("an answer");
    assert_eq!(response.status().as_u16(), 403);
    drop(client);
    let _ = connection.await;
}

#[tokio::test]
async fn admin_port_does_not_wait_for_shards() {
    // Nothing drives this runtime, so it looks hung.
    let shard = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    let fake = Fake::new();
    fake.runtime.get_or_init(|| shard.handle().clone());
    let bind = async || tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let listeners =
        stator_server::HttpListeners { clients: bind().await, admin: Some(bind().await) };
    let api =
        Api::with_listeners(fake, HttpConfig::default(), ConnectionLimits::default(), listeners);
    assert_eq!(api.get("/livez").await.status, 200);
    shard.shutdown_background();
}
