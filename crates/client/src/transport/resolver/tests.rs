use std::pin::pin;

use http::Method;

use super::*;
use crate::fake::{self, cluster, key};
use crate::object::{ObjectName, RequestOptions};
use crate::route::{Balancing, DEFAULT_TIMEOUT, RetryPolicy, Route};
use crate::transport::tests::{OK_RESPONSE, serve_once};
use crate::transport::{Call, Client};

fn loopback() -> Vec<SocketAddr> {
    vec![([127, 0, 0, 1], 0).into()]
}

/// Pretends that a lookup of `host` is running. It ends with the result that is sent.
fn slow_lookup(
    host: &str,
    previous: Option<Vec<SocketAddr>>,
) -> watch::Sender<Option<LookupResult>> {
    let (sender, result) = watch::channel(None);
    LOOKUPS.lock().insert(host.to_owned(), Lookup { started_at: Instant::now(), previous, result });
    sender
}

/// Lets `request` wait for the first lookup of `host` for longer than all its timeouts.
async fn after_slow_lookup<F: Future>(host: &str, request: F) -> F::Output {
    let lookup = slow_lookup(host, None);
    let mut request = pin!(request);
    tokio::time::pause();
    assert!(tokio::time::timeout(2 * DEFAULT_TIMEOUT, &mut request).await.is_err(), "it gave up");
    tokio::time::resume();
    // Connections use this result, and ask no real name server.
    let _refresh = slow_lookup(host, Some(loopback()));
    lookup.send_replace(Some(Ok(loopback())));
    request.await
}

async fn node_named(host: &str) -> Client {
    let (node, _) = serve_once(OK_RESPONSE).await;
    let address = node.endpoint().authority().replace("127.0.0.1", host);
    Client::new(address.parse().expect("an endpoint"))
}

#[tokio::test]
async fn timeout_starts_after_first_lookup() {
    let node = node_named("plain.test").await;
    after_slow_lookup("plain.test", node.ready()).await.expect("it responds");
}

#[tokio::test]
async fn attempt_starts_after_first_lookup() {
    let nodes = [node_named("route.test").await, node_named("route.test").await];
    let route = Route::new(&nodes, Balancing::Pinned);
    let call = Call::write(Method::POST, "/v1/kv/b/k".to_owned(), bytes::Bytes::new());
    let write = route.send(call, RetryPolicy::IfRefused, DEFAULT_TIMEOUT);
    after_slow_lookup("route.test", write).await.expect("it responds");
}

#[tokio::test]
async fn native_request_starts_after_first_lookup() {
    let fakes = cluster(1).await;
    let client = fake::client(&fakes[0].address.replace("127.0.0.1", "native.test"), key());
    let options = RequestOptions { timeout: Some(DEFAULT_TIMEOUT), ..RequestOptions::default() };
    let get = client.get(ObjectName { bucket: b"b", key: b"k" }, &options);
    after_slow_lookup("native.test", get).await.expect("it responds");
}

#[tokio::test(start_paused = true)]
async fn only_slow_lookup_leaves_last_known_addresses_in_use() {
    let lookup = slow_lookup("moved.test", Some(loopback()));
    let found = addresses("moved.test:7").await.expect("an address is known");
    assert_eq!(found, [([127, 0, 0, 1], 7).into()]);

    let running = current_lookup("moved.test").expect("it is running");
    for result in [Ok(vec![([127, 0, 0, 2], 0).into()]), Err("no such name".to_owned())] {
        lookup.send_replace(Some(result.clone()));
        assert_eq!(running.clone().wait().await, result);
    }
    assert_eq!(running.known_addresses(), Some(loopback()));
}

#[tokio::test(start_paused = true)]
async fn first_lookup_has_a_limit() {
    let _lookup = slow_lookup("silent.test", None);
    let error = await_first("silent.test:7").await.expect_err("no address");
    assert_eq!(error.to_string(), "silent.test can't be resolved: no name server responds");
}
