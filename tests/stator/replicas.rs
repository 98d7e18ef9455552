//! Ring-wide changes: changing the replica count and rebalancing.

use serde_json::json;

use crate::harness::{Cluster, Node, Redis, Request, assert_success, json, stderr, wait_until};

const BUCKETS: [&str; 3] = ["carts", "cache", "strong.locks"];

/// Commits the staged changes and waits until every node sees the new ring as settled. Returns the plan.
fn commit(cluster: &Cluster) -> String {
    let first = &cluster.nodes[0];
    let plan = assert_success(&first.cli(&["cluster", "plan"]));
    let version = json(&first.cli(&["cluster", "plan", "--json"]))["version"].clone();
    assert_success(&first.cli(&["cluster", "commit", "--version", &version.to_string()]));
    for node in &cluster.nodes {
        wait_until("the change is settled", || {
            Cluster::document(node).filter(|status| {
                status["ring_version"] == version && status["transition"].is_null()
            })
        });
    }
    plan
}

fn primary_counts(node: &Node) -> [usize; 3] {
    let locate = |bucket| node.send(&Request::get(format!("/v1/locate/{bucket}/k"))).json();
    BUCKETS.map(|bucket| locate(bucket)["primaries"].as_array().expect("a list").len())
}

fn paths() -> impl Iterator<Item = String> {
    BUCKETS.into_iter().flat_map(|bucket| (0..20).map(move |key| format!("/v1/kv/{bucket}/{key}")))
}

fn assert_all_readable(node: &Node) {
    for path in paths() {
        let response = wait_until("it answers", || {
            Some(node.send(&Request::get(&path))).filter(|response| response.status < 500)
        });
        assert_eq!((response.status, response.body), (200, path.into_bytes()));
    }
    assert_eq!(Redis::connect(&node.resp).command("SCARD tags"), ":2");
}

#[test]
fn buckets_follow_replica_count_changes() {
    let mut cluster = Cluster::unstarted(4, &["--shards", "2"]);
    cluster.form(&["--init", "--partitions", "16"]);
    let (first, last) = (&cluster.nodes[0], &cluster.nodes[3]);
    assert_success(&first.cli(&["bucket", "set", "cache", "n=1"]));
    assert_success(&first.cli(&["bucket", "set", "carts", "w=3"]));
    for path in paths() {
        wait_until("it is stored", || {
            (first.send(&Request::put(&path, path.clone())).status < 300).then_some(())
        });
    }
    assert_eq!(Redis::connect(&first.resp).command("SADD tags a b"), ":2");
    assert!(stderr(&first.cli(&["cluster", "replicas", "3"])).contains("replicas is 3 already"));
    assert_success(&first.cli(&["cluster", "replicas", "5"]));
    assert_success(&first.cli(&["cluster", "replicas", "3"]));
    assert!(assert_success(&first.cli(&["cluster", "plan"])).starts_with("nothing is staged"));

    assert_success(&first.cli(&["cluster", "replicas", "4"]));
    let plan = commit(&cluster);
    assert!(
        plan.starts_with("replicas 4\n") && plan.contains("n changes from 3 to 4 in: carts"),
        "{plan}"
    );
    assert_eq!(primary_counts(last), [4, 1, 4]);
    assert_eq!(last.send(&Request::get("/v1/buckets/carts")).json()["n"], 4);
    assert_all_readable(last);

    assert_success(&first.cli(&["cluster", "replicas", "2"]));
    let refusal = stderr(&first.cli(&["cluster", "plan"]));
    assert!(refusal.contains("w=3 of carts"), "{refusal}");
    assert_success(&first.cli(&["bucket", "set", "carts", "w=2"]));
    let rebalance = json!({ "kind": "rebalance" }).to_string();
    assert_eq!(first.send(&Request::new("POST", "/v1/cluster/stage").body(rebalance)).status, 200);
    let plan = commit(&cluster);
    let danger = "DANGER: each partition keeps 2 of its 4 replicas, so 32 of the 64 copies";
    assert!(plan.starts_with(danger) && plan.contains("\nreplicas 2\nrebalance\n"), "{plan}");
    assert_eq!(primary_counts(last), [2, 1, 2]);
    assert!(assert_success(&first.cli(&["cluster", "plan"])).starts_with("nothing is staged"));
    cluster.converge("60s").expect("the owners agree");

    cluster.nodes[3].kill();
    cluster.nodes[3].start(&[]);
    cluster.wait_ready();
    assert_eq!(primary_counts(&cluster.nodes[3]), [2, 1, 2]);
    assert_all_readable(&cluster.nodes[3]);
}
