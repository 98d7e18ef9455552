//! Request bodies that arrive slowly or not at all.

use std::time::Duration;

use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::AsyncWriteExt;

use super::TIMEOUT;
use crate::client::{Api, read_all};
use crate::fake::Fake;

fn head(length: usize) -> Vec<u8> {
    format!("PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n").into()
}

fn short_body_timeout() -> ConnectionLimits {
    ConnectionLimits { body_timeout: Duration::from_millis(200), ..ConnectionLimits::default() }
}

#[tokio::test]
async fn stalled_body_times_out_without_writing() {
    let fake = Fake::new();
    let api = Api::with_config(fake.clone(), HttpConfig::default(), short_body_timeout()).await;
    for (path, body) in [("/v1/kv/b/k", "half"), ("/v1/batch", "[{\"op\":")] {
        let mut stream = api.connect().await;
        let method = if path == "/v1/batch" { "POST" } else { "PUT" };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Length: 100\r\n\r\n{body}"
        );
        stream.write_all(head.as_bytes()).await.expect("write succeeds");
        let response = tokio::time::timeout(TIMEOUT, read_all(&mut stream)).await.expect("in time");
        assert_eq!((response.status, response.slug().as_str()), (408, "body-timeout"));
        assert_eq!(response.outcome().as_deref(), Some("refused"));
    }
    assert!(fake.operations().is_empty());
}

/// Otherwise, an occasional byte could keep a request open for hours.
#[tokio::test]
async fn trickling_body_is_refused() {
    let fake = Fake::new();
    let api = Api::with_config(fake.clone(), HttpConfig::default(), short_body_timeout()).await;
    let (mut reader, mut writer) = api.connect().await.into_split();
    writer.write_all(&head(1_000_000)).await.expect("write succeeds");
    let sender = tokio::spawn(async move {
        while writer.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let mut status = [0; 12];
    let read = tokio::io::AsyncReadExt::read_exact(&mut reader, &mut status);
    tokio::time::timeout(TIMEOUT, read).await.expect("in time").expect("a response");
    assert_eq!(&status, b"HTTP/1.1 408");
    drop(reader);
    sender.await.expect("the connection ends");
    assert!(fake.operations().is_empty());
}

/// Declaring a large `Content-Length` is free for the sender, so it must not reserve memory.
#[tokio::test]
async fn declared_length_reserves_no_memory() {
    let config =
        HttpConfig { memory: stator_server::Memory::new(1024 * 1024), ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let mut streams = Vec::new();
    for _ in 0..50 {
        let mut stream = api.connect().await;
        stream.write_all(&head(1024 * 1024)).await.expect("write succeeds");
        stream.write_all(b"the first few bytes").await.expect("write succeeds");
        streams.push(stream);
    }
    let response = api.put("/v1/kv/b/other", &vec![7; 900 * 1024]).await;
    assert_eq!(response.status, 204);
    assert_eq!(fake.operations().len(), 1);
    drop(streams);
}

/// A partial body holds memory, so a stalled sender is evicted when other clients need it.
#[tokio::test]
async fn stalled_sender_is_evicted_under_memory_pressure() {
    let config =
        HttpConfig { memory: stator_server::Memory::new(1024 * 1024), ..HttpConfig::default() };
    let limits = ConnectionLimits { body_timeout: 10 * TIMEOUT, ..ConnectionLimits::default() };
    let api = Api::with_config(Fake::new(), config, limits).await;
    let mut stalled_stream = api.connect().await;
    stalled_stream.write_all(&head(1024 * 1024)).await.expect("write succeeds");
    stalled_stream.write_all(&vec![7; 900 * 1024]).await.expect("write succeeds");
    assert_eq!(api.put("/v1/kv/b/small", b"v").await.status, 204);
    let eviction = async {
        // Memory only runs short once the server has read the partial body, so keep putting.
        let mut status = [0; 12];
        let read = tokio::io::AsyncReadExt::read_exact(&mut stalled_stream, &mut status);
        let put_loop = async {
            loop {
                let response = api.put("/v1/kv/b/other", &vec![7; 200 * 1024]).await;
                assert!([204, 503].contains(&response.status), "{}", response.status);
            }
        };
        tokio::select! {
            read = read => read.map(|_| status),
            () = put_loop => unreachable!("the loop never ends"),
        }
    };
    let response = tokio::time::timeout(TIMEOUT, eviction).await.expect("it is cut off");
    assert_eq!(&response.expect("a response"), b"HTTP/1.1 408");
    assert_eq!(api.put("/v1/kv/b/other", &vec![7; 900 * 1024]).await.status, 204);
}
