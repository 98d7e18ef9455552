//! Malicious or broken clients get a clear error or are disconnected. Their memory use is bounded, and other
//! clients are still served.

mod floods;
mod idle_connections;
mod routes;
mod slow_readers;
mod slow_writers;
mod smuggling;

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::client::Api;

/// How long to wait for the API to respond or disconnect.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends as much of `bytes` as the API accepts, and returns all output until the connection closes.
async fn send_raw(api: &Api, bytes: &[u8]) -> String {
    let (mut reader, mut writer) = api.connect().await.into_split();
    let bytes = bytes.to_vec();
    let sender = tokio::spawn(async move {
        // The write may fail once the request is refused.
        let _ = writer.write_all(&bytes).await;
        writer
    });
    let mut response = Vec::new();
    // Ignore a connection reset: the test checks whatever was received before it.
    let _ = tokio::time::timeout(TIMEOUT, reader.read_to_end(&mut response)).await.expect("closed");
    drop(sender.await);
    String::from_utf8_lossy(&response).into_owned()
}

/// The status codes in a raw response stream.
fn statuses(response: &str) -> Vec<u16> {
    let heads = response.split("HTTP/1.1 ").skip(1);
    heads.filter_map(|head| head.get(..3)?.parse().ok()).collect()
}

/// Reads until the connection is closed or reset, and returns the number of bytes read.
async fn read_to_close(stream: &mut TcpStream) -> usize {
    let mut buffer = Vec::new();
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut buffer)).await.expect("closed");
    buffer.len()
}
