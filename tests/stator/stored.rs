//! Storage usage as operators see it: the objects, conflicts and deletions in each bucket.

use serde_json::{Value, json};

use crate::harness::{
    Cluster, Node, Redis, Request, assert_success, json, run, stderr, wait_until,
};

/// Kept small, because `stator du BUCKET` reads every partition and falls back to estimates on a slow
/// machine.
const PARTITIONS: &str = "16";

/// Returns a bucket's object, conflict and deletion counts and whether they are exact, or `None` if the
/// bucket hasn't been counted yet.
fn usage(node: &Node, bucket: &str) -> Option<(u64, u64, u64, bool)> {
    let report = Request::get("/v1/stored").try_send(&node.http)?.json();
    let buckets = report["buckets"].as_array()?.iter();
    let entry = buckets.clone().find(|entry| entry["bucket"] == bucket)?;
    let count = |name: &str| entry["stored"][name].as_u64();
    let exact = entry["exact"].as_bool()?;
    Some((count("objects")?, count("conflicts")?, count("deletions")?, exact))
}

fn wait_for_usage(cluster: &Cluster, nodes: &[usize], bucket: &str, expected: (u64, u64, u64)) {
    let (objects, conflicts, deletions) = expected;
    for &index in nodes {
        wait_until("the node reports the expected usage", || {
            let actual = usage(&cluster.nodes[index], bucket);
            (actual == Some((objects, conflicts, deletions, true))).then_some(())
        });
    }
}

/// With four nodes and three replicas, no node has everything.
#[test]
fn every_node_reports_cluster_wide_usage() {
    let mut cluster = Cluster::with_founder_flags(4, &["--init", "--partitions", PARTITIONS]);
    let first = &cluster.nodes[0];
    for number in 0..40 {
        let prefix = number % 2;
        assert_success(&first.cli(&["put", "carts", &format!("{prefix}/{number}"), "milk"]));
    }
    for value in ["milk", "eggs", "eggs"] {
        // Puts without a context create siblings.
        assert_eq!(first.send(&Request::put("/v1/kv/carts/siblings", value)).status, 204);
    }
    assert_success(&first.cli(&["delete", "carts", "0/0"]));
    let expected = (40, 1, 1);
    wait_for_usage(&cluster, &[0, 1, 2, 3], "carts", expected);

    let first = &cluster.nodes[0];
    let list = json(&first.cli(&["bucket", "list", "--json"]));
    let counts = &list["buckets"][0]["stored"];
    assert_eq!((&counts["objects"], &counts["exact"]), (&json!(40), &json!(true)), "{list}");
    let table = assert_success(&first.cli(&["du"]));
    let cells: Vec<&str> = table.lines().nth(1).expect("a bucket").split_whitespace().collect();
    assert_eq!((cells[0], cells[1], cells[4], cells[5]), ("carts", "40", "1", "1"), "{table}");
    let level = assert_success(&first.cli(&["du", "carts"]));
    for (prefix, objects) in [("0/", "19"), ("1/", "20"), ("(keys)", "1"), ("(all)", "40")] {
        let row = level.lines().find(|line| line.starts_with(prefix)).expect("a row");
        assert_eq!(row.split_whitespace().nth(1), Some(objects), "{level}");
    }
    let output = first.cli(&["du", "carts", "2/"]);
    assert!(stderr(&output).contains("no key in carts begins with 2/"), "{}", stderr(&output));

    // The counts stay exact without n4, because the other nodes have replicas of all its data.
    cluster.nodes[3].kill();
    cluster.wait_down(0, "n4");
    wait_for_usage(&cluster, &[0, 1, 2], "carts", expected);
    cluster.nodes[3].start(&[]);
    wait_until("it counts its objects again", || {
        // Ignore the deletions, since the tombstones may have been collected by now.
        let (objects, conflicts, _, exact) = usage(&cluster.nodes[3], "carts")?;
        ((objects, conflicts, exact) == (40, 1, true)).then_some(())
    });
}

/// The large set alone spans several listing pages, as do the small sets combined.
#[test]
fn prefix_sizes_include_members_and_sum_to_bucket_size() {
    let (_dir, node) = Node::standalone(&["--partitions", "2"]);
    node.wait_ready();
    let mut redis = Redis::connect(&node.resp);
    for first in (0..1500).step_by(100) {
        let members: Vec<_> = (first..first + 100).map(|number| format!("{number:0300}")).collect();
        assert_eq!(redis.command(&format!("SADD large/set {}", members.join(" "))), ":100");
    }
    for number in 0..600 {
        assert_eq!(redis.command(&format!("SADD small/{number:0200} a b")), ":2");
    }
    let level = wait_until("both figures are exact and equal", || {
        let level = node.send(&Request::get("/v1/stored/redis.0?timeout=10000")).json();
        let bucket = &node.send(&Request::get("/v1/stored")).json()["buckets"][0];
        (level["exact"] == true && level["stored"] == bucket["stored"]).then_some(level)
    });
    let bytes = |index: usize| level["prefixes"][index]["stored"]["bytes"].as_u64();
    assert!(bytes(0) > Some(1500 * 300) && bytes(1) > Some(600 * 3 * 200), "{level}");
}

/// Usage covers only the keys that the user may list.
#[test]
fn usage_requires_list_permission() {
    let (dir, node) = Node::standalone(&["--partitions", PARTITIONS]);
    node.wait_ready();
    for key in ["eu/1", "eu/2", "us/1"] {
        assert_success(&node.cli(&["put", "carts", key, "milk"]));
    }
    let file = dir.path().join("password");
    std::fs::write(&file, "milk and honey\n").expect("writable");
    let file = file.to_str().expect("plain").to_owned();
    let admin =
        ["user", "add", "root", "--grant", "all:*", "--grant", "cluster", "--password-file", &file];
    assert_success(&node.cli(&admin));
    let run_as = |user: &str, arguments: &[&str]| {
        let mut command = node.cli_command(arguments);
        command.env("STATOR_USER", user).env("STATOR_PASSWORD", "milk and honey");
        run(command)
    };
    for (user, grant) in
        [("reads", "read:carts"), ("some", "list:carts/eu/"), ("monitors", "monitor")]
    {
        assert_success(&run_as(
            "root",
            &["user", "add", user, "--grant", grant, "--password-file", &file],
        ));
    }
    let buckets =
        |user: &str| -> Value { json(&run_as(user, &["du", "--json"]))["buckets"].clone() };
    wait_until("they are counted", || (buckets("root")[0]["stored"]["objects"] == 3).then_some(()));
    for user in ["reads", "some", "monitors"] {
        assert_eq!(buckets(user), json!([]), "{user}");
    }
    let level = |user: &str| run_as(user, &["du", "carts", "--json"]);
    assert_eq!(json(&level("some"))["stored"]["objects"], 2, "only those that it may list");
    for user in ["reads", "monitors"] {
        assert!(stderr(&level(user)).contains("list:carts"), "{}", stderr(&level(user)));
    }
}
