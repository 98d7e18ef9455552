//! Listing and deleting by prefix, and buckets that are dropped, copied and made strong, on real nodes.

use serde_json::{Value, json};

use crate::harness::{Answer, Cluster, Node, Redis, Request, json, stderr, succeeds, until};

fn lines(answer: &Answer) -> Vec<Value> {
    let text = String::from_utf8_lossy(&answer.body);
    assert_eq!(answer.status, 200, "{text}");
    // The other lines are the sizes of chunks.
    text.lines()
        .filter(|line| line.starts_with('{'))
        .map(|line| serde_json::from_str(line).expect("a line of JSON"))
        .collect()
}

fn put(node: &Node, name: &str, value: &str) -> Answer {
    let answer = node.send(&Request::put(format!("/v1/kv/{name}"), value));
    assert!(answer.status < 300, "{name}: {}", String::from_utf8_lossy(&answer.body));
    answer
}

fn keys(node: &Node, bucket: &str) -> String {
    succeeds(&node.cli(&["keys", bucket, ""])).replace('\n', " ")
}

fn status(node: &Node, name: &str) -> u16 {
    node.send(&Request::get(format!("/v1/kv/{name}"))).status
}

#[test]
fn keys_are_listed_by_prefix_in_pages_and_deleted_also_while_a_node_is_down() {
    let mut cluster = Cluster::three();
    let expected: Vec<String> = (0..250).map(|number| format!("eu/{number:03}")).collect();
    for key in expected.iter().rev().map(String::as_str).chain(["eu", "eu0", "us/1", "eu/gone"]) {
        put(&cluster.nodes[0], &format!("carts/{key}?w=3"), key);
    }
    put(&cluster.nodes[0], "other/eu/000", "");
    assert_eq!(keys(&cluster.nodes[1], "carts").split_whitespace().count(), 254);
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    succeeds(&cluster.nodes[0].cli(&["delete", "carts", "eu/gone"]));

    let (mut listed, mut after) = (Vec::new(), String::new());
    for node in cluster.nodes[..2].iter().cycle().take(3) {
        let page =
            lines(&node.send(&Request::get(format!("/v1/kv/carts?prefix=eu/&limit=100{after}"))));
        after = format!(
            "&after={}",
            page.last().expect("a line")["cursor"].as_str().expect("a cursor")
        );
        listed.extend(page.iter().map(|line| line["key"].as_str().expect("a key").to_owned()));
    }
    assert_eq!(listed, expected);

    let node = &cluster.nodes[0];
    assert_eq!(
        succeeds(&node.cli(&["keys", "carts", "eu/24", "--values", "--limit", "2"])),
        "eu/240\teu/240\neu/241\teu/241\n"
    );
    let line = lines(&node.send(&Request::get("/v1/kv/carts?prefix=us&values=true"))).remove(0);
    let replacing = Request::put("/v1/kv/carts/us/1", "new")
        .header("Stator-Context", line["context"].as_str().expect("a context"));
    assert_eq!(node.send(&replacing).status, 204);
    assert_eq!(node.send(&Request::get("/v1/kv/carts/us/1")).body, b"new");

    for wrong in ["prefix=eu&order=token", "order=size", "values=1", "prefix=eu&after=AAAA"] {
        assert_eq!(status(node, &format!("carts?{wrong}")), 400, "{wrong}");
    }
    assert_eq!(node.send(&Request::new("DELETE", "/v1/kv/carts?prefix=")).status, 400);
    assert_eq!(
        json(&node.cli(&["delete", "carts", "eu/", "--prefix", "--json"])),
        json!({ "deleted": 250 })
    );
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    assert_eq!(
        [keys(&cluster.nodes[2], "carts"), keys(&cluster.nodes[2], "other")],
        ["eu eu0 us/1 ", "eu/000 "]
    );
}

#[test]
fn a_dropped_bucket_stays_empty_when_a_node_returns_with_its_objects() {
    let mut cluster = Cluster::three();
    let old = put(&cluster.nodes[0], "carts/alice?w=3", "old");
    put(&cluster.nodes[0], "carts/bob?w=3", "old");
    let version = |answer: Answer| {
        answer
            .header("etag")
            .and_then(|tag| tag.trim_matches('"').parse::<u64>().ok())
            .expect("a version")
    };
    let token = (0..5).map(|_| version(put(&cluster.nodes[0], "strong.locks/job", "me"))).max();
    let feed = lines(&cluster.nodes[0].send(&Request::get("/v1/changes/carts?follow=false")));
    let position = feed.last().and_then(|event| event["position"].as_str()).expect("a position");
    assert_eq!(keys(&cluster.nodes[2], "carts"), "alice bob ");
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");

    let node = &cluster.nodes[0];
    assert!(stderr(&node.cli(&["bucket", "drop", "carts"])).contains("add --yes"));
    assert_eq!(node.send(&Request::new("DELETE", "/v1/buckets/carts?confirm=cart")).status, 400);
    assert!(
        stderr(&node.cli(&["bucket", "drop", "crats", "--yes"]))
            .contains("there is no bucket crats")
    );
    assert_eq!(status(node, "carts/alice"), 200);
    for bucket in ["carts", "strong.locks"] {
        succeeds(&node.cli(&["bucket", "drop", bucket, "--yes"]));
    }
    assert_eq!(node.send(&Request::get(format!("/v1/changes/carts?since={position}"))).status, 410);
    let created = json(&node.cli(&["bucket", "set", "carts", "conflicts=lww", "--json"]));
    assert_eq!((&created["conflicts"], &created["drops"]), (&json!("lww"), &json!(1)));
    assert_eq!(node.send(&Request::put("/v1/kv/carts/alice", "late").context(&old)).status, 400);
    put(node, "carts/bob", "new");
    assert_eq!(status(node, "strong.locks/job"), 404);
    assert!(Some(version(put(node, "strong.locks/job", "you"))) > token);

    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    cluster.converge("120s").expect("replicas agree");
    let returned = &cluster.nodes[2];
    assert_eq!(
        (status(returned, "carts/alice?r=3"), keys(returned, "carts")),
        (404, "bob ".to_owned())
    );
    assert_eq!(returned.send(&Request::get("/v1/kv/carts/bob?r=3")).body, b"new");

    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    assert!(!cluster.nodes[0].cli(&["bucket", "drop", "carts", "--yes"]).status.success());
}

#[test]
fn a_backup_after_a_drop_has_only_the_new_bucket_and_an_earlier_one_brings_the_old_back() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut redis = Redis::connect(&node.resp);
    assert_eq!([redis.say("SET old 1"), redis.say("SADD set a b")], ["+OK", ":2"]);
    succeeds(&node.cli(&["backup", &target]));
    succeeds(&node.cli(&["bucket", "drop", "redis.0", "--yes"]));
    assert_eq!(
        [redis.say("DBSIZE"), redis.say("SADD set c"), redis.say("SMEMBERS set")],
        [":0", ":1", "[c]"]
    );
    succeeds(&node.cli(&["restore", &target, "--into", "redis.1", "redis.0"]));
    assert_eq!(keys(&node, "redis.1"), "old set ");

    succeeds(&node.cli(&["backup", &target]));
    let (_dir, other) = Node::alone(&[]);
    succeeds(&other.cli(&["restore", &target, "redis.0"]));
    assert_eq!(
        (keys(&other, "redis.0"), Redis::connect(&other.resp).say("SMEMBERS set")),
        ("set ".to_owned(), "[c]".to_owned())
    );
}

#[test]
fn a_restore_undoes_a_release_and_its_dry_run_only_says_so() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    for name in ["carts/eu/same", "carts/eu/changed", "carts/eu/deleted", "strong.jobs/kept"] {
        put(&node, name, "good");
    }
    succeeds(&node.cli(&["backup", &target]));
    for name in ["carts/eu/changed", "carts/eu/new", "carts/us/new", "strong.jobs/new", "later/new"]
    {
        put(&node, name, "bad");
    }
    succeeds(&node.cli(&["delete", "carts", "eu/deleted"]));

    let plan = succeeds(&node.cli(&[
        "restore",
        &target,
        "carts/eu/",
        "--delete",
        "--dry-run",
        "--at",
        "2999-01-01",
    ]));
    let mut actions: Vec<&str> = plan.lines().filter(|line| line.contains("carts/")).collect();
    actions.sort_unstable();
    assert_eq!(
        actions,
        ["create  carts/eu/deleted", "delete  carts/eu/new", "replace carts/eu/changed"]
    );
    assert_eq!(keys(&node, "carts"), "eu/changed eu/new eu/same us/new ");
    assert!(stderr(&node.cli(&["restore", &target, "--at", "2h ago"])).contains("or earlier"));
    assert!(!node.cli(&["restore", &target, "carts/us", "--delete"]).status.success());

    succeeds(&node.cli(&["restore", &target, "carts/eu/", "--delete"]));
    assert_eq!(keys(&node, "carts"), "eu/changed eu/deleted eu/same us/new ");
    assert_eq!(node.send(&Request::get("/v1/kv/carts/eu/changed")).body, b"good");
    assert_eq!(json(&node.cli(&["restore", &target, "--delete", "--json"]))["deleted"], 2);
    assert_eq!([keys(&node, "strong.jobs"), keys(&node, "later")], ["kept ", "new "]);
}

#[test]
fn a_copy_has_other_properties_and_follows_writes_and_deletes() {
    let (_dir, node) = Node::alone(&[]);
    succeeds(&node.cli(&["bucket", "set", "carts", "max_siblings=7"]));
    for (key, value) in [("alice", "older"), ("alice", "newer"), ("bob", "apple")] {
        succeeds(&node.cli(&["put", "carts", key, value, "--ttl", "1h"]));
    }
    let totals = json(&node.cli(&["bucket", "copy", "carts", "carts2", "conflicts=lww", "--json"]));
    assert_eq!((&totals["objects"], &totals["newest_only"]), (&json!(2), &json!(1)));
    let properties = json(&node.cli(&["bucket", "get", "carts2", "--json"]));
    assert_eq!((&properties["conflicts"], &properties["max_siblings"]), (&json!("lww"), &json!(7)));
    let expiry =
        |bucket| node.send(&Request::get(format!("/v1/kv/{bucket}/bob"))).header("stator-expires");
    assert_eq!((expiry("carts2"), expiry("carts").is_some()), (expiry("carts"), true));

    let mut follower = node
        .client(&["bucket", "copy", "carts", "carts2", "--follow"])
        .spawn()
        .expect("it was built");
    put(&node, "carts/carol", "pear");
    until("the copy follows", || (status(&node, "carts2/carol") == 200).then_some(()));
    succeeds(&node.cli(&["delete", "carts", "bob"]));
    until("the delete arrives", || (keys(&node, "carts2") == "alice carol ").then_some(()));
    succeeds(&node.cli(&["bucket", "drop", "carts2", "--yes"]));
    let status = until("the copy stops", || follower.try_wait().expect("the process is ours"));
    assert_eq!((status.code(), keys(&node, "carts2")), (Some(1), String::new()));
}

#[test]
fn an_empty_database_becomes_strong_and_one_with_a_key_does_not() {
    let mut cluster = Cluster::three();
    let mut redis = Redis::connect(&cluster.nodes[1].resp);
    assert!(redis.say("SET lock me NX").contains("stator bucket make-strong"));
    assert_eq!(redis.say("SET key 1"), "+OK");
    let convert = |node: &Node| node.cli(&["bucket", "make-strong", "redis.0"]);
    assert!(stderr(&convert(&cluster.nodes[0])).contains("database 0 has keys"));
    until("the database is open again", || (redis.say("DEL key") == ":1").then_some(()));

    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    assert!(stderr(&convert(&cluster.nodes[0])).contains("n3 did not confirm"));
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    cluster.converge("120s").expect("replicas agree");
    until("it is strong", || convert(&cluster.nodes[0]).status.success().then_some(()));
    until("the connection uses it", || (redis.say("SET lock me NX") == "+OK").then_some(()));

    cluster.nodes[2].kill();
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    assert_eq!(Redis::connect(&cluster.nodes[2].resp).say("SET lock you NX"), "nil");
    assert_eq!(cluster.nodes[2].send(&Request::put("/v1/kv/redis.0/key", "lost")).status, 409);
}

#[test]
fn a_database_with_keys_is_made_strong_through_a_backup() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut redis = Redis::connect(&node.resp);
    let written =
        ["INCRBY hits 7", "HSET user a 1 b 2", "SET text v EX 5000"].map(|line| redis.say(line));
    assert_eq!(written, [":7", ":2", "+OK"]);
    let expiry = redis.say("PEXPIRETIME text");
    succeeds(&node.cli(&["backup", &target]));
    succeeds(&node.cli(&["bucket", "drop", "redis.0", "--yes"]));
    until("it is strong", || {
        node.cli(&["bucket", "make-strong", "0"]).status.success().then_some(())
    });
    succeeds(&node.cli(&["restore", &target]));
    let read = ["INCR hits", "HSETNX user a 9", "HLEN user", "TTL user", "PEXPIRETIME text"]
        .map(|line| redis.say(line));
    assert_eq!(read, [":8", ":0", ":2", ":-1", &expiry]);
    for command in [&["bucket", "drop", "redis.0", "--yes"][..], &["keys", "redis.0"]] {
        assert!(
            stderr(&node.cli(command)).contains("use the bucket strong.redis.0"),
            "{command:?}"
        );
    }
}

#[test]
fn the_console_lists_in_key_order_deletes_and_drops_after_a_confirmation() {
    let (_dir, node) = Node::alone(&[]);
    for key in ["b", "a/2", "a/1"] {
        put(&node, &format!("carts/{key}"), "v");
    }
    let page = node.send(&Request::get("/console/buckets?bucket=carts&order=key")).body;
    let page = String::from_utf8_lossy(&page);
    assert!([">a/1<", ">a/2<", ">b<"].map(|key| page.find(key).expect(key)).is_sorted());
    let post = |form: &str| {
        let request = Request::new("POST", "/console/buckets")
            .header("Origin", &format!("http://{}", node.http));
        node.send(&request.body(format!("bucket=carts&{form}"))).status
    };
    assert_eq!(
        [post("action=delete&prefix=a&confirm=b"), post("action=drop&confirm=cart")],
        [400, 400]
    );
    assert_eq!(
        (post("action=delete&prefix=a&confirm=a"), keys(&node, "carts")),
        (303, "b ".to_owned())
    );
    assert_eq!((post("action=drop&confirm=carts"), keys(&node, "carts")), (303, String::new()));
}
