//! Bodies that come slowly or not at all.

use std::time::Duration;

use stator_server::{ConnectionLimits, HttpConfig};
use tokio::io::AsyncWriteExt;

use super::PATIENCE;
use crate::client::{Api, read_all};
use crate::fake::Fake;

fn head(length: usize) -> Vec<u8> {
    format!("PUT /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n").into()
}

fn impatient() -> ConnectionLimits {
    ConnectionLimits { body: Duration::from_millis(200), ..ConnectionLimits::default() }
}

#[tokio::test]
async fn a_body_that_stops_coming_is_refused_and_writes_nothing() {
    let fake = Fake::new();
    let api = Api::with(fake.clone(), HttpConfig::default(), impatient()).await;
    for (path, body) in [("/v1/kv/b/k", "half"), ("/v1/batch", "[{\"op\":")] {
        let mut stream = api.connect().await;
        let method = if path == "/v1/batch" { "POST" } else { "PUT" };
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Length: 100\r\n\r\n{body}"
        );
        stream.write_all(head.as_bytes()).await.expect("it is taken");
        let answer = tokio::time::timeout(PATIENCE, read_all(&mut stream)).await.expect("in time");
        assert_eq!((answer.status, answer.slug().as_str()), (408, "body-timeout"));
        assert_eq!(answer.outcome().as_deref(), Some("refused"));
    }
    assert!(fake.operations().is_empty());
}

/// A byte now and then keeps a body coming, and a request open for hours.
#[tokio::test]
async fn a_body_that_drips_is_refused() {
    let fake = Fake::new();
    let api = Api::with(fake.clone(), HttpConfig::default(), impatient()).await;
    let (mut reader, mut writer) = api.connect().await.into_split();
    writer.write_all(&head(1_000_000)).await.expect("it is taken");
    let dripping = tokio::spawn(async move {
        while writer.write_all(b"x").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    let mut status = [0; 12];
    let read = tokio::io::AsyncReadExt::read_exact(&mut reader, &mut status);
    tokio::time::timeout(PATIENCE, read).await.expect("in time").expect("an answer");
    assert_eq!(&status, b"HTTP/1.1 408");
    drop(reader);
    dripping.await.expect("the connection ends");
    assert!(fake.operations().is_empty());
}

/// An announced length costs its sender nothing, so it must cost others nothing.
#[tokio::test]
async fn announced_bodies_take_no_memory_from_others() {
    let config =
        HttpConfig { memory: stator_server::Memory::of(1024 * 1024), ..HttpConfig::default() };
    let fake = Fake::new();
    let api = Api::with(fake.clone(), config, ConnectionLimits::default()).await;
    let mut announced = Vec::new();
    for _ in 0..50 {
        let mut stream = api.connect().await;
        stream.write_all(&head(1024 * 1024)).await.expect("it is taken");
        stream.write_all(b"the first few bytes").await.expect("it is taken");
        announced.push(stream);
    }
    let answer = api.put("/v1/kv/b/other", &vec![7; 900 * 1024]).await;
    assert_eq!(answer.status, 204);
    assert_eq!(fake.operations().len(), 1);
    drop(announced);
}

/// What has come of a body holds memory. Once others need it, a sender that stands still must let go.
#[tokio::test]
async fn who_sends_nothing_gives_way_to_others() {
    let config =
        HttpConfig { memory: stator_server::Memory::of(1024 * 1024), ..HttpConfig::default() };
    let limits = ConnectionLimits { body: 10 * PATIENCE, ..ConnectionLimits::default() };
    let api = Api::with(Fake::new(), config, limits).await;
    let mut holding = api.connect().await;
    holding.write_all(&head(1024 * 1024)).await.expect("it is taken");
    holding.write_all(&vec![7; 900 * 1024]).await.expect("it is taken");
    assert_eq!(api.put("/v1/kv/b/small", b"v").await.status, 204);
    let others = async {
        // All of what was sent is read before the memory is too little for both.
        let mut status = [0; 12];
        let read = tokio::io::AsyncReadExt::read_exact(&mut holding, &mut status);
        let putting = async {
            loop {
                let answer = api.put("/v1/kv/b/other", &vec![7; 200 * 1024]).await;
                assert!([204, 503].contains(&answer.status), "{}", answer.status);
            }
        };
        tokio::select! {
            read = read => read.map(|_| status),
            () = putting => unreachable!("it goes on"),
        }
    };
    let told = tokio::time::timeout(PATIENCE, others).await.expect("it is cut off");
    assert_eq!(&told.expect("an answer"), b"HTTP/1.1 408");
    assert_eq!(api.put("/v1/kv/b/other", &vec![7; 900 * 1024]).await.status, 204);
}
