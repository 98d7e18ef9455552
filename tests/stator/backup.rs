//! Backs up and restores live clusters.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::{
    Cluster, Node, PARTITIONS, Request, assert_success, json, run, stderr, stdout, wait_until,
};

const KEYS: u32 = 300;

fn path(key: u32) -> String {
    format!("/v1/kv/carts/cart/{key}")
}

fn put(node: &Node, target: impl Into<String>, value: impl Into<Vec<u8>>) {
    let response = node.send(&Request::put(target, value));
    assert_eq!(response.status, 204, "{}", String::from_utf8_lossy(&response.body));
}

/// Overwrites a key, using the context of its current value.
fn replace(node: &Node, target: &str, value: &str) {
    let current = node.send(&Request::get(target));
    assert_eq!(node.send(&Request::put(target, value).context(&current)).status, 204);
}

fn delete(node: &Node, target: impl Into<String>) {
    assert!(node.send(&Request::new("DELETE", target)).status < 300);
}

/// Reads every cart. Missing carts map to `None`.
fn carts(node: &Node) -> BTreeMap<u32, Option<Vec<u8>>> {
    let read = |key| {
        let response = node.send(&Request::get(path(key)));
        (key, (response.status == 200).then_some(response.body))
    };
    (0..KEYS).map(read).collect()
}

fn version(node: &Node, key: &str) -> u64 {
    let response = node.send(&Request::get(format!("/v1/kv/strong.jobs/{key}")));
    let tag = response.header("etag").expect("a strong key has a version");
    tag.trim_matches('"').parse().expect("a number")
}

/// Writes carts of varying sizes (deleting some), siblings, a value with all kinds of metadata, and a strong
/// key.
fn fill(node: &Node) {
    let set = ["bucket", "set", "lists", "conflicts=lww", "max_siblings=7"];
    assert_success(&node.cli(&set));
    for key in 0..KEYS {
        put(node, path(key), vec![key as u8; (key * 40) as usize]);
    }
    (0..KEYS).step_by(10).for_each(|key| delete(node, path(key)));
    for value in ["apple", "pear"] {
        put(node, "/v1/kv/carts/siblings", value);
    }
    let full = Request::put("/v1/kv/carts/full", "milk")
        .header("Content-Type", "text/x-cart")
        .header("Stator-Meta-Colour", "red")
        .header("Stator-TTL", "5000");
    assert_eq!(node.send(&full).status, 204);
    (0..5).for_each(|i| put(node, "/v1/kv/strong.jobs/lock", i.to_string()));
}

#[test]
fn backup_with_one_node_down_restores_everything() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut cluster = Cluster::three();
    fill(&cluster.nodes[0]);
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    replace(node, &path(1), "written to two nodes");
    let (before, lock_version) = (carts(node), version(node, "lock"));
    let first = json(&node.cli(&["backup", &target, "--json"]));
    assert_eq!(first["objects"], u64::from(KEYS - KEYS / 10) + 3, "{first}");

    replace(node, &path(2), "written later");
    delete(node, path(3));
    let second = json(&node.cli(&["backup", &target, "--json"]));
    let added_bytes = |backup: &Value| backup["added_bytes"].as_u64().expect("a number");
    assert!(added_bytes(&second) * 10 < added_bytes(&first), "only what has changed: {second}");
    let listing = node.cli(&["backup", "list", &target]);
    assert_eq!(assert_success(&listing).lines().count(), 3);
    assert_success(&node.cli(&["backup", "verify", &target]));
    drop(cluster);

    let (_dir, other) = Node::standalone(&[]);
    let time = first["time"].as_str().expect("a time");
    let output = other.cli(&["restore", &target, "--at", time]);
    assert!(assert_success(&output).starts_with("273 objects"), "{}", stdout(&output));
    assert_eq!(carts(&other), before);
    assert!(version(&other, "lock") > lock_version);
    put(&other, "/v1/kv/strong.jobs/new", "1");
    assert!(
        version(&other, "new") > lock_version,
        "a token of a lock that is gone may still be in use"
    );
    assert_eq!(other.send(&Request::get("/v1/kv/carts/siblings")).status, 300);
    let full = other.send(&Request::get("/v1/kv/carts/full"));
    let headers = ["content-type", "stator-meta-colour"].map(|name| full.header(name));
    assert_eq!(headers, ["text/x-cart", "red"].map(|value| Some(value.to_owned())));
    assert!(full.header("stator-expires").is_some());
    let lists = json(&other.cli(&["bucket", "get", "lists", "--json"]));
    assert_eq!((&lists["conflicts"], &lists["max_siblings"]), (&"lww".into(), &7.into()));

    // A restore keeps values written since the backup, unless `--replace` is given.
    replace(&other, &path(5), "newer");
    let mistyped = other.cli(&["restore", &target, "carts", "cart/5", "--replace"]);
    assert_eq!(mistyped.status.code(), Some(2), "a prefix follows its bucket after a slash");
    let second_restore = other.cli(&["restore", &target, "carts/cart/5"]);
    assert!(assert_success(&second_restore).contains("kept"), "{}", stdout(&second_restore));
    assert_eq!(carts(&other)[&5], Some(b"newer".to_vec()));
    assert_success(&other.cli(&["restore", &target, "carts/cart/5", "--replace"]));
    assert_eq!(carts(&other)[&5], before[&5]);
}

/// A leaf can become empty when its last tombstone is collected. An accepted loss has the same effect.
#[test]
fn incremental_backup_drops_emptied_leaves() {
    let (dir, mut node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    (0..20).for_each(|key| put(&node, path(key), "old"));
    for _ in 0..2 {
        assert_eq!(stderr(&node.cli(&["backup", &target])), "");
    }
    node.stop();
    node.lose_store();
    assert_success(&node.run_line("accept-loss --data n1"));
    node.start(&[]);
    node.wait_ready();
    put(&node, path(20), "new");
    assert_eq!(json(&node.cli(&["backup", &target, "--json"]))["objects"], 1);
}

/// The backup must fail, because the two dead owners may hold the only copies of a write.
#[test]
fn backup_fails_and_lists_unreachable_nodes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let target = dir.path().to_str().expect("plain");
    let mut cluster = Cluster::three();
    put(&cluster.nodes[0], path(1), "1");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let output = cluster.nodes[0].cli(&["backup", target, "--wait", "1s"]);
    assert_eq!(output.status.code(), Some(1), "{}", stdout(&output));
    let message = stderr(&output);
    assert!(
        message.contains("n2, n3 can't be reached\n")
            && message.contains(&format!("partitions 0-{}", PARTITIONS - 1)),
        "{message}"
    );
    for command in [&["restore", target][..], &["backup", "verify", target]] {
        let output = cluster.nodes[0].cli(command);
        assert_eq!(output.status.code(), Some(2), "{command:?}");
        assert!(stderr(&output).contains("there is no complete backup"), "{}", stderr(&output));
    }
}

/// Waits until the audit log shows that a backup is copying objects.
fn wait_for_copying(audit_log: &str) {
    wait_until("the backup reads objects", || {
        std::fs::read_to_string(audit_log).ok().filter(|log| log.contains("read objects"))
    });
}

#[test]
fn wait_timeout_starts_at_outage() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::unstarted(3, &["--background-bytes-per-second", "100KB"]);
    let audit_log = cluster.dir.path().join("audit.log").display().to_string();
    cluster.form(&["--init", "--audit-log", &audit_log]);
    // Enough data to keep the backup busy for minutes at this rate.
    (0..100).for_each(|key| put(&cluster.nodes[0], path(key) + "?w=all", vec![1; 400_000]));
    let target = dir.path().to_str().expect("plain");
    let mut backup = cluster.nodes[0].cli_command(&["backup", target, "--wait", "3s"]);
    let mut backup = backup.stderr(Stdio::piped()).spawn().expect("the binary was built");
    wait_for_copying(&audit_log);
    // Let the backup run for longer than `--wait`. Oversleeping on a slow machine is harmless.
    std::thread::sleep(Duration::from_secs(3));
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let first_line = BufReader::new(backup.stderr.take().expect("it is piped")).lines().next();
    backup.kill().and_then(|()| backup.wait()).expect("the process is ours");
    let first_line = first_line.expect("a line").expect("text");
    assert!(first_line.starts_with("note: waiting up to 3s"), "{first_line}");
}

#[test]
fn interrupted_backup_is_listed_and_resumes_across_outage() {
    let (dir, mut node) = Node::standalone(&["--background-bytes-per-second", "100KB"]);
    // Enough data to keep the backup busy for minutes at this rate.
    (0..KEYS).for_each(|key| put(&node, path(key), vec![1; 100_000]));
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let spawn_backup = |node: &Node| {
        let mut backup = node.cli_command(&["backup", &target, "--json"]);
        backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary was built")
    };
    let is_listed =
        |node: &Node| stderr(&node.cli(&["backup", "list", &target])).contains("interrupted");
    // A backup is listed only once it has made progress, so double its running time on each attempt.
    let mut delay = Duration::from_secs(1);
    wait_until("an interrupted backup is listed", || {
        let mut backup = spawn_backup(&node);
        std::thread::sleep(delay);
        delay *= 2;
        kill_process(Pid::from_child(&backup), Signal::TERM).expect("the process is ours");
        backup.wait().expect("it ends");
        is_listed(&node).then_some(())
    });

    let audit_log = dir.path().join("audit.log").display().to_string();
    node.stop();
    node.start(&["--background-bytes-per-second", "100KB", "--audit-log", &audit_log]);
    node.wait_ready();
    let mut backup = spawn_backup(&node);
    wait_for_copying(&audit_log);
    let mut notes = BufReader::new(backup.stderr.take().expect("it is piped")).lines();
    node.kill();
    assert!(notes.any(|note| note.expect("text") == "note: waiting up to 5m: no node answers"));
    node.start(&[]);
    assert!(notes.any(|note| note.expect("text") == "note: the backup continues"));
    assert_eq!(json(&backup.wait_with_output().expect("it ends"))["objects"], KEYS);
    assert!(!is_listed(&node));
}

#[test]
fn prune_keeps_unrelated_files() {
    let (dir, node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    put(&node, path(1), "1");
    assert_success(&node.cli(&["backup", &target]));
    let names = ["holiday.zip", "download.part", "0123456789abcdef.part", &"ab".repeat(32)];
    let files = names.map(|name| dir.path().join("target/packs").join(name));
    for file in &files {
        let file = std::fs::File::create(file).expect("writable");
        file.set_modified(SystemTime::now() - Duration::from_hours(48)).expect("it is ours");
    }
    assert_success(&node.cli(&["backup", "prune", &target, "--keep", "1"]));
    assert_eq!(files.map(|file| file.exists()), [true, true, false, false]);
    assert_success(&node.cli(&["backup", "verify", &target]));
}

#[test]
fn sets_and_maps_round_trip_with_exact_scores() {
    let (dir, node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let values = [
        ("set", r#"["a","b"]"#),
        ("map", r#"{"name":"mia","visits":3}"#),
        ("scores", r#"{"$scores":{"a":1798237233.6659575,"b":98.70497179280261}}"#),
    ];
    for (key, value) in values {
        let request = Request::put(format!("/v1/kv/b/{key}"), value);
        assert!(
            node.send(&request.header("Content-Type", "application/vnd.stator+json")).status < 300
        );
    }
    assert_success(&node.cli(&["backup", &target]));
    assert_success(&node.cli(&["backup", "verify", &target]));
    let (_dir, other) = Node::standalone(&[]);
    assert_success(&other.cli(&["restore", &target]));
    for (key, value) in values {
        let response = other.send(&Request::get(format!("/v1/kv/b/{key}")));
        assert_eq!(String::from_utf8_lossy(&response.body), value);
    }

    let removal = Request::new("POST", "/v1/kv/b/set").body(r#"{"remove":["a"]}"#);
    assert!(other.send(&removal).status < 300);
    let plan = other.cli(&["restore", &target, "--add-members", "--dry-run"]);
    assert!(plan.stdout.starts_with(b"extend  b/set\n1 object"), "{plan:?}");
    for (flags, expected) in [(&[][..], r#"["b"]"#), (&["--add-members"], r#"["a","b"]"#)] {
        assert_success(&other.cli(&[&["restore", &target], flags].concat()));
        let response = other.send(&Request::get("/v1/kv/b/set"));
        assert_eq!(String::from_utf8_lossy(&response.body), expected);
    }
}

fn largest_file(dir: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(dir).expect("a folder").map(|file| file.expect("a file"));
    let largest = files.max_by_key(|file| file.metadata().map_or(0, |metadata| metadata.len()));
    largest.expect("there is one").path()
}

#[test]
fn backup_recopies_only_lost_packs() {
    let (dir, mut node) = Node::standalone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    put(&node, path(1), "1".repeat(1000));
    let added_bytes =
        |node: &Node| json(&node.cli(&["backup", &target, "--json"]))["added_bytes"].clone();
    let first = added_bytes(&node);
    node.kill();
    assert_eq!(node.cli(&["backup", &target]).status.code(), Some(1));
    node.start(&[]);
    node.wait_ready();
    assert_eq!(added_bytes(&node), 0, "a failed backup keeps the previous one as the base");
    std::fs::remove_dir_all(dir.path().join("target/packs")).expect("it is there");
    assert_eq!(added_bytes(&node), first);
    assert_success(&node.cli(&["backup", "verify", &target]));

    let output = node.cli(&["restore", &target, "cart"]);
    assert!(stderr(&output).contains("it has the bucket carts"), "{}", stderr(&output));
}

#[test]
fn encrypted_backup_requires_key_and_detects_damage() {
    let (dir, node) = Node::standalone(&[]);
    let file = |name: &str| dir.path().join(name).to_str().expect("plain").to_owned();
    let (target, key, wrong_key) = (file("target"), file("key"), file("other"));
    std::fs::write(&key, "correct horse\n").expect("writable");
    std::fs::write(&wrong_key, "battery staple\n").expect("writable");
    put(&node, path(1), "a secret that nobody else may read".repeat(100));
    assert_success(&node.cli(&["backup", &target, "--key-file", &key]));
    let pack = largest_file(&dir.path().join("target/packs"));
    let bytes = std::fs::read(&pack).expect("readable");
    assert!(!bytes.windows(8).any(|part| part == b"a secret"));
    let verify = |key: &[&str]| node.cli(&[&["backup", "verify", &target], key].concat());
    assert_success(&verify(&["--key-file", &key]));
    for (args, expected) in
        [(&["--key-file", &*wrong_key][..], "does not have the key"), (&[], "are encrypted")]
    {
        let output = verify(args);
        assert!(
            !output.status.success() && stderr(&output).contains(expected),
            "{}",
            stderr(&output)
        );
    }
    std::fs::write(&pack, &bytes[..bytes.len() - 1]).expect("writable");
    let damaged = verify(&["--key-file", &key]);
    assert_eq!(damaged.status.code(), Some(1));
    assert!(stderr(&damaged).contains("its contents have changed"), "{}", stderr(&damaged));
}

/// This marker was written by version 0.1, which treated the byte-order mark and the CR as part of the key.
#[test]
fn opens_target_encrypted_with_legacy_key_encoding() {
    const MARKER: &str = r#"{"format":1,"salt":"EMkP3Q0rhrvikoMhfRrP+w==",
        "check":"QjYDYcKcdB6/W5e3mtVRm26THn4eXLdLJDr3+a3W4dL4rsSn29Slz96koX71yUNuPJqpMsqPyg=="}"#;
    let (dir, node) = Node::standalone(&[]);
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("writable");
        path.display().to_string()
    };
    let target = dir.path().join("target").display().to_string();
    std::fs::create_dir(&target).expect("writable");
    file("target/stator-backup.json", MARKER);
    let bom_key = file("marked.key", "\u{feff}correct horse\r\nbattery staple\r\n");
    let plain_key = file("plain.key", "correct horse\nbattery staple\n");
    put(&node, path(1), "apple");
    assert_success(&node.cli(&["backup", &target, "--key-file", &bom_key]));
    delete(&node, path(1));
    assert_success(&node.cli(&["restore", &target, "--key-file", &plain_key]));
    assert_eq!(node.send(&Request::get(path(1))).body, b"apple");
}

#[test]
fn concurrent_first_encrypted_backups_all_succeed() {
    let (dir, node) = Node::standalone(&[]);
    let [target, key] = ["target", "key"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&key, "correct horse\n").expect("writable");
    put(&node, path(1), "apple");
    let spawn_backup = |()| {
        let mut backup = node.cli_command(&["backup", &target, "--key-file", &key]);
        backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary was built")
    };
    for backup in [(); 3].map(spawn_backup) {
        assert_success(&backup.wait_with_output().expect("it ends"));
    }
    let output = node.cli(&["backup", "verify", &target, "--key-file", &key]);
    assert_eq!(assert_success(&output).matches("complete").count(), 3);
}

#[test]
fn damaged_or_future_backup_is_reported_and_isolated() {
    let (dir, node) = Node::standalone(&[]);
    let target = dir.path().join("target").display().to_string();
    let manifest = |time: &str| Path::new(&target).join("backups").join(time);
    put(&node, path(1), "apple");
    assert_success(&node.cli(&["backup", &target]));
    std::fs::write(manifest("2999-01-01T00:00:00Z"), "garbage").expect("writable");
    let next = node.cli(&["backup", &target, "--json"]);
    assert_eq!(json(&next)["time"], "2999-01-01T00:00:01Z");
    assert!(["is damaged", "check the clocks"].iter().all(|phrase| stderr(&next).contains(phrase)));
    for (command, lines) in [("list", 3), ("verify", 2)] {
        let output = node.cli(&["backup", command, &target]);
        assert_eq!((output.status.code(), stdout(&output).lines().count()), (Some(1), lines));
    }
    assert_eq!(node.cli(&["backup", "prune", &target, "--keep", "2"]).status.code(), Some(1));

    std::fs::rename(manifest("2999-01-01T00:00:01Z"), manifest("9999-12-31T23:59:59Z"))
        .expect("writable");
    let last = node.cli(&["backup", &target]);
    assert_eq!(last.status.code(), Some(1));
    assert!(stderr(&last).contains("the year 9999"), "{}", stderr(&last));
    assert_success(&node.cli(&["restore", &target]));
}

#[test]
fn rejects_s3_url_with_single_slash() {
    let (dir, node) = Node::standalone(&[]);
    let mut backup = node.cli_command(&["backup", "s3:/bucket/folder"]);
    backup.current_dir(dir.path());
    let output = run(backup);
    assert!(stderr(&output).contains("a slash is missing"), "{}", stderr(&output));
    assert!(!dir.path().join("s3:").exists());
}

#[test]
fn reading_a_partition_raises_no_version() {
    let (_dir, node) = Node::standalone(&["--partitions", "1"]);
    put(&node, "/v1/kv/strong.jobs/first", "1");
    assert_eq!(node.send(&Request::get("/v1/backup/0?round=1000000000")).status, 200);
    put(&node, "/v1/kv/strong.jobs/lock", "1");
    assert!(version(&node, "lock") < 1_000_000_000);
}

#[test]
fn older_command_gets_no_object_that_it_would_take_for_damaged() {
    let (_dir, node) = Node::standalone(&["--partitions", "1"]);
    // The older command doesn't name its format.
    let has_refusal = || {
        let read = |first: u32| Request::get(format!("/v1/backup/0?leaves={first}-{}", first + 63));
        (0..4096).step_by(64).any(|first| node.send(&read(first)).status == 403)
    };
    put(&node, "/v1/kv/sessions/ann", "1");
    assert!(!has_refusal());
    assert_eq!(node.send(&Request::new("POST", "/v1/kv/sessions/ann?renew=3600")).status, 204);
    wait_until("the renewed value is refused", || has_refusal().then_some(()));
}
