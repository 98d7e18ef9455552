//! Losing a store, or rolling a data directory back to a snapshot of a running node.

use std::path::{Path, PathBuf};

use walkdir::WalkDir;

use crate::harness::{
    Cluster, Node, Request, assert_success, run, stator, stderr, stdout, wait_until,
};

const CART: &str = "/v1/kv/carts/alice";
const LOCK: &str = "/v1/kv/strong.locks/job";

/// Copies the data directory of a paused or stopped node.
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
    node.freeze();
    let snapshot = copy(&node.data, "snapshot");
    node.resume();
    snapshot
}

/// Kills a node and replaces its data directory with a copy of the snapshot.
fn roll_back(node: &mut Node, snapshot: &Path) {
    node.kill();
    std::fs::remove_dir_all(&node.data).expect("the node has a directory");
    std::fs::rename(copy(snapshot, "restored"), &node.data).expect("a rename");
}

fn declare_restore(node: &Node, flags: &[&str]) -> std::process::Output {
    let data = node.data.to_str().expect("a plain path");
    run(stator(&[&["declare-restore", "--data", data], flags].concat()))
}

/// Retries a put until it is acknowledged, and returns the ETag if it is numeric.
fn put(node: &Node, target: &str, value: &str) -> Option<u64> {
    let response = wait_until("a put is acknowledged", || {
        Some(node.send(&Request::put(target, value))).filter(|response| response.status == 204)
    });
    response.header("etag")?.trim_matches('"').parse().ok()
}

fn read_from_all(node: &Node, target: &str) -> u16 {
    wait_until("all replicas answer", || {
        let status = node.send(&Request::get(format!("{target}?r=3"))).status;
        (status < 500).then_some(status)
    })
}

fn has_quarantined_store(node: &Node) -> bool {
    let mut entries = std::fs::read_dir(&node.data).expect("the node has a directory").flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with("store.aside"))
}

#[test]
fn rolled_back_store_is_detected_and_refilled() {
    let mut cluster = Cluster::three();
    let old = snapshot(&cluster.nodes[2]);
    // Use n3 as the coordinator, so that it sends no acknowledgement that could carry its sync mark.
    put(&cluster.nodes[2], &format!("{CART}?w=3"), "apple");
    let n3 = &mut cluster.nodes[2];
    roll_back(n3, &old);
    n3.start(&[]);
    wait_until("n3 quarantines its store", || has_quarantined_store(n3).then_some(()));
    n3.wait_ready();
    assert!(n3.read_log().contains("restored from a snapshot"), "{}", n3.read_log());
    assert!(matches!(read_from_all(n3, CART), 200 | 300));
}

#[test]
fn single_node_restore_requires_peers_to_refill() {
    let mut cluster = Cluster::three();
    assert!(stderr(&declare_restore(&cluster.nodes[2], &[])).contains("in use"));
    cluster.nodes[2].kill();
    assert!(assert_success(&declare_restore(&cluster.nodes[2], &[])).contains("store.aside"));
    assert!(has_quarantined_store(&cluster.nodes[2]));

    let (_dir, mut single_node) = Node::standalone(&[]);
    single_node.kill();
    assert!(stderr(&declare_restore(&single_node, &[])).contains("--whole-cluster"));
    assert!(!has_quarantined_store(&single_node));
}

#[test]
fn whole_cluster_restore_keeps_data_and_reuses_no_token() {
    let mut cluster = Cluster::three();
    put(&cluster.nodes[0], &format!("{CART}?w=3"), "apple");
    // Take the snapshots at different times, and restart n1 in between.
    let mut snapshots = vec![snapshot(&cluster.nodes[0])];
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&[]);
    cluster.wait_ready();
    put(&cluster.nodes[1], "/v1/kv/carts/bob?w=3", "pear");
    snapshots.extend(cluster.nodes[1..].iter().map(snapshot));
    let mut token = put(&cluster.nodes[1], LOCK, "lost").expect("a version");
    for _ in 0..2 {
        for (node, snapshot) in cluster.nodes.iter_mut().zip(&snapshots) {
            roll_back(node, snapshot);
            assert_success(&declare_restore(node, &["--whole-cluster"]));
        }
        cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
        cluster.wait_ready();
        assert!(matches!(read_from_all(&cluster.nodes[0], CART), 200 | 300));
        let next = put(&cluster.nodes[1], LOCK, "next").expect("a version");
        assert!(next > token, "{next} follows {token}");
        assert!(!cluster.nodes.iter().any(has_quarantined_store));
        token = next;
    }
}

#[test]
fn tokens_increase_across_repeated_restores() {
    let (_dir, mut node) = Node::standalone(&[]);
    let mut token = put(&node, LOCK, "first").expect("a version");
    node.kill();
    let mut copies = vec![copy(&node.data, "before")];
    for index in [0, 1, 1, 0] {
        roll_back(&mut node, &copies[index]);
        assert_success(&declare_restore(&node, &["--whole-cluster"]));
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

#[test]
fn export_keeps_the_files_of_objects_that_a_rollback_has_lost() {
    let (dir, mut node) = Node::standalone(&[]);
    let folder = dir.path().join("carts");
    let export = |node: &Node| node.cli(&["export", "carts", folder.to_str().expect("plain")]);
    put(&node, CART, "apple");
    node.kill();
    let before = copy(&node.data, "before");
    node.start(&[]);
    node.wait_ready();
    put(&node, "/v1/kv/carts/bob", "pear");
    assert_success(&export(&node));
    roll_back(&mut node, &before);
    assert_success(&declare_restore(&node, &["--whole-cluster"]));
    node.start(&[]);
    node.wait_ready();

    let output = export(&node);
    assert!(!output.status.success() && stderr(&output).contains("older copy"), "{output:?}");
    assert!(folder.join("bob").exists());
    assert_success(&node.cli(&["delete", "carts", "alice"]));
    export(&node);
    assert!(!folder.join("alice").exists(), "it was erased after the rollback");
}

#[test]
fn total_loss_degrades_cluster_until_acknowledged() {
    let mut cluster = Cluster::with_founder_flags(2, &["--partitions", "8"]);
    assert_eq!(cluster.converge("2m"), Ok(()));
    for node in &mut cluster.nodes {
        node.kill();
        node.lose_store();
    }
    cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
    assert_eq!(cluster.converge("2m"), Ok(()));
    let status = |node: &Node| stdout(&node.cli(&["cluster", "status"]));
    for node in &cluster.nodes {
        let loss = "Degraded: all owners had lost 8 of 8 partitions";
        wait_until("the status reports the loss", || status(node).starts_with(loss).then_some(()));
    }
    let page = |path: &str| {
        String::from_utf8_lossy(&cluster.nodes[0].send(&Request::get(path)).body).into_owned()
    };
    wait_until("the metrics and the console report it", || {
        let has_metric = page("/metrics").contains("\nstator_partitions_lost 8");
        (has_metric && page("/console/").contains("had lost 8 of 8")).then_some(())
    });

    cluster.nodes[1].kill();
    let acknowledge = |node: &Node| node.cli(&["cluster", "acknowledge-loss"]);
    let output = acknowledge(&cluster.nodes[0]);
    assert!(!output.status.success() && stderr(&output).contains("n2"), "{}", stderr(&output));
    cluster.nodes[1].start(&[]);
    cluster.wait_ready();
    assert!(assert_success(&acknowledge(&cluster.nodes[0])).contains("acknowledged: 8"));
    wait_until("it is healthy", || status(&cluster.nodes[0]).starts_with("Healthy").then_some(()));
}

#[test]
fn loss_cannot_be_acknowledged_while_owner_recovers() {
    let mut cluster = Cluster::with_founder_flags(2, &["--partitions", "8"]);
    assert_eq!(cluster.converge("2m"), Ok(()));
    cluster.nodes.iter_mut().for_each(Node::kill);
    let node = &mut cluster.nodes[0];
    node.lose_store();
    node.start(&[]);
    wait_until("the command names the recovering owner", || {
        let output = node.cli(&["cluster", "acknowledge-loss"]);
        assert!(!output.status.success());
        stderr(&output).contains("n1 is still being filled").then_some(())
    });
}

#[test]
fn single_node_in_memory_restarts_empty_and_healthy() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(dir.path(), "n1").with_flags(&["--engine", "memory"]);
    node.start(&["--init"]);
    node.wait_ready();
    node.kill();
    node.start(&[]);
    node.wait_ready();
    wait_until("it is healthy", || {
        stdout(&node.cli(&["cluster", "status"])).starts_with("Healthy").then_some(())
    });
}
