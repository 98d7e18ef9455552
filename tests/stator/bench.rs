//! Runs `stator bench` with each protocol against real nodes, and checks its errors.

use std::process::Output;

use serde_json::Value;

use crate::harness::{
    Cluster, Node, Redis, Request, StallWatch, assert_success, free_ports, json, run, stator,
    stderr,
};

const KINDS: [&str; 3] = ["get", "put", "rmw"];

/// Runs `stator bench --json` until each of `kinds` has succeeded, and parses the report.
fn run_bench(node: &Node, arguments: &[&str], kinds: &[&str]) -> Value {
    let output = run_long_enough(node, &[&["--conns", "4"], arguments].concat(), kinds);
    assert_success(&output);
    let report = json(&output);
    for kind in KINDS.iter().filter(|kind| !kinds.contains(kind)) {
        assert_eq!(count(&report, kind), 0, "{kind}: {report}");
    }
    report
}

/// Runs `stator bench` for 400 ms, or longer if a slow machine answers too few requests in that time.
fn run_long_enough(node: &Node, arguments: &[&str], kinds: &[&str]) -> Output {
    ["400ms", "2s", "8s", "30s"]
        .into_iter()
        .map(|duration| run_for(duration, node, arguments))
        .find(|output| !is_too_short(output, kinds))
        .unwrap_or_else(|| panic!("{kinds:?} did not all succeed within 30 s"))
}

/// Whether a run has ended without an error, but before each of `kinds` was answered.
fn is_too_short(output: &Output, kinds: &[&str]) -> bool {
    if !output.status.success() {
        return stderr(output).contains("no request was answered in the measured time");
    }
    let report = json(output);
    errors(&report) == 0 && kinds.iter().any(|kind| count(&report, kind) == 0)
}

fn run_for(duration: &str, node: &Node, arguments: &[&str]) -> Output {
    let mut command = node.cli_command(&["bench", "--json"]);
    command.args(["--warm-up", "50ms", "--duration", duration]).args(arguments);
    command.env("STATOR_CLIENT_KEY", crate::native::key().expose());
    run(command)
}

fn errors(document: &Value) -> u64 {
    let kinds = document["errors"].as_object().expect("errors by kind");
    kinds.values().filter_map(Value::as_u64).sum()
}

fn has_only_timeouts(document: &Value) -> bool {
    let kinds = document["errors"].as_object().expect("errors by kind");
    kinds.keys().all(|kind| kind.contains("did not answer within"))
}

fn count(document: &Value, kind: &str) -> u64 {
    document[kind]["operations"].as_u64().expect("a number")
}

/// Reads a key over HTTP and returns its sibling count.
fn siblings(node: &Node, bucket: &str, key: &str) -> usize {
    let request = Request::get(format!("/v1/kv/{bucket}/{key}"));
    let response = node.send(&request.header("Accept", "application/json"));
    match response.status {
        200 => 1,
        300 => response.json()["siblings"].as_array().expect("siblings").len(),
        _ => 0,
    }
}

#[test]
fn all_protocols_run_mixes_without_creating_siblings() {
    // A put that times out in a stall may leave a sibling, so the checks then need a new cluster.
    assert!((0..5).any(|_| check_mixes().is_ok()), "a stall interrupted every attempt");
}

struct TimeoutInStall;

fn check_mixes() -> Result<(), TimeoutInStall> {
    let cluster = Cluster::three();
    let node = &cluster.nodes[0];
    let resp = cluster.nodes.iter().map(|node| node.resp.as_str()).collect::<Vec<_>>().join(",");
    let protocols: [&[&str]; 3] = [
        &["--protocol", "http"],
        &["--protocol", "native"],
        &["--protocol", "resp", "--pipeline", "8", "--resp", &resp],
    ];
    let mixes: [(&str, &str, &[&str]); 3] = [
        ("a", "zipfian", &["get", "put"]),
        ("f", "zipfian", &["get", "rmw"]),
        ("c", "sequential", &["get"]),
    ];
    for protocol in protocols {
        for (mix, distribution, kinds) in mixes {
            let load = ["--keys", "60", "--value-size", "100", "--mix", mix];
            let keys = ["--distribution", distribution];
            let watch = StallWatch::start();
            let report = run_bench(node, &[protocol, &load[..], &keys[..]].concat(), kinds);
            if errors(&report) > 0 {
                assert!(has_only_timeouts(&report) && watch.has_stalled(), "{report}");
                return Err(TimeoutInStall);
            }
            let operations: u64 = kinds.iter().map(|kind| count(&report, kind)).sum();
            assert_eq!(report["operations"].as_u64(), Some(operations));
            let slots = report["over_time"].as_array().expect("slots").iter();
            let slot_total: u64 = slots.filter_map(|slot| slot["operations"].as_u64()).sum();
            assert_eq!(slot_total, operations);
        }
    }
    for key in 0..60 {
        let name = format!("100-{key:08}");
        assert_eq!(siblings(node, "bench", &name), 1, "{name}");
        assert_eq!(siblings(node, "redis.0", &name), 1, "{name}");
    }
    Ok(())
}

#[test]
fn load_mix_stores_keys_for_no_fill_reads() {
    let (_dir, node) = Node::standalone(&[]);
    let resp = ["--protocol", "resp", "--resp", &node.resp, "--dbnum", "3", "--keys", "500"];
    let load = ["--mix", "load", "--pipeline", "16", "--value-size", "10-20"];
    let load = [&resp[..], &load[..], &["--key-prefix", "p-"]].concat();
    let load_report = run_bench(&node, &load, &["put"]);
    assert_eq!(count(&load_report, "put"), 500, "{load_report}");
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.command("SELECT 3"), "+OK");
    for key in [0, 250, 499] {
        let length = redis.command(&format!("STRLEN p-{key:08}"));
        let length: u64 = length.trim_start_matches(':').parse().expect("a number");
        assert!((10..=20).contains(&length), "{length}");
    }
    assert_eq!(redis.command("EXISTS p-00000500"), ":0");
    let get = ["--mix", "get", "--no-fill", "--key-prefix", "p-"];
    let read_report = run_bench(&node, &[&resp[..], &get[..]].concat(), &["get"]);
    assert_eq!(errors(&read_report), 0, "{read_report}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
fn open_loop_keeps_rate_and_reports_server_usage() {
    let (dir, node) = Node::standalone(&[]);
    let (pid, plot) = (node.pid().to_string(), dir.path().join("plot.svg"));
    let mut arguments = vec!["--mix", "put", "--keys", "100", "--rate", "200", "--slot", "100ms"];
    arguments.extend(["--pid", &pid, "--plot", plot.to_str().expect("text"), "--histogram"]);
    arguments.extend(["--conns", "4"]);
    // If the machine stalls throughout, nothing is sent and the command fails.
    let output = run_for("5s", &node, &arguments);
    assert_success(&output);
    let document = json(&output);
    // At 200 requests per second, 1,000 are due in 5 s, whether or not this machine keeps up.
    assert_eq!(count(&document, "put") + errors(&document), 1_000, "{document}");
    let counts: Vec<(u64, u64)> =
        serde_json::from_value(document["put"]["histogram"].clone()).expect("pairs");
    assert_eq!(counts.iter().map(|(_, count)| count).sum::<u64>(), count(&document, "put"));
    assert_eq!(counts.last().map(|(micros, _)| *micros), document["put"]["max_us"].as_u64());
    assert_eq!(document["load"]["loop"], "open");
    assert_eq!(document["seconds"], 5.0);
    let servers = &document["servers"];
    for metric in ["context_switches_per_operation", "resident_bytes_after", "syncs_per_operation"]
    {
        assert!(servers[metric].as_f64().is_some_and(|value| value > 0.0), "{metric}: {servers}");
    }
    for metric in ["cpu_us_per_operation", "user_us_per_operation", "system_us_per_operation"] {
        assert!(servers[metric].is_number(), "{metric}: {servers}");
    }
    let svg = std::fs::read_to_string(&plot).expect("it was drawn");
    assert!(svg.starts_with("<svg") && svg.ends_with("</svg>\n"));
}

#[test]
fn rejects_invalid_flag_combinations() {
    let cases: [(&[&str], &str); 8] = [
        (&["--pipeline", "4"], "--pipeline requires --protocol resp"),
        (&["--resp", "a:1"], "--resp requires --protocol resp"),
        (&["--wait", "1", "--protocol", "resp"], "Stator has no WAIT"),
        (&["--mix", "load", "--rate", "5"], "with --rate"),
        (&["--no-fill"], "pile up siblings"),
        (&["--keys", "3"], "fewer than 64 connections"),
        (&["--protocol", "native"], "stator secret --client"),
        (&["--slot", "1ms"], "at least 10ms"),
    ];
    for (arguments, expected) in cases {
        let output = run(stator(&[&["bench"], arguments].concat()));
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", stderr(&output));
        assert!(stderr(&output).contains(expected), "{arguments:?}: {}", stderr(&output));
    }
    let help = assert_success(&run(stator(&["bench", "--help"])));
    for word in ["Target:", "Load:", "Measurement:", "--rate <R>", "Examples:"] {
        assert!(help.contains(word), "{word}: {help}");
    }
}

#[test]
fn setup_errors_are_reported_before_load() {
    let dead_endpoint = format!("http://127.0.0.1:{}", free_ports(1));
    for (arguments, expected, advice) in [
        (["--plot", "/nowhere/at/all.svg"], "figure /nowhere/at/all.svg", "existing folder"),
        (["--pid", "4294967295"], "of process 4294967295", "running server processes"),
        (["--mix", "get"], "could not be stored", "stator cluster status"),
    ] {
        let load = ["bench", "--keys", "64", "--endpoint", &dead_endpoint];
        let output = run(stator(&[&load[..], &arguments].concat()));
        let text = stderr(&output);
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.contains(expected) && text.contains(advice), "{text}");
    }
}

#[test]
fn reports_server_errors_with_advice() {
    let (_dir, node) = Node::standalone(&[]);
    let large = ["--value-size", "9MB"];
    let resp = ["--protocol", "resp", "--resp", &node.http];
    for (arguments, expected, advice) in [
        (&large[..], "could not be stored before the measurement: put 413", "--value-size"),
        (&[&large[..], &["--mix", "put"]].concat(), "no operation succeeded: put 413", "--value"),
        (&resp, "not RESP", "the port for the Redis protocol with --resp"),
    ] {
        let load = ["--keys", "2", "--conns", "2"];
        let output = run_long_enough(&node, &[&load[..], arguments].concat(), &[]);
        let text = stderr(&output);
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.contains(expected) && text.contains(advice), "{text}");
    }
}

#[test]
fn reports_unreachable_server() {
    let mut command = stator(&["bench", "--target", "redis", "--mix", "load", "--conns", "1"]);
    command.args(["--keys", "3"]);
    command.args(["--resp", &format!("127.0.0.1:{}", free_ports(1))]);
    let output = run(command);
    assert_eq!(output.status.code(), Some(1));
    let message = stderr(&output);
    assert!(message.contains("no operation succeeded: unreachable"), "{message}");
}
