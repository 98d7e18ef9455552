//! Key commands: existence, deletion, counting and scanning.

use std::collections::BTreeSet;

use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::request::Operation;

use super::client::{Api, Connection};
use super::in_memory::memory_node;

#[tokio::test]
async fn del_writes_only_for_existing_keys() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("MSET a 1 b 2 c 3", "+OK"),
        ("EXISTS a b a x", ":3"),
        ("TYPE a", "+string"),
        ("TYPE x", "+none"),
        ("DEL a a x", ":1"),
        ("UNLINK b c", ":2"),
        ("EXISTS a b c", ":0"),
        ("DEL a b c", ":0"),
    ])
    .await;
    let is_write = |operation: &Operation| matches!(operation, Operation::Put(_));
    let writes = fake.operations().iter().filter(|operation| is_write(operation)).count();
    assert_eq!(writes, 6, "three sets and three deletes");
}

/// Redis allows the empty key, so clients expect to be able to read it.
#[tokio::test]
async fn empty_key_reads_as_missing_and_refuses_writes() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    assert_eq!(conn.call("SET a v").await, "+OK");
    for (args, expected) in [
        (&["GET", ""][..], "nil"),
        (&["MGET", "", "a"], "[nil, v]"),
        (&["STRLEN", ""], ":0"),
        (&["EXISTS", "", "a"], ":1"),
        (&["TYPE", ""], "+none"),
        (&["TTL", ""], ":-2"),
        (&["PTTL", ""], ":-2"),
        (&["EXPIRE", "", "5"], ":0"),
        (&["PERSIST", ""], ":0"),
        (&["GETEX", ""], "nil"),
        (&["GETDEL", ""], "nil"),
        (&["DEL", "", "a"], ":1"),
    ] {
        assert_eq!(conn.call_args(args).await, expected, "{args:?}");
    }
    let before = fake.operations().len();
    for args in [&["SET", "", "v"][..], &["SETEX", "", "5", "v"], &["MSET", "a", "1", "", "2"]] {
        let expected = "-ERR the key is empty: it takes at least one byte";
        assert_eq!(conn.call_args(args).await, expected, "{args:?}");
    }
    assert_eq!(fake.operations().len(), before);
}

/// Scanning a missing key must succeed, because libraries scan collections that were never created and
/// phpredis can't parse an error reply to a scan.
#[tokio::test]
async fn member_scans_handle_missing_key_and_wrong_type() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    assert_eq!(conn.call("SET a v").await, "+OK");
    for command in ["SSCAN", "HSCAN", "ZSCAN"] {
        assert_eq!(conn.call(&format!("{command} missing 0 COUNT 100")).await, "[0, []]");
        let reply = conn.call(&format!("{command} a 0")).await;
        assert!(reply.starts_with("-WRONGTYPE"), "{reply}");
    }
}

/// Round-trips a cursor through a double, as some clients do.
fn as_double(cursor: &str) -> String {
    cursor.parse::<f64>().map(|number| format!("{number:.0}")).expect("a number")
}

/// Runs `SCAN` to completion with `options` after the cursor, and returns all keys.
async fn scan_all(conn: &mut Connection, options: &str) -> Vec<String> {
    let (mut cursor, mut all_keys) = ("0".to_owned(), Vec::new());
    loop {
        let reply = conn.call(&format!("SCAN {cursor}{options}")).await;
        let inner = reply.strip_prefix('[').and_then(|rest| rest.strip_suffix("]]"));
        let (next, keys) = inner.and_then(|rest| rest.split_once(", [")).expect("a cursor, keys");
        all_keys.extend(keys.split(", ").filter(|key| !key.is_empty()).map(str::to_owned));
        if next == "0" {
            return all_keys;
        }
        assert_ne!(next, cursor, "the cursor advances");
        assert_eq!(as_double(next), next, "cursors must fit in a double");
        next.clone_into(&mut cursor);
    }
}

#[tokio::test]
async fn scan_returns_each_key_once_for_any_count() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    assert_eq!(conn.call("SCAN 0").await, "[0, []]");
    for number in 0..300 {
        assert_eq!(conn.call(&format!("SET k{number} v")).await, "+OK");
    }
    conn.assert_replies(&[("DEL k7 k8", ":2"), ("SET gone v PX 1", "+OK"), ("SELECT 1", "+OK")])
        .await;
    conn.assert_replies(&[("SET other v", "+OK"), ("SELECT 0", "+OK")]).await;
    let expected: BTreeSet<String> =
        (0..300).filter(|number| ![7, 8].contains(number)).map(|n| format!("k{n}")).collect();
    for options in ["", " COUNT 1", " COUNT 7", " COUNT 299", " COUNT 100000", " TYPE string"] {
        let keys: Vec<String> = scan_all(&mut conn, options).await;
        let set: BTreeSet<String> = keys.iter().filter(|key| *key != "gone").cloned().collect();
        assert_eq!(set, expected, "{options}");
        let unique: BTreeSet<&String> = keys.iter().collect();
        assert_eq!(unique.len(), keys.len(), "{options}: no duplicates");
    }
    let page = conn.call("SCAN 0 COUNT 7").await;
    assert!(page.matches(", ").count() <= 7, "at most COUNT keys: {page}");
    let matching = scan_all(&mut conn, " MATCH k1? COUNT 50").await;
    let matching: BTreeSet<String> = matching.into_iter().collect();
    let expected: BTreeSet<String> = (10..20).map(|number| format!("k{number}")).collect();
    assert_eq!(matching, expected);
    assert!(scan_all(&mut conn, " TYPE hash").await.is_empty());
}

#[tokio::test]
async fn keys_and_flush_cover_whole_database() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("KEYS *", "[]"),
        ("FLUSHDB", "+OK"),
        ("SELECT 3", "+OK"),
        ("SET k3 v", "+OK"),
    ])
    .await;
    assert_eq!(conn.call("SELECT 0").await, "+OK");
    conn.call_args(&["STATOR.PUT", "carts", "k0", "", "v"]).await;
    for number in 0..300 {
        assert_eq!(conn.call(&format!("SET k{number} v")).await, "+OK");
    }
    assert_eq!(conn.call("KEYS *").await.matches('k').count(), 300);
    let mut matching = conn.call("KEYS k1?").await;
    for number in 10..20 {
        assert!(matching.contains(&format!("k{number}")), "{matching}");
        matching = matching.replace(&format!("k{number}"), "");
    }
    assert!(!matching.contains('k'), "{matching}");
    conn.assert_replies(&[
        ("FLUSHDB NOW", "-ERR syntax error"),
        ("FLUSHDB SYNC ASYNC", "-ERR syntax error"),
    ])
    .await;
    conn.assert_replies(&[("EXISTS k7", ":1"), ("FLUSHDB ASYNC", "+OK"), ("KEYS *", "[]")]).await;
    conn.assert_replies(&[("SELECT 3", "+OK"), ("KEYS *", "[k3]"), ("SELECT 0", "+OK")]).await;
    conn.assert_replies(&[("FLUSHALL", "+OK"), ("SELECT 3", "+OK"), ("KEYS *", "[]")]).await;
    assert!(
        conn.call("STATOR.GET carts k0").await.ends_with(", v]"),
        "other buckets are not flushed"
    );
}

/// A legacy cursor is the first 64 bits of a token. It must remain valid so that a scan can resume after an
/// upgrade.
#[tokio::test]
async fn scan_accepts_legacy_cursor() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    for number in 0..100 {
        assert_eq!(conn.call(&format!("SET k{number} v")).await, "+OK");
    }
    let keys = scan_all(&mut conn, " COUNT 1000").await;
    let legacy_cursor = |key: &String| {
        let name = ObjectKey::new(
            BucketName::new("redis.0".into()).unwrap(),
            Key::new(key.clone().into()).unwrap(),
        );
        (u128::from_be_bytes(name.token().to_be_bytes()) >> 64) as u64
    };
    for (index, key) in keys.iter().enumerate() {
        let rest = conn.call(&format!("SCAN {} COUNT 1000", legacy_cursor(key))).await;
        assert_eq!(rest, format!("[0, [{}]]", keys[index..].join(", ")));
    }
}

#[tokio::test]
async fn dbsize_is_exact_when_small_and_estimated_when_large() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[("DBSIZE", ":0"), ("MSET a 1 b 2 c 3", "+OK"), ("DBSIZE", ":3")]).await;
    conn.assert_replies(&[
        ("DEL a", ":1"),
        ("DBSIZE", ":2"),
        ("SELECT 2", "+OK"),
        ("DBSIZE", ":0"),
    ])
    .await;
    for chunk in 0..20 {
        let keys: Vec<String> = (0..250).map(|number| format!("k{chunk}.{number}")).collect();
        let mut set = vec!["MSET"];
        set.extend(keys.iter().flat_map(|name| [name.as_str(), "v"]));
        assert_eq!(conn.call_args(&set).await, "+OK");
    }
    let estimate: i64 = conn.call("DBSIZE").await[1..].parse().expect("a number");
    assert!((4_000..=6_000).contains(&estimate), "{estimate} for 5000");
}
