//! Two operators commit different plans on either side of a network split. The majority side succeeds and the
//! other gets an error (safety rule 15). Meanwhile, neither side refuses writes (safety rules 8 and 11).

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

use tokio::runtime::Runtime;

use super::cluster::{ChaosCluster, NODES};
use super::link_faults::{set_links, wait_state};
use super::network::{LinkState, Route};
use crate::harness::{
    Cluster, Node, Request, StopGuard, assert_success, stderr, stdout, version_to_commit,
    wait_until,
};

/// The number of nodes on the smaller side.
const MINORITY_SIZE: usize = 2;
const MIN_WRITES: usize = 20;

const fn crosses_split(route: Route) -> bool {
    (route.from < MINORITY_SIZE) != (route.to < MINORITY_SIZE)
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and the address 127.0.0.2")]
fn only_majority_commits_during_split_and_writes_continue() {
    let runtime = Runtime::new().expect("threads");
    let cluster = ChaosCluster::new(&runtime);
    set_links(&cluster, LinkState::Cut, crosses_split);
    for observer in 0..NODES {
        for peer in (0..NODES).filter(|&peer| crosses_split(Route { from: observer, to: peer })) {
            wait_state(&cluster, observer, peer, "down");
        }
    }
    let stop = AtomicBool::new(false);
    let (minority, majority) = (&cluster.nodes()[0], &cluster.nodes()[MINORITY_SIZE]);
    scope(|threads| {
        let stop = &stop;
        let stop_guard = StopGuard(stop);
        let writers =
            [minority, majority].map(|node| threads.spawn(move || write_until(node, stop)));
        assert_success(&minority.cli(&["cluster", "weight", "n1", "150"]));
        assert_success(&majority.cli(&["cluster", "weight", "n3", "150"]));
        let (minority_version, majority_version) =
            (planned_version(minority), planned_version(majority));
        assert_eq!(minority_version, majority_version, "both sides plan the same ring version");
        let minority_commit = threads
            .spawn(move || minority.cli(&["cluster", "commit", "--version", &minority_version]));
        assert_success(&majority.cli(&["cluster", "commit", "--version", &majority_version]));
        let minority_commit = minority_commit.join().expect("no panic");
        assert!(!minority_commit.status.success(), "{}", stdout(&minority_commit));
        assert!(
            stderr(&minority_commit).contains("did not answer"),
            "{}",
            stderr(&minority_commit)
        );

        drop(stop_guard);
        let written = writers.map(|writer| writer.join().expect("no write was refused"));

        set_links(&cluster, LinkState::Open, |_| true);
        for node in cluster.nodes() {
            let version: u64 = majority_version.parse().expect("a version is a number");
            wait_until(&format!("{} uses the ring that was chosen", node.name), || {
                let ring_version = Cluster::document(node)?["ring_version"].as_u64();
                (ring_version? >= version).then_some(())
            });
            Cluster::wait_settled(node);
        }
        // The minority's change is still staged, and can be committed now.
        let next_version = planned_version(minority);
        assert_success(&minority.cli(&["cluster", "commit", "--version", &next_version]));
        cluster.nodes().iter().for_each(Cluster::wait_settled);
        for (node, written) in [minority, majority].into_iter().zip(written) {
            for number in 0..written {
                let name = &node.name;
                wait_until(&format!("write {number} through {name} is read"), || {
                    let get = Request::get(format!("/v1/kv/split/{name}-{number}?r=2"));
                    (get.try_send(&majority.http)?.status == 200).then_some(())
                });
            }
        }
    });
}

/// Puts new keys until `stop` is set, asserting that each put is acknowledged. Returns the number of keys
/// written.
fn write_until(node: &Node, stop: &AtomicBool) -> usize {
    let mut written = 0;
    while written < MIN_WRITES || !stop.load(Ordering::Relaxed) {
        let path = format!("/v1/kv/split/{}-{written}?timeout=10000", node.name);
        let response = Request::put(path, "x").try_send(&node.http).expect("the node runs");
        let body = String::from_utf8_lossy(&response.body).into_owned();
        assert_eq!(response.status, 204, "write {written} through {}: {body}", node.name);
        written += 1;
    }
    written
}

fn planned_version(node: &Node) -> String {
    let plan = assert_success(&node.cli(&["cluster", "plan"]));
    version_to_commit(&plan).unwrap_or_else(|| panic!("nothing is planned: {plan}"))
}
