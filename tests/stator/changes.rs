//! The change feed with real nodes: `stator watch`, the Rust client, server-sent events, and Redis subscribers.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use stator_client::{ChangeEvent, ChangesQuery, Since};

use crate::harness::{Cluster, Node, Redis, Request, assert_success, stderr, wait_until};

/// Runs `stator watch` on `carts` from the position in `file`. Returns each changed key's last value, or
/// `deleted`.
fn read_changes(node: &Node, file: &Path) -> BTreeMap<String, String> {
    let file = file.to_str().expect("a plain path");
    let lines = assert_success(&node.cli(&[
        "watch",
        "carts",
        "eu/",
        "--once",
        "--json",
        "--position-file",
        file,
    ]));
    let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let change = |line: Value| {
        Some((
            line["key"].as_str()?.to_owned(),
            line["text"].as_str().unwrap_or("deleted").to_owned(),
        ))
    };
    lines.filter_map(change).collect()
}

fn put(node: &Node, key: &str, value: &str) {
    let target = format!("/v1/kv/carts/{key}");
    let current = node.send(&Request::get(&target));
    let put = Request::put(target, value);
    let put = if current.header("stator-context").is_some() { put.context(&current) } else { put };
    assert_eq!(node.send(&put).status, 204);
}

#[test]
fn feed_resumes_on_any_node_after_crashes_and_ring_change() {
    let (mut cluster, dir) = (Cluster::three(), tempfile::tempdir().expect("a folder"));
    let file = dir.path().join("position");
    for key in ["eu/kept", "eu/changed", "eu/deleted", "us/other"] {
        put(&cluster.nodes[0], key, "1");
    }
    cluster.converge("60s").expect("replicas agree");
    let mut copy = read_changes(&cluster.nodes[0], &file);
    assert_eq!(copy.keys().collect::<Vec<_>>(), ["eu/changed", "eu/deleted", "eu/kept"]);

    put(&cluster.nodes[1], "eu/changed", "2");
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    cluster.wait_ready();
    assert_success(&cluster.nodes[2].cli(&["delete", "carts", "eu/deleted"]));
    copy.extend(read_changes(&cluster.nodes[1], &file));

    let seed = cluster.nodes[0].peer.clone();
    cluster.add(1, &[]);
    cluster.join(3, &seed);
    Cluster::wait_settled(&cluster.nodes[0]);
    put(&cluster.nodes[3], "eu/new", "3");
    cluster.nodes[0].kill();
    let expected =
        [("eu/changed", "2"), ("eu/deleted", "deleted"), ("eu/kept", "1"), ("eu/new", "3")];
    wait_until("the copy equals the bucket", || {
        copy.extend(read_changes(&cluster.nodes[3], &file));
        copy.iter().map(|(key, value)| (&**key, &**value)).eq(expected).then_some(())
    });
}

#[tokio::test]
async fn stream_fails_over_when_node_dies() {
    let mut cluster = Cluster::three();
    let query = ChangesQuery { since: Since::Now, ..ChangesQuery::default() };
    let mut changes = cluster.nodes[0].api().changes(b"strong.counts", query);
    assert!(matches!(changes.next().await, Ok(Some(ChangeEvent::Position { .. }))));
    cluster.nodes[0].kill();
    cluster.wait_down(1, "n1");
    assert_success(&cluster.nodes[1].cli(&["add", "strong.counts", "visits", "7"]));
    let first_put = async {
        loop {
            if let Ok(Some(ChangeEvent::Put { key, object })) = changes.next().await {
                return (key, object.values[0].value.clone());
            }
        }
    };
    let result = tokio::time::timeout(Duration::from_mins(1), first_put).await;
    assert_eq!(result, Ok(("visits".into(), "7".into())));
}

#[test]
fn position_skips_old_changes_and_expires_with_logs() {
    let (dir, mut node) = Node::standalone(&[]);
    let file = dir.path().join("position");
    put(&node, "eu/old", "1");
    assert_eq!(read_changes(&node, &file).len(), 1);
    node.kill();
    node.start(&[]);
    node.wait_ready();
    put(&node, "eu/new", "2");

    let position = std::fs::read_to_string(&file).expect("it was saved");
    let events = |query: &str| {
        let request = Request::get(format!("/v1/changes/carts?follow=false{query}"));
        node.send(
            &request.header("Accept", "text/event-stream").header("Last-Event-ID", position.trim()),
        )
    };
    let text = String::from_utf8(events("&prefix=eu/").body).expect("text");
    assert!(text.contains("data: {\"event\":\"put\",\"key\":\"eu/new\""), "{text}");
    assert!(text.contains("\nid: ") && !text.contains("eu/old"), "{text}");
    assert_eq!(events("&prefix=us/").status, 400);

    node.kill();
    node.lose_store();
    assert_success(&node.cli(&["accept-loss", "--data", node.data.to_str().expect("plain")]));
    node.start(&[]);
    node.wait_ready();
    let output = node.cli(&["watch", "carts", "eu/", "--once", "--since", position.trim()]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("begin again without a position"), "{}", stderr(&output));
}

#[test]
fn subscribers_receive_key_events_from_other_nodes() {
    let cluster = Cluster::shared();
    for database in [4, 20] {
        let (mut writer, mut subscriber) =
            (Redis::connect(&cluster.nodes[0].resp), Redis::connect(&cluster.nodes[1].resp));
        writer.command(&format!("SELECT {database}"));
        let pattern = format!("__keyevent@{database}__:*");
        assert_eq!(
            subscriber.call(&["PSUBSCRIBE", &pattern]),
            format!("[psubscribe, {pattern}, :1]")
        );
        assert!(subscriber.command("GET a").starts_with("-ERR Can't execute 'get'"));
        assert_eq!(subscriber.command("PING"), "[pong, ]");
        for (command, event) in [
            ("SET a 1", "set"),
            ("EXPIRE a 999", "expire"),
            ("DEL a", "del"),
            ("SADD a b", "set"),
            ("SREM a b", "del"),
            ("SET a 2 EX 5", "expired"),
        ] {
            writer.command(command);
            let expected = format!("[pmessage, {pattern}, __keyevent@{database}__:{event}, a]");
            assert!((0..6).any(|_| subscriber.reply() == expected), "no {expected}");
        }
        assert_eq!(subscriber.command("PUNSUBSCRIBE"), format!("[punsubscribe, {pattern}, :0]"));
    }
}

#[test]
fn expired_event_fires_despite_immediate_rewrite() {
    let (_dir, node) = Node::standalone(&[]);
    let (mut writer, mut subscriber) = (Redis::connect(&node.resp), Redis::connect(&node.resp));
    assert!(subscriber.command("SUBSCRIBE __keyspace@0__:timer").starts_with("[subscribe"));
    let mut expect_event = |event: &str| {
        assert_eq!(subscriber.reply(), format!("[message, __keyspace@0__:timer, {event}]"));
    };
    // A key that expires before the node has polled its feed may have no `set` event.
    writer.command("SET timer first EX 5000");
    ["set", "expire"].into_iter().for_each(&mut expect_event);
    assert_eq!(writer.command("PEXPIRE timer 500"), ":1");
    let mut events = std::iter::repeat_with(|| subscriber.reply());
    let event = events.find(|event| !event.ends_with(" set]")).expect("events never end");
    let is_scheduled = event.ends_with(" expire]");
    while writer.command("EXISTS timer") == ":1" {}
    writer.command("SET timer second");
    if is_scheduled {
        assert_eq!(subscriber.reply(), "[message, __keyspace@0__:timer, expired]");
    }
    assert_eq!(subscriber.reply(), "[message, __keyspace@0__:timer, set]");
}

#[test]
fn subscriber_gets_error_on_losing_permission() {
    let (_dir, node) = Node::standalone(&[]);
    let mut subscriber = Redis::connect(&node.resp);
    assert!(subscriber.command("SUBSCRIBE __keyevent@0__:set").starts_with("[subscribe"));
    assert_success(&node.cli(&["user", "add", "me", "--token", "--grant", "cluster"]));
    let error = subscriber.reply();
    assert!(error.starts_with("-NO"), "{error}");
}

/// A reader that is cut off after some hundred changes must be able to resume behind them.
#[test]
fn positions_follow_every_few_hundred_changes() {
    let (_dir, node) = Node::standalone(&[]);
    let put = |key: u32| serde_json::json!({"op": "put", "bucket": "carts", "key": key.to_string(), "text": "v"});
    for first in [0, 500, 1000] {
        let puts: Value = (first..first + 500).map(put).collect();
        assert_eq!(
            node.send(&Request::new("POST", "/v1/batch").body(puts.to_string())).status,
            200
        );
    }
    let feed = node.send(&Request::get("/v1/changes/carts?follow=false"));
    let lines = crate::harness::json_lines(&feed);
    let runs: Vec<_> = lines.split(|line| line.get("position").is_some()).map(<[_]>::len).collect();
    assert!(runs.iter().sum::<usize>() >= 1500 && runs.iter().all(|run| *run < 300), "{runs:?}");
}
