//! Calls whose clients may have given up.

use stator_core::protocol::request::RequestError;
use stator_server::{ConnectionLimits, NativeConfig};

use super::calls::put;
use super::client::Api;
use crate::abandoned::FREEZE;
use crate::fake::{Fake, value};

#[tokio::test]
async fn a_freeze_refuses_only_the_writes_that_waited() {
    let (config, write) = (NativeConfig::default(), || put("k", value(b"v")));
    let api = Api::within(ConnectionLimits::default(), config.clone(), Fake::new());
    let (mut busy, mut idle) = (api.client().await, api.client().await);
    for client in [&mut busy, &mut idle] {
        assert!(client.ask(1, write()).await.outcome.is_ok());
    }
    // The API has yet to take this one over from the handshake.
    let mut welcomed = api.client().await;
    for client in [&mut busy, &mut welcomed] {
        client.send(2, write()).await;
    }
    config.freezes.record(FREEZE);
    for client in [&mut busy, &mut welcomed] {
        let answer = client.hear().await.expect("the API answers");
        assert_eq!(answer.outcome.err(), Some(RequestError::Expired.into()));
    }
    for client in [&mut busy, &mut idle, &mut welcomed] {
        assert!(client.ask(3, write()).await.outcome.is_ok());
    }
}
