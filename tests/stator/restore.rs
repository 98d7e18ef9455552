//! Restores into clusters that have objects already.

use std::process::Stdio;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::harness::{Node, Redis, Request, json, succeeds, until};

/// Backs up a node, and returns the target.
fn backed_up(dir: &TempDir, node: &Node) -> String {
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    succeeds(&node.cli(&["backup", &target]));
    target
}

fn accepted(node: &Node, request: &Request) {
    let answer = node.send(request);
    assert!(answer.status < 300, "{}", String::from_utf8_lossy(&answer.body));
}

/// Kills a restore as soon as it has stored anything.
fn interrupt(node: &Node, arguments: &[&str], has_begun: impl Fn() -> bool) {
    let mut restore = node.client(arguments).stdout(Stdio::null()).spawn().expect("it was built");
    let began = Instant::now();
    while !has_begun() {
        assert!(began.elapsed() < Duration::from_mins(2), "the restore stores nothing");
    }
    restore.kill().and_then(|()| restore.wait()).expect("the process is ours");
}

#[test]
fn an_interrupted_restore_completes_its_sets_and_siblings_and_keeps_newer_writes() {
    const HASH: &str = "/v1/kv/redis.0/hash";
    const CART: &str = "/v1/kv/carts/mia";
    let (dir, node) = Node::alone(&[]);
    let mut redis = Redis::connect(&node.resp);
    for first in (0..2000).step_by(100) {
        let fields = (first..first + 100).map(|field| format!(" {field} {field:0200}"));
        assert_eq!(redis.say(&format!("HSET hash{}", fields.collect::<String>())), ":100");
    }
    // Equal siblings count as one.
    for value in [0].into_iter().chain(0..80) {
        accepted(&node, &Request::put(CART, value.to_string()));
    }
    assert_eq!(redis.say("EXPIRE hash 5000"), ":1");
    let target = backed_up(&dir, &node);

    let (_dir, mut other) = Node::alone(&[]);
    for (bucket, path) in [("redis.0", HASH), ("carts", CART)] {
        let has_begun = || other.send(&Request::get(path)).status != 404;
        interrupt(&other, &["restore", &target, bucket], has_begun);
    }
    // The node may still be carrying out the last request.
    other.kill();
    other.start(&[]);
    other.wait_ready();
    let mut restored = Redis::connect(&other.resp);
    restored.say("HSET hash 1999 newer");
    accepted(&other, &Request::put(CART, "newer"));
    assert_eq!(redis.say("EXPIRE hash 9000"), ":1");
    backed_up(&dir, &node);
    succeeds(&other.cli(&["restore", &target]));
    assert_eq!([restored.say("HLEN hash"), restored.say("HGET hash 1999")], [":2000", "newer"]);
    assert_eq!(restored.say("PEXPIRETIME hash"), redis.say("PEXPIRETIME hash"));
    let cart = json(&other.cli(&["export", "carts", "-"]));
    let siblings = cart["siblings"].as_array().expect("a list");
    assert_eq!(siblings.len(), 81);
    assert!(siblings.iter().all(|sibling| sibling["expires_at"].is_null()), "{cart}");

    restored.say("HDEL hash 1999");
    assert_eq!(json(&other.cli(&["restore", &target, "--json"]))["kept"], 2);
    assert_eq!(restored.say("HLEN hash"), ":1999");
}

#[test]
fn replace_takes_back_expiry_and_metadata_and_nothing_that_is_the_same() {
    let (dir, node) = Node::alone(&[]);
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
            assert!(!redis.say(command).starts_with('-'), "{command}");
        }
    }
    let coloured = |colour| Request::put("/v1/kv/b/k", "v").header("Stator-Meta-Colour", colour);
    accepted(&node, &coloured("red"));
    for value in ["apple", "pear"] {
        accepted(&node, &Request::put("/v1/kv/b/siblings", value));
    }
    let target = backed_up(&dir, &node);
    let replaced =
        || json(&node.cli(&["restore", &target, "--replace", "--json"]))["objects"].clone();
    assert_eq!(replaced(), 0);

    let expiries = |redis: &mut Redis| keys.map(|key| redis.say(&format!("PEXPIRETIME {key}")));
    let before = expiries(&mut redis);
    for key in keys {
        assert_eq!(redis.say(&format!("EXPIRE {key} 4999")), ":1");
    }
    accepted(&node, &coloured("blue").context(&node.send(&Request::get("/v1/kv/b/k"))));
    assert_eq!(replaced(), 6);
    assert_eq!(expiries(&mut redis), before);
    let colour = node.send(&Request::get("/v1/kv/b/k")).header("stator-meta-colour");
    assert_eq!(colour.as_deref(), Some("red"));
    assert_eq!(replaced(), 0);
}

#[test]
fn replace_changes_only_the_members_that_differ() {
    let (dir, node) = Node::alone(&[]);
    let mut redis = Redis::connect(&node.resp);
    let say = |redis: &mut Redis, commands: &[&str]| -> Vec<String> {
        commands.iter().map(|command| redis.say(command)).collect()
    };
    let reads =
        ["SMISMEMBER set a b c", "HMGET hash a b c", "ZRANGE scores 0 -1 WITHSCORES", "GET sum"];
    say(&mut redis, &["SADD set a b", "HSET hash a 1 b 2", "ZADD scores 1 a 2 b"]);
    say(&mut redis, &["INCRBYFLOAT sum 12345678901234567.89"]);
    let (target, before) = (backed_up(&dir, &node), say(&mut redis, &reads));
    say(&mut redis, &["SADD set c", "HSET hash a 7 c 3", "ZADD scores 7 a 3 c", "DEL sum"]);
    say(&mut redis, &["SREM set b", "HDEL hash b", "ZREM scores b"]);
    let changed = say(&mut redis, &reads);

    succeeds(&node.cli(&["bucket", "set", "redis.0", "max_bytes=1"]));
    until("the limit applies", || redis.say("SET other 1").starts_with('-').then_some(()));
    assert_eq!(node.cli(&["restore", &target, "--replace"]).status.code(), Some(1));
    assert_eq!(say(&mut redis, &reads), changed, "a refused restore deletes nothing");

    succeeds(&node.cli(&["bucket", "set", "redis.0", "max_bytes=none"]));
    until("the limit is gone", || (redis.say("SET other 1") == "+OK").then_some(()));
    succeeds(&node.cli(&["restore", &target, "--replace"]));
    assert_eq!(say(&mut redis, &reads), before);
}

#[test]
fn a_restore_slows_down_for_a_rate_limit_and_takes_names_as_they_are_listed() {
    let (dir, node) = Node::alone(&[]);
    (0..150).for_each(|key| accepted(&node, &Request::put(format!("/v1/kv/a%2Fb/{key}"), "v")));
    succeeds(&node.cli(&["bucket", "set", "a/b", "requests_per_second=30"]));
    succeeds(&node.cli(&["bucket", "set", "empty", "conflicts=lww"]));
    let target = backed_up(&dir, &node);
    let (_dir, other) = Node::alone(&[]);
    assert_eq!(json(&other.cli(&["restore", &target, "a%2Fb", "empty", "--json"]))["objects"], 150);
}

#[test]
fn a_strong_key_comes_back_under_a_later_fence() {
    const KEY: &str = "/v1/kv/strong.jobs/result";
    let (dir, node) = Node::alone(&[]);
    accepted(&node, &Request::put(KEY, "good").header("Stator-Fence", "1"));
    let target = backed_up(&dir, &node);
    accepted(&node, &Request::put(KEY, "bad").header("Stator-Fence", "2"));
    succeeds(&node.cli(&["restore", &target]));
    assert_eq!(node.send(&Request::get(KEY)).body, b"bad");
    succeeds(&node.cli(&["restore", &target, "--replace"]));
    assert_eq!(node.send(&Request::get(KEY)).body, b"good");

    accepted(&node, &Request::new("DELETE", KEY).header("Stator-Fence", "3"));
    succeeds(&node.cli(&["restore", &target]));
    assert_eq!(node.send(&Request::get(KEY)).body, b"good");
    assert_eq!(node.send(&Request::put(KEY, "late").header("Stator-Fence", "2")).status, 412);
}

#[test]
fn a_bucket_that_keeps_one_value_gets_the_newest_sibling() {
    let (dir, node) = Node::alone(&[]);
    for value in ["older", "newest"] {
        accepted(&node, &Request::put("/v1/kv/carts/mia", value));
    }
    let target = backed_up(&dir, &node);
    let (_dir, other) = Node::alone(&[]);
    succeeds(&other.cli(&["bucket", "set", "carts", "conflicts=lww"]));
    let said = succeeds(&other.cli(&["restore", &target]));
    assert!(said.contains("1 object with several values"), "{said}");
    assert_eq!(other.send(&Request::get("/v1/kv/carts/mia")).body, b"newest");
}
