use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use super::*;

/// A server that answers each request with the next of these bodies, and returns the requests.
async fn answering(bodies: Vec<String>) -> (Client, tokio::task::JoinHandle<Vec<String>>) {
    answering_with("Stator-Scan", bodies).await
}

/// Like [`answering`], with this header in each response.
async fn answering_with(
    header: &'static str,
    bodies: Vec<String>,
) -> (Client, tokio::task::JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    let served = tokio::spawn(async move {
        let mut asked = Vec::new();
        for body in bodies {
            let (mut socket, _) = listener.accept().await.expect("the client connects");
            let mut request = vec![0; 4096];
            let read = socket.read(&mut request).await.expect("a request");
            let text = String::from_utf8_lossy(&request[..read]).into_owned();
            assert!(text.starts_with("POST") || text.contains("stator-end-mark: true"), "{text}");
            asked.push(text.lines().next().unwrap_or_default().to_owned());
            let head = format!("HTTP/1.1 200 OK\r\n{header}: true\r\nConnection: close\r\n\r\n");
            socket.write_all(head.as_bytes()).await.expect("the client reads");
            // Pieces that end in the middle of lines.
            for piece in body.as_bytes().chunks(7) {
                socket.write_all(piece).await.expect("the client reads");
            }
        }
        asked
    });
    (Client::new(address.to_string().parse().expect("an endpoint")), served)
}

fn line(key: &str, cursor: usize) -> String {
    format!("{{\"key\":\"{key}\",\"state\":\"live\",\"cursor\":\"c{cursor}\"}}\n")
}

async fn all(mut keys: KeyStream) -> Result<Vec<Bytes>, ClientError> {
    let mut found = Vec::new();
    while let Some(entry) = keys.next().await? {
        found.push(entry.key);
    }
    Ok(found)
}

#[tokio::test]
async fn a_full_page_is_gone_on_behind_its_last_cursor() {
    let first: String = (0..PAGE as usize).map(|number| line("a%2Fb", number)).collect();
    let (client, served) = answering(vec![first, line("%ff", 7)]).await;
    let found = all(client.keys(b"b", KeysQuery::default())).await.expect("both pages");
    assert_eq!(found.len(), PAGE as usize + 1);
    assert_eq!(
        (found[0].as_ref(), found[PAGE as usize].as_ref()),
        (b"a/b".as_slice(), b"\xff".as_slice())
    );
    let asked = served.await.expect("the server ends");
    assert_eq!(asked[0], "GET /v1/kv/b?limit=1000 HTTP/1.1");
    assert_eq!(asked[1], "GET /v1/kv/b?limit=1000&after=c999 HTTP/1.1");
}

#[tokio::test]
async fn keys_that_no_path_can_carry_are_read() {
    let listed = ["?key=%2E%2E", "%2E", "%3Fkey=x"].map(|key| line(key, 1)).concat();
    let (client, _served) = answering(vec![listed]).await;
    let found = all(client.keys(b"b", KeysQuery::default())).await.expect("a page");
    assert_eq!(found, [&b".."[..], b".", b"?key=x"]);
}

/// Whether the system is about to probe the connection from this local port: the timer with number 2 in
/// its table.
#[cfg(target_os = "linux")]
fn is_probed(port: u16) -> bool {
    let table = std::fs::read_to_string("/proc/self/net/tcp").expect("the system has a table");
    let local = format!(":{port:04X}");
    table.lines().any(|line| {
        let columns: Vec<&str> = line.split_whitespace().collect();
        columns.len() > 5 && columns[1].ends_with(&local) && columns[5].starts_with("02:")
    })
}

/// Otherwise it would wait for ever if the node's machine vanished.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_connection_of_a_silent_listing_is_probed() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound");
    let client = Client::new(address.to_string().parse().expect("an endpoint"));
    let probed = async {
        let (mut node, from) = listener.accept().await.expect("the client connects");
        let head = b"HTTP/1.1 200 OK\r\nStator-Scan: true\r\n\r\n";
        node.write_all(head).await.expect("the client reads");
        while !is_probed(from.port()) {
            tokio::task::yield_now().await;
        }
    };
    let probed = tokio::time::timeout(std::time::Duration::from_secs(20), probed);
    tokio::select! {
        listed = all(client.keys(b"b", KeysQuery::default())) => panic!("it ended: {listed:?}"),
        probed = probed => probed.expect("it is probed"),
    }
}

#[tokio::test]
async fn a_limit_ends_the_listing() {
    let (client, _served) = answering(vec![line("a", 1) + &line("b", 2)]).await;
    let query = KeysQuery { limit: Some(2), ..KeysQuery::default() };
    assert_eq!(all(client.keys(b"b", query)).await.expect("a page").len(), 2);
}

#[tokio::test]
async fn a_listing_that_is_cut_short_is_an_error_and_not_an_end() {
    let problem = "{\"type\":\"x\",\"detail\":\"2 replicas must answer\"}\n".to_owned();
    let (client, _served) = answering(vec![line("a", 1) + &problem]).await;
    let error = all(client.keys(b"b", KeysQuery::default())).await.expect_err("cut short");
    assert!(error.to_string().contains("2 replicas must answer"), "{error}");

    let (client, _served) = answering(vec![line("a", 1) + "{\"key\":"]).await;
    let error = all(client.keys(b"b", KeysQuery::default())).await.expect_err("half a line");
    assert!(error.to_string().contains("last line is incomplete"), "{error}");
}

#[tokio::test]
async fn a_listing_goes_on_behind_the_last_key_after_an_error() {
    let problem = "{\"type\":\"x\",\"status\":504,\"detail\":\"too few replicas\"}\n";
    let (client, served) = answering(vec![line("a", 1) + problem, line("b", 2)]).await;
    let mut keys = client.keys(b"b", KeysQuery::default());
    assert!(keys.next().await.expect("a key").is_some_and(|entry| entry.key == "a"));
    assert!(keys.next().await.expect_err("cut short").is_retryable());
    assert!(keys.next().await.expect("a key").is_some_and(|entry| entry.key == "b"));
    let asked = served.await.expect("the server ends");
    assert_eq!(asked[1], "GET /v1/kv/b?limit=1000&after=c1 HTTP/1.1");
}

#[tokio::test]
async fn a_listing_without_its_promised_end_mark_fails_and_can_continue() {
    let bodies =
        vec![line("a", 1), String::new(), "{\"end\"".to_owned(), line("b", 2) + "{\"end\":true}\n"];
    let (client, served) = answering_with("Stator-End-Mark", bodies).await;
    let mut keys = client.keys(b"b", KeysQuery::default());
    assert!(keys.next().await.expect("a key").is_some_and(|entry| entry.key == "a"));
    for _ in 0..3 {
        assert!(keys.next().await.expect_err("cut off").is_retryable());
    }
    assert_eq!(all(keys).await.expect("the rest"), ["b"]);
    let requests = served.await.expect("the server ends");
    assert_eq!(requests[3], "GET /v1/kv/b?limit=1000&after=c1 HTTP/1.1");
}

#[tokio::test]
async fn a_collection_that_could_not_be_read_is_not_skipped() {
    let paged = line("a", 1).replace('}', r#","paged":"set"}"#);
    let reads = [r#"{"status":503}"#, r#"{"status":200,"object":{"value":""}}"#];
    let (client, _served) = answering(vec![paged, reads[0].into(), reads[1].into()]).await;
    let mut objects = client.keys(b"b", KeysQuery::default()).with_values();
    objects.next().await.expect_err("the first read fails");
    assert!(objects.next().await.expect("a key").is_some_and(|(entry, _)| entry.key == "a"));
}
