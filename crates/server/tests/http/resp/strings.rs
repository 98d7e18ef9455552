//! String commands, on one or several keys.

use std::sync::Arc;
use std::time::Duration;

use stator_core::bucket::{BucketFact, Choices, FixedProperties, LastChanges, MutableProperties};
use stator_core::object::ConflictRule;
use stator_core::protocol::request::NewValue;
use stator_core::protocol::request::Operation;
use stator_core::time::Stamp;

use super::client::{Api, encode_command};
use super::in_memory::memory_node;
use crate::fake::{Fake, ME, key};

const NEEDS_STRONG_ERROR: &str = "depends on the current value: only databases 16 to 31 support that, which have keys of their own (SELECT 16). While this database is empty, `stator bucket make-strong redis.N` makes it one of them";

#[tokio::test]
async fn set_and_get_round_trip() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("GET k", "nil"),
        ("STRLEN k", ":0"),
        ("SET k v1", "+OK"),
        ("GET k", "v1"),
        ("STRLEN k", ":2"),
        ("set k v2 get", "v1"),
        ("SET new v GET", "nil"),
        ("GETDEL k", "v2"),
        ("GETDEL k", "nil"),
        ("GET k", "nil"),
    ])
    .await;
    let bytes = b"\0\r\n\xff*1\r\n$0";
    conn.send(&encode_command(&[b"SET", b"\xfe\0", bytes])).await;
    assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    conn.send(&encode_command(&[b"GET", b"\xfe\0"])).await;
    assert_eq!(conn.reply().await, Some(bytes.escape_ascii().to_string()));
    assert_eq!(conn.call_args(&["SET", "empty", ""]).await, "+OK");
    conn.assert_replies(&[("GET empty", ""), ("STRLEN empty", ":0"), ("EXISTS empty", ":1")]).await;
}

#[tokio::test]
async fn getrange_returns_substring() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("SET k string", "+OK"),
        ("GETRANGE k 0 2", "str"),
        ("GETRANGE k 2 2", "r"),
        ("GETRANGE k -3 -1", "ing"),
        ("GETRANGE k -100 1", "st"),
        ("GETRANGE k 3 100", "ing"),
        ("GETRANGE k 0 -9223372036854775808", "s"),
        ("GETRANGE k 0 9223372036854775807", "string"),
        ("GETRANGE k 3 2", ""),
        ("GETRANGE k -100 -101", ""),
        ("GETRANGE k 6 9", ""),
        ("GETRANGE none 0 -1", ""),
        ("SUBSTR k 0 0", "s"),
        ("GETRANGE k a 2", "-ERR value is not an integer or out of range"),
    ])
    .await;
}

#[tokio::test]
async fn mset_and_mget_follow_argument_order() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("MSET a 1 b 2 a 3", "+OK"),
        ("MGET b x a b", "[2, nil, 3, 2]"),
        ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
    ])
    .await;
    let keys: Vec<String> = (0..500).map(|number| format!("key{number}")).collect();
    let mut set = vec!["MSET"];
    set.extend(keys.iter().flat_map(|name| [name.as_str(), name.as_str()]));
    assert_eq!(conn.call_args(&set).await, "+OK");
    let mut get = vec!["MGET"];
    get.extend(keys.iter().map(String::as_str));
    assert_eq!(conn.call_args(&get).await, format!("[{}]", keys.join(", ")));
}

#[tokio::test]
async fn set_writes_to_database_bucket_without_context() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("SET k v", "+OK"),
        ("SELECT 15", "+OK"),
        ("GET k", "nil"),
        ("SET k w", "+OK"),
        ("SELECT 0", "+OK"),
        ("GET k", "v"),
    ])
    .await;
    let names: Vec<_> = fake
        .operations()
        .into_iter()
        .filter_map(|operation| match operation {
            Operation::Put(request) => {
                assert_eq!(request.context, None);
                Some(request.key)
            }
            _ => None,
        })
        .collect();
    assert_eq!(names, [key("redis.0", b"k"), key("redis.15", b"k")]);
}

#[tokio::test]
async fn commands_needing_linearizability_are_refused() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    for (line, command) in [
        ("SET k v NX", "SET NX"),
        ("SET k v EX 5 xx", "SET XX"),
        ("SETNX k v", "SETNX"),
        ("HSETNX k f v", "HSETNX"),
        ("spop k", "SPOP"),
        ("APPEND k v", "APPEND"),
        ("EXPIRE k 5 NX", "EXPIRE NX"),
        ("PEXPIRE k 5 gt", "PEXPIRE GT"),
    ] {
        assert_eq!(conn.call(line).await, format!("-ERR {command} {NEEDS_STRONG_ERROR}"), "{line}");
    }
    assert!(fake.operations().iter().all(|op| matches!(op, Operation::Get { .. })));
}

#[tokio::test]
async fn conflicting_options_are_refused() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    for line in [
        "SET k v EX",
        "SET k v EX 1 PX 1",
        "SET k v KEEPTTL EX 1",
        "SET k v EX 1 KEEPTTL",
        "SET k v MORE",
        "GETEX k EX",
        "GETEX k EX 1 PERSIST",
        "GETEX k NOW",
    ] {
        assert_eq!(conn.call(line).await, "-ERR syntax error", "{line}");
    }
    assert!(fake.operations().is_empty());
}

#[tokio::test]
async fn bucket_ttl_applies_to_values() {
    let fake = Fake::new();
    fake.set_view(|view| {
        let ttl = Some(Duration::from_mins(10));
        let fact = BucketFact {
            cluster_replicas: None,
            fixed: FixedProperties { n: 3, conflicts: ConflictRule::LastWriteWins },
            created_at: (Stamp::default(), ME),
            mutable: MutableProperties { ttl, ..MutableProperties::default() },
            last_changes: LastChanges::all((Stamp::default(), ME)),
            choices: Choices::default(),
        };
        Arc::make_mut(&mut view.buckets).insert(key("redis.0", b"k").bucket().clone(), fact);
    });
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("SET k v", "+OK"),
        ("MSET k v", "+OK"),
        ("SELECT 1", "+OK"),
        ("SET k v", "+OK"),
    ])
    .await;
    let expires: Vec<bool> = fake
        .operations()
        .into_iter()
        .map(|operation| match operation {
            Operation::Put(request) => match request.value {
                NewValue::Value(value) => value.metadata.expires_at.is_some(),
                _ => panic!("a value was set"),
            },
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(expires, [true, true, false]);
}

#[tokio::test]
async fn get_reads_once() {
    let node = memory_node();
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    let large = "v".repeat(50_000);
    for value in ["v", &large] {
        assert_eq!(conn.call(&format!("SET k {value}")).await, "+OK");
        let before = node.operations().len();
        assert!(conn.call("GET k").await.contains(value));
        assert_eq!(node.operations().len(), before + 1, "{} bytes", value.len());
    }
}
