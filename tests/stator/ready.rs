//! A node that reports ready serves puts and gets with default settings, both while its cluster grows and
//! after a restart.

use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use crate::harness::{Cluster, Node, Request, StopGuard, stderr, wait_until};

fn put(node: &Node, key: &str) -> (u16, String) {
    let response = node.send(&Request::put(format!("/v1/kv/first/{key}"), "v"));
    (response.status, String::from_utf8_lossy(&response.body).into_owned())
}

fn is_ready(node: &Node) -> bool {
    node.send(&Request::get("/readyz")).status == 200
}

/// Waits until the node is ready, then writes and reads back until `stop` is set. Returns the number of
/// writes.
fn write_until_stopped(node: &Node, stop: &AtomicBool) -> usize {
    let mut count = 0;
    while !stop.load(Ordering::SeqCst) {
        if count == 0 && !is_ready(node) {
            continue;
        }
        let key = format!("{}/{count}", node.name);
        let (status, body) = put(node, &key);
        assert_eq!(status, 204, "{key}: {body}");
        let response = node.send(&Request::get(format!("/v1/kv/first/{key}")));
        assert_eq!(response.status, 200, "{key}: {}", String::from_utf8_lossy(&response.body));
        count += 1;
    }
    count
}

/// Starts a one-node cluster with two staged joins, and returns the plan version to commit.
fn stage_two_joins() -> (TempDir, [Node; 3], String) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut nodes = ["n1", "n2", "n3"].map(|name| Node::new(dir.path(), name));
    nodes[0].start(&["--init"]);
    nodes[0].wait_ready();
    let seed = nodes[0].peer.clone();
    nodes[1..].iter_mut().for_each(|node| node.start(&["--join", &seed]));
    let version = wait_until("both joins are staged", || {
        let plan = nodes[0].send(&Request::get("/v1/cluster/plan")).json();
        (plan["changes"].as_array()?.len() == 2).then(|| plan["version"].to_string())
    });
    (dir, nodes, version)
}

/// The old one-node ring can't satisfy W=3, but the next ring can.
#[test]
fn w3_succeeds_right_after_growing_to_three_nodes() {
    let (_dir, nodes, version) = stage_two_joins();
    let output = nodes[0].cli(&["cluster", "commit", "--version", &version]);
    assert!(output.status.success(), "{}", stderr(&output));
    for number in 0..30 {
        let response = nodes[0].send(&Request::put(format!("/v1/kv/b/{number}?w=3"), "x"));
        assert_eq!(response.status, 204, "{}", String::from_utf8_lossy(&response.body));
    }
}

#[test]
fn requests_succeed_while_growing_to_three_nodes() {
    let (_dir, nodes, version) = stage_two_joins();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop_guard = StopGuard(&stop);
        let writers: Vec<_> =
            nodes.iter().map(|node| scope.spawn(|| write_until_stopped(node, &stop))).collect();
        let output = nodes[0].cli(&["cluster", "commit", "--version", &version]);
        nodes.iter().for_each(Cluster::wait_settled);
        nodes.iter().for_each(Node::wait_ready);
        drop(stop_guard);
        assert!(output.status.success(), "{}", stderr(&output));
        for writer in writers {
            writer.join().expect("every request succeeds");
        }
    });
}

#[test]
fn node_becomes_ready_at_quorum_and_stays_ready() {
    let mut cluster = Cluster::three();
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[0].start(&[]);
    wait_until("the node finds its peers unreachable", || {
        let response = cluster.nodes[0].send(&Request::get("/readyz"));
        let body = String::from_utf8_lossy(&response.body).into_owned();
        assert_eq!(response.status, 503, "{body}");
        body.contains("too few members can be reached").then_some(())
    });
    cluster.nodes[1].start(&[]);
    for node in &cluster.nodes[..2] {
        node.wait_ready();
        let (status, body) = put(node, &node.name);
        assert_eq!(status, 204, "{body}");
    }
    cluster.nodes[1].kill();
    wait_until("no quorum can be reached", || {
        (put(&cluster.nodes[0], "alone").0 == 503).then_some(())
    });
    assert!(is_ready(&cluster.nodes[0]), "the node stays ready without a quorum");
}
