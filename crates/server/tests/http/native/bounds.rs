//! The API's limits, and its behaviour when they are exceeded.

use std::time::Duration;

use bytes::Bytes;
use stator_core::object::{Content, Metadata, Value};
use stator_server::{ConnectionLimits, NativeConfig};
use stator_wire::client::{CallError, MAX_CALLS, OversizedPart};
use tokio::io::AsyncWriteExt;

use super::calls::{get, put};
use super::client::Api;
use super::fake_with_slow_keys;
use crate::fake::{Fake, value};
use crate::resp::in_memory::memory_node;

fn oversized_part(outcome: Result<stator_wire::client::CallResponse, CallError>) -> OversizedPart {
    match outcome {
        Err(CallError::TooLarge { part, .. }) => part,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn oversized_call_is_refused_without_closing() {
    let fake = Fake::new();
    let config =
        NativeConfig { max_key_bytes: 5, max_object_bytes: 1000, ..NativeConfig::default() };
    let api = Api::with_limits(ConnectionLimits::default(), config, fake.clone());
    let mut client = api.client().await;
    assert_eq!(oversized_part(client.call(1, get("sixsix")).await.outcome), OversizedPart::Key);
    assert_eq!(
        oversized_part(client.call(2, put("sixsix", value(b"v"))).await.outcome),
        OversizedPart::Key
    );
    let large_put = put("five5", value(&[7; 1001]));
    assert_eq!(oversized_part(client.call(3, large_put).await.outcome), OversizedPart::Object);
    let metadata = Metadata { content_type: vec![b'x'; 17 * 1024].into(), ..Metadata::default() };
    let large_metadata = Content::Value(Value { bytes: Bytes::from_static(b"v"), metadata });
    assert_eq!(
        oversized_part(client.call(4, put("five5", large_metadata)).await.outcome),
        OversizedPart::Metadata
    );
    assert!(fake.operations().is_empty(), "no request reached the node");
    client.call(5, put("five5", value(&[7; 1000]))).await.outcome.expect("the limit is inclusive");
    api.close().await;
}

#[tokio::test]
async fn oversized_frame_closes_connection_with_reason() {
    let config = NativeConfig { max_object_bytes: 1000, ..NativeConfig::default() };
    let api = Api::with_limits(ConnectionLimits::default(), config, Fake::new());
    let mut client = api.client().await;
    client.send(1, put("k", value(&vec![7; 600_000]))).await;
    let response = client.recv().await.expect("a closing message");
    let Err(CallError::Closing { text, .. }) = response.outcome else { panic!("{response:?}") };
    assert!(text.contains("at most"), "{text}");
    assert_eq!(client.recv().await, None);
    api.close().await;
}

#[tokio::test]
async fn reading_pauses_at_max_in_flight_calls() {
    let node = fake_with_slow_keys();
    let api = Api::open(node.clone());
    let mut client = api.client().await;
    let call_count = MAX_CALLS as u64 + 20;
    for id in 1..=call_count {
        client.send(id, get("slow")).await;
    }
    assert_eq!(node.gate.wait_for_started(MAX_CALLS).await.len(), MAX_CALLS);
    // Waiting is the only way to check that no further call is read.
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(node.gate.wait_for_started(0).await.len(), MAX_CALLS);
    node.gate.release(call_count as usize);
    let mut response_ids = Vec::new();
    while response_ids.len() < call_count as usize {
        response_ids.push(client.recv().await.expect("a response").id);
    }
    response_ids.sort_unstable();
    assert_eq!(response_ids, (1..=call_count).collect::<Vec<_>>());
    api.close().await;
}

#[tokio::test]
async fn excess_connection_gets_closing_message() {
    let limits = ConnectionLimits { max_connections: 1, ..ConnectionLimits::default() };
    let api = Api::with_limits(limits, NativeConfig::default(), Fake::new());
    let mut first = api.client().await;
    first.call(1, get("k")).await.outcome.expect("it is served");
    let mut second = api.client().await;
    let response = second.recv().await.expect("a closing message");
    assert!(matches!(response.outcome, Err(CallError::Closing { .. })), "{response:?}");
    first.call(2, get("k")).await.outcome.expect("the connection still works");
    api.close().await;
}

#[tokio::test]
async fn partial_call_times_out() {
    let head_timeout = Duration::from_millis(50);
    let limits = ConnectionLimits { head_timeout, ..ConnectionLimits::default() };
    let api = Api::with_limits(limits, NativeConfig::default(), Fake::new());
    let mut client = api.client().await;
    client.stream.write_all(&[0]).await.expect("half a length");
    let response = client.recv().await.expect("a closing message");
    assert!(matches!(response.outcome, Err(CallError::Closing { .. })), "{response:?}");
    assert_eq!(client.recv().await, None);
    api.close().await;
}

#[tokio::test]
async fn shutdown_drains_in_flight_calls() {
    let node = fake_with_slow_keys();
    let api = Api::open(node.clone());
    let mut client = api.client().await;
    client.send(1, get("slow")).await;
    node.gate.wait_for_started(1).await;
    let shutdown = tokio::spawn(api.close());
    node.gate.release(1);
    assert_eq!(client.recv().await.map(|response| response.id), Some(1));
    // Any later calls were not read, so the client can retry them on another node.
    let response = client.recv().await.expect("a closing message");
    assert!(
        matches!(response.outcome, Err(CallError::Closing { last_read_id: 1, .. })),
        "{response:?}"
    );
    assert_eq!(client.recv().await, None);
    shutdown.await.expect("it closed");
}

/// Only one large response fits in memory. A client that doesn't read must not block others.
#[tokio::test]
async fn stalled_reader_is_evicted_under_memory_pressure() {
    const LARGE_BYTES: usize = 8 * 1024 * 1024;
    let config = NativeConfig {
        memory: stator_server::Memory::new(2 * LARGE_BYTES),
        ..NativeConfig::default()
    };
    let api = Api::with_limits(ConnectionLimits::default(), config, memory_node());
    let (mut slow, mut other) = (api.client().await, api.client().await);
    slow.call(1, put("k", value(&vec![7; LARGE_BYTES]))).await.outcome.expect("enough memory");
    for id in 2..=5 {
        slow.send(id, get("k")).await;
    }
    slow.stream.readable().await.expect("a response is in flight");
    other.call(1, put("small", value(b"v"))).await.outcome.expect("small calls still work");
    let large_get = async {
        let mut id = 1;
        loop {
            id += 1;
            if other.call(id, get("k")).await.outcome.is_ok() {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), large_get).await.expect("enough memory");
    let mut received = 0;
    while received < 4 && slow.recv().await.is_some() {
        received += 1;
    }
    assert!(received < 4, "the slow client was disconnected");
    api.close().await;
}
