//! What the API takes, and what it does past that.

use std::time::Duration;

use bytes::Bytes;
use stator_core::object::{Content, Metadata, Value};
use stator_server::{ConnectionLimits, NativeConfig};
use stator_wire::client::{CallError, MAX_CALLS, OversizedPart};
use tokio::io::AsyncWriteExt;

use super::calls::{get, put};
use super::client::Api;
use super::slow_at_some;
use crate::fake::{Fake, value};
use crate::resp::shelf::shelf;

fn too_large(outcome: Result<stator_wire::client::CallResponse, CallError>) -> OversizedPart {
    match outcome {
        Err(CallError::TooLarge { part: what, .. }) => what,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn what_is_too_large_is_refused_and_the_connection_goes_on() {
    let fake = Fake::new();
    let config =
        NativeConfig { max_key_bytes: 5, max_object_bytes: 1000, ..NativeConfig::default() };
    let api = Api::within(ConnectionLimits::default(), config, fake.clone());
    let mut client = api.client().await;
    assert_eq!(too_large(client.ask(1, get("sixsix")).await.outcome), OversizedPart::Key);
    assert_eq!(
        too_large(client.ask(2, put("sixsix", value(b"v"))).await.outcome),
        OversizedPart::Key
    );
    let large = put("five5", value(&[7; 1001]));
    assert_eq!(too_large(client.ask(3, large).await.outcome), OversizedPart::Object);
    let metadata = Metadata { content_type: vec![b'x'; 17 * 1024].into(), ..Metadata::default() };
    let talkative = Content::Value(Value { bytes: Bytes::from_static(b"v"), metadata });
    assert_eq!(
        too_large(client.ask(4, put("five5", talkative)).await.outcome),
        OversizedPart::Metadata
    );
    assert!(fake.operations().is_empty(), "the node was asked for nothing");
    client.ask(5, put("five5", value(&[7; 1000]))).await.outcome.expect("the limit is inclusive");
    api.close().await;
}

#[tokio::test]
async fn a_frame_beyond_all_limits_ends_the_connection_with_a_word() {
    let config = NativeConfig { max_object_bytes: 1000, ..NativeConfig::default() };
    let api = Api::within(ConnectionLimits::default(), config, Fake::new());
    let mut client = api.client().await;
    client.send(1, put("k", value(&vec![7; 600_000]))).await;
    let told = client.hear().await.expect("a word");
    let Err(CallError::Closing { text, .. }) = told.outcome else { panic!("{told:?}") };
    assert!(text.contains("at most"), "{text}");
    assert_eq!(client.hear().await, None);
    api.close().await;
}

#[tokio::test]
async fn no_more_calls_are_read_than_may_be_under_way() {
    let node = slow_at_some();
    let api = Api::open(node.clone());
    let mut client = api.client().await;
    let more = MAX_CALLS as u64 + 20;
    for id in 1..=more {
        client.send(id, get("slow")).await;
    }
    assert_eq!(node.gate.begun(MAX_CALLS).await.len(), MAX_CALLS);
    // Nothing tells that no more is read but that some time passes and none is.
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(node.gate.begun(0).await.len(), MAX_CALLS);
    node.gate.let_in(more as usize);
    let mut answered = Vec::new();
    while answered.len() < more as usize {
        answered.push(client.hear().await.expect("an answer").id);
    }
    answered.sort_unstable();
    assert_eq!(answered, (1..=more).collect::<Vec<_>>());
    api.close().await;
}

#[tokio::test]
async fn one_connection_too_many_is_told_so() {
    let limits = ConnectionLimits { connections: 1, ..ConnectionLimits::default() };
    let api = Api::within(limits, NativeConfig::default(), Fake::new());
    let mut first = api.client().await;
    first.ask(1, get("k")).await.outcome.expect("it is served");
    let mut second = api.client().await;
    let told = second.hear().await.expect("a word");
    assert!(matches!(told.outcome, Err(CallError::Closing { .. })), "{told:?}");
    first.ask(2, get("k")).await.outcome.expect("it is served still");
    api.close().await;
}

#[tokio::test]
async fn who_says_nothing_within_a_call_is_not_waited_for() {
    let head = Duration::from_millis(50);
    let limits = ConnectionLimits { head, ..ConnectionLimits::default() };
    let api = Api::within(limits, NativeConfig::default(), Fake::new());
    let mut client = api.client().await;
    client.stream.write_all(&[0]).await.expect("half a length");
    let told = client.hear().await.expect("a word");
    assert!(matches!(told.outcome, Err(CallError::Closing { .. })), "{told:?}");
    assert_eq!(client.hear().await, None);
    api.close().await;
}

#[tokio::test]
async fn an_api_that_closes_lets_calls_under_way_end() {
    let node = slow_at_some();
    let api = Api::open(node.clone());
    let mut client = api.client().await;
    client.send(1, get("slow")).await;
    node.gate.begun(1).await;
    let closing = tokio::spawn(api.close());
    node.gate.let_in(1);
    assert_eq!(client.hear().await.map(|answer| answer.id), Some(1));
    // What else this client has sent was not read, and can be sent elsewhere.
    let told = client.hear().await.expect("a word");
    assert!(matches!(told.outcome, Err(CallError::Closing { last_read_id: 1, .. })), "{told:?}");
    assert_eq!(client.hear().await, None);
    closing.await.expect("it closed");
}

/// There is room for one such answer. A client that takes nothing of its own must not keep others waiting.
#[tokio::test]
async fn who_takes_nothing_gives_way_to_others() {
    const LARGE: usize = 8 * 1024 * 1024;
    let config =
        NativeConfig { memory: stator_server::Memory::of(2 * LARGE), ..NativeConfig::default() };
    let api = Api::within(ConnectionLimits::default(), config, shelf());
    let (mut slow, mut other) = (api.client().await, api.client().await);
    slow.ask(1, put("k", value(&vec![7; LARGE]))).await.outcome.expect("there is room");
    for id in 2..=5 {
        slow.send(id, get("k")).await;
    }
    slow.stream.readable().await.expect("an answer is on its way");
    other.ask(1, put("small", value(b"v"))).await.outcome.expect("small calls need none of it");
    let taken = async {
        let mut id = 1;
        loop {
            id += 1;
            if other.ask(id, get("k")).await.outcome.is_ok() {
                return;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), taken).await.expect("there is room");
    let mut heard = 0;
    while heard < 4 && slow.hear().await.is_some() {
        heard += 1;
    }
    assert!(heard < 4, "it was cut off");
    api.close().await;
}
