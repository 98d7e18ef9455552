//! The limit on the number of buckets.

use serde_json::json;

use crate::harness::{
    Cluster, Node, Redis, Request, assert_success, json, run, stderr, wait_until,
};

fn put(node: &Node, bucket: &str) -> u16 {
    node.send(&Request::put(format!("/v1/kv/{bucket}/k"), "x")).status
}

fn bucket_count(node: &Node) -> usize {
    json(&node.cli(&["bucket", "list", "--json"]))["buckets"].as_array().expect("a list").len()
}

#[test]
fn only_operators_create_buckets_beyond_limit() {
    let (dir, node) = Node::standalone(&["--max-buckets", "3"]);
    node.wait_ready();
    let put_op =
        |number| json!({ "op": "put", "bucket": format!("b{number}"), "key": "k", "text": "x" });
    let burst = json!((0..100).map(put_op).collect::<Vec<_>>()).to_string();
    node.send(&Request::new("POST", "/v1/batch").body(burst));
    assert_eq!(bucket_count(&node), 3);

    for request in [
        Request::put("/v1/kv/more/k", "x"),
        Request::put("/v1/kv/strong.more/k", "x"),
        Request::new("DELETE", "/v1/kv/more/k"),
    ] {
        let response = node.send(&request);
        assert_eq!((response.status, response.problem().0.as_str()), (409, "too-many-buckets"));
    }
    assert_eq!(node.send(&Request::get("/v1/kv/more/k")).status, 404);
    assert_eq!(Redis::connect(&node.resp).command("SET k v"), "+OK");
    assert_success(&node.cli(&["bucket", "set", "more", "ttl=none"]));
    assert_eq!(put(&node, "more"), 204);

    let file = dir.path().join("password");
    std::fs::write(&file, "milk and honey\n").expect("writable");
    let file = file.to_str().expect("plain");
    assert_success(&node.cli(&[
        "user",
        "add",
        "root",
        "--grant",
        "cluster",
        "--password-file",
        file,
    ]));
    let run_as = |user: &str, arguments: &[&str]| {
        let mut command = node.cli_command(arguments);
        command.env("STATOR_USER", user).env("STATOR_PASSWORD", "milk and honey");
        run(command)
    };
    assert_success(&run_as(
        "root",
        &["user", "add", "team", "--grant", "all:*", "--password-file", file],
    ));
    assert_success(&run_as("team", &["bucket", "set", "more", "ttl=1h"]));
    let refusal = stderr(&run_as("team", &["bucket", "set", "another", "ttl=1h"]));
    assert!(refusal.contains("limit of 3 buckets"), "{refusal}");
}

/// A node can end up over its limit if its peers run a release that has no bucket limit.
#[test]
fn node_over_limit_accepts_buckets_from_peers() {
    let mut cluster = Cluster::with_founder_flags(2, &["--init", "--partitions", "16"]);
    cluster.nodes[1].stop();
    cluster.nodes[1].start(&["--max-buckets", "1"]);
    let [unlimited, limited] = &cluster.nodes[..] else { panic!("two nodes") };
    limited.wait_ready();
    for bucket in ["a", "b", "c"] {
        let request = Request::put(format!("/v1/kv/{bucket}/k?w=2"), "x");
        wait_until("both nodes store it", || {
            (unlimited.send(&request).status == 204).then_some(())
        });
    }
    wait_until("it knows them", || {
        (bucket_count(limited) == 3 && put(limited, "c") == 204).then_some(())
    });
    assert_eq!(put(limited, "d"), 409);
}

#[test]
fn restore_creates_buckets_beyond_limit() {
    let (dir, node) = Node::standalone(&["--partitions", "16"]);
    node.wait_ready();
    let buckets = ["a", "b", "c", "strong.d", "strong.e"];
    assert_eq!(buckets.map(|bucket| put(&node, bucket)), [204; 5]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    assert_success(&node.cli(&["backup", &target]));

    let (_dir, other) = Node::standalone(&["--partitions", "16", "--max-buckets", "1"]);
    other.wait_ready();
    assert_success(&other.cli(&["restore", &target]));
    for bucket in buckets {
        assert_eq!(other.send(&Request::get(format!("/v1/kv/{bucket}/k"))).status, 200, "{bucket}");
    }
}
