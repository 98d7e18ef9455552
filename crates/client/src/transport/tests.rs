use std::net::SocketAddr;
use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::object::{Context, Fetched, NewObject, ObjectName, RequestOptions};
use crate::route::{Balancing, RetryPolicy, Route};

const NAME: ObjectName<'static> = ObjectName { bucket: b"carts", key: b"alice" };

/// Starts a server that reads one request head, sends `response` and closes the connection.
pub(crate) async fn serve_once(
    response: &'static [u8],
) -> (Client, tokio::task::JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    let server = tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.expect("the client connects");
        let mut request = Vec::new();
        while !request.windows(4).any(|window| window == b"\r\n\r\n") {
            let mut chunk = [0; 4096];
            let read = socket.read(&mut chunk).await.expect("the request is readable");
            assert_ne!(read, 0, "the request is whole");
            request.extend_from_slice(&chunk[..read]);
        }
        socket.write_all(response).await.expect("the client reads");
        String::from_utf8(request).expect("the request is text")
    });
    (client(address), server)
}

/// A client whose connections are refused. The socket reserves the port, so that no other server gets it.
pub(crate) fn dead_node() -> (Client, TcpSocket) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("loopback has free ports");
    (client(socket.local_addr().expect("it is bound")), socket)
}

fn client(address: SocketAddr) -> Client {
    Client::new(address.to_string().parse().expect("an address is an endpoint"))
}

async fn put(client: &Client) -> Result<crate::object::Written, ClientError> {
    client.put(NAME, NewObject::default(), None, &RequestOptions::default()).await
}

#[tokio::test]
async fn closed_port_is_unreachable_and_refused() {
    let (dead, _socket) = dead_node();
    let error = put(&dead).await.expect_err("no listener");
    assert!(matches!(error, ClientError::Unreachable { .. }), "{error:?}");
    assert_eq!(error.outcome(), Outcome::Refused);
    assert!(error.advice().is_some_and(|advice| advice.contains("--endpoint")));
}

#[tokio::test]
async fn broken_connection_makes_only_writes_indeterminate() {
    let (writer, _server) = serve_once(b"").await;
    let error = put(&writer).await.expect_err("no response");
    assert!(matches!(error, ClientError::Broken { .. }), "{error:?}");
    assert_eq!(error.outcome(), Outcome::Indeterminate);

    let (reader, _server) = serve_once(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab").await;
    let error = reader.get(NAME, &RequestOptions::default()).await.expect_err("cut off");
    assert_eq!(error.outcome(), Outcome::Refused, "{error:?}");
}

#[tokio::test]
async fn refused_retry_keeps_write_indeterminate() {
    let (broken, _first) = serve_once(b"").await;
    let (denying, _second) = serve_once(
        b"HTTP/1.1 403 Forbidden\r\nContent-Type: application/problem+json\r\n\r\n\
          {\"type\":\"/problems/forbidden\",\"title\":\"Forbidden\",\"status\":403,\"detail\":\"no\"}",
    ).await;
    let call = Call::write(Method::PUT, "/v1/kv/b/k".to_owned(), Bytes::new());
    let route = Route::new(&[broken, denying], Balancing::Pinned);
    let result = route.send(call, RetryPolicy::Always, Duration::from_mins(2)).await;
    assert_eq!(result.expect_err("no success").outcome(), Outcome::Indeterminate);
}

#[tokio::test]
async fn retried_write_has_deadline_and_outwaits_broken_attempt() {
    let ((broken, first), (healthy, _second)) =
        (serve_once(b"").await, serve_once(OK_RESPONSE).await);
    broken.clock.record(
        &[("stator-time".parse().expect("a name"), 1_000_000.into())].into_iter().collect(),
    );
    let call = Call::write(Method::POST, "/v1/kv/b/k".to_owned(), Bytes::new())
        .with_timeout(Duration::from_mins(1));
    let (route, started_at) = (Route::new(&[broken, healthy], Balancing::Pinned), Instant::now());
    route.send(call, RetryPolicy::WithDeadline, Duration::from_mins(2)).await.expect("a retry");
    assert!(started_at.elapsed() > SERVER_TIMEOUT);

    let request = first.await.expect("the server ends");
    let deadline =
        request.lines().find_map(|line| line.strip_prefix("stator-deadline: ")?.parse().ok());
    assert!((1_030_000..2_000_000).contains(&deadline.unwrap_or(0_u64)), "{request}");
}

#[tokio::test]
async fn write_without_retry_gets_whole_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let nodes =
        [client(silent.local_addr().expect("it is bound")), serve_once(OK_RESPONSE).await.0];
    let call = Call::write(Method::POST, "/v1/kv/b/k".to_owned(), Bytes::new());
    let (timeout, started_at) = (Duration::from_secs(1), Instant::now());
    let result =
        Route::new(&nodes, Balancing::Pinned).send(call, RetryPolicy::IfRefused, timeout).await;
    assert_eq!(result.expect_err("no response").outcome(), Outcome::Indeterminate);
    assert!(started_at.elapsed() >= timeout);
}

#[tokio::test]
async fn slow_upload_continues_only_if_node_is_alive() {
    let call = Call::write(Method::PUT, "/v1/kv/b/k".to_owned(), vec![0; 8 << 20].into());
    let (alive, probe) = serve_once(OK_RESPONSE).await;
    let upload = async {
        assert!(probe.await.expect("no panic").starts_with("GET /livez "));
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    assert_eq!(alive.wait_for(&call, &mut Timer::new(Duration::ZERO), upload).await, Some(()));

    let (dead, _probe) = serve_once(b"").await;
    let upload = tokio::time::sleep(Duration::from_mins(1));
    assert_eq!(dead.wait_for(&call, &mut Timer::new(Duration::ZERO), upload).await, None);
}

#[test]
fn timeout_grows_with_body_size() {
    let timeout = |bytes| {
        let body = Bytes::from(vec![0; bytes]);
        Call::write(Method::PUT, "/v1/kv/b/k".to_owned(), body).head_timeout()
    };
    // 8 MiB at one Mbit/s.
    assert!(timeout(8 << 20) > Duration::from_secs(67));
    assert_eq!(timeout(1000), SERVER_TIMEOUT + GRACE_PERIOD);
}

#[tokio::test]
async fn put_sends_and_receives_context() {
    let (client, server) = serve_once(
        b"HTTP/1.1 204 No Content\r\nStator-Context: new\r\n\
          Stator-Replicas: acked=2; primaries=2; fallbacks=0; durable=2\r\n\r\n",
    )
    .await;
    let object = NewObject { meta: vec![("Blake3".into(), "ab".into())], ..NewObject::default() };
    let old = Context("old".to_owned());
    let options = RequestOptions::default();
    let written = client.put(NAME, object, Some(&old), &options).await.expect("acknowledged");
    assert_eq!(written.context, Some(Context("new".to_owned())));
    assert_eq!(written.replicas.acked, 2);
    let request = server.await.expect("the server ends");
    assert!(request.starts_with("PUT /v1/kv/carts/alice HTTP/1.1\r\n"), "{request}");
    assert!(request.contains("stator-context: old\r\n"), "{request}");
    assert!(request.contains("stator-meta-blake3: ab\r\n"), "{request}");
}

#[tokio::test]
async fn siblings_are_decoded() {
    let (client, server) = serve_once(
        b"HTTP/1.1 300 Multiple Choices\r\nStator-Request-Id: 1\r\n\
          Content-Type: application/json\r\n\
          Connection: close\r\n\r\n{\"context\":\"c\",\"siblings\":[{\"value\":\"AAE=\",\
          \"content_type\":\"a/b\",\"etag\":\"e\",\"written_at\":\"t\",\"deleted\":false},\
          {\"value\":null,\"deleted\":true},{\"value\":\"\"}]}",
    )
    .await;
    let fetched = client.get(NAME, &RequestOptions::default()).await.expect("siblings");
    let Fetched::Siblings(conflict) = fetched else { panic!("{fetched:?}") };
    assert_eq!(conflict.context, Some(Context("c".to_owned())));
    assert_eq!(conflict.siblings[0].value.as_ref(), [0, 1]);
    assert!(conflict.siblings[1].deleted && conflict.siblings[2].value.is_empty());
    let request = server.await.expect("the server ends");
    assert!(request.contains("accept: application/json"), "{request}");
}

#[tokio::test]
async fn foreign_server_response_is_rejected() {
    let page = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\npage";
    let not_found = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
    for response in [&page[..], not_found] {
        let (client, _server) = serve_once(response).await;
        let error = client.get(NAME, &RequestOptions::default()).await.expect_err("no node");
        assert!(matches!(error, ClientError::NotANode { .. }), "{error:?}");
        assert!(error.to_string().contains(client.endpoint().authority()), "{error}");
    }
    let (client, _server) = serve_once(page).await;
    let error = put(&client).await.expect_err("no acknowledgement");
    assert_eq!(error.outcome(), Outcome::Indeterminate, "{error}");
}

#[tokio::test]
async fn not_found_may_carry_context() {
    let (client, _server) = serve_once(
        b"HTTP/1.1 404 Not Found\r\nStator-Context: grave\r\nContent-Length: 2\r\n\r\n{}",
    )
    .await;
    let fetched = client.get(NAME, &RequestOptions::default()).await.expect("a response");
    assert_eq!(fetched, Fetched::NotFound { context: Some(Context("grave".to_owned())) });
}

pub(crate) const OK_RESPONSE: &[u8] =
    b"HTTP/1.1 200 OK\r\nStator-Context: AQ\r\nContent-Length: 0\r\n\r\n";

#[tokio::test]
async fn failover_switches_node_without_retrying() {
    let (first, _server) = serve_once(b"").await;
    let (second, server) = serve_once(OK_RESPONSE).await;
    let client = first.clone().with_failover([&first, &second].map(|node| node.endpoint().clone()));
    let error = put(&client).await.expect_err("no response");
    assert!(error.to_string().contains(first.endpoint().authority()), "{error}");
    client.ready().await.expect("the second node answers");
    assert!(server.await.expect("no panic").starts_with("GET /readyz "));
}

#[tokio::test]
async fn pinned_endpoint_keeps_host_header() {
    let (client, server) = serve_once(OK_RESPONSE).await;
    let address = client.endpoint().authority().parse().expect("an address");
    let endpoint: Endpoint = "stator.invalid:7411".parse().expect("an endpoint");
    let endpoint = endpoint.at_address(address);
    assert_eq!(endpoint.to_string(), "http://stator.invalid:7411 (127.0.0.1)");
    Client::new(endpoint).ready().await.expect("the name is not resolved");
    assert!(server.await.expect("no panic").contains("host: stator.invalid:7411\r\n"));
}

#[test]
fn node_is_avoided_after_cancellation_but_not_rate_limit() {
    let nodes = [1, 2].map(|port| client(([127, 0, 0, 1], port).into()));
    let route = Route::new(&nodes, Balancing::Spread);
    let limited = Response::builder().status(429).body(Bytes::new()).expect("a response");
    route.attempts(SERVER_TIMEOUT).record(Some(&problem(&limited, Effect::Read)));
    assert_eq!(route.next_node().endpoint(), nodes[0].endpoint());
    drop(route.attempts(SERVER_TIMEOUT));
    assert_eq!(route.next_node().endpoint(), nodes[1].endpoint());
}

#[tokio::test]
async fn only_refused_write_is_repeated_after_pause() {
    for (failure, is_repeated) in [
        ("503 Expired\r\nStator-Request-Id: 1", true),
        ("503 From a proxy", false),
        ("504 Indeterminate\r\nStator-Request-Id: 1", false),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
        let client = client(listener.local_addr().expect("it is bound"));
        tokio::spawn(async move {
            for status in [failure, "204 No Content"] {
                let (mut socket, _) = listener.accept().await.expect("the client connects");
                socket.read_buf(&mut Vec::with_capacity(4096)).await.expect("a request");
                tokio::time::pause();
                tokio::time::advance(Duration::from_secs(3)).await;
                tokio::time::resume();
                let response = format!("HTTP/1.1 {status}\r\nConnection: close\r\n\r\n");
                socket.write_all(response.as_bytes()).await.expect("the client reads");
            }
        });
        let call = Call::write(Method::PUT, "/v1/kv/b/k".to_owned(), Bytes::new());
        let response = client.send(call).await.expect("a response");
        assert_eq!(response.status().is_success(), is_repeated, "{failure}");
    }
}
