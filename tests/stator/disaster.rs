//! A restore gives back everything that applications saw, or names the difference.

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{
    Cluster, Node, Redis, Request, SECRET, assert_success, json, run, stderr, wait_until,
};

/// Runs a command as the operator. Its arguments have no spaces.
fn cli(node: &Node, line: &str) -> std::process::Output {
    let mut command = node.cli_command(&line.split(' ').collect::<Vec<_>>());
    command.env("STATOR_SECRET", SECRET);
    run(command)
}

fn ok(node: &Node, line: &str) -> String {
    assert_success(&cli(node, line))
}

fn start(flags: &[&str]) -> (TempDir, Node) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(dir.path(), "n1");
    node.start_in_shell(&format!("export STATOR_SECRET='{SECRET}'"), flags);
    node.wait_ready();
    (dir, node)
}

fn back_up(dir: &TempDir, node: &Node) -> String {
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    ok(node, &format!("backup {target}"));
    target
}

fn make_strong(node: &Node) {
    wait_until("it is strong", || cli(node, "bucket make-strong 0").status.success().then_some(()));
}

/// Creates every kind of state, and returns an administrator's token.
fn fill(node: &Node) -> String {
    make_strong(node);
    for line in [
        "bucket set sessions conflicts=lww ttl=1d quorum=strict max_bytes=1GiB",
        "bucket set carts n=2 r=1 w=all max_siblings=9 requests_per_second=5000",
        "put carts mia apple",
        "put carts mia pear",
        "put sessions mia here",
        "put strong.locks job mine",
        "put reused old v",
        "bucket drop reused --yes",
        "put reused new v",
        "put emptied key v",
        "delete emptied key",
    ] {
        ok(node, line);
    }
    let mut redis = Redis::connect(&node.resp);
    for select in ["SELECT 0", "SELECT 1"] {
        for command in [
            select,
            "SET text v EX 90000",
            "INCRBY hits 7",
            "HSET user a 1",
            "SADD tags a",
            "ZADD board 2 a",
            "PFADD seen a b",
        ] {
            assert!(!redis.command(command).starts_with('-'), "{command}");
        }
    }
    let token = ok(node, "user add root --token --grant all:* --grant cluster").trim().to_owned();
    // Together, these exceed the size of an ordinary request.
    for user in 0..4 {
        let grants: Vec<String> = (0..100).map(|key| format!("read:carts/{key:0900}")).collect();
        let body = json!({ "grant": grants, "token": true, "requests_per_second": 7 });
        let request = Request::new("POST", format!("/v1/users/u{user}")).body(body.to_string());
        assert!(
            node.send(&request.header("Authorization", &format!("Bearer {token}"))).status < 300
        );
    }
    token
}

/// Reads everything through the public APIs.
fn observe(node: &Node, token: &str) -> Vec<String> {
    let get = |path: &str| {
        node.send(&Request::get(path).header("Authorization", &format!("Bearer {token}")))
    };
    let mut state = vec![get("/v1/users").json().to_string()];
    for bucket in get("/v1/buckets").json()["buckets"].as_array_mut().expect("a list") {
        bucket["drops"] = Value::Null;
        state.push(bucket.to_string());
    }
    for path in ["carts/mia", "sessions/mia", "strong.locks/job", "reused/old", "reused/new"] {
        let path = format!("/v1/kv/{path}");
        let (response, anonymous) = (get(&path), node.send(&Request::get(&path)).status);
        let value =
            (response.status == 200).then(|| (response.header("stator-expires"), &response.body));
        state.push(format!("{path} {} {anonymous} {value:?}", response.status));
    }
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.command(&format!("AUTH root {token}")), "+OK");
    for select in ["SELECT 0", "SELECT 1"] {
        let reads = [
            select,
            "DBSIZE",
            "SETNX text w",
            "GET text",
            "PEXPIRETIME text",
            "GET hits",
            "HGETALL user",
            "SMEMBERS tags",
            "ZSCORE board a",
            "PFCOUNT seen",
        ];
        state.extend(reads.map(|command| redis.command(command)));
    }
    state
}

#[test]
fn restored_cluster_equals_lost_one() {
    let (dir, lost) = start(&[]);
    let token = fill(&lost);
    let (target, expected) = (back_up(&dir, &lost), observe(&lost, &token));
    let (_dir, new) = Node::standalone(&[]);
    let output = new.cli(&["restore", &target]);
    assert_success(&output);
    assert!(!stderr(&output).contains("warning"), "{}", stderr(&output));
    assert_eq!(observe(&new, &token), expected);
}

#[test]
fn objects_are_protected_while_restore_runs() {
    let (dir, lost) = start(&[]);
    let pairs: Vec<String> = (0..300).map(|key| format!("k{key} v")).collect();
    assert_eq!(Redis::connect(&lost.resp).command(&format!("MSET {}", pairs.join(" "))), "+OK");
    ok(&lost, "bucket set redis.0 requests_per_second=1");
    ok(&lost, "user add ann --token --grant read:redis.0");
    let (target, (_dir, new)) = (back_up(&dir, &lost), start(&[]));
    let mut restore = new.cli_command(&["restore", &target]).spawn().expect("it was built");
    wait_until("the bucket exists", || ok(&new, "bucket list").contains("redis.0").then_some(()));
    restore.kill().and_then(|()| restore.wait()).expect("the process is ours");
    assert_eq!(new.send(&Request::get("/v1/kv/redis.0/k0")).status, 401);
}

#[test]
fn first_users_are_not_restored_while_member_is_down() {
    let (dir, lost) = start(&[]);
    ok(&lost, "put carts mia apple");
    ok(&lost, "user add ann --token");
    let (target, cluster) = (back_up(&dir, &lost), Cluster::three());
    // Unlike a dead node, a frozen one is not suspected at once.
    cluster.nodes[2].freeze();
    let output = cluster.nodes[0].cli(&["restore", &target]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("n3 is down"), "{}", stderr(&output));
    assert_eq!(cluster.nodes[0].send(&Request::get("/v1/kv/carts/mia?timeout=10s")).status, 404);
}

#[test]
fn restore_neither_revives_nor_resets_users() {
    let ((dir, source), (_dir, live)) = (start(&[]), start(&[]));
    ok(&live, "user add bob --token");
    assert!(source.send(&Request::new("DELETE", "/v1/users")).status < 300);
    ok(&source, "user add ann --token");
    let restore = format!("restore {}", back_up(&dir, &source));
    ok(&live, &restore);
    ok(&live, "user remove ann");
    assert!(stderr(&cli(&live, &restore)).contains("stay so: ann"));
    let users = ok(&live, "user list");
    assert!(users.contains("bob") && !users.contains("ann"), "{users}");
}

#[test]
fn restore_names_differences() {
    let (dir, source) = start(&["--replicas", "5"]);
    make_strong(&source);
    for line in [
        "put strong.redis.0 k v",
        "bucket set carts r=1 w=5",
        "bucket set logins conflicts=lww ttl=1h",
    ] {
        ok(&source, line);
    }
    let (target, (_dir, live)) = (back_up(&dir, &source), start(&[]));
    ok(&live, "put logins bob v");
    ok(&live, "put redis.0 mine v");
    let output = cli(&live, &format!("restore {target}"));
    assert_eq!(output.status.code(), Some(1));
    for text in ["carts had n=5", "conflicts=lww", "set logins to ttl=3600", "make-strong redis.0"]
    {
        assert!(stderr(&output).contains(text), "{}", stderr(&output));
    }
    assert_eq!(ok(&live, "get redis.0 mine"), "v");
    let carts = json(&cli(&live, "bucket get carts --json"));
    assert_eq!(json!([carts["n"], carts["r"], carts["w"]]), json!([3, 1, 3]));

    let token = ok(
        &live,
        "user add ops --token --grant cluster --grant read,write,delete:logins --grant list:logins/a",
    );
    let mut narrow = live.cli_command(&["restore", &target, "logins", "--delete"]);
    narrow.env("STATOR_TOKEN", token.trim());
    assert!(stderr(&run(narrow)).contains("only some keys of logins"));
    let rollback = cli(&live, &format!("restore {target} logins --delete"));
    crate::harness::assert_exit(&rollback, 1, &["conflicts=lww"]);
    assert_eq!(json(&cli(&live, "bucket get logins --json"))["ttl"], 3600);
}

#[test]
fn bucket_dropped_during_backup_is_missing_not_empty() {
    let (dir, mut node) = Node::standalone(&["--partitions", "4"]);
    for key in 0..40 {
        let put = Request::put(format!("/v1/kv/photos/{key}"), vec![0; 300_000]);
        assert_eq!(node.send(&put).status, 204);
    }
    assert_success(&node.cli(&["put", "carts", "old", "v"]));
    let (audit, target) = (dir.path().join("audit"), dir.path().join("target"));
    let [audit, target] = [&audit, &target].map(|path| path.to_str().expect("plain"));
    node.stop();
    // The backup can't finish at this rate.
    node.start(&["--background-bytes-per-second", "65536", "--audit-log", audit]);
    node.wait_ready();
    let mut backup = node.cli_command(&["backup", target]).spawn().expect("it was built");
    wait_until("it reads objects", || {
        std::fs::read_to_string(audit).ok().filter(|log| log.contains("read objects"))
    });
    ok(&node, "bucket drop carts --yes");
    assert_success(&node.cli(&["put", "carts", "new", "v"]));
    node.stop();
    node.start(&[]);
    assert!(backup.wait().expect("the process is ours").success());
    for flag in ["--replace", "--delete"] {
        let output = node.cli(&["restore", target, "carts", flag]);
        assert!(!output.status.success() && stderr(&output).contains("carts was dropped"));
    }
    assert_success(&node.cli(&["restore", target, "photos"]));
}

#[test]
fn status_names_failing_requests_release_and_last_backup() {
    let mut cluster = Cluster::three();
    let status = |cluster: &Cluster| assert_success(&cluster.nodes[0].cli(&["cluster", "status"]));
    wait_until("the format is raised", || {
        status(&cluster).contains("(data format 4): n1, n2, n3\nlast backup: none").then_some(())
    });
    assert_success(&cluster.nodes[0].cli(&["bucket", "set", "ledger", "w=all"]));
    assert_eq!(cluster.nodes[1].send(&Request::new("POST", "/v1/backup/complete")).status, 204);
    cluster.nodes[2].kill();
    wait_until("the status names the bucket and the backup", || {
        let text = status(&cluster);
        ["Reads and writes work, except for some keys", "such as ledger.", " ago\n"]
            .iter()
            .all(|part| text.contains(part))
            .then_some(())
    });
    assert_eq!(cluster.nodes[0].send(&Request::put("/v1/kv/ledger/a", "1")).status, 503);
}
