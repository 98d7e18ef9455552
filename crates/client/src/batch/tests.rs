use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::endpoint::Endpoint;
use crate::outcome::Outcome;
use crate::ring::RingOptions;

/// The keys of each batch that a fake node has received.
type Log = Arc<Mutex<Vec<Vec<String>>>>;

/// Starts an HTTP node that answers each batch with the body that `respond` builds from its keys.
async fn serve(respond: fn(&[String]) -> String) -> (Endpoint, Log) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (address, log) = (listener.local_addr().expect("it is bound"), Log::default());
    let batches = Arc::clone(&log);
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (mut socket, mut line, mut length) = (BufReader::new(socket), String::new(), 0);
            while socket.read_line(&mut line).await.is_ok_and(|read| read > 2) {
                if let Some(text) = line.strip_prefix("content-length:") {
                    length = text.trim().parse().expect("a number");
                }
                line.clear();
            }
            let mut body = vec![0; length];
            socket.read_exact(&mut body).await.expect("a body");
            // A request without a body asks for the members.
            let body = serde_json::from_slice::<Vec<Value>>(&body).map_or(String::new(), |batch| {
                let key = |operation: &Value| operation["key"].as_str().expect("a key").to_owned();
                let keys: Vec<String> = batch.iter().map(key).collect();
                batches.lock().push(keys.clone());
                respond(&keys)
            });
            let head = "HTTP/1.1 200 OK\r\nStator-Request-Id: 1\r\nConnection: close\r\n\r\n";
            let _ = socket.write_all(format!("{head}{body}").as_bytes()).await;
        }
    });
    (address.to_string().parse().expect("an endpoint"), log)
}

fn results(statuses: impl IntoIterator<Item = u16>) -> String {
    let item = |status| json!({ "status": status, "problem": { "outcome": (status == 503).then_some("refused") } });
    let results: Vec<Value> = statuses.into_iter().map(item).collect();
    json!({ "results": results }).to_string()
}

fn acknowledge(keys: &[String]) -> String {
    results(keys.iter().map(|_| 204))
}

/// Deletes `keys`, and returns the outcome of each failure.
async fn delete(client: &RingClient, keys: &[&str]) -> Vec<Option<Outcome>> {
    let write = |key| (ObjectName { bucket: b"b", key }, Change::Delete, None);
    let writes: Vec<_> = keys.iter().map(|key| write(key.as_bytes())).collect();
    // The longest timeout that a node accepts.
    let options = RequestOptions { timeout: Some(DEFAULT_TIMEOUT), ..RequestOptions::default() };
    let results = client.write_many(&writes, &options).await;
    results.iter().map(|result| result.as_ref().err().map(ClientError::outcome)).collect()
}

#[tokio::test]
async fn only_refused_writes_are_repeated_and_never_reordered() {
    let (first, _) = serve(|_| results([204, 503, 504, 503, 204, 413])).await;
    let (second, log) = serve(acknowledge).await;
    let client = RingClient::new(RingOptions::new(first).and_endpoint(second));
    let outcomes = delete(&client, &["done", "refused", "unknown", "twice", "twice", "big"]).await;
    let (refused, unknown) = (Some(Outcome::Refused), Some(Outcome::Indeterminate));
    assert_eq!(outcomes, [None, None, unknown, refused, None, refused]);
    assert_eq!(*log.lock(), [["refused"]]);
}

#[tokio::test]
async fn truncated_response_is_indeterminate_and_ends_batch() {
    let (first, _) = serve(|_| r#"{"results":[{"status":204}"#.to_owned()).await;
    let (second, log) = serve(acknowledge).await;
    let client = RingClient::new(RingOptions::new(first).and_endpoint(second));
    let outcomes = delete(&client, &["key"; MAX_OPERATIONS + 1]).await;
    assert_eq!(outcomes[..MAX_OPERATIONS], [Some(Outcome::Indeterminate); MAX_OPERATIONS]);
    assert_eq!(outcomes[MAX_OPERATIONS], Some(Outcome::Refused));
    assert!(log.lock().is_empty());
}

#[tokio::test]
async fn batch_is_split_by_count_and_size() {
    let (node, log) = serve(acknowledge).await;
    let mut writes =
        vec![(ObjectName { bucket: b"b", key: b"key" }, Change::Delete, None); MAX_OPERATIONS + 3];
    writes[MAX_OPERATIONS + 1].1 =
        Change::Put(NewObject { value: vec![0; MAX_BYTES].into(), ..NewObject::default() });
    let results = RingClient::new(RingOptions::new(node))
        .write_many(&writes, &RequestOptions::default())
        .await;
    assert!(results.iter().all(Result::is_ok));
    assert_eq!(log.lock().iter().map(Vec::len).collect::<Vec<_>>(), [MAX_OPERATIONS, 1, 1, 1]);
}
