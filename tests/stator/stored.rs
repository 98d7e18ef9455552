//! What is in there: objects, conflicts and deletions of each bucket, as operators see them.

use serde_json::{Value, json};

use crate::harness::{Cluster, Node, Redis, Request, json, run, stderr, succeeds, until};

/// `stator du BUCKET` reads each partition, and estimates what it has no time for on a slow machine.
const FEW: &str = "16";

/// What a bucket has, and whether that is exact; none while it is not counted.
fn stored(node: &Node, bucket: &str) -> Option<(u64, u64, u64, bool)> {
    let told = Request::get("/v1/stored").try_send(&node.http)?.json();
    let buckets = told["buckets"].as_array()?.iter();
    let counted = buckets.clone().find(|counted| counted["bucket"] == bucket)?;
    let count = |name: &str| counted["stored"][name].as_u64();
    let exact = counted["exact"].as_bool()?;
    Some((count("objects")?, count("conflicts")?, count("deletions")?, exact))
}

fn until_stored(cluster: &Cluster, at: &[usize], bucket: &str, expected: (u64, u64, u64)) {
    let (objects, conflicts, deletions) = expected;
    for &at in at {
        until("the node tells what is stored", || {
            let found = stored(&cluster.nodes[at], bucket);
            (found == Some((objects, conflicts, deletions, true))).then_some(())
        });
    }
}

/// With four nodes and three replicas, no node has everything.
#[test]
fn every_node_tells_how_much_the_whole_cluster_has() {
    let mut cluster = Cluster::founded_with(4, &["--init", "--partitions", FEW]);
    let first = &cluster.nodes[0];
    for number in 0..40 {
        let folder = number % 2;
        succeeds(&first.cli(&["put", "carts", &format!("{folder}/{number}"), "milk"]));
    }
    for value in ["milk", "eggs", "eggs"] {
        // Without a context, and so beside the others.
        assert_eq!(first.send(&Request::put("/v1/kv/carts/siblings", value)).status, 204);
    }
    succeeds(&first.cli(&["delete", "carts", "0/0"]));
    let expected = (40, 1, 1);
    until_stored(&cluster, &[0, 1, 2, 3], "carts", expected);

    let first = &cluster.nodes[0];
    let list = json(&first.cli(&["bucket", "list", "--json"]));
    let counted = &list["buckets"][0]["stored"];
    assert_eq!((&counted["objects"], &counted["exact"]), (&json!(40), &json!(true)), "{list}");
    let table = succeeds(&first.cli(&["du"]));
    let words: Vec<&str> = table.lines().nth(1).expect("a bucket").split_whitespace().collect();
    assert_eq!((words[0], words[1], words[4], words[5]), ("carts", "40", "1", "1"), "{table}");
    let level = succeeds(&first.cli(&["du", "carts"]));
    for (prefix, objects) in [("0/", "19"), ("1/", "20"), ("(keys)", "1"), ("(all)", "40")] {
        let row = level.lines().find(|line| line.starts_with(prefix)).expect("a row");
        assert_eq!(row.split_whitespace().nth(1), Some(objects), "{level}");
    }
    let nothing = first.cli(&["du", "carts", "2/"]);
    assert!(stderr(&nothing).contains("no key in carts begins with 2/"), "{}", stderr(&nothing));

    // Others have all that it had.
    cluster.nodes[3].kill();
    cluster.wait_down(0, "n4");
    until_stored(&cluster, &[0, 1, 2], "carts", expected);
    cluster.nodes[3].start(&[]);
    until("it counts its objects again", || {
        // Its tombstones may be collected by now.
        let (objects, conflicts, _, exact) = stored(&cluster.nodes[3], "carts")?;
        ((objects, conflicts, exact) == (40, 1, true)).then_some(())
    });
}

/// The large set spans several pages of a listing, and so do the small ones together.
#[test]
fn a_bucket_and_its_prefixes_have_the_same_size_with_keys_and_members() {
    let (_dir, node) = Node::alone(&["--partitions", "2"]);
    node.wait_ready();
    let mut redis = Redis::connect(&node.resp);
    for first in (0..1500).step_by(100) {
        let members: Vec<_> = (first..first + 100).map(|number| format!("{number:0300}")).collect();
        assert_eq!(redis.say(&format!("SADD large/set {}", members.join(" "))), ":100");
    }
    for number in 0..600 {
        assert_eq!(redis.say(&format!("SADD small/{number:0200} a b")), ":2");
    }
    let level = until("both figures are exact and equal", || {
        let level = node.send(&Request::get("/v1/stored/redis.0?timeout=10000")).json();
        let whole = &node.send(&Request::get("/v1/stored")).json()["buckets"][0];
        (level["exact"] == true && level["stored"] == whole["stored"]).then_some(level)
    });
    let bytes = |place: usize| level["prefixes"][place]["stored"]["bytes"].as_u64();
    assert!(bytes(0) > Some(1500 * 300) && bytes(1) > Some(600 * 3 * 200), "{level}");
}

/// Who may list some keys of a bucket, or none, does not learn what else is in it.
#[test]
fn only_who_may_list_a_bucket_learns_what_is_in_it() {
    let (dir, node) = Node::alone(&["--partitions", FEW]);
    node.wait_ready();
    for key in ["eu/1", "eu/2", "us/1"] {
        succeeds(&node.cli(&["put", "carts", key, "milk"]));
    }
    let file = dir.path().join("password");
    std::fs::write(&file, "milk and honey\n").expect("writable");
    let file = file.to_str().expect("plain").to_owned();
    let admin =
        ["user", "add", "root", "--grant", "all:*", "--grant", "cluster", "--password-file", &file];
    succeeds(&node.cli(&admin));
    let by = |user: &str, arguments: &[&str]| {
        let mut command = node.client(arguments);
        command.env("STATOR_USER", user).env("STATOR_PASSWORD", "milk and honey");
        run(command)
    };
    for (user, grant) in
        [("reads", "read:carts"), ("some", "list:carts/eu/"), ("monitors", "monitor")]
    {
        succeeds(&by("root", &["user", "add", user, "--grant", grant, "--password-file", &file]));
    }
    let buckets = |user: &str| -> Value { json(&by(user, &["du", "--json"]))["buckets"].clone() };
    until("they are counted", || (buckets("root")[0]["stored"]["objects"] == 3).then_some(()));
    for user in ["reads", "some", "monitors"] {
        assert_eq!(buckets(user), json!([]), "{user}");
    }
    let level = |user: &str| by(user, &["du", "carts", "--json"]);
    assert_eq!(json(&level("some"))["stored"]["objects"], 2, "only those that it may list");
    for user in ["reads", "monitors"] {
        assert!(stderr(&level(user)).contains("list:carts"), "{}", stderr(&level(user)));
    }
}
