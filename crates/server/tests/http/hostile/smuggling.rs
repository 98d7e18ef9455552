//! Request smuggling: ambiguous requests that two parsers may split differently. The bytes after an ambiguous
//! request must never be parsed as a new request, since a proxy may have interpreted them differently.

use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::Operation;
use stator_server::{ConnectionLimits, HttpConfig};

use super::{send_raw, statuses};
use crate::client::Api;
use crate::fake::Fake;

const VICTIM: &str = "DELETE /v1/kv/b/victim HTTP/1.1\r\nHost: localhost\r\n\r\n";

fn put(headers: &str, body: &str) -> String {
    format!("PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n{body}")
}

/// Sends `request` followed by a delete of the victim, and returns the response statuses.
async fn smuggle(request: &str) -> Vec<u16> {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let response = send_raw(&api, format!("{request}{VICTIM}").as_bytes()).await;
    let deleted = fake.operations().iter().any(|op| matches!(op, Operation::Delete { .. }));
    assert!(!deleted, "the smuggled request was executed: {request:?}\n{response}");
    let statuses = statuses(&response);
    assert!(statuses.len() <= 1, "more than one response: {request:?}\n{response}");
    assert_eq!(api.get("/livez").await.status, 200, "others are served");
    statuses
}

#[tokio::test]
async fn chunked_body_with_content_length_closes_connection() {
    for headers in [
        "Content-Length: 6\r\nTransfer-Encoding: chunked\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: 6\r\n",
        "Transfer-Encoding: chunked\r\nContent-Length: x\r\n",
        "Transfer-Encoding: chunked\r\n",
    ] {
        let statuses = smuggle(&put(headers, "0\r\n\r\n")).await;
        assert!(statuses == [204] || statuses == [400], "{headers}: {statuses:?}");
    }
}

#[tokio::test]
async fn ambiguous_content_length_is_refused() {
    for headers in [
        "Content-Length: 5\r\nContent-Length: 6\r\n",
        "Content-Length: 5, 6\r\n",
        "Content-Length: 5, 5\r\n",
        "Content-Length: +5\r\n",
        "Content-Length: -5\r\n",
        "Content-Length: 0x5\r\n",
        "Content-Length: 5 5\r\n",
        "Content-Length:\r\n",
        "Content-Length: 18446744073709551616\r\n",
        "Content-Length: 18446744073709551615\r\n",
    ] {
        let statuses = smuggle(&put(headers, "01234")).await;
        assert!([400, 413, 431].contains(&statuses[0]), "{headers}: {statuses:?}");
    }
}

#[tokio::test]
async fn ambiguous_transfer_encoding_is_refused() {
    for coding in [
        "Transfer-Encoding: xchunked\r\n",
        "Transfer-Encoding: chunked, identity\r\n",
        "Transfer-Encoding: identity\r\n",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: x\r\n",
        "Transfer-Encoding : chunked\r\n",
        " Transfer-Encoding: chunked\r\n",
        "Transfer-Encoding: \x0bchunked\r\n",
        "Transfer-Encoding:\r\n chunked\r\n",
        "X: y\r\n\tTransfer-Encoding: chunked\r\n",
    ] {
        for length in ["", "Content-Length: 5\r\n"] {
            let statuses = smuggle(&put(&format!("{coding}{length}"), "0\r\n\r\n")).await;
            assert_eq!(statuses, [400], "{coding}{length}");
        }
    }
    let http10_request =
        put("Transfer-Encoding: chunked\r\n", "0\r\n\r\n").replace("HTTP/1.1", "HTTP/1.0");
    assert_eq!(smuggle(&http10_request).await, [400]);
}

#[tokio::test]
async fn malformed_chunk_writes_nothing() {
    for chunks in [
        "z\r\nv\r\n0\r\n\r\n",
        "-1\r\nv\r\n0\r\n\r\n",
        "0x1\r\nv\r\n0\r\n\r\n",
        "+1\r\nv\r\n0\r\n\r\n",
        "\r\nv\r\n0\r\n\r\n",
        "1\r\nvv\r\n0\r\n\r\n",
        "1\nv\r\n0\r\n\r\n",
        "1\r\nv0\r\n\r\n",
        "1;a=\nb\r\nv\r\n0\r\n\r\n",
        "ffffffffffffffff\r\nv\r\n0\r\n\r\n",
        "fffffffffffffffff\r\nv\r\n0\r\n\r\n",
        "1 1\r\nv\r\n0\r\n\r\n",
    ] {
        let fake = Fake::new();
        // The server waits for the rest of a truncated chunk, so keep the timeout short.
        let body_timeout = std::time::Duration::from_millis(200);
        let limits = ConnectionLimits { body_timeout, ..ConnectionLimits::default() };
        let api = Api::with_config(fake.clone(), HttpConfig::default(), limits).await;
        let request = put("Transfer-Encoding: chunked\r\n", chunks);
        let response = send_raw(&api, format!("{request}{VICTIM}").as_bytes()).await;
        assert!(fake.operations().is_empty(), "{chunks:?}\n{response}");
        let statuses = statuses(&response);
        assert!([400, 408, 413].contains(&statuses[0]), "{chunks:?}: {statuses:?}");
        assert_eq!(api.get("/livez").await.status, 200);
    }
}

#[tokio::test]
async fn malformed_headers_are_refused() {
    for headers in [
        "X: a\r\n b\r\n",
        "X: a\0b\r\n",
        "X\0: a\r\n",
        "X: a\rContent-Length: 5\r\n",
        "X y: a\r\n",
        ": a\r\n",
        "no colon\r\n",
        "\u{1}: a\r\n",
    ] {
        let statuses = smuggle(&put(headers, "")).await;
        assert_eq!(statuses, [400], "{headers:?}");
    }
}

/// A line may end without a carriage return (RFC 9112, 2.2). The input is still a single request, with the
/// body that its headers declare.
#[tokio::test]
async fn bare_line_feeds_do_not_split_request() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let request = put("Content-Length: 5\r\nConnection: close\r\n", "01234").replace("\r\n", "\n");
    let response = send_raw(&api, format!("{request}{VICTIM}").as_bytes()).await;
    assert_eq!(statuses(&response).len(), 1, "{response}");
    for operation in fake.operations() {
        let Operation::Put(put) = operation else { panic!("{operation:?}") };
        let NewValue::Value(value) = put.value else { panic!("a value") };
        assert_eq!(value.bytes, &b"01234"[..]);
    }
}
