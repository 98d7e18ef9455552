//! Backups of a cluster that is used, and what comes back of them.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::harness::{Cluster, Node, Request, json, run, stderr, stdout, succeeds, until};

const KEYS: u32 = 300;

fn path(key: u32) -> String {
    format!("/v1/kv/carts/cart/{key}")
}

fn put(node: &Node, target: impl Into<String>, value: impl Into<Vec<u8>>) {
    let answer = node.send(&Request::put(target, value));
    assert_eq!(answer.status, 204, "{}", String::from_utf8_lossy(&answer.body));
}

/// Puts with the context of what is there.
fn replace(node: &Node, target: &str, value: &str) {
    let seen = node.send(&Request::get(target));
    assert_eq!(node.send(&Request::put(target, value).context(&seen)).status, 204);
}

fn delete(node: &Node, target: impl Into<String>) {
    assert!(node.send(&Request::new("DELETE", target)).status < 300);
}

/// The value of each cart; none if it doesn't exist.
fn carts(node: &Node) -> BTreeMap<u32, Option<Vec<u8>>> {
    let read = |key| {
        let answer = node.send(&Request::get(path(key)));
        (key, (answer.status == 200).then_some(answer.body))
    };
    (0..KEYS).map(read).collect()
}

fn version(node: &Node, key: &str) -> u64 {
    let answer = node.send(&Request::get(format!("/v1/kv/strong.jobs/{key}")));
    let tag = answer.header("etag").expect("a strong key has a version");
    tag.trim_matches('"').parse().expect("a number")
}

/// Carts of all sizes, some of them deleted again, siblings, a value with everything, and strong keys.
fn fill(node: &Node) {
    let set = ["bucket", "set", "lists", "conflicts=lww", "max_siblings=7"];
    succeeds(&node.cli(&set));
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
    (0..5).for_each(|turn| put(node, "/v1/kv/strong.jobs/lock", turn.to_string()));
}

#[test]
fn a_cluster_comes_back_as_it_was_when_one_node_was_missing() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut cluster = Cluster::three();
    fill(&cluster.nodes[0]);
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    replace(node, &path(1), "written to two nodes");
    let (before, lock) = (carts(node), version(node, "lock"));
    let first = json(&node.cli(&["backup", &target, "--json"]));
    assert_eq!(first["objects"], u64::from(KEYS - KEYS / 10) + 3, "{first}");

    replace(node, &path(2), "written later");
    delete(node, path(3));
    let second = json(&node.cli(&["backup", &target, "--json"]));
    let added = |backup: &Value| backup["added_bytes"].as_u64().expect("a number");
    assert!(added(&second) * 10 < added(&first), "only what has changed: {second}");
    let listed = node.cli(&["backup", "list", &target]);
    assert_eq!(succeeds(&listed).lines().count(), 3);
    succeeds(&node.cli(&["backup", "verify", &target]));
    drop(cluster);

    let (_dir, other) = Node::alone(&[]);
    let time = first["time"].as_str().expect("a time");
    let restored = other.cli(&["restore", &target, "--at", time]);
    assert!(succeeds(&restored).starts_with("273 objects"), "{}", stdout(&restored));
    assert_eq!(carts(&other), before);
    assert!(version(&other, "lock") > lock);
    put(&other, "/v1/kv/strong.jobs/new", "1");
    assert!(version(&other, "new") > lock, "a token of a lock that is gone may still be in use");
    assert_eq!(other.send(&Request::get("/v1/kv/carts/siblings")).status, 300);
    let full = other.send(&Request::get("/v1/kv/carts/full"));
    let named = ["content-type", "stator-meta-colour"].map(|name| full.header(name));
    assert_eq!(named, ["text/x-cart", "red"].map(|value| Some(value.to_owned())));
    assert!(full.header("stator-expires").is_some());
    let lists = json(&other.cli(&["bucket", "get", "lists", "--json"]));
    assert_eq!((&lists["conflicts"], &lists["max_siblings"]), (&"lww".into(), &7.into()));

    // What was written since is newer than any backup.
    replace(&other, &path(5), "newer");
    let slip = other.cli(&["restore", &target, "carts", "cart/5", "--replace"]);
    assert_eq!(slip.status.code(), Some(2), "a prefix follows its bucket after a slash");
    let again = other.cli(&["restore", &target, "carts/cart/5"]);
    assert!(succeeds(&again).contains("kept"), "{}", stdout(&again));
    assert_eq!(carts(&other)[&5], Some(b"newer".to_vec()));
    succeeds(&other.cli(&["restore", &target, "carts/cart/5", "--replace"]));
    assert_eq!(carts(&other)[&5], before[&5]);
}

/// A leaf becomes empty when its last tombstone is collected, and is empty in another cluster.
#[test]
fn a_backup_takes_over_nothing_that_the_cluster_lacks() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    (0..20).for_each(|key| put(&node, path(key), "old"));
    for _ in 0..2 {
        assert_eq!(stderr(&node.cli(&["backup", &target])), "");
    }
    let (_dir, other) = Node::alone(&[]);
    put(&other, path(20), "new");
    let made = other.cli(&["backup", &target, "--json"]);
    assert_eq!(json(&made)["objects"], 1);
    assert!(stderr(&made).contains("another cluster"), "{}", stderr(&made));
}

/// Two of three owners may have the only copies of a write.
#[test]
fn a_backup_without_enough_nodes_fails_and_names_them() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let target = dir.path().to_str().expect("plain");
    let mut cluster = Cluster::three();
    put(&cluster.nodes[0], path(1), "1");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let failed = cluster.nodes[0].cli(&["backup", target, "--wait", "1s"]);
    assert_eq!(failed.status.code(), Some(1), "{}", stdout(&failed));
    let said = stderr(&failed);
    assert!(
        said.contains("n2, n3 can't be reached\n") && said.contains("partitions 0-255"),
        "{said}"
    );
    for command in [&["restore", target][..], &["backup", "verify", target]] {
        let none = cluster.nodes[0].cli(command);
        assert_eq!(none.status.code(), Some(2), "{command:?}");
        assert!(stderr(&none).contains("there is no complete backup"), "{}", stderr(&none));
    }
}

#[test]
fn a_backup_that_is_older_than_its_wait_still_waits_for_nodes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::of_all_with(3, &["--background-bytes-per-second", "100KB"]);
    // Enough for minutes at that speed.
    (0..100).for_each(|key| put(&cluster.nodes[0], path(key) + "?w=all", vec![1; 400_000]));
    let target = dir.path().to_str().expect("plain");
    let mut backup = cluster.nodes[0].client(&["backup", target, "--wait", "3s"]);
    let mut backup = backup.stderr(Stdio::piped()).spawn().expect("the binary was built");
    std::thread::sleep(Duration::from_secs(4));
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let said = BufReader::new(backup.stderr.take().expect("it is piped")).lines().next();
    backup.kill().and_then(|()| backup.wait()).expect("the process is ours");
    let said = said.expect("a line").expect("text");
    assert!(said.starts_with("note: waiting up to 3s"), "{said}");
}

#[test]
fn an_interrupted_backup_is_listed_and_the_next_waits_while_no_node_answers() {
    let (dir, mut node) = Node::alone(&["--background-bytes-per-second", "100KB"]);
    // Enough for minutes at that speed.
    (0..KEYS).for_each(|key| put(&node, path(key), vec![1; 100_000]));
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let begin = |node: &Node| {
        let mut backup = node.client(&["backup", &target, "--json"]);
        let backup = backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        std::thread::sleep(Duration::from_secs(4));
        backup.expect("the binary was built")
    };
    let is_listed =
        |node: &Node| stderr(&node.cli(&["backup", "list", &target])).contains("interrupted");
    until("an interrupted backup is listed", || {
        let mut backup = begin(&node);
        kill_process(Pid::from_child(&backup), Signal::TERM).expect("the process is ours");
        backup.wait().expect("it ends");
        is_listed(&node).then_some(())
    });

    let mut backup = begin(&node);
    let mut notes = BufReader::new(backup.stderr.take().expect("it is piped")).lines();
    node.kill();
    assert!(notes.any(|note| note.expect("text") == "note: waiting up to 5m: no node answers"));
    node.start(&[]);
    assert!(notes.any(|note| note.expect("text") == "note: the backup continues"));
    assert_eq!(json(&backup.wait_with_output().expect("it ends"))["objects"], KEYS);
    assert!(!is_listed(&node));
}

#[test]
fn prune_deletes_only_what_backups_have_written() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    put(&node, path(1), "1");
    succeeds(&node.cli(&["backup", &target]));
    let names = ["holiday.zip", "download.part", "0123456789abcdef.part", &"ab".repeat(32)];
    let files = names.map(|name| dir.path().join("target/packs").join(name));
    for file in &files {
        let file = std::fs::File::create(file).expect("writable");
        file.set_modified(SystemTime::now() - Duration::from_hours(48)).expect("it is ours");
    }
    succeeds(&node.cli(&["backup", "prune", &target, "--keep", "1"]));
    assert_eq!(files.map(|file| file.exists()), [true, true, false, false]);
    succeeds(&node.cli(&["backup", "verify", &target]));
}

#[test]
fn a_backup_outlives_the_node_that_it_began_with() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let mut cluster = Cluster::three();
    put(&cluster.nodes[0], path(1) + "?w=all", "1");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let mut backup = cluster.nodes[0].client(&["backup", &target, "--wait", "90s", "--json"]);
    let mut backup =
        backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary was built");
    let mut notes = BufReader::new(backup.stderr.take().expect("it is piped")).lines();
    assert!(notes.any(|note| note.expect("text").contains("waiting")));
    // Otherwise it would end before its first node dies.
    let pid = Pid::from_child(&backup);
    kill_process(pid, Signal::STOP).expect("the process is ours");
    cluster.nodes[1].start(&[]);
    cluster.nodes[2].start(&[]);
    cluster.wait_ready();
    cluster.nodes[0].kill();
    kill_process(pid, Signal::CONT).expect("the process is ours");
    let ended = backup.wait_with_output().expect("it ends");
    assert!(ended.status.success(), "{:?}", notes.collect::<Vec<_>>());
    assert_eq!(json(&ended)["objects"], 1);
}

#[test]
fn sets_and_maps_are_verified_and_come_back_with_exact_scores() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    let values = [
        ("set", r#"["a","b"]"#),
        ("map", r#"{"name":"mia","visits":3}"#),
        ("scores", r#"{"$scores":{"a":1798237233.6659575,"b":98.70497179280261}}"#),
    ];
    for (key, value) in values {
        let typed = Request::put(format!("/v1/kv/b/{key}"), value);
        assert!(
            node.send(&typed.header("Content-Type", "application/vnd.stator+json")).status < 300
        );
    }
    succeeds(&node.cli(&["backup", &target]));
    succeeds(&node.cli(&["backup", "verify", &target]));
    let (_dir, other) = Node::alone(&[]);
    succeeds(&other.cli(&["restore", &target]));
    for (key, value) in values {
        let found = other.send(&Request::get(format!("/v1/kv/b/{key}")));
        assert_eq!(String::from_utf8_lossy(&found.body), value);
    }
}

fn largest(folder: &Path) -> std::path::PathBuf {
    let files = std::fs::read_dir(folder).expect("a folder").map(|file| file.expect("a file"));
    let largest = files.max_by_key(|file| file.metadata().map_or(0, |about| about.len()));
    largest.expect("there is one").path()
}

#[test]
fn a_backup_copies_again_what_the_target_has_lost_and_only_that() {
    let (dir, mut node) = Node::alone(&[]);
    let target = dir.path().join("target").to_str().expect("plain").to_owned();
    put(&node, path(1), "1".repeat(1000));
    let added =
        |node: &Node| json(&node.cli(&["backup", &target, "--json"]))["added_bytes"].clone();
    let first = added(&node);
    node.kill();
    assert_eq!(node.cli(&["backup", &target]).status.code(), Some(1));
    node.start(&[]);
    node.wait_ready();
    assert_eq!(added(&node), 0, "a failed backup leaves the last one to begin with");
    std::fs::remove_dir_all(dir.path().join("target/packs")).expect("it is there");
    assert_eq!(added(&node), first);
    succeeds(&node.cli(&["backup", "verify", &target]));

    let absent = node.cli(&["restore", &target, "cart"]);
    assert!(stderr(&absent).contains("it has the bucket carts"), "{}", stderr(&absent));
}

#[test]
fn encrypted_backups_need_their_key_and_damage_is_found() {
    let (dir, node) = Node::alone(&[]);
    let file = |name: &str| dir.path().join(name).to_str().expect("plain").to_owned();
    let (target, key, other) = (file("target"), file("key"), file("other"));
    std::fs::write(&key, "correct horse\n").expect("writable");
    std::fs::write(&other, "battery staple\n").expect("writable");
    put(&node, path(1), "a secret that nobody else may read".repeat(100));
    succeeds(&node.cli(&["backup", &target, "--key-file", &key]));
    let pack = largest(&dir.path().join("target/packs"));
    let bytes = std::fs::read(&pack).expect("readable");
    assert!(!bytes.windows(8).any(|part| part == b"a secret"));
    let verify = |key: &[&str]| node.cli(&[&["backup", "verify", &target], key].concat());
    succeeds(&verify(&["--key-file", &key]));
    for (given, why) in
        [(&["--key-file", &*other][..], "does not have the key"), (&[], "are encrypted")]
    {
        let refused = verify(given);
        assert!(
            !refused.status.success() && stderr(&refused).contains(why),
            "{}",
            stderr(&refused)
        );
    }
    std::fs::write(&pack, &bytes[..bytes.len() - 1]).expect("writable");
    let damaged = verify(&["--key-file", &key]);
    assert_eq!(damaged.status.code(), Some(1));
    assert!(stderr(&damaged).contains("its contents have changed"), "{}", stderr(&damaged));
}

/// Version 0.1 wrote this mark, with the byte-order mark and the CR as parts of the key.
#[test]
fn a_target_that_was_encrypted_under_the_old_reading_of_a_key_file_opens() {
    const MARK: &str = r#"{"format":1,"salt":"EMkP3Q0rhrvikoMhfRrP+w==",
        "check":"QjYDYcKcdB6/W5e3mtVRm26THn4eXLdLJDr3+a3W4dL4rsSn29Slz96koX71yUNuPJqpMsqPyg=="}"#;
    let (dir, node) = Node::alone(&[]);
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).expect("writable");
        path.display().to_string()
    };
    let target = dir.path().join("target").display().to_string();
    std::fs::create_dir(&target).expect("writable");
    file("target/stator-backup.json", MARK);
    let marked = file("marked.key", "\u{feff}correct horse\r\nbattery staple\r\n");
    let plain = file("plain.key", "correct horse\nbattery staple\n");
    put(&node, path(1), "apple");
    succeeds(&node.cli(&["backup", &target, "--key-file", &marked]));
    delete(&node, path(1));
    succeeds(&node.cli(&["restore", &target, "--key-file", &plain]));
    assert_eq!(node.send(&Request::get(path(1))).body, b"apple");
}

#[test]
fn first_encrypted_backups_that_begin_together_are_all_listed() {
    let (dir, node) = Node::alone(&[]);
    let [target, key] = ["target", "key"].map(|name| dir.path().join(name).display().to_string());
    std::fs::write(&key, "correct horse\n").expect("writable");
    put(&node, path(1), "apple");
    let begin = |()| {
        let mut backup = node.client(&["backup", &target, "--key-file", &key]);
        backup.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the binary was built")
    };
    for backup in [(); 3].map(begin) {
        succeeds(&backup.wait_with_output().expect("it ends"));
    }
    let verified = node.cli(&["backup", "verify", &target, "--key-file", &key]);
    assert_eq!(succeeds(&verified).matches("complete").count(), 3);
}

#[test]
fn a_damaged_or_far_off_backup_is_named_and_costs_no_other() {
    let (dir, node) = Node::alone(&[]);
    let target = dir.path().join("target").display().to_string();
    let manifest = |time: &str| Path::new(&target).join("backups").join(time);
    put(&node, path(1), "apple");
    succeeds(&node.cli(&["backup", &target]));
    std::fs::write(manifest("2999-01-01T00:00:00Z"), "garbage").expect("writable");
    let next = node.cli(&["backup", &target, "--json"]);
    assert_eq!(json(&next)["time"], "2999-01-01T00:00:01Z");
    assert!(["is damaged", "check the clocks"].iter().all(|words| stderr(&next).contains(words)));
    for (command, lines) in [("list", 3), ("verify", 2)] {
        let found = node.cli(&["backup", command, &target]);
        assert_eq!((found.status.code(), stdout(&found).lines().count()), (Some(1), lines));
    }
    assert_eq!(node.cli(&["backup", "prune", &target, "--keep", "2"]).status.code(), Some(1));

    std::fs::rename(manifest("2999-01-01T00:00:01Z"), manifest("9999-12-31T23:59:59Z"))
        .expect("writable");
    let last = node.cli(&["backup", &target]);
    assert_eq!(last.status.code(), Some(1));
    assert!(stderr(&last).contains("the year 9999"), "{}", stderr(&last));
    succeeds(&node.cli(&["restore", &target]));
}

#[test]
fn an_s3_address_with_one_slash_does_not_become_a_local_folder() {
    let (dir, node) = Node::alone(&[]);
    let mut backup = node.client(&["backup", "s3:/bucket/folder"]);
    backup.current_dir(dir.path());
    let refused = run(backup);
    assert!(stderr(&refused).contains("a slash is missing"), "{}", stderr(&refused));
    assert!(!dir.path().join("s3:").exists());
}
