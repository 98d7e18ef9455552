//! Runs the demo's whole tour: every step passes, and no process is left running.
//!
//! This is a separate test binary, so that it runs alone: the six nodes of the tour would starve the other tests' clusters.

#[allow(dead_code, unused_imports, reason = "the other tests use all of it")]
mod stator {
    pub(crate) mod harness;
}

use std::net::TcpListener;
use std::process::Stdio;

use crate::harness::{Request, assert_success, free_ports, run, stator, stderr, wait_until};
use crate::stator::harness;

#[test]
fn tour_passes_and_cleans_up() {
    let base = free_ports(70);
    let tour = ["demo", "--exit", "--json", "--base-port", &base.to_string()];
    let text = assert_success(&run(stator(&tour)));
    let steps: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).expect("a line of JSON")).collect();
    let numbers: Vec<u64> = steps.iter().filter_map(|step| step["step"].as_u64()).collect();
    assert_eq!(numbers, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    assert!(steps.iter().all(|step| step["ok"] == true && step["title"].is_string()));
    assert_eq!(steps[0]["figures"]["nodes"], 5);
    let growth = &steps[6]["figures"];
    assert_eq!((&growth["joined"], &growth["puts"]["lost"]), (&"n6".into(), &0.into()));
    assert_eq!(steps[8]["figures"]["dev_build"], cfg!(debug_assertions));
    for number in 1..=6 {
        for port in [base + 10 * number, base + 10 * number + 1] {
            assert!(TcpListener::bind(("127.0.0.1", port)).is_ok(), "port {port} is still taken");
        }
    }
}

#[test]
fn nodes_exit_when_demo_is_killed() {
    let base = free_ports(70);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut command = stator(&["demo", "--base-port", &base.to_string(), "--data"]);
    command.arg(dir.path()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut demo = command.spawn().expect("the binary was built");
    let first = format!("127.0.0.1:{}", base + 11);
    wait_until("the first node answers", || Request::get("/livez").try_send(&first));
    demo.kill().expect("the process is ours");
    demo.wait().expect("a killed process ends");
    for number in 1..=5 {
        wait_until("a node's port is free", || {
            TcpListener::bind(("127.0.0.1", base + 10 * number + 1)).ok()
        });
    }
}

#[test]
fn reports_port_in_use() {
    let base = free_ports(70);
    let listener = TcpListener::bind(("127.0.0.1", base + 21)).expect("it was free");
    let output = run(stator(&["demo", "--exit", "--base-port", &base.to_string()]));
    assert_eq!(output.status.code(), Some(1));
    let message = stderr(&output);
    assert!(message.contains(&format!("port {} is taken", base + 21)), "{message}");
    assert!(message.contains("--base-port"), "{message}");
    drop(listener);
}
