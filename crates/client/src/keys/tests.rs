use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;
use crate::transport::tests::dead_node;

/// Starts a server that responds with `bodies` in order. Its task returns the request lines.
async fn serve(bodies: Vec<String>) -> (Client, tokio::task::JoinHandle<Vec<String>>) {
    serve_with_header("Stator-Scan", bodies).await
}

/// Like [`serve`], with this header in each response.
async fn serve_with_header(
    header: &'static str,
    bodies: Vec<String>,
) -> (Client, tokio::task::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    let server = tokio::spawn(async move {
        let mut requests = Vec::new();
        for body in bodies {
            let (mut socket, _) = listener.accept().await.expect("the client connects");
            let mut request = vec![0; 4096];
            let read = socket.read(&mut request).await.expect("a request");
            let text = String::from_utf8_lossy(&request[..read]).into_owned();
            assert!(text.starts_with("POST") || text.contains("stator-end-mark: true"), "{text}");
            requests.push(text.lines().next().unwrap_or_default().to_owned());
            let head = format!("HTTP/1.1 200 OK\r\n{header}: true\r\nConnection: close\r\n\r\n");
            socket.write_all(head.as_bytes()).await.expect("the client reads");
            // Split the body in the middle of lines.
            for chunk in body.as_bytes().chunks(7) {
                socket.write_all(chunk).await.expect("the client reads");
            }
        }
        requests
    });
    (Client::new(address.to_string().parse().expect("an endpoint")), server)
}

fn line(key: &str, cursor: usize) -> String {
    format!("{{\"key\":\"{key}\",\"state\":\"live\",\"cursor\":\"c{cursor}\"}}\n")
}

async fn collect_keys(mut stream: KeyStream) -> Result<Vec<Bytes>, ClientError> {
    let mut keys = Vec::new();
    while let Some(entry) = stream.next().await? {
        keys.push(entry.key);
    }
    Ok(keys)
}

#[tokio::test]
async fn full_page_continues_after_last_cursor() {
    let first_page: String = (0..PAGE_SIZE as usize).map(|number| line("a%2Fb", number)).collect();
    let (client, server) = serve(vec![first_page, line("%ff", 7)]).await;
    let keys = collect_keys(client.keys(b"b", KeysQuery::default())).await.expect("both pages");
    assert_eq!(keys.len(), PAGE_SIZE as usize + 1);
    assert_eq!(
        (keys[0].as_ref(), keys[PAGE_SIZE as usize].as_ref()),
        (b"a/b".as_slice(), b"\xff".as_slice())
    );
    let requests = server.await.expect("the server ends");
    assert_eq!(requests[0], "GET /v1/kv/b?limit=1000 HTTP/1.1");
    assert_eq!(requests[1], "GET /v1/kv/b?limit=1000&after=c999 HTTP/1.1");
}

#[tokio::test]
async fn dot_segment_keys_are_decoded() {
    let body = ["?key=%2E%2E", "%2E", "%3Fkey=x"].map(|key| line(key, 1)).concat();
    let (client, _server) = serve(vec![body]).await;
    let keys = collect_keys(client.keys(b"b", KeysQuery::default())).await.expect("a page");
    assert_eq!(keys, [&b".."[..], b".", b"?key=x"]);
}

/// Whether the connection from this local port has its keepalive timer (number 2 in `/proc/self/net/tcp`)
/// running.
#[cfg(target_os = "linux")]
fn has_keepalive(port: u16) -> bool {
    let table = std::fs::read_to_string("/proc/self/net/tcp").expect("the system has a table");
    let local = format!(":{port:04X}");
    table.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns.len() > 5 && columns[1].ends_with(&local) && columns[5].starts_with("02:")
    })
}

/// Without keepalives, the listing would hang forever if the node's machine vanished.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn idle_listing_uses_tcp_keepalive() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    let client = Client::new(address.to_string().parse().expect("an endpoint"));
    let keepalive = async {
        let (mut node, from) = listener.accept().await.expect("the client connects");
        let head = b"HTTP/1.1 200 OK\r\nStator-Scan: true\r\n\r\n";
        node.write_all(head).await.expect("the client reads");
        while !has_keepalive(from.port()) {
            tokio::task::yield_now().await;
        }
    };
    let keepalive = tokio::time::timeout(std::time::Duration::from_secs(20), keepalive);
    tokio::select! {
        result = collect_keys(client.keys(b"b", KeysQuery::default())) => panic!("it ended: {result:?}"),
        result = keepalive => result.expect("it is probed"),
    }
}

#[tokio::test]
async fn limit_ends_listing() {
    let (client, _server) = serve(vec![line("a", 1) + &line("b", 2)]).await;
    let query = KeysQuery { limit: Some(2), ..KeysQuery::default() };
    assert_eq!(collect_keys(client.keys(b"b", query)).await.expect("a page").len(), 2);
}

#[tokio::test]
async fn truncated_listing_is_error() {
    let problem = "{\"type\":\"x\",\"detail\":\"2 replicas must answer\"}\n".to_owned();
    let (client, _server) = serve(vec![line("a", 1) + &problem]).await;
    let error = collect_keys(client.keys(b"b", KeysQuery::default())).await.expect_err("cut short");
    assert!(error.to_string().contains("2 replicas must answer"), "{error}");

    let (client, _server) = serve(vec![line("a", 1) + "{\"key\":"]).await;
    let error =
        collect_keys(client.keys(b"b", KeysQuery::default())).await.expect_err("half a line");
    assert!(error.to_string().contains("last line is incomplete"), "{error}");
}

#[tokio::test]
async fn listing_resumes_after_error() {
    let problem = "{\"type\":\"x\",\"status\":504,\"detail\":\"too few replicas\"}\n";
    let (client, server) = serve(vec![line("a", 1) + problem, line("b", 2)]).await;
    let mut keys = client.keys(b"b", KeysQuery::default());
    assert!(keys.next().await.expect("a key").is_some_and(|entry| entry.key == "a"));
    assert!(keys.next().await.expect_err("cut short").is_retryable());
    assert!(keys.next().await.expect("a key").is_some_and(|entry| entry.key == "b"));
    let requests = server.await.expect("the server ends");
    assert_eq!(requests[1], "GET /v1/kv/b?limit=1000&after=c1 HTTP/1.1");
}

#[tokio::test]
async fn missing_end_mark_is_retryable() {
    let bodies =
        vec![line("a", 1), String::new(), "{\"end\"".to_owned(), line("b", 2) + "{\"end\":true}\n"];
    let (client, server) = serve_with_header("Stator-End-Mark", bodies).await;
    let mut keys = client.keys(b"b", KeysQuery::default());
    assert!(keys.next().await.expect("a key").is_some_and(|entry| entry.key == "a"));
    for _ in 0..3 {
        assert!(keys.next().await.expect_err("cut off").is_retryable());
    }
    assert_eq!(collect_keys(keys).await.expect("the rest"), ["b"]);
    let requests = server.await.expect("the server ends");
    assert_eq!(requests[3], "GET /v1/kv/b?limit=1000&after=c1 HTTP/1.1");
}

#[tokio::test]
async fn deletion_that_a_proxy_ends_early_is_indeterminate() {
    let body = "{\"deleted\":32,\"done\":false}\n".to_owned();
    let (client, _server) = serve_with_header("Stator-End-Mark", vec![body]).await;
    let error = client.delete_prefix(b"b", b"a", |_| {}).await.expect_err("cut off");
    assert_eq!(error.outcome(), crate::Outcome::Indeterminate);
}

#[tokio::test]
async fn failed_collection_read_does_not_skip_key() {
    let paged = line("a", 1).replace('}', r#","paged":"set"}"#);
    let reads = [r#"{"status":503}"#, r#"{"status":200,"object":{"value":""}}"#];
    let (client, _server) = serve(vec![paged, reads[0].into(), reads[1].into()]).await;
    let mut objects = client.keys(b"b", KeysQuery::default()).with_values();
    objects.next().await.expect_err("the first read fails");
    assert!(objects.next().await.expect("a key").is_some_and(|(entry, _)| entry.key == "a"));
}

#[tokio::test]
async fn listing_leaves_dead_and_failing_nodes() {
    let (dead, _socket) = dead_node();
    let (failing, _server) = serve(vec![line("a", 1) + "{", line("wrong", 2)]).await;
    let (healthy, server) = serve(vec![line("b", 2)]).await;
    let route = Route::new(&[dead.clone(), failing, healthy], crate::route::Balancing::Pinned);
    let mut keys = dead.keys(b"b", KeysQuery::default()).with_route(&route);
    assert_eq!(keys.next().await.expect("a failover").expect("a key").key, "a");
    assert!(keys.next().await.expect_err("it is cut off").is_retryable());
    assert_eq!(collect_keys(keys).await.expect("the rest"), ["b"]);
    assert!(server.await.expect("no panic")[0].contains("after=c1"));
}
