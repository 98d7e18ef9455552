//! Data directories that are put back to a snapshot of a running node.

use std::path::{Path, PathBuf};

use walkdir::WalkDir;

use crate::harness::{Cluster, Node, Request, run, stator, stderr, succeeds, until};

const CART: &str = "/v1/kv/carts/alice";
const LOCK: &str = "/v1/kv/strong.locks/job";

/// Copies the data directory of a node that stands still or is stopped.
fn copy(from: &Path, name: &str) -> PathBuf {
    let to = from.with_extension(name);
    for entry in WalkDir::new(from) {
        let entry = entry.expect("an entry");
        let target = to.join(entry.path().strip_prefix(from).expect("it is below"));
        if entry.file_type().is_dir() {
            std::fs::create_dir(target).expect("a new folder");
        } else {
            std::fs::copy(entry.path(), target).expect("a copy");
        }
    }
    to
}

fn snapshot(node: &Node) -> PathBuf {
    node.stand_still();
    let snapshot = copy(&node.data, "snapshot");
    node.go_on();
    snapshot
}

/// Kills a node and replaces its data directory. The snapshot stays.
fn put_back(node: &mut Node, snapshot: &Path) {
    node.kill();
    std::fs::remove_dir_all(&node.data).expect("the node has a directory");
    std::fs::rename(copy(snapshot, "restored"), &node.data).expect("a rename");
}

fn declare(node: &Node, flags: &[&str]) -> std::process::Output {
    let data = node.data.to_str().expect("a plain path");
    run(stator(&[&["declare-restore", "--data", data], flags].concat()))
}

/// Writes a key until that is acknowledged, and returns the answer's ETag as a number, if it is one.
fn put(node: &Node, target: &str, value: &str) -> Option<u64> {
    let answer = until("a put is acknowledged", || {
        Some(node.send(&Request::put(target, value))).filter(|answer| answer.status == 204)
    });
    answer.header("etag")?.trim_matches('"').parse().ok()
}

fn read_from_all(node: &Node, target: &str) -> u16 {
    until("all replicas answer", || {
        let status = node.send(&Request::get(format!("{target}?r=3"))).status;
        (status < 500).then_some(status)
    })
}

fn has_set_aside(node: &Node) -> bool {
    let mut entries = std::fs::read_dir(&node.data).expect("the node has a directory").flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with("store.aside"))
}

#[test]
fn a_node_finds_that_its_store_went_back_and_is_refilled() {
    let mut cluster = Cluster::three();
    let old = snapshot(&cluster.nodes[2]);
    // As the coordinator, n3 sends no acknowledgement that could carry its mark.
    put(&cluster.nodes[2], &format!("{CART}?w=3"), "apple");
    let n3 = &mut cluster.nodes[2];
    put_back(n3, &old);
    n3.start(&[]);
    until("n3 sets its store aside", || has_set_aside(n3).then_some(()));
    n3.wait_ready();
    assert!(n3.logged().contains("restored from a snapshot"), "{}", n3.logged());
    assert!(matches!(read_from_all(n3, CART), 200 | 300));
}

#[test]
fn a_restore_of_one_node_can_be_declared_unless_nobody_can_refill_it() {
    let mut cluster = Cluster::three();
    assert!(stderr(&declare(&cluster.nodes[2], &[])).contains("in use"));
    cluster.nodes[2].kill();
    assert!(succeeds(&declare(&cluster.nodes[2], &[])).contains("store.aside"));
    assert!(has_set_aside(&cluster.nodes[2]));

    let (_dir, mut alone) = Node::alone(&[]);
    alone.kill();
    assert!(stderr(&declare(&alone, &[])).contains("--whole-cluster"));
    assert!(!has_set_aside(&alone));
}

#[test]
fn a_cluster_that_is_declared_restored_keeps_its_data_and_repeats_no_token() {
    let mut cluster = Cluster::three();
    put(&cluster.nodes[0], &format!("{CART}?w=3"), "apple");
    // The snapshots are of different moments, and n1 starts once more in between.
    let mut snapshots = vec![snapshot(&cluster.nodes[0])];
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&[]);
    cluster.wait_ready();
    put(&cluster.nodes[1], "/v1/kv/carts/bob?w=3", "pear");
    snapshots.extend(cluster.nodes[1..].iter().map(snapshot));
    let mut token = put(&cluster.nodes[1], LOCK, "lost").expect("a version");
    for _ in 0..2 {
        for (node, snapshot) in cluster.nodes.iter_mut().zip(&snapshots) {
            put_back(node, snapshot);
            succeeds(&declare(node, &["--whole-cluster"]));
        }
        cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
        cluster.wait_ready();
        assert!(matches!(read_from_all(&cluster.nodes[0], CART), 200 | 300));
        let next = put(&cluster.nodes[1], LOCK, "next").expect("a version");
        assert!(next > token, "{next} follows {token}");
        assert!(!cluster.nodes.iter().any(has_set_aside));
        token = next;
    }
}

#[test]
fn tokens_rise_with_each_restore_also_of_copies_from_after_a_restore() {
    let (_dir, mut node) = Node::alone(&[]);
    let mut token = put(&node, LOCK, "first").expect("a version");
    node.kill();
    let mut copies = vec![copy(&node.data, "before")];
    for restored in [0, 1, 1, 0] {
        put_back(&mut node, &copies[restored]);
        succeeds(&declare(&node, &["--whole-cluster"]));
        node.start(&[]);
        node.wait_ready();
        let next = put(&node, LOCK, "next").expect("a version");
        assert!(next > token, "{next} follows {token}");
        token = next;
        node.kill();
        if copies.len() == 1 {
            copies.push(copy(&node.data, "after"));
        }
    }
}
