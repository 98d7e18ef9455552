//! An export is complete or fails, and can be imported as it was.

use std::fs;
use std::process::Stdio;

use crate::harness::{
    Cluster, Node, Redis, Request, assert_exit, assert_success, json, run, stdout, wait_until,
};

fn run_lines(node: &Node, lines: &[&str]) {
    for line in lines {
        assert_success(&node.run_line(line));
    }
}

fn version(node: &Node, key: &str) -> u64 {
    let tag = node.send(&Request::get(format!("/v1/kv/strong.jobs/{key}"))).header("etag");
    tag.expect("a strong key has a version").trim_matches('"').parse().expect("a number")
}

#[test]
fn import_brings_back_properties_and_rising_versions() {
    let [(dir, old), (_dir, new)] = [(); 2].map(|()| Node::standalone(&[]));
    run_lines(
        &old,
        &["bucket set sessions conflicts=lww ttl=1h", "bucket set empty max_siblings=7"],
    );
    run_lines(&old, &["put sessions ann v"]);
    let lasting = Request::put("/v1/kv/sessions/bob", "v").header("Stator-Expires", "never");
    assert_eq!(old.send(&lasting).status, 204);
    run_lines(&old, &["put strong.jobs lock v"; 3]);
    run_lines(&old, &["export --all all.jsonl"]);
    let file = dir.path().join("all.jsonl");
    assert_success(&new.cli(&["import", "--all", file.to_str().expect("plain")]));
    let properties = |bucket| json(&new.cli(&["bucket", "get", bucket, "--json"]));
    assert_eq!(properties("sessions")["conflicts"], "lww");
    assert_eq!(properties("empty")["max_siblings"], 7);
    let expiry = |node: &Node, key| {
        node.send(&Request::get(format!("/v1/kv/sessions/{key}"))).header("stator-expires")
    };
    assert_eq!([expiry(&new, "ann"), expiry(&new, "bob")], [expiry(&old, "ann"), None]);
    run_lines(&new, &["put strong.jobs other v"]);
    assert!(version(&new, "lock").min(version(&new, "other")) > version(&old, "lock"));
}

#[test]
fn repeated_export_deletes_only_its_own_files_of_erased_objects() {
    let (dir, node) = Node::standalone(&[]);
    let exists = |name: &str| dir.path().join("out").join(name).exists();
    for key in ["eu/kept", "eu/erased", "eu/edited", "us/erased"] {
        assert_success(&node.cli(&["put", "people", key, "v"]));
    }
    run_lines(&node, &["export people out"]);
    fs::write(dir.path().join("out/eu/notes"), "mine").expect("writable");
    run_lines(
        &node,
        &["delete people eu/erased", "delete people us/erased", "export people/eu/ out"],
    );
    assert_eq!(
        ["eu/kept", "eu/erased", "eu/notes", "us/erased"].map(exists),
        [true, false, true, true]
    );

    fs::write(dir.path().join("out/eu/edited"), "mine").expect("writable");
    run_lines(&node, &["delete people eu/edited"]);
    assert_exit(&node.run_line("export people out"), 1, &["eu/edited", "was changed"]);
    assert_eq!(["eu/edited", "us"].map(exists), [true, false]);

    run_lines(&node, &["bucket drop people --yes", "put people new v"]);
    assert_exit(&node.run_line("export people out"), 1, &["eu/kept", "before a drop"]);
    assert!(exists("eu/kept"));
}

#[test]
fn prefix_selects_the_lines() {
    let (_dir, node) = Node::standalone(&[]);
    run_lines(&node, &["put people eu/ann v", "put people us/bob v"]);
    let export = node.run_line("export people/eu/ -");
    assert_eq!(json(&export)["key"], "eu/ann", "{}", stdout(&export));
}

#[test]
fn folder_of_a_dropped_bucket_is_named() {
    let (dir, node) = Node::standalone(&[]);
    run_lines(&node, &["put a k v", "put b k v", "export --all out", "bucket drop b --yes"]);
    assert_exit(&node.run_line("export --all out"), 1, &["b: its bucket doesn't exist"]);
    assert!(dir.path().join("out/b/k").exists());
}

#[test]
fn killed_export_has_listed_its_files() {
    let (dir, node) = Node::standalone(&[]);
    for number in 0..200 {
        assert_eq!(node.send(&Request::put(format!("/v1/kv/b/{number}"), "v")).status, 204);
    }
    let out = dir.path().join("out");
    let mut export = node.cli_command(&["export", "b", out.to_str().expect("plain"), "--jobs=1"]);
    let mut export = export.stdout(Stdio::null()).spawn().expect("the binary was built");
    let key = wait_until("a file is there", || {
        (0..200).map(|key| key.to_string()).find(|key| out.join(key).exists())
    });
    export.kill().and_then(|()| export.wait()).expect("the process is ours");
    run_lines(&node, &[&format!("delete b {key}"), "export b out"]);
    assert!(!out.join(key).exists());
}

#[test]
fn strong_database_is_strong_after_its_import() {
    let (dir, old) = Node::standalone(&["--strong-databases"]);
    let (_dir, new) = Node::standalone(&[]);
    assert_eq!(Redis::connect(&old.resp).command("SET a 1"), "+OK");
    run_lines(&old, &["export --all all.jsonl"]);
    let file = dir.path().join("all.jsonl");
    assert_success(&new.cli(&["import", "--all", file.to_str().expect("plain")]));
    assert_eq!(Redis::connect(&new.resp).command("GET a"), "1");
}

#[test]
fn loss_destroys_no_export_or_backup_until_it_is_acknowledged() {
    let (dir, mut node) = Node::standalone(&[]);
    run_lines(&node, &["put people ann v", "export people out", "backup target"]);
    node.stop();
    node.lose_store();
    run_lines(&node, &["accept-loss --data n1"]);
    node.start(&[]);
    node.wait_ready();
    for line in ["export people out", "bucket copy people copy", "backup target"] {
        assert_exit(&node.run_line(line), 1, &["acknowledge-loss"]);
    }
    run_lines(&node, &["export people out --partial", "backup prune target --keep 1"]);
    assert!(dir.path().join("out/ann").exists());
    run_lines(
        &node,
        &["restore target", "cluster acknowledge-loss", "export people out", "get people ann"],
    );
}

#[test]
fn bucket_with_single_copies_needs_all_members() {
    let mut cluster = Cluster::three();
    run_lines(&cluster.nodes[0], &["bucket set logs w=1", "put people ann v"]);
    cluster.nodes[2].kill();
    assert_exit(&cluster.nodes[0].run_line("export logs -"), 1, &["writes that only n3"]);
    run_lines(&cluster.nodes[0], &["export people -"]);
}

#[test]
fn user_who_sees_only_some_buckets_cannot_export_all() {
    let (_dir, node) = Node::standalone(&[]);
    run_lines(&node, &["put own k v", "put other k v"]);
    let run_as = |token: &str, line: &str| {
        let mut command = node.cli_command(&line.split(' ').collect::<Vec<_>>());
        command.env("STATOR_TOKEN", token.trim());
        run(command)
    };
    let boss =
        assert_success(&node.run_line("user add boss --token --grant cluster --grant all:*"));
    let ann = assert_success(&run_as(&boss, "user add ann --token --grant read,list:own"));
    assert_exit(&run_as(&ann, "export --all -"), 1, &["may not see every bucket"]);
    assert_eq!(json(&run_as(&ann, "export --all - --partial"))["bucket"], "own");
}
