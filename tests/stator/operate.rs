//! Status for operators: each node's data, and whether the cluster has converged.

use serde_json::Value;

use crate::harness::{
    Cluster, Node, PARTITIONS, Request, assert_success, json, stderr, stdout, wait_until,
};

const KEYS: usize = 60;

/// Runs `stator verify --json` and returns its exit code and report.
fn verify(node: &Node, timeout: &str) -> (Option<i32>, Value) {
    let output = node.cli(&["verify", "--json", "--timeout", timeout]);
    (output.status.code(), json(&output))
}

fn put_all(node: &Node, value: &str) {
    for number in 0..KEYS {
        let response = node.send(&Request::put(format!("/v1/kv/ledger/{number}"), value));
        assert_eq!(response.status, 204, "put {number}");
    }
}

/// Returns the Merkle root of each of the node's partitions.
fn roots(node: &Node) -> Vec<Value> {
    let node_status = node.send(&Request::get("/v1/node")).json();
    node_status["partitions"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|partition| partition["root"].clone())
        .collect()
}

/// Returns the bytes that a node has sent for exchanges and repairs.
fn repair_traffic(node: &Node) -> u64 {
    let node_status = node.send(&Request::get("/v1/node?partitions=no")).json();
    ["exchange_bytes_sent", "repair_bytes_sent"]
        .iter()
        .map(|counter| node_status["since_start"][counter].as_u64().expect("a count"))
        .sum()
}

/// Each node measures its own writes, and the results are combined into one table or JSON document.
#[test]
fn staleness_estimate_covers_every_coordinator() {
    let cluster = Cluster::three();
    let output = stdout(&cluster.nodes[0].cli(&["cluster", "staleness"]));
    assert!(output.contains("no estimate yet"), "{output}");
    for node in &cluster.nodes {
        put_all(node, &node.name);
    }
    let args = ["cluster", "staleness", "-n", "3", "-r", "1", "-w", "1", "--json"];
    let document = json(&cluster.nodes[1].cli(&args));
    let nodes = document["nodes"].as_array().expect("nodes");
    assert_eq!(nodes.len(), 3);
    for node in nodes {
        assert!(node["watched_puts"].as_u64() > Some(0), "{node}");
        assert_eq!(node["replicas"].as_array().map(Vec::len), Some(2), "{node}");
        let sync = node["own_sync"]["p50_ms"].as_f64().expect("a time");
        assert!(sync > 0.0 && sync < 1000.0, "{node}");
    }
    let estimates = document["estimates"].as_array().expect("estimates");
    assert_eq!(estimates.len(), 1, "{document}");
    let initial_probability =
        estimates[0]["stale"][0]["probability"].as_f64().expect("a probability");
    let later_probability =
        estimates[0]["stale"][4]["probability"].as_f64().expect("a probability");
    assert!(
        (0.0..=1.0).contains(&initial_probability) && later_probability <= initial_probability,
        "{document}"
    );

    let output = cluster.nodes[1].cli(&["cluster", "staleness", "-n", "3", "-w", "4"]);
    assert_ne!(output.status.code(), Some(0));
    assert!(stderr(&output).contains("w=4 can't be met"), "{}", stderr(&output));
    // Poll, because the empty estimate for the default settings is still cached from the first query.
    wait_until("the default estimate is refreshed", || {
        let output = stdout(&cluster.nodes[0].cli(&["cluster", "staleness"]));
        (output.contains("PUTS MEASURED") && output.contains("99.9 % AFTER")).then_some(())
    });
}

#[test]
fn verify_reports_dead_node_and_passes_after_restart() {
    let mut cluster = Cluster::three();
    put_all(&cluster.nodes[0], "before");
    let (status, document) = verify(&cluster.nodes[0], "60s");
    assert_eq!((status, &document["converged"]), (Some(0), &true.into()), "{document}");
    assert_eq!(document["nodes"].as_array().map(Vec::len), Some(3));

    cluster.nodes[2].kill();
    put_all(&cluster.nodes[0], "while n3 is dead");
    let (status, document) = verify(&cluster.nodes[0], "1s");
    assert_eq!((status, &document["converged"]), (Some(1), &false.into()), "{document}");
    let reasons = document["reasons"].as_array().expect("reasons");
    assert!(
        reasons.iter().any(|reason| reason["kind"] == "not-asked" && reason["node"] == "n3"),
        "{document}"
    );
    let output = cluster.nodes[0].cli(&["verify", "--timeout", "0s"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        stdout(&output).contains("n3 can't be queried: no node answers"),
        "{}",
        stdout(&output)
    );

    cluster.nodes[2].start(&[]);
    let (status, document) = verify(&cluster.nodes[1], "60s");
    assert_eq!((status, &document["reasons"]), (Some(0), &Value::Array(vec![])), "{document}");
    // Confirm the report: n3 has all the writes it missed, and the roots match.
    for number in 0..KEYS {
        let response =
            cluster.nodes[2].send(&Request::get(format!("/v1/kv/ledger/{number}?r=all")));
        let value = String::from_utf8_lossy(&response.body).into_owned();
        assert!(value.contains("while n3 is dead"), "{number}: {} {value}", response.status);
    }
    let (first, third) = (roots(&cluster.nodes[0]), roots(&cluster.nodes[2]));
    assert_eq!((first.len(), &first), (PARTITIONS, &third));
    assert!(first.iter().all(Value::is_string), "trees are built");
}

#[test]
fn verify_waits_until_lost_store_is_refilled() {
    let mut cluster = Cluster::three();
    put_all(&cluster.nodes[0], "kept by others");
    cluster.nodes[1].kill();
    cluster.nodes[1].lose_store();
    cluster.nodes[1].start(&[]);
    let (status, document) = verify(&cluster.nodes[1], "60s");
    assert_eq!(status, Some(0), "{document}");
    let node_status = cluster.nodes[1].send(&Request::get("/v1/node")).json();
    let empty_root = Value::from("0".repeat(32));
    let nonempty = roots(&cluster.nodes[1]).iter().filter(|root| **root != empty_root).count();
    assert!(nonempty > 20, "{nonempty} partitions of {KEYS} objects: {node_status}");
    // The peers must report having sent every key and value at least once.
    let bytes_sent: u64 = [0, 2].iter().map(|&peer| repair_traffic(&cluster.nodes[peer])).sum();
    let min_bytes = KEYS * "ledger/0kept by others".len();
    assert!(bytes_sent >= min_bytes as u64, "{bytes_sent} bytes sent are too few for {min_bytes}");
}

#[test]
fn status_shows_node_details_and_unreachable_nodes() {
    let mut cluster = Cluster::three();
    put_all(&cluster.nodes[0], "x");
    cluster.nodes[1].kill();
    let text = assert_success(&cluster.nodes[0].cli(&["cluster", "status"]));
    assert!(text.contains("EXCHANGES"), "{text}");
    assert!(text.contains("n2 can't be queried: no node answers at"), "{text}");

    let document = json(&cluster.nodes[0].cli(&["cluster", "status", "--json"]));
    let members = document["members"].as_array().expect("members");
    let member =
        |name: &str| members.iter().find(|member| member["name"] == name).expect("a member");
    assert_eq!(
        (&member("n3")["hints"], &member("n3")["node"]["replicas"]),
        (&0.into(), &PARTITIONS.into())
    );
    assert_eq!(member("n2")["hints"], Value::Null, "unknown for a dead node");
    assert!(member("n2")["node"]["error"].is_string());

    cluster.wait_down(0, "n2");
    let first = &cluster.nodes[0];
    assert_success(&first.cli(&["cluster", "remove", "--dead", "n2"]));
    let advice = "A change that takes n2 out of the ring is staged";
    wait_until("the status and the console advise the commit", || {
        let status = assert_success(&first.cli(&["cluster", "status", "--all"]));
        let console = first.send(&Request::get("/console")).body;
        (status.contains(advice) && String::from_utf8_lossy(&console).contains(advice))
            .then_some(())
    });
}
