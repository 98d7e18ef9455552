//! Listing and deleting by prefix, and dropping, copying and converting buckets, on real nodes.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::harness::{
    Cluster, Node, Redis, Request, Response, assert_success, json, json_lines, run, stderr,
    wait_until,
};

fn put(node: &Node, name: &str, value: &str) -> Response {
    let response = node.send(&Request::put(format!("/v1/kv/{name}"), value));
    assert!(response.status < 300, "{name}: {}", String::from_utf8_lossy(&response.body));
    response
}

fn keys(node: &Node, bucket: &str) -> String {
    assert_success(&node.cli(&["keys", bucket, ""])).replace('\n', " ")
}

fn is_dropped(node: &Node, bucket: &str) -> bool {
    stderr(&node.cli(&["keys", bucket])).contains("there is no bucket")
}

fn status(node: &Node, name: &str) -> u16 {
    node.send(&Request::get(format!("/v1/kv/{name}"))).status
}

#[test]
fn prefix_list_and_delete_work_with_node_down() {
    let mut cluster = Cluster::three();
    let expected: Vec<String> = (0..250).map(|number| format!("eu/{number:03}")).collect();
    for key in expected.iter().rev().map(String::as_str).chain(["eu", "eu0", "us/1", "eu/gone"]) {
        put(&cluster.nodes[0], &format!("carts/{key}?w=3"), key);
    }
    put(&cluster.nodes[0], "other/eu/000", "");
    assert_eq!(keys(&cluster.nodes[1], "carts").split_whitespace().count(), 254);
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    assert_success(&cluster.nodes[0].cli(&["delete", "carts", "eu/gone"]));

    let (mut listed_keys, mut after) = (Vec::new(), String::new());
    for node in cluster.nodes[..2].iter().cycle().take(3) {
        let page = json_lines(
            &node.send(&Request::get(format!("/v1/kv/carts?prefix=eu/&limit=100{after}"))),
        );
        after = format!(
            "&after={}",
            page.last().expect("a line")["cursor"].as_str().expect("a cursor")
        );
        listed_keys.extend(page.iter().map(|line| line["key"].as_str().expect("a key").to_owned()));
    }
    assert_eq!(listed_keys, expected);

    let node = &cluster.nodes[0];
    assert_eq!(
        assert_success(&node.cli(&["keys", "carts", "eu/24", "--values", "--limit", "2"])),
        "eu/240\teu/240\neu/241\teu/241\n"
    );
    let line =
        json_lines(&node.send(&Request::get("/v1/kv/carts?prefix=us&values=true"))).remove(0);
    let overwrite = Request::put("/v1/kv/carts/us/1", "new")
        .header("Stator-Context", line["context"].as_str().expect("a context"));
    assert_eq!(node.send(&overwrite).status, 204);
    assert_eq!(node.send(&Request::get("/v1/kv/carts/us/1")).body, b"new");

    for bad_query in ["prefix=eu&order=token", "order=size", "values=1", "prefix=eu&after=AAAA"] {
        assert_eq!(status(node, &format!("carts?{bad_query}")), 400, "{bad_query}");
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
fn returning_node_does_not_resurrect_dropped_bucket() {
    let mut cluster = Cluster::three();
    let old = put(&cluster.nodes[0], "carts/alice?w=3", "old");
    put(&cluster.nodes[0], "carts/bob?w=3", "old");
    let version = |response: Response| {
        response
            .header("etag")
            .and_then(|tag| tag.trim_matches('"').parse::<u64>().ok())
            .expect("a version")
    };
    let token = (0..5).map(|_| version(put(&cluster.nodes[0], "strong.locks/job", "me"))).max();
    let feed = json_lines(&cluster.nodes[0].send(&Request::get("/v1/changes/carts?follow=false")));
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
        assert_success(&node.cli(&["bucket", "drop", bucket, "--yes"]));
    }
    assert_eq!(node.send(&Request::get(format!("/v1/changes/carts?since={position}"))).status, 410);
    let properties = json(&node.cli(&["bucket", "set", "carts", "conflicts=lww", "--json"]));
    assert_eq!((&properties["conflicts"], &properties["drops"]), (&json!("lww"), &json!(1)));
    assert_eq!(node.send(&Request::put("/v1/kv/carts/alice", "late").context(&old)).status, 400);
    put(node, "carts/bob", "new");
    assert_eq!(status(node, "strong.locks/job"), 404);
    assert!(Some(version(put(node, "strong.locks/job", "you"))) > token);

    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    cluster.converge("120s").expect("replicas agree");
    let restarted_node = &cluster.nodes[2];
    assert_eq!(
        (status(restarted_node, "carts/alice?r=3"), keys(restarted_node, "carts")),
        (404, "bob ".to_owned())
    );
    assert_eq!(restarted_node.send(&Request::get("/v1/kv/carts/bob?r=3")).body, b"new");

    for node in &mut cluster.nodes[1..] {
        node.kill();
    }
    assert!(!cluster.nodes[0].cli(&["bucket", "drop", "carts", "--yes"]).status.success());
}

#[test]
fn only_backups_before_drop_contain_dropped_data() {
    let (dir, node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut redis = Redis::connect(&node.resp);
    assert_eq!([redis.command("SET old 1"), redis.command("SADD set a b")], ["+OK", ":2"]);
    assert_success(&node.cli(&["backup", &target]));
    assert_success(&node.cli(&["bucket", "drop", "redis.0", "--yes"]));
    assert_eq!(
        [redis.command("DBSIZE"), redis.command("SADD set c"), redis.command("SMEMBERS set")],
        [":0", ":1", "[c]"]
    );
    assert_success(&node.cli(&["restore", &target, "--into", "redis.1", "redis.0"]));
    assert_eq!(keys(&node, "redis.1"), "old set ");

    assert_success(&node.cli(&["backup", &target]));
    let (_dir, other) = Node::standalone(&[]);
    assert_success(&other.cli(&["restore", &target, "redis.0"]));
    assert_eq!(
        (keys(&other, "redis.0"), Redis::connect(&other.resp).command("SMEMBERS set")),
        ("set ".to_owned(), "[c]".to_owned())
    );
}

#[test]
fn restore_with_delete_reverts_changes_unless_dry_run() {
    let (dir, node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    for name in ["carts/eu/same", "carts/eu/changed", "carts/eu/deleted", "strong.jobs/kept"] {
        put(&node, name, "good");
    }
    assert_success(&node.cli(&["backup", &target]));
    for name in ["carts/eu/changed", "carts/eu/new", "carts/us/new", "strong.jobs/new", "later/new"]
    {
        put(&node, name, "bad");
    }
    assert_success(&node.cli(&["delete", "carts", "eu/deleted"]));

    let plan = assert_success(&node.cli(&[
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

    assert_success(&node.cli(&["restore", &target, "carts/eu/", "--delete"]));
    assert_eq!(keys(&node, "carts"), "eu/changed eu/deleted eu/same us/new ");
    assert_eq!(node.send(&Request::get("/v1/kv/carts/eu/changed")).body, b"good");
    assert_eq!(json(&node.cli(&["restore", &target, "--delete", "--json"]))["deleted"], 2);
    assert_eq!([keys(&node, "strong.jobs"), keys(&node, "later")], ["kept ", "new "]);
}

#[test]
fn bucket_copy_overrides_properties_and_follows_changes() {
    let (_dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["bucket", "set", "carts", "max_siblings=7"]));
    for (key, value) in [("alice", "older"), ("alice", "newer"), ("bob", "apple")] {
        assert_success(&node.cli(&["put", "carts", key, value, "--ttl", "1h"]));
    }
    let totals = json(&node.cli(&["bucket", "copy", "carts", "carts2", "conflicts=lww", "--json"]));
    assert_eq!((&totals["objects"], &totals["newest_only"]), (&json!(2), &json!(1)));
    let properties = json(&node.cli(&["bucket", "get", "carts2", "--json"]));
    assert_eq!((&properties["conflicts"], &properties["max_siblings"]), (&json!("lww"), &json!(7)));
    let expiry =
        |bucket| node.send(&Request::get(format!("/v1/kv/{bucket}/bob"))).header("stator-expires");
    assert_eq!((expiry("carts2"), expiry("carts").is_some()), (expiry("carts"), true));

    let mut follower = node
        .cli_command(&["bucket", "copy", "carts", "carts2", "--follow"])
        .spawn()
        .expect("it was built");
    put(&node, "carts/carol", "pear");
    wait_until("the copy follows", || (status(&node, "carts2/carol") == 200).then_some(()));
    assert_success(&node.cli(&["delete", "carts", "bob"]));
    wait_until("the delete arrives", || (keys(&node, "carts2") == "alice carol ").then_some(()));
    assert_success(&node.cli(&["bucket", "drop", "carts2", "--yes"]));
    let status = wait_until("the copy stops", || follower.try_wait().expect("the process is ours"));
    assert_eq!((status.code(), is_dropped(&node, "carts2")), (Some(1), true));
}

#[test]
fn resumed_copy_changes_only_its_own_versions() {
    let (dir, node) = Node::standalone(&[]);
    assert_success(&node.cli(&["bucket", "set", "old", "conflicts=lww", "r=1", "w=all"]));
    for key in ["both", "deleted", "renewed", "updated"] {
        put(&node, &format!("old/{key}"), "first");
    }
    let copy =
        |flags: &[&str]| node.cli(&[&["bucket", "copy", "old", "new", "n=2"], flags].concat());
    assert_success(&copy(&[]));
    let properties = json(&node.cli(&["bucket", "get", "new", "--json"]));
    assert_eq!([&properties["r"], &properties["w"]], [&json!(1), &json!("all")]);

    for name in ["old/both", "new/both", "new/renewed", "old/updated", "new/other"] {
        put(&node, name, name);
    }
    for key in ["deleted", "renewed"] {
        assert_success(&node.cli(&["delete", "old", key]));
    }
    let value = |key| node.send(&Request::get(format!("/v1/kv/new/{key}"))).body;
    // A conflict keeps failing until it is resolved.
    for output in [copy(&[]), copy(&[])] {
        assert_eq!(
            (output.status.code(), stderr(&output).matches("failed: ").count()),
            (Some(1), 1)
        );
        assert!(stderr(&output).contains("failed: both: "), "{}", stderr(&output));
    }
    assert_eq!([value("both"), value("updated")], [&b"new/both"[..], b"old/updated"]);
    assert_success(&copy(&["--overwrite"]));
    assert_eq!(value("both"), b"old/both");

    let without_state = copy(&["--state-file", &dir.path().join("state").to_string_lossy()]);
    assert!(!without_state.status.success() && stderr(&without_state).contains("failed: other: "));
    assert_eq!(keys(&node, "new"), "both other renewed updated ");
}

#[test]
fn resumed_copy_does_not_revive_last_deleted_key() {
    let (_dir, node) = Node::standalone(&[]);
    put(&node, "strong.old/lock", "me");
    let copy = |flags: &[&str]| {
        node.cli(&[&["bucket", "copy", "strong.old", "strong.new"], flags].concat())
    };
    assert_success(&copy(&[]));
    assert_success(&node.cli(&["delete", "strong.new", "lock"]));
    for output in [copy(&[]), copy(&[])] {
        assert_eq!((output.status.code(), status(&node, "strong.new/lock")), (Some(1), 404));
        assert!(stderr(&output).contains("failed: lock: "), "{}", stderr(&output));
    }
    assert_success(&copy(&["--overwrite"]));
    assert_eq!(status(&node, "strong.new/lock"), 200);
}

#[test]
fn copy_keeps_equal_counter_that_application_recreated() {
    let (_dir, node) = Node::standalone(&[]);
    let add = |name| node.send(&Request::new("POST", format!("/v1/kv/{name}?add=1"))).status;
    assert_eq!([add("old/copied"), add("old/recreated")], [200; 2]);
    assert_success(&node.cli(&["bucket", "copy", "old", "new"]));
    for [bucket, key] in [["old", "copied"], ["old", "recreated"], ["new", "recreated"]] {
        assert_success(&node.cli(&["delete", bucket, key]));
    }
    assert_eq!(add("new/recreated"), 200);
    assert_success(&node.cli(&["bucket", "copy", "old", "new"]));
    assert_eq!(keys(&node, "new"), "recreated ");
}

#[test]
fn copy_rewrites_only_changed_members() {
    let (_dir, node) = Node::standalone(&[]);
    let post = |path: &str, body: &str| {
        let request = Request::new("POST", format!("/v1/kv/{path}")).body(body.to_owned());
        assert!(node.send(&request).status < 300, "{path}");
    };
    post("old/banned", r#"{"insert": ["ann", "kept"]}"#);
    assert_success(&node.cli(&["bucket", "copy", "old", "new"]));
    let feed = |query: &str| {
        json_lines(&node.send(&Request::get(format!("/v1/changes/new?follow=false{query}"))))
    };
    let start = feed("").pop().expect("a position");
    post("old/banned", r#"{"insert": ["bob"], "remove": ["ann"]}"#);
    assert_success(&node.cli(&["bucket", "copy", "old", "new"]));
    let position = start["position"].as_str().expect("a position");
    let changes = feed(&format!("&members=true&since={position}"));
    let has_event = |name| changes.iter().any(|change| change["event"] == name);
    assert!(has_event("members") && !has_event("put"), "{changes:?}");

    post("old/banned?renew=2099-01-01T00:00:00Z", "");
    assert_success(&node.cli(&["bucket", "copy", "old", "new"]));
    let state = |bucket| {
        let response = node.send(&Request::get(format!("/v1/kv/{bucket}/banned")));
        (response.header("stator-expires"), response.body)
    };
    assert_eq!(state("new"), state("old"));
}

#[test]
fn copy_checks_repairs_without_monitor_permission() {
    let (_dir, node) = Node::standalone(&[]);
    put(&node, "old/key", "apple");
    let add_user = |arguments: &[&str], token: &str| {
        let mut command = node.cli_command(&[&["user", "add", "--token"], arguments].concat());
        command.envs((!token.is_empty()).then_some(("STATOR_TOKEN", token)));
        assert_success(&run(command)).trim().to_owned()
    };
    let root = add_user(&["root", "--grant", "all:*", "--grant", "cluster"], "");
    let token = add_user(&["ann", "--grant", "all:old", "--grant", "all:new"], &root);
    let request = Request::get("/v1/members?repairs=true")
        .header("Authorization", &format!("Bearer {token}"));
    wait_until("the node has counted its hints", || {
        (node.send(&request).json()["repairs"]
            == json!({ "pending": [], "unknown": [], "has_lost_partitions": false }))
        .then_some(())
    });
    let mut copy = node.cli_command(&["bucket", "copy", "old", "new"]);
    copy.env("STATOR_TOKEN", token);
    let output = run(copy);
    assert!(output.status.success() && !stderr(&output).contains("hints"), "{}", stderr(&output));
}

#[test]
fn copy_follows_counter_into_strong_bucket() {
    let (_dir, node) = Node::standalone(&[]);
    for total in [b"1", b"2"] {
        assert_eq!(node.send(&Request::new("POST", "/v1/kv/old/visits?add=1")).status, 200);
        assert_success(&node.cli(&["bucket", "copy", "old", "strong.new"]));
        assert_eq!(node.send(&Request::get("/v1/kv/strong.new/visits")).body, total);
    }
}

#[test]
fn following_copy_drains_and_keeps_tokens() {
    let (_dir, node) = Node::standalone(&[]);
    let fenced = |name, fence| {
        node.send(&Request::put(format!("/v1/kv/{name}"), "a").header("Stator-Fence", fence)).status
    };
    let version = |name| {
        put(&node, name, "a")
            .header("etag")
            .and_then(|tag| tag.trim_matches('"').parse::<u64>().ok())
    };
    assert_eq!(fenced("strong.old/deleted", "50"), 204);
    assert_success(&node.cli(&["delete", "strong.old", "deleted"]));
    let mut command = node.cli_command(&["bucket", "copy", "strong.old", "strong.new", "--follow"]);
    let mut copy = command.stderr(Stdio::piped()).spawn().expect("it was built");
    let mut notes = BufReader::new(copy.stderr.take().expect("a pipe")).lines();
    assert!(notes.any(|line| line.expect("text").contains("caught up")));

    // The last writes are still in the backlog when the signal arrives.
    let signal =
        |signal| kill_process(Pid::from_child(&copy), signal).expect("the process is ours");
    signal(Signal::STOP);
    assert_eq!(fenced("strong.old/report", "50"), 204);
    let last_token = (0..30).map(|_| version("strong.old/lock")).max().flatten();
    assert_success(&node.cli(&["delete", "strong.old", "lock"]));
    signal(Signal::INT);
    signal(Signal::CONT);
    assert!(copy.wait().expect("the process is ours").success());

    assert_eq!(keys(&node, "strong.new"), "report ");
    assert_eq!([fenced("strong.new/report", "49"), fenced("strong.new/deleted", "49")], [412; 2]);
    assert!(version("strong.new/lock") > last_token);
}

#[test]
fn make_strong_requires_empty_database() {
    let mut cluster = Cluster::three();
    let mut redis = Redis::connect(&cluster.nodes[1].resp);
    assert!(redis.command("SET lock me NX").contains("stator bucket make-strong"));
    assert_eq!(redis.command("SET key 1"), "+OK");
    let convert = |node: &Node| node.cli(&["bucket", "make-strong", "redis.0"]);
    assert!(stderr(&convert(&cluster.nodes[0])).contains("database 0 has keys"));
    wait_until("the database is open again", || (redis.command("DEL key") == ":1").then_some(()));

    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    assert!(stderr(&convert(&cluster.nodes[0])).contains("n3 did not confirm"));
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    cluster.converge("120s").expect("replicas agree");
    wait_until("it is strong", || convert(&cluster.nodes[0]).status.success().then_some(()));
    wait_until("the connection uses it", || {
        (redis.command("SET lock me NX") == "+OK").then_some(())
    });

    cluster.nodes[2].kill();
    cluster.nodes[2].start(&[]);
    cluster.wait_up();
    assert_eq!(Redis::connect(&cluster.nodes[2].resp).command("SET lock you NX"), "nil");
    assert_eq!(cluster.nodes[2].send(&Request::put("/v1/kv/redis.0/key", "lost")).status, 409);
}

#[test]
fn nonempty_database_becomes_strong_via_backup() {
    let (dir, node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut redis = Redis::connect(&node.resp);
    let replies = ["INCRBY hits 7", "HSET user a 1 b 2", "SET text v EX 5000"]
        .map(|line| redis.command(line));
    assert_eq!(replies, [":7", ":2", "+OK"]);
    let expiry = redis.command("PEXPIRETIME text");
    assert_success(&node.cli(&["backup", &target]));
    assert_success(&node.cli(&["bucket", "drop", "redis.0", "--yes"]));
    wait_until("it is strong", || {
        node.cli(&["bucket", "make-strong", "0"]).status.success().then_some(())
    });
    assert_success(&node.cli(&["restore", &target]));
    let replies = ["INCR hits", "HSETNX user a 9", "HLEN user", "TTL user", "PEXPIRETIME text"]
        .map(|line| redis.command(line));
    assert_eq!(replies, [":8", ":0", ":2", ":-1", &expiry]);
    for command in [&["bucket", "drop", "redis.0", "--yes"][..], &["keys", "redis.0"]] {
        assert!(
            stderr(&node.cli(command)).contains("use the bucket strong.redis.0"),
            "{command:?}"
        );
    }
}

#[test]
fn console_lists_in_key_order_and_confirms_deletes() {
    let (_dir, node) = Node::standalone(&[]);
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
    assert_eq!((post("action=drop&confirm=carts"), is_dropped(&node, "carts")), (303, true));
}

#[test]
fn prefix_delete_has_dry_run_and_audit_line() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let audit = dir.path().join("audit");
    let (_dir, node) = Node::standalone(&["--audit-log", audit.to_str().expect("plain")]);
    for name in ["carts/eu/a", "carts/eu/b", "carts/eu/b", "carts/us/c"] {
        put(&node, name, "v");
    }
    let preview = node.cli(&["delete", "carts", "eu/", "--prefix", "--dry-run"]);
    assert_eq!(assert_success(&preview), "eu/a\neu/b\n");
    assert_eq!(node.cli(&["delete", "carts", "eu/a", "--dry-run"]).status.code(), Some(2));
    assert_eq!(json(&node.cli(&["delete", "carts", "eu/", "--prefix", "--json"]))["deleted"], 2);
    wait_until("it is logged", || {
        std::fs::read_to_string(&audit).ok().filter(|log| log.contains("delete prefix carts/eu/"))
    });
}

#[test]
fn subscriber_gets_error_when_its_database_becomes_strong() {
    let (_dir, node) = Node::standalone(&[]);
    let mut subscriber = Redis::connect(&node.resp);
    subscriber.command("SUBSCRIBE __keyevent@0__:set");
    wait_until("it is strong", || {
        node.cli(&["bucket", "make-strong", "0"]).status.success().then_some(())
    });
    assert!(subscriber.reply().ends_with("subscribe again"));
}

#[test]
fn copy_names_the_users_who_lack_permissions_on_its_target() {
    let (_dir, node) = Node::standalone(&[]);
    put(&node, "carts/ann", "milk");
    let token =
        assert_success(&node.run_line("user add boss --token --grant cluster --grant all:*"));
    let run_as_boss = |line: &str| {
        let mut command = node.cli_command(&line.split(' ').collect::<Vec<_>>());
        command.env("STATOR_TOKEN", token.trim());
        crate::harness::run(command)
    };
    assert_success(&run_as_boss("user add shop --token --grant read,write:carts"));
    let copy = run_as_boss("bucket copy carts carts-2");
    crate::harness::assert_exit(&copy, 0, &["that they have on the source: shop."]);
}
