//! `STATOR.*`: contexts, siblings and quorums, on any bucket.

use std::time::Duration;

use stator_core::object::Content;
use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::Operation;
use stator_core::quorum::{Level, QuorumMode, QuorumSettings};

use super::client::Api;
use crate::fake::{Fake, SEALED, expired, key, sealed, state, value};

#[tokio::test]
async fn get_returns_context_and_siblings() {
    for (versions, expected_reply) in [
        (vec![], "[nil]".to_owned()),
        (vec![value(b"a")], format!("[{SEALED}, a]")),
        (vec![value(b"a"), value(b"b")], format!("[{SEALED}, a, b]")),
        (vec![value(b"a"), Content::Tombstone, expired(b"c")], format!("[{SEALED}, a]")),
        (vec![value(b"a"), value(b"a")], format!("[{SEALED}, a]")),
        (vec![value(b"a"), Content::Tombstone, value(b"b")], format!("[{SEALED}, a, nil, b]")),
        (vec![Content::Tombstone], format!("[{SEALED}]")),
        (vec![expired(b"a"), Content::Tombstone], format!("[{SEALED}]")),
    ] {
        let fake = Fake::with_state(state(versions));
        let api = Api::open(fake.clone()).await;
        let line = "STATOR.GET carts alice R 3 pr one QUORUM strict TIMEOUT 70";
        assert_eq!(api.connect().await.call(line).await, expected_reply);
        let operations = fake.operations();
        let [Operation::Get { key: requested_key, quorum, with_context: true, .. }] =
            &operations[..]
        else {
            panic!("{operations:?}")
        };
        let expected = QuorumSettings {
            r: Some(Level::Count(3)),
            pr: Some(Level::One),
            mode: Some(QuorumMode::Strict),
            ..QuorumSettings::default()
        };
        assert_eq!((requested_key, quorum), (&key("carts", b"alice"), &expected));
        assert_eq!(fake.timeouts(), [Duration::from_millis(70)]);
    }
}

#[tokio::test]
async fn put_accepts_and_returns_context() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    assert_eq!(conn.call_args(&["STATOR.PUT", "carts", "alice", "", "v"]).await, SEALED);
    let line = format!("STATOR.PUT carts alice {SEALED} v W 3 DW 1 TTL 100");
    assert_eq!(conn.call(&line).await, SEALED);
    let operations = fake.operations();
    let [Operation::Put(first), Operation::Put(second)] = &operations[..] else {
        panic!("{operations:?}")
    };
    assert_eq!((&first.context, &second.context), (&None, &Some(sealed())));
    assert_eq!(first.quorum, QuorumSettings::default());
    assert_eq!((second.quorum.w, second.quorum.dw), (Some(Level::Count(3)), Some(Level::Count(1))));
    let value_and_expiry = |content: &NewValue| match content {
        NewValue::Value(value) => (value.bytes.clone(), value.metadata.expires_at.is_some()),
        _ => panic!("a value was put"),
    };
    assert_eq!(value_and_expiry(&first.value), ("v".into(), false));
    assert_eq!(value_and_expiry(&second.value), ("v".into(), true));
}

#[tokio::test]
async fn delete_uses_context_or_reads_first() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    assert_eq!(conn.call_args(&["STATOR.DEL", "carts", "alice", "", "R", "1"]).await, SEALED);
    assert_eq!(conn.call(&format!("STATOR.DEL carts alice {SEALED} W 1")).await, SEALED);
    let operations = fake.operations();
    let [Operation::Delete { key: deleted_key, quorum, .. }, Operation::Put(request)] =
        &operations[..]
    else {
        panic!("{operations:?}")
    };
    assert_eq!((deleted_key, quorum.r), (&key("carts", b"alice"), Some(Level::Count(1))));
    assert_eq!((&request.value, &request.context), (&Content::Tombstone.into(), &Some(sealed())));
}

#[tokio::test]
async fn invalid_context_or_option_is_refused() {
    let fake = Fake::new();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    for line in ["STATOR.PUT b k !! v", "STATOR.DEL b k !!"] {
        let reply = conn.call(line).await;
        assert!(reply.starts_with("-CONTEXT the context is damaged"), "{reply}");
    }
    for line in ["STATOR.PUT b k AA v WW 3", "STATOR.GET b k W 3", "STATOR.DEL b k AA W"] {
        let reply = conn.call(line).await;
        assert!(reply.starts_with("-ERR W"), "{reply}");
    }
    assert!(fake.operations().is_empty());
}

#[tokio::test]
async fn locate_returns_preference_list() {
    let api = Api::open(Fake::new()).await;
    let mut conn = api.connect().await;
    let token = key("carts", b"alice").token().to_string();
    let reply = conn.call("STATOR.LOCATE carts alice").await;
    let primaries = "primaries, [[name, n1, state, up]], fallbacks, []]";
    assert!(reply.starts_with(&format!("[token, {token}, partition, :")), "{reply}");
    assert!(reply.ends_with(&format!("ring_version, :1, {primaries}")), "{reply}");

    let fake = Fake::new();
    fake.set_view(|view| view.ring = None);
    let api = Api::open(fake).await;
    let mut conn = api.connect().await;
    for line in ["STATOR.LOCATE carts alice", "SCAN 0", "DBSIZE"] {
        assert!(conn.call(line).await.starts_with("-REFUSED the node doesn't know"), "{line}");
    }
}
