//! A client learns the ring, goes straight to replicas, and follows changes.

use std::time::Duration;

use serde_json::Value;
use stator_client::RequestOptions;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::{client, long_timeout, name, runtime, value};
use crate::harness::{Cluster, Node, Request, wait_until};

/// Runs `action` while all nodes except the key's primaries are paused.
fn with_primaries_only<T>(nodes: &[Node], key: &str, action: impl FnOnce() -> T) -> T {
    let placement = nodes[0].send(&Request::get(format!("/v1/locate/things/{key}"))).json();
    let primaries = placement["primaries"].as_array().expect("primaries");
    let is_primary = |node: &&Node| primaries.iter().any(|primary| primary["name"] == node.name);
    let others: Vec<&Node> = nodes.iter().filter(|node| !is_primary(node)).collect();
    assert_eq!(others.len() + 3, nodes.len());
    for node in &others {
        node.freeze();
    }
    let result = action();
    for node in &others {
        node.resume();
    }
    result
}

/// Starts an HTTP proxy that replaces the members' native addresses with a closed port. Returns its address.
pub(super) async fn spawn_http_only_proxy(upstream: &str) -> String {
    let placeholder = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let closed_addr = placeholder.local_addr().expect("it is bound").to_string();
    drop(placeholder);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it is bound").to_string();
    let upstream = upstream.to_owned();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(relay(stream, upstream.clone(), closed_addr.clone()));
        }
    });
    address
}

/// Relays one connection, rewriting the response to `GET /v1/cluster`.
async fn relay(mut client: TcpStream, upstream: String, closed_addr: String) {
    let mut buffer = vec![0; 16 * 1024];
    let Ok(len) = client.read(&mut buffer).await else { return };
    let Ok(mut node) = TcpStream::connect(&upstream).await else { return };
    if !buffer.starts_with(b"GET /v1/cluster ") {
        let _ = node.write_all(&buffer[..len]).await;
        let _ = tokio::io::copy_bidirectional(&mut client, &mut node).await;
        return;
    }
    let response =
        tokio::task::spawn_blocking(move || Request::get("/v1/cluster").try_send(&upstream));
    let mut document: Value = response.await.ok().flatten().expect("the node answers").json();
    for member in document["members"].as_array_mut().expect("members") {
        member["address"] = closed_addr.clone().into();
    }
    let body = document.to_string();
    let head =
        format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
    let _ = client.write_all(format!("{head}{body}").as_bytes()).await;
}

/// A put to a paused node times out and is never retried elsewhere, so these puts succeed only if each goes
/// directly to a primary.
#[test]
fn requests_go_directly_to_primary() {
    let cluster = Cluster::new(5);
    let (runtime, client) = (runtime(), client(&cluster.nodes));
    let options = long_timeout();
    runtime.block_on(client.get(name("0"), &options)).expect("the ring is learned");
    for key in keys(12) {
        let result = with_primaries_only(&cluster.nodes, &key, || {
            runtime.block_on(client.put(name(&key), value(&key), None, &options))
        });
        result.unwrap_or_else(|error| panic!("{key}: {error}"));
    }
}

fn keys(count: u32) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

#[test]
fn client_follows_ring_change() {
    let mut cluster = Cluster::three();
    let (runtime, client) = (runtime(), client(&cluster.nodes));
    let options = long_timeout();
    for key in keys(12) {
        runtime
            .block_on(client.put(name(&key), value(&key), None, &options))
            .unwrap_or_else(|error| panic!("{key}: {error}"));
    }
    cluster.add(2, &[]);
    let seed = cluster.nodes[0].peer.clone();
    cluster.join(3, &seed);

    // Every response carries the ring version, so the client learns the new ring and then routes to the
    // new primaries.
    let options = RequestOptions { timeout: Some(Duration::from_secs(1)), ..options };
    wait_until("the client goes to the new primaries", || {
        let all_direct = keys(12).iter().all(|key| {
            let result = with_primaries_only(&cluster.nodes, key, || {
                runtime.block_on(client.put(name(key), value(key), None, &options))
            });
            result.is_ok()
        });
        all_direct.then_some(())
    });
}
