//! Calls whose clients may have given up.

use stator_core::protocol::request::RequestError;
use stator_server::{ConnectionLimits, NativeConfig};

use super::calls::put;
use super::client::Api;
use crate::abandoned::FREEZE;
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
