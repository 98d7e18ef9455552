//! Expiry: an absolute time stored in the version, after which the value is absent for all readers.

use std::time::{SystemTime, UNIX_EPOCH};

use stator_core::object::{Content, Metadata, ObjectState, Value};
use stator_core::protocol::request::{NewValue, Operation, Precedence, RequestError};
use stator_core::time::WallTime;

use super::client::{Api, Connection};
use super::in_memory::{memory_node, read_only};
use crate::fake::{expired, key, state};

fn now() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    since_epoch.as_millis() as u64
}

async fn call_integer(conn: &mut Connection, line: &str) -> i64 {
    conn.call(line).await[1..].parse().expect("a number")
}

#[tokio::test]
async fn all_expiry_options_set_absolute_time() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    let (seconds, millis) = (now() / 1000 + 100, now() + 100_000);
    for line in [
        "SET k v EX 100",
        "SET k v PX 100000",
        "SETEX k 100 v",
        "PSETEX k 100000 v",
        &format!("SET k v EXAT {seconds}"),
        &format!("SET k v PXAT {millis}"),
    ] {
        assert_eq!(conn.call(line).await, "+OK", "{line}");
        assert!((90..=100).contains(&call_integer(&mut conn, "TTL k").await), "{line}");
        assert!((90_000..=100_000).contains(&call_integer(&mut conn, "PTTL k").await), "{line}");
        assert_eq!(conn.call("GET k").await, "v");
    }
    let writes = fake.operations();
    let Some(Operation::Put(last)) =
        writes.iter().rev().find(|operation| matches!(operation, Operation::Put(_)))
    else {
        panic!("{writes:?}")
    };
    let NewValue::Value(value) = &last.value else { panic!("{last:?}") };
    assert_eq!(value.metadata.expires_at.map(WallTime::as_millis), Some(millis));
}

#[tokio::test]
async fn expiry_is_kept_only_on_request() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("TTL k", ":-2"),
        ("PTTL k", ":-2"),
        ("SET k v", "+OK"),
        ("TTL k", ":-1"),
        ("PTTL k", ":-1"),
        ("EXPIRETIME k", ":-1"),
        ("SET far v PXAT 4102444800600", "+OK"),
        ("EXPIRETIME far", ":4102444801"),
        ("PEXPIRETIME far", ":4102444800600"),
        ("PERSIST k", ":0"),
        ("EXPIRE k 100", ":1"),
        ("SET k w KEEPTTL", "+OK"),
        ("GET k", "w"),
    ])
    .await;
    assert!(call_integer(&mut conn, "TTL k").await > 90);
    conn.assert_replies(&[("PERSIST k", ":1"), ("TTL k", ":-1"), ("PEXPIRE k 100000", ":1")]).await;
    assert!(call_integer(&mut conn, "TTL k").await > 90);
    conn.assert_replies(&[("SET k x", "+OK"), ("TTL k", ":-1"), ("GETEX k EX 100", "x")]).await;
    assert!(call_integer(&mut conn, "TTL k").await > 90);
    conn.assert_replies(&[("GETEX k", "x"), ("GETEX k PERSIST", "x"), ("TTL k", ":-1")]).await;
    conn.assert_replies(&[("GETEX x EX 5", "nil"), ("EXPIRE x 5", ":0"), ("PERSIST x", ":0")])
        .await;
}

#[tokio::test]
async fn past_expiry_deletes_key() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    for line in ["EXPIRE k 0", "EXPIRE k -5", "PEXPIRE k 0"] {
        conn.assert_replies(&[
            ("SET k v", "+OK"),
            (line, ":1"),
            ("EXISTS k", ":0"),
            ("TTL k", ":-2"),
        ])
        .await;
    }
    conn.assert_replies(&[("SET k v EXAT 1", "+OK"), ("GET k", "nil")]).await;
    conn.assert_replies(&[("SET k v", "+OK"), ("GETEX k PXAT 1", "v"), ("GET k", "nil")]).await;
    for (line, expected) in [
        ("SET k v EX 0", "-ERR invalid expire time in 'set' command"),
        ("SET k v PX -1", "-ERR invalid expire time in 'set' command"),
        ("SETEX k 0 v", "-ERR invalid expire time in 'setex' command"),
        ("PSETEX k x v", "-ERR value is not an integer or out of range"),
        ("GETEX k EX 0", "-ERR invalid expire time in 'getex' command"),
        ("EXPIRE k 9223372036854775807", "-ERR invalid expire time in 'expire' command"),
        ("EXPIRE k 1 2", "-ERR Unsupported option 2"),
        ("EXPIRE k soon", "-ERR value is not an integer or out of range"),
    ] {
        assert_eq!(conn.call(line).await, expected, "{line}");
    }
}

/// Every command treats an expired value as absent. Those that need a value write nothing, so they can't
/// resurrect it.
#[tokio::test]
async fn expired_value_stays_absent() {
    let fake = read_only([(key("redis.0", b"k"), state([expired(b"old")]))], || {
        panic!("nothing may be written")
    });
    let api = Api::open(fake).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("GET k", "nil"),
        ("MGET k k", "[nil, nil]"),
        ("STRLEN k", ":0"),
        ("EXISTS k", ":0"),
        ("TYPE k", "+none"),
        ("TTL k", ":-2"),
        ("PERSIST k", ":0"),
        ("EXPIRE k 100", ":0"),
        ("GETEX k PERSIST", "nil"),
        ("GETDEL k", "nil"),
        ("SCAN 0", "[0, []]"),
        ("DBSIZE", ":0"),
    ])
    .await;
}

/// Changing the expiry rewrites the value together with its metadata.
#[tokio::test]
async fn expire_preserves_metadata() {
    let metadata = Metadata { content_type: "text/x-cart".into(), ..Metadata::default() };
    let value = Content::Value(Value { bytes: "v".into(), metadata });
    let stored: ObjectState = state([value]);
    let refuse = || Err(RequestError::Overloaded);
    let fake = read_only([(key("redis.0", b"k"), stored)], refuse);
    let api = Api::open(fake.clone()).await;
    assert!(api.connect().await.call("EXPIRE k 100").await.starts_with("-REFUSED "));
    let operations = fake.operations();
    let [_, Operation::Put(request)] = &operations[..] else { panic!("{operations:?}") };
    let NewValue::Value(value) = &request.value else { panic!("{request:?}") };
    assert_eq!(
        (&value.bytes[..], &value.metadata.content_type[..]),
        (&b"v"[..], &b"text/x-cart"[..])
    );
    assert!(value.metadata.expires_at.is_some() && request.context.is_some());
    assert_eq!(request.precedence, Precedence::AboveSeen, "a concurrent SET wins");
}
