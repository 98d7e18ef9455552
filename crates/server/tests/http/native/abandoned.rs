//! Calls whose clients may have given up.

use stator_core::protocol::request::RequestError;
use stator_server::{ConnectionLimits, NativeConfig};
use stator_wire::client::MAX_CALLS;

use super::calls::put;
use super::client::Api;
use crate::abandoned::{FREEZE, slow_node};
use crate::fake::{Fake, value};

#[tokio::test]
async fn freeze_refuses_only_queued_writes() {
    let (config, write) = (NativeConfig::default(), || put("k", value(b"v")));
    let api = Api::with_limits(ConnectionLimits::default(), config.clone(), Fake::new());
    let (mut busy, mut idle) = (api.client().await, api.client().await);
    for client in [&mut busy, &mut idle] {
        assert!(client.call(1, write()).await.outcome.is_ok());
    }
    // This connection has finished its handshake, but the API hasn't picked it up yet.
    let mut fresh = api.client().await;
    for client in [&mut busy, &mut fresh] {
        client.send(2, write()).await;
    }
    config.freezes.record(FREEZE);
    for client in [&mut busy, &mut fresh] {
        let response = client.recv().await.expect("the API answers");
        assert_eq!(response.outcome.err(), Some(RequestError::Expired.into()));
    }
    for client in [&mut busy, &mut idle, &mut fresh] {
        assert!(client.call(3, write()).await.outcome.is_ok());
    }
}

#[tokio::test]
async fn calls_that_wait_behind_a_timeout_are_refused() {
    let config = NativeConfig::default();
    let node = slow_node(&config.freezes).gated(|_| true);
    let api = Api::with_limits(ConnectionLimits::default(), config, node.clone());
    let mut client = api.client().await;
    let waiting_id = MAX_CALLS as u64 + 1;
    for id in 1..=waiting_id {
        client.send(id, put(if id == waiting_id { "k" } else { "slow" }, value(b"v"))).await;
    }
    node.gate.wait_for_in_flight(MAX_CALLS).await;
    node.gate.release(2 * MAX_CALLS);
    for _ in 1..=waiting_id {
        let response = client.recv().await.expect("the API answers");
        let is_refused = response.outcome.err() == Some(RequestError::Expired.into());
        assert_eq!(is_refused, response.id == waiting_id);
    }
    assert!(client.call(waiting_id + 1, put("k", value(b"v"))).await.outcome.is_ok());
}
