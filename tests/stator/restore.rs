//! Restoring into clusters that already have objects.

use std::process::Stdio;
use std::time::{Duration, Instant};

use stator_client::types::{Document, Update};
use stator_client::{Client, ObjectName, StoredValue};
use stator_remote::remote;
use stator_tool::cluster::{Attempts, Horizon};
use tempfile::TempDir;

use crate::harness::{Node, Redis, Request, assert_success, json, wait_until};

/// Backs up a node, and returns the target.
fn back_up(dir: &TempDir, node: &Node) -> String {
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    assert_success(&node.cli(&["backup", &target]));
    target
}

fn send_ok(node: &Node, request: &Request) {
    let response = node.send(request);
    assert!(response.status < 300, "{}", String::from_utf8_lossy(&response.body));
}

/// Kills a restore as soon as it has stored anything.
fn interrupt(node: &Node, arguments: &[&str], has_started: impl Fn() -> bool) {
    let mut restore =
        node.cli_command(arguments).stdout(Stdio::null()).spawn().expect("it was built");
    let start = Instant::now();
    while !has_started() {
        assert!(start.elapsed() < Duration::from_mins(2), "the restore stores nothing");
    }
    restore.kill().and_then(|()| restore.wait()).expect("the process is ours");
}

#[test]
fn resumed_restore_completes_objects_and_keeps_newer_writes() {
    const HASH: &str = "/v1/kv/redis.0/hash";
    const CART: &str = "/v1/kv/carts/mia";
    let (dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    for first in (0..2000).step_by(100) {
        let fields = (first..first + 100).map(|field| format!(" {field} {field:0200}"));
        assert_eq!(redis.command(&format!("HSET hash{}", fields.collect::<String>())), ":100");
    }
    // Equal siblings count as one.
    for value in [0].into_iter().chain(0..80) {
        send_ok(&node, &Request::put(CART, value.to_string()));
    }
    assert_eq!(redis.command("EXPIRE hash 5000"), ":1");
    let target = back_up(&dir, &node);

    let (_dir, mut other) = Node::standalone(&[]);
    for (bucket, path) in [("redis.0", HASH), ("carts", CART)] {
        let has_started = || other.send(&Request::get(path)).status != 404;
        interrupt(&other, &["restore", &target, bucket], has_started);
    }
    // Restart the node, since it may still be executing the last request.
    other.kill();
    other.start(&[]);
    other.wait_ready();
    let mut other_redis = Redis::connect(&other.resp);
    other_redis.command("HSET hash 1999 newer");
    send_ok(&other, &Request::put(CART, "newer"));
    assert_eq!(redis.command("EXPIRE hash 9000"), ":1");
    back_up(&dir, &node);
    assert_success(&other.cli(&["restore", &target]));
    assert_eq!(
        [other_redis.command("HLEN hash"), other_redis.command("HGET hash 1999")],
        [":2000", "newer"]
    );
    assert_eq!(other_redis.command("PEXPIRETIME hash"), redis.command("PEXPIRETIME hash"));
    let cart = json(&other.cli(&["export", "carts", "-"]));
    let siblings = cart["siblings"].as_array().expect("a list");
    assert_eq!(siblings.len(), 81);
    assert!(siblings.iter().all(|sibling| sibling["expires_at"].is_null()), "{cart}");

    other_redis.command("HDEL hash 1999");
    assert_eq!(json(&other.cli(&["restore", &target, "--json"]))["kept"], 2);
    assert_eq!(other_redis.command("HLEN hash"), ":1999");
}

#[test]
fn replace_restores_expiry_and_metadata_and_skips_unchanged() {
    let (dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    let keys = ["hash", "text", "counter", "scores", "set"];
    for database in ["SELECT 16", "SELECT 0"] {
        let writes = [
            "HSET hash a 1 b 2",
            "SET text v",
            "INCRBYFLOAT counter 1000000.123456789012",
            "ZADD scores 1 a",
        ];
        for command in [&[database], &writes[..], &["SADD set a", "EXPIRE set 5000"]].concat() {
            assert!(!redis.command(command).starts_with('-'), "{command}");
        }
    }
    let put_with_colour =
        |colour| Request::put("/v1/kv/b/k", "v").header("Stator-Meta-Colour", colour);
    send_ok(&node, &put_with_colour("red"));
    for value in ["apple", "pear"] {
        send_ok(&node, &Request::put("/v1/kv/b/siblings", value));
    }
    let target = back_up(&dir, &node);
    let replace =
        || json(&node.cli(&["restore", &target, "--replace", "--json"]))["objects"].clone();
    assert_eq!(replace(), 0);

    let expiries = |redis: &mut Redis| keys.map(|key| redis.command(&format!("PEXPIRETIME {key}")));
    let before = expiries(&mut redis);
    for key in keys {
        assert_eq!(redis.command(&format!("EXPIRE {key} 4999")), ":1");
    }
    send_ok(&node, &put_with_colour("blue").context(&node.send(&Request::get("/v1/kv/b/k"))));
    assert_eq!(replace(), 6);
    assert_eq!(expiries(&mut redis), before);
    let colour = node.send(&Request::get("/v1/kv/b/k")).header("stator-meta-colour");
    assert_eq!(colour.as_deref(), Some("red"));
    assert_eq!(replace(), 0);
}

#[test]
fn replace_changes_only_differing_members() {
    let (dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    let run_all = |redis: &mut Redis, commands: &[&str]| -> Vec<String> {
        commands.iter().map(|command| redis.command(command)).collect()
    };
    let reads =
        ["SMISMEMBER set a b c", "HMGET hash a b c", "ZRANGE scores 0 -1 WITHSCORES", "GET sum"];
    run_all(&mut redis, &["SADD set a b", "HSET hash a 1 b 2", "ZADD scores 1 a 2 b"]);
    run_all(&mut redis, &["INCRBYFLOAT sum 12345678901234567.89"]);
    let (target, before) = (back_up(&dir, &node), run_all(&mut redis, &reads));
    run_all(&mut redis, &["SADD set c", "HSET hash a 7 c 3", "ZADD scores 7 a 3 c", "DEL sum"]);
    run_all(&mut redis, &["SREM set b", "HDEL hash b", "ZREM scores b"]);
    let after_changes = run_all(&mut redis, &reads);

    assert_success(&node.cli(&["bucket", "set", "redis.0", "max_bytes=1"]));
    wait_until("the limit applies", || redis.command("SET other 1").starts_with('-').then_some(()));
    assert_eq!(node.cli(&["restore", &target, "--replace"]).status.code(), Some(1));
    assert_eq!(run_all(&mut redis, &reads), after_changes, "a refused restore deletes nothing");

    assert_success(&node.cli(&["bucket", "set", "redis.0", "max_bytes=none"]));
    wait_until("the limit is gone", || (redis.command("SET other 1") == "+OK").then_some(()));
    assert_success(&node.cli(&["restore", &target, "--replace"]));
    assert_eq!(run_all(&mut redis, &reads), before);
}

#[test]
fn restore_obeys_rate_limit_and_accepts_escaped_names() {
    let (dir, node) = Node::standalone(&[]);
    (0..150).for_each(|key| send_ok(&node, &Request::put(format!("/v1/kv/a%2Fb/{key}"), "v")));
    assert_success(&node.cli(&["bucket", "set", "a/b", "requests_per_second=30"]));
    assert_success(&node.cli(&["bucket", "set", "empty", "conflicts=lww"]));
    let target = back_up(&dir, &node);
    let (_dir, other) = Node::standalone(&[]);
    assert_eq!(json(&other.cli(&["restore", &target, "a%2Fb", "empty", "--json"]))["objects"], 150);
}

#[test]
fn strong_key_is_restored_despite_newer_fence() {
    const KEY: &str = "/v1/kv/strong.jobs/result";
    let (dir, node) = Node::standalone(&[]);
    send_ok(&node, &Request::put(KEY, "good").header("Stator-Fence", "1"));
    let target = back_up(&dir, &node);
    send_ok(&node, &Request::put(KEY, "bad").header("Stator-Fence", "2"));
    assert_success(&node.cli(&["restore", &target]));
    assert_eq!(node.send(&Request::get(KEY)).body, b"bad");
    assert_success(&node.cli(&["restore", &target, "--replace"]));
    assert_eq!(node.send(&Request::get(KEY)).body, b"good");

    send_ok(&node, &Request::new("DELETE", KEY).header("Stator-Fence", "3"));
    assert_success(&node.cli(&["restore", &target]));
    assert_eq!(node.send(&Request::get(KEY)).body, b"good");
    assert_eq!(node.send(&Request::put(KEY, "late").header("Stator-Fence", "2")).status, 412);
}

#[test]
fn lww_bucket_gets_newest_sibling() {
    let (dir, node) = Node::standalone(&[]);
    for value in ["older", "newest"] {
        send_ok(&node, &Request::put("/v1/kv/carts/mia", value));
    }
    let target = back_up(&dir, &node);
    let (_dir, other) = Node::standalone(&[]);
    assert_success(&other.cli(&["bucket", "set", "carts", "conflicts=lww"]));
    let output = assert_success(&other.cli(&["restore", &target]));
    assert!(output.contains("1 object with several values"), "{output}");
    assert_eq!(other.send(&Request::get("/v1/kv/carts/mia")).body, b"newest");
}

#[test]
fn field_whose_json_exceeds_the_value_limit_is_restored() {
    let (dir, node) = Node::standalone(&["--max-object-bytes", "100000"]);
    let (backup, field) =
        (dir.path().join("backup").display().to_string(), "\u{1}".repeat(100_000));
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.call(&["HSET", "hash", "a", &field, "b", &field]), ":2");
    assert_success(&node.cli(&["backup", &backup]));
    assert_eq!(redis.command("DEL hash"), ":1");
    assert_success(&node.cli(&["restore", &backup]));
    for name in ["a", "b"] {
        assert!(redis.call(&["HGET", "hash", name]) == field, "{name}");
    }
    let too_large = format!(r#"{{"set": {{"a": "{}"}}}}"#, "x".repeat(100_001));
    assert_eq!(node.send(&Request::new("POST", "/v1/kv/maps/map").body(too_large)).status, 413);
}

#[test]
fn tombstone_in_other_database_does_not_spare_newer_key() {
    let (dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    for command in ["SET live v", "SET deleted v", "DEL deleted", "SELECT 16", "SET strong v"] {
        redis.command(command);
    }
    let target = back_up(&dir, &node);
    let (_dir, other) = Node::standalone(&[]);
    assert_success(&other.cli(&["bucket", "make-strong", "redis.0"]));
    let mut redis = Redis::connect(&other.resp);
    for key in ["live", "deleted"] {
        assert_eq!(redis.command(&format!("SET {key} new")), "+OK");
    }
    assert_success(&other.cli(&["restore", &target, "strong.redis.0", "--delete"]));
    assert_eq!(redis.command("MGET live deleted strong"), "[new, nil, v]");
}

#[tokio::test]
async fn writes_of_a_restore_yield_to_those_of_clients() {
    let (_dir, node) = Node::standalone(&[]);
    let mut redis = Redis::connect(&node.resp);
    for command in ["SET plain new", "HSET hash field new", "EXPIRE hash 50000"] {
        redis.command(command);
    }
    let client = Client::new(node.http.parse().expect("an address is an endpoint"));
    let cluster = remote(&client);
    let cluster = cluster.yielding(Horizon::new(&*cluster, Duration::from_hours(1)));
    let name = |key: &'static str| ObjectName { bucket: b"redis.0", key: key.as_bytes() };

    let old = StoredValue { value: "old".into(), ..StoredValue::default() };
    cluster.put(name("plain"), &old, None).await.expect("the put succeeds");
    let field =
        |name: &'static str| (name.into(), Some(Update::Set(Document::Register("old".into()))));
    let update = Update::Fields(["field", "other"].map(field).into());
    cluster.update(name("hash"), &update, Attempts::One).await.expect("the update succeeds");
    cluster.expire(name("hash"), None).await.expect("the renewal succeeds");

    let value = |path| node.send(&Request::get(path)).body;
    assert_eq!(value("/v1/kv/redis.0/plain"), &b"new"[..]);
    assert_eq!(value("/v1/kv/redis.0/hash"), &br#"{"field":"new","other":"old"}"#[..]);
    assert_ne!(redis.command("TTL hash"), ":-1");
    let invalid =
        node.send(&Request::put("/v1/kv/redis.0/plain", "old").header("Stator-Yield", "soon"));
    assert_eq!(invalid.status, 400);
}
