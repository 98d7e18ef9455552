//! The last good backup survives a rebuilt cluster, a loss and a store's expiry rule.

use std::fs;

use crate::harness::{Cluster, Node, assert_exit, assert_success, json, stdout};

#[test]
fn backup_refuses_the_target_of_another_cluster() {
    let [(dir, old), (_dir, rebuilt)] = [(); 2].map(|()| Node::standalone(&[]));
    let target = dir.path().join("target").display().to_string();
    assert_success(&old.run_line("put carts ann milk"));
    assert_success(&old.cli(&["backup", &target]));
    assert_exit(&rebuilt.cli(&["backup", &target]), 1, &["another cluster"]);
    assert_success(&rebuilt.cli(&["backup", "prune", &target, "--keep", "1"]));
    assert_success(&rebuilt.cli(&["restore", &target]));
    assert_eq!(stdout(&rebuilt.run_line("get carts ann")), "milk");
}

#[test]
fn backup_with_gaps_displaces_no_complete_one() {
    let mut cluster = Cluster::three();
    for line in ["put carts ann milk", "backup target", "delete carts ann", "bucket set logs w=1"] {
        assert_success(&cluster.nodes[0].run_line(line));
    }
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    let partial = node.run_line("backup target --json");
    assert_exit(&partial, 1, &["has gaps"]);
    assert_exit(&node.run_line("backup verify target"), 1, &["gaps"]);
    assert_success(&node.run_line("backup prune target --keep 1"));
    assert_exit(&node.run_line("restore target carts"), 0, &["later backups have gaps"]);
    assert_eq!(stdout(&node.run_line("get carts ann")), "milk");
    let time = json(&partial)["time"].as_str().expect("a time").to_owned();
    assert_success(&node.run_line(&format!("restore target --at {time}")));
}

#[test]
fn encrypted_backup_opens_without_its_marker() {
    let (dir, node) = Node::standalone(&[]);
    fs::write(dir.path().join("key"), "correct horse\n").expect("writable");
    fs::write(dir.path().join("wrong"), "battery staple\n").expect("writable");
    for line in ["put carts ann milk", "backup target --key-file key", "delete carts ann"] {
        assert_success(&node.run_line(line));
    }
    let marker = dir.path().join("target/stator-backup.json");
    fs::remove_file(&marker).expect("it is there");
    assert!(!node.run_line("backup target --key-file wrong").status.success() && !marker.exists());
    assert_success(&node.run_line("restore target --key-file key"));
    assert_eq!(stdout(&node.run_line("get carts ann")), "milk");
    assert_success(&node.run_line("backup target --key-file key"));
    assert!(marker.exists());

    fs::remove_dir_all(dir.path().join("target/packs")).expect("it is there");
    assert_exit(&node.run_line("backup verify target --key-file key"), 1, &["missing"]);
}

#[test]
fn rollback_names_its_backup_and_asks() {
    let (_dir, node) = Node::standalone(&[]);
    assert_success(&node.run_line("put carts ann milk"));
    let backup = json(&node.run_line("backup target --json"));
    let time = backup["time"].as_str().expect("a time");
    assert_success(&node.run_line("put carts bob tea"));
    let rollback = format!("restore target carts --at {time} --delete");
    assert_exit(&node.run_line(&rollback), 2, &[time, " old", "--yes"]);
    assert_eq!(stdout(&node.run_line("get carts bob")), "tea");
    assert_success(&node.run_line(&format!("{rollback} --yes")));
    assert_eq!(node.run_line("get carts bob").status.code(), Some(4));
}

#[test]
fn restore_into_another_cluster_keeps_and_names_what_seems_older() {
    let [(dir, saved), (_dir, other)] = [(); 2].map(|()| Node::standalone(&[]));
    let target = dir.path().join("target").display().to_string();
    assert_success(&other.run_line("put carts ann earlier"));
    assert_success(&saved.run_line("put carts ann later"));
    assert_success(&saved.cli(&["backup", &target]));
    assert_exit(&other.cli(&["restore", &target]), 1, &["ann", "--replace"]);
    assert_eq!(stdout(&other.run_line("get carts ann")), "earlier");
}
