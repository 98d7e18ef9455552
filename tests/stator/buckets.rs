//! The limit on the number of buckets.

use serde_json::json;

use crate::harness::{Cluster, Node, Redis, Request, json, run, stderr, succeeds, until};

fn put(node: &Node, bucket: &str) -> u16 {
    node.send(&Request::put(format!("/v1/kv/{bucket}/k"), "x")).status
}

fn count(node: &Node) -> usize {
    json(&node.cli(&["bucket", "list", "--json"]))["buckets"].as_array().expect("a list").len()
}

#[test]
fn beyond_the_limit_only_operators_create_buckets() {
    let (dir, node) = Node::alone(&["--max-buckets", "3"]);
    node.wait_ready();
    let new =
        |number| json!({ "op": "put", "bucket": format!("b{number}"), "key": "k", "text": "x" });
    let burst = json!((0..100).map(new).collect::<Vec<_>>()).to_string();
    node.send(&Request::new("POST", "/v1/batch").body(burst));
    assert_eq!(count(&node), 3);

    for request in [
        Request::put("/v1/kv/more/k", "x"),
        Request::put("/v1/kv/strong.more/k", "x"),
        Request::new("DELETE", "/v1/kv/more/k"),
    ] {
        let refused = node.send(&request);
        assert_eq!((refused.status, refused.problem().0.as_str()), (409, "too-many-buckets"));
    }
    assert_eq!(node.send(&Request::get("/v1/kv/more/k")).status, 404);
    assert_eq!(Redis::connect(&node.resp).say("SET k v"), "+OK");
    succeeds(&node.cli(&["bucket", "set", "more", "ttl=none"]));
    assert_eq!(put(&node, "more"), 204);

    let file = dir.path().join("password");
    std::fs::write(&file, "milk and honey\n").expect("writable");
    let file = file.to_str().expect("plain");
    succeeds(&node.cli(&["user", "add", "root", "--grant", "cluster", "--password-file", file]));
    let by = |user: &str, arguments: &[&str]| {
        let mut command = node.client(arguments);
        command.env("STATOR_USER", user).env("STATOR_PASSWORD", "milk and honey");
        run(command)
    };
    succeeds(&by("root", &["user", "add", "team", "--grant", "all:*", "--password-file", file]));
    succeeds(&by("team", &["bucket", "set", "more", "ttl=1h"]));
    let refusal = stderr(&by("team", &["bucket", "set", "another", "ttl=1h"]));
    assert!(refusal.contains("limit of 3 buckets"), "{refusal}");
}

/// As in a cluster whose other nodes run a release without the limit.
#[test]
fn a_node_beyond_its_limit_keeps_the_buckets_that_others_create() {
    let mut cluster = Cluster::founded_with(2, &["--init", "--partitions", "16"]);
    cluster.nodes[1].stop();
    cluster.nodes[1].start(&["--max-buckets", "1"]);
    let [open, limited] = &cluster.nodes[..] else { panic!("two nodes") };
    limited.wait_ready();
    for bucket in ["a", "b", "c"] {
        let on_both = Request::put(format!("/v1/kv/{bucket}/k?w=2"), "x");
        until("both nodes store it", || (open.send(&on_both).status == 204).then_some(()));
    }
    until("it knows them", || (count(limited) == 3 && put(limited, "c") == 204).then_some(()));
    assert_eq!(put(limited, "d"), 409);
}

#[test]
fn a_restore_creates_buckets_beyond_the_limit() {
    let (dir, node) = Node::alone(&["--partitions", "16"]);
    node.wait_ready();
    let buckets = ["a", "b", "c", "strong.d", "strong.e"];
    assert_eq!(buckets.map(|bucket| put(&node, bucket)), [204; 5]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    succeeds(&node.cli(&["backup", &target]));

    let (_dir, other) = Node::alone(&["--partitions", "16", "--max-buckets", "1"]);
    other.wait_ready();
    succeeds(&other.cli(&["restore", &target]));
    for bucket in buckets {
        assert_eq!(other.send(&Request::get(format!("/v1/kv/{bucket}/k"))).status, 200, "{bucket}");
    }
}
