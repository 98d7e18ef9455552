//! `stator cluster rescue` recovers every kind of object from a removed node.

use std::process::Output;
use std::time::SystemTime;

use crate::harness::{
    Cluster, Node, Redis, Request, assert_success, json, run, stator, stderr, version_to_commit,
    wait_until,
};

/// Enough keys of each kind that the removed node owns some.
const KEYS: usize = 24;

/// For each kind: the commands that write key `K`, the commands that read it, and the expected reply.
const KINDS: [(&[&str], &str, &str); 8] = [
    (&["INCRBY K 7"], "GET K", "7"),
    (&["HSET K a 1 b 2", "HDEL K b", "HINCRBY K a 4"], "HMGET K a b", "[5, nil]"),
    (&["ZADD K 1.5 a"], "ZSCORE K a", "1.5"),
    (&["PFADD K a b"], "PFCOUNT K", ":2"),
    (&["SADD K old", "DEL K", "SADD K new"], "SMEMBERS K", "[new]"),
    (&["SADD K a", "PEXPIREAT K 4102444800000"], "PEXPIRETIME K", ":4102444800000"),
    (&["SET K v PXAT 4102444800123"], "PEXPIRETIME K", ":4102444800123"),
    (&["SELECT 16", "HSET K a 1", "SELECT 0"], "SELECT 16;HGET K a;SELECT 0", "+OK 1 +OK"),
];

fn all_keys() -> impl Iterator<Item = (String, usize)> {
    (0..KINDS.len()).flat_map(|kind| (0..KEYS).map(move |key| (format!("{kind}:{key}"), kind)))
}

/// Returns the keys with an unexpected value, each with the actual reply.
fn mismatched_keys(redis: &mut Redis) -> Vec<(String, String)> {
    let read = |(key, kind): (String, usize)| {
        let (_, commands, expected) = KINDS[kind];
        let replies =
            commands.split(';').map(|line| redis.command(&line.replace(" K", &format!(" {key}"))));
        let reply = replies.collect::<Vec<_>>().join(" ");
        (reply != expected).then_some((key, reply))
    };
    all_keys().filter_map(read).collect()
}

pub(crate) fn remove_third_node(first: &Node) {
    assert_success(&first.cli(&["cluster", "remove", "--dead", "n3"]));
    let version =
        version_to_commit(&assert_success(&first.cli(&["cluster", "plan"]))).expect("a plan");
    // `version` also includes the trailing `--give-up n3`.
    let commit = format!("cluster commit --version {version}");
    assert_success(&first.cli(&commit.split(' ').collect::<Vec<_>>()));
    Cluster::wait_settled(first);
}

#[test]
fn rescue_restores_typed_objects_once_and_keeps_deletes() {
    let mut cluster = Cluster::with_founder_flags(3, &["--replicas", "1", "--partitions", "8"]);
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    for (key, kind) in all_keys() {
        for line in KINDS[kind].0 {
            redis.command(&line.replace(" K", &format!(" {key}")));
        }
    }
    assert_eq!(mismatched_keys(&mut redis), []);
    for key in 0..KEYS {
        redis.command(&format!("SADD deleted:{key} old"));
        redis.command(&format!("DEL deleted:{key}"));
    }
    cluster.nodes[2].stop();
    cluster.wait_down(0, "n3");
    let first = &cluster.nodes[0];
    remove_third_node(first);
    assert_success(&first.cli(&["verify", "--timeout", "2m"]));
    let lost_keys = mismatched_keys(&mut redis);
    for kind in 0..KINDS.len() {
        assert!(
            lost_keys.iter().any(|(key, _)| key.starts_with(&format!("{kind}:"))),
            "{kind}: {lost_keys:?}"
        );
    }
    for key in 0..KEYS {
        redis.command(&format!("SADD deleted:{key} new"));
    }

    // `--with-doubtful` is needed on a slow machine, where a collection round may finish before the rescue.
    let data = cluster.nodes[2].data.to_str().expect("a plain path");
    let rescue =
        || json(&first.cli(&["cluster", "rescue", "--data", data, "--with-doubtful", "--json"]));
    assert!(rescue()["put_back"].as_u64() >= Some(lost_keys.len() as u64));
    assert_eq!(rescue()["put_back"], 0);
    assert_eq!(mismatched_keys(&mut redis), []);
    for key in 0..KEYS {
        assert_eq!(redis.command(&format!("SMEMBERS deleted:{key}")), "[new]");
    }
    let junk = r#"{"name":["Yg==","aw=="],"state":"AAAA","round":0}"#;
    let response = first.send(&Request::new("POST", "/v1/cluster/rescue").body(junk));
    assert_eq!(response.problem(), ("body-malformed".to_owned(), "refused".to_owned()));
}

#[test]
fn ignored_deletes_are_named_and_hold_back_renewal() {
    let mut cluster = Cluster::with_founder_flags(3, &["--partitions", "8"]);
    assert_success(&cluster.nodes[2].cli(&["bucket", "set", "redis.0", "r=1", "w=1"]));
    let mut redis = Redis::connect(&cluster.nodes[2].resp);
    for line in ["SADD cart a b", "PEXPIREAT cart 4102444800000", "SET session v"] {
        redis.command(line);
    }
    for line in ["SADD swapped old older", "EXPIRE swapped 5000", "SADD emptied old"] {
        redis.command(line);
    }
    assert_eq!(cluster.converge("2m"), Ok(()));
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.wait_down(2, "n1");
    cluster.wait_down(2, "n2");
    let swap = ["DEL swapped", "SADD swapped new", "SADD swapped old", "SREM swapped old"];
    let wipe = ["DEL emptied", "SADD emptied a", "SREM emptied a"];
    for line in ["SREM cart a", "PERSIST cart", "DEL session"].into_iter().chain(swap).chain(wipe) {
        assert_eq!(redis.command(line), ":1", "{line}");
    }
    cluster.nodes[2].stop();
    cluster.nodes[..2].iter_mut().for_each(|node| node.start(&[]));
    cluster.wait_down(0, "n3");
    let (node, data) = (&cluster.nodes[0], cluster.nodes[2].data.to_str().expect("a plain path"));
    remove_third_node(node);

    let output = node.cli(&["cluster", "rescue", "--data", data]);
    assert_eq!(output.status.code(), Some(1));
    let expected = [
        "not deleted: redis.0/cart, member a:",
        "not deleted: redis.0/session:",
        "skipped: redis.0/cart:",
        "not deleted: redis.0/emptied, member old:",
    ];
    assert!(expected.iter().all(|line| stderr(&output).contains(line)), "{output:?}");
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.command("PEXPIRETIME cart"), ":4102444800000");
    assert_eq!(redis.command("GET session"), "v");
    // A collection round may have come first, and made the swap doubtful.
    let output = node.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
    crate::harness::assert_exit(&output, 1, &["not applied"]);
    assert_eq!(redis.command("SMEMBERS swapped"), "[new]");
    assert_eq!(redis.command("TTL swapped"), ":-1");
    assert_eq!(redis.command("SMEMBERS emptied"), "[old]");
}

#[test]
fn rescue_from_another_cluster_changes_no_counter_or_strong_key() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    for node in [&new, &old] {
        let holder = node.http.clone();
        assert_success(&node.cli(&["put", "strong.locks", "lock", &holder]));
        Redis::connect(&node.resp).command("INCRBY restored 10");
    }
    Redis::connect(&old.resp).command("INCRBY missing 7");
    old.stop();
    let data = old.data.to_str().expect("a plain path");
    assert!(!new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]).status.success());
    assert_eq!(Redis::connect(&new.resp).command("MGET restored missing"), "[10, 7]");
    assert_eq!(new.send(&Request::get("/v1/kv/strong.locks/lock")).body, new.http.as_bytes());
}

#[test]
fn rescue_reports_missing_and_quarantined_stores() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    assert_success(&old.cli(&["put", "carts", "alice", "apple"]));
    old.stop();
    let store = old.data.join("store");
    let data = old.data.to_str().expect("a plain path");
    std::fs::create_dir(old.data.join("store.aside-1-0")).expect("it is writable");
    let output = new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
    assert!(stderr(&output).contains("store.aside-1-0 is not read"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(new.send(&Request::get("/v1/kv/carts/alice")).body, b"apple"[..]);
    for mount_point in [&store.join("data"), &store] {
        std::fs::remove_dir_all(mount_point).expect("it exists");
        std::fs::create_dir(mount_point).expect("it is writable");
        let output = new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
        assert!(!output.status.success() && stderr(&output).contains("has no store"), "{output:?}");
    }
    assert_eq!(store.read_dir().expect("it exists").count(), 0);
}

#[test]
fn store_of_another_node_is_refused() {
    let [(_old_dir, mut old), (_other_dir, mut other)] = [(); 2].map(|()| Node::standalone(&[]));
    old.stop();
    other.stop();
    std::fs::remove_dir_all(old.data.join("store")).expect("it exists");
    std::fs::rename(other.data.join("store"), old.data.join("store")).expect("it is writable");
    let data = old.data.to_str().expect("a plain path");
    let node = &Cluster::shared().nodes[0];
    let rescue = node.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
    for output in [rescue, run(stator(&["accept-loss", "--data", data]))] {
        assert!(
            !output.status.success() && stderr(&output).contains("belongs to node"),
            "{output:?}"
        );
    }
}

#[test]
fn rescue_keeps_fences_and_follows_converted_databases() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    let put = |node: &Node, key: &str, fence| {
        let request = Request::put(format!("/v1/kv/strong.files/{key}"), "v");
        node.send(&request.header("stator-fence", fence)).status
    };
    let keys = ["kept", "deleted"];
    assert_eq!(keys.map(|key| put(&old, key, "7")), [204; 2]);
    assert_success(&old.cli(&["delete", "strong.files", "deleted"]));
    Redis::connect(&old.resp).command("SET plain v");
    assert_eq!(
        old.send(&Request::new("POST", "/v1/kv/maps/m").body(r#"{"fields":{"n":{"add":5}}}"#))
            .status
            / 100,
        2
    );
    old.stop();
    assert_success(&new.cli(&["bucket", "make-strong", "redis.0"]));
    let data = old.data.to_str().expect("a plain path");
    assert_success(&new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]));
    assert_eq!(keys.map(|key| put(&new, key, "6")), [412; 2]);
    assert_eq!(Redis::connect(&new.resp).command("GET plain"), "v");
    assert_eq!(new.send(&Request::get("/v1/kv/maps/m")).json()["n"], 5);
    assert_eq!(put(&new, "kept", "7"), 204);
    assert!(version_of(&new, "strong.files/kept") > 7);
}

fn version_of(node: &Node, path: &str) -> u64 {
    let tokens = node.send(&Request::get(format!("/v1/kv/{path}?tokens=true"))).json();
    tokens["version"].to_string().trim_matches('"').parse().expect("a version")
}

#[test]
fn rescue_fails_if_another_cluster_has_a_later_written_value() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    assert_eq!(Redis::connect(&old.resp).command("SET key newest"), "+OK");
    old.stop();
    assert_eq!(Redis::connect(&new.resp).command("SET key restored"), "+OK");
    let data = old.data.to_str().expect("a plain path");
    let output = new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
    let stderr = stderr(&output);
    assert!(!output.status.success() && stderr.contains("has another value"), "{stderr}");
}

#[test]
fn foreign_value_overwrites_no_later_write_in_last_write_wins_bucket() {
    let (_dir, mut old) = Node::standalone(&[]);
    for key in ["missing", "overwritten"] {
        assert_success(&old.cli(&["put", "sessions", key, "old"]));
    }
    // Only this key needs the member that is down.
    assert_success(&old.cli(&["put", "strong.locks", "lock", "old"]));
    old.stop();
    let mut cluster = Cluster::with_founder_flags(3, &["--partitions", "8"]);
    assert_success(&cluster.nodes[0].cli(&["bucket", "set", "sessions", "conflicts=lww"]));
    assert_success(&cluster.nodes[0].cli(&["put", "sessions", "overwritten", "new"]));
    assert_eq!(cluster.converge("2m"), Ok(()));
    cluster.nodes[2].stop();
    cluster.wait_down(0, "n3");
    let (node, data) = (&cluster.nodes[0], old.data.to_str().expect("a plain path"));
    let errors = stderr(&node.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]));
    for (key, value) in [("missing", "old"), ("overwritten", "new")] {
        assert_eq!(assert_success(&node.cli(&["get", "sessions", key])).trim(), value);
    }
    assert!(errors.contains("failed: strong.locks/lock: n3 can't be prepared"), "{errors}");
    assert!(errors.contains("overwritten: the cluster has another value"), "{errors}");
}

/// Two nodes each force a ring without the other, and take their own writes. Only the first is left running.
fn split_by_forced_recoveries(write: impl Fn(usize, &Node)) -> Cluster {
    let mut cluster = Cluster::with_founder_flags(2, &["--partitions", "8"]);
    assert_eq!(cluster.converge("2m"), Ok(()));
    cluster.nodes.iter_mut().for_each(Node::kill);
    for (index, node) in cluster.nodes.iter_mut().enumerate() {
        node.start(&[]);
        wait_until("the peer is down", || {
            node.cli(&["cluster", "recover", "--force"]).status.success().then_some(())
        });
        Cluster::wait_settled(node);
        node.wait_ready();
        write(index, node);
        node.stop();
    }
    cluster.nodes[0].start(&[]);
    cluster.nodes[0].wait_ready();
    cluster
}

#[test]
fn rescue_after_two_forced_recoveries_loses_nothing_silently() {
    let cli = |node: &Node, line: &str| node.cli(&line.split(' ').collect::<Vec<_>>());
    let histories: [&[&str]; 2] = [
        &["put carts key ours"],
        &[
            "bucket set carts conflicts=lww",
            "put carts key theirs",
            "put orders old v",
            "bucket drop orders --yes",
            "put orders new v",
            "put strong.locks theirs v",
        ],
    ];
    let cluster = split_by_forced_recoveries(|index, node| {
        for line in histories[index] {
            assert_success(&cli(node, line));
        }
        // Four siblings of 7 MiB exceed the largest batch.
        for byte in (0..4).filter(|_| index == 1) {
            assert_eq!(
                node.send(&Request::put("/v1/kv/files/large", vec![byte; 7 << 20])).status,
                204
            );
        }
    });
    let (node, data) = (&cluster.nodes[0], cluster.nodes[1].data.to_str().expect("a plain path"));
    let output = node.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
    let stderr = stderr(&output);
    assert!(!output.status.success() && stderr.contains("missed a drop"), "{stderr}");
    assert_eq!(node.send(&Request::get("/v1/kv/carts/key")).status, 300);
    assert_success(&cli(node, "put strong.locks ours v"));
    assert!(version_of(node, "strong.locks/ours") > 1 << 40, "new versions pass the other node's");

    let large_status = || node.send(&Request::get("/v1/kv/files/large")).status;
    assert_eq!(large_status(), 300);
    assert_success(&cli(node, "delete files large"));
    let repeat = node.cli(&["cluster", "rescue", "--data", data]);
    let report = String::from_utf8_lossy(&repeat.stderr);
    assert!(report.contains("missed a drop") && !report.contains("files/large"), "{report}");
    assert_eq!(large_status(), 404);
}

fn cli_as(node: &Node, token: &str, line: &str) -> Output {
    let mut command = node.cli_command(&line.split(' ').collect::<Vec<_>>());
    command.env("STATOR_TOKEN", token.trim());
    run(command)
}

/// Whoever may merge a row could forge its versions.
#[test]
fn rescue_needs_cluster_and_write_permissions() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    assert_success(&old.cli(&["put", "carts", "alice", "apple"]));
    old.stop();
    let add_admin = ["user", "add", "root", "--token", "--grant", "all:*", "--grant", "cluster"];
    let admin = assert_success(&new.cli(&add_admin));
    let rescue = format!("cluster rescue --with-doubtful --data {}", old.data.display());
    for user in ["ann --grant all:* --grant monitor", "bob --grant read:* --grant cluster"] {
        let token = assert_success(&cli_as(&new, &admin, &format!("user add {user} --token")));
        let output = cli_as(&new, &token, &rescue);
        let errors = stderr(&output);
        assert!(!output.status.success() && errors.contains("permission"), "{errors}");
    }
    assert!(assert_success(&cli_as(&new, &admin, &rescue)).contains("restored: 1;"));
}

#[test]
fn equal_bytes_with_another_expiry_are_rescued_once() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    let put = |node: &Node, key: &str, expires: &str| {
        let request =
            Request::put(format!("/v1/kv/carts/{key}"), "same").header("stator-expires", expires);
        assert_eq!(node.send(&request.header("stator-meta-owner", "ann")).status, 204);
    };
    put(&old, "lasting", "never");
    put(&old, "expiring", "2100-01-01T00:00:00.123Z");
    put(&new, "lasting", "2100-01-01T00:00:00Z");
    old.stop();
    let data = old.data.to_str().expect("a plain path");
    let rescue =
        || json(&new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful", "--json"]));
    assert_eq!(rescue()["put_back"], 2);
    assert_eq!(rescue()["put_back"], 0);
}

#[test]
fn new_cluster_gets_reused_buckets_strong_databases_and_higher_versions() {
    let (_old_dir, mut old) = Node::standalone(&[]);
    let (_new_dir, new) = Node::standalone(&["--strong-databases"]);
    for line in
        ["put carts old v", "bucket drop carts --yes", "put carts new v", "put strong.locks l v"]
    {
        assert_success(&old.cli(&line.split(' ').collect::<Vec<_>>()));
    }
    Redis::connect(&old.resp).command("SET plain v");
    let version = version_of(&old, "strong.locks/l");
    old.stop();
    let data = old.data.to_str().expect("a plain path");
    let rescue = || new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]);
    assert!(stderr(&rescue()).contains("drop count is 1 there and 0 here"));
    assert_success(&new.cli(&["bucket", "set", "carts", "ttl=none"]));
    assert_success(&new.cli(&["bucket", "drop", "carts", "--yes"]));
    assert_success(&rescue());
    let status = |key| new.send(&Request::get(format!("/v1/kv/carts/{key}"))).status;
    assert_eq!(["old", "new"].map(status), [404, 200]);
    assert_eq!(Redis::connect(&new.resp).command("GET plain"), "v");
    assert!(version_of(&new, "strong.locks/l") > version);
}

#[test]
fn emptied_set_deletes_nothing() {
    let [(_old_dir, mut old), (_new_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    let (mut theirs, mut ours) = (Redis::connect(&old.resp), Redis::connect(&new.resp));
    for key in ["emptied", "refilled"] {
        ours.command(&format!("SADD {key} ours"));
        let written_at = SystemTime::now();
        wait_until("the stamps differ", || {
            (written_at.elapsed().ok()?.as_millis() > 2).then_some(())
        });
        for line in ["SADD K a", "DEL K", "SADD K theirs"] {
            theirs.command(&line.replace('K', key));
        }
    }
    theirs.command("SREM emptied theirs");
    old.stop();
    let data = old.data.to_str().expect("a plain path");
    assert_success(&new.cli(&["cluster", "rescue", "--data", data, "--with-doubtful"]));
    assert_eq!(ours.command("SMEMBERS emptied"), "[ours]");
    // Their delete had never seen our member.
    assert_eq!(ours.command("SMEMBERS refilled"), "[ours, theirs]");
}
