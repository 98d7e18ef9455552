//! Follows the manual's upgrade procedure: a rolling restart under write load, in which no put may fail.

use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

use crate::harness::{
    BINARY, Cluster, Node, PARTITIONS, Redis, Request, assert_success, json, stderr, stdout,
    wait_until,
};

const WRITERS: usize = 4;

/// Simulates clients behind a load balancer: a put moves to another node only if connecting fails.
struct Load {
    stop: Arc<AtomicBool>,
    acked_keys: Arc<Mutex<Vec<String>>>,
    writers: Vec<JoinHandle<Vec<String>>>,
}

impl Load {
    fn start(nodes: &[Node]) -> Self {
        let addresses: Vec<String> = nodes.iter().map(|node| node.http.clone()).collect();
        let (stop, acked_keys) = (Arc::default(), Arc::default());
        let writer = |number| {
            let (stop, acked_keys) = (Arc::clone(&stop), Arc::clone(&acked_keys));
            let addresses = addresses.clone();
            std::thread::spawn(move || write(number, &addresses, &stop, &acked_keys))
        };
        let writers = (0..WRITERS).map(writer).collect();
        Self { stop, acked_keys, writers }
    }

    fn count(&self) -> usize {
        self.acked_keys.lock().len()
    }

    /// Waits until another 50 puts are acknowledged.
    fn wait_for_progress(&self) {
        let before = self.count();
        wait_until("writes go on", || (self.count() > before + 50).then_some(()));
    }

    /// Stops the writers and returns the acknowledged keys and the failures.
    fn finish(self) -> (Vec<String>, Vec<String>) {
        self.stop.store(true, Ordering::Relaxed);
        let failures = self.writers.into_iter().flat_map(|writer| writer.join().expect("no panic"));
        let failures = failures.collect();
        let acked_keys = std::mem::take(&mut *self.acked_keys.lock());
        (acked_keys, failures)
    }
}

fn write(
    writer: usize,
    addresses: &[String],
    stop: &AtomicBool,
    acked_keys: &Mutex<Vec<String>>,
) -> Vec<String> {
    let mut failures = Vec::new();
    for number in 0_usize.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("{writer}-{number}");
        let put = Request::put(format!("/v1/kv/upgrade/{key}"), "v");

        let mut candidates = addresses.iter().cycle().skip(number).take(addresses.len());
        let connection =
            candidates.find_map(|address| Some((TcpStream::connect(address).ok()?, address)));
        match connection.map(|(socket, address)| (put.send_over(socket, address), address)) {
            Some((Some(response), _)) if response.status == 204 => {
                acked_keys.lock().push(key);
            }

            Some((response, address)) => {
                let response =
                    response.map(|response| (response.status, response.json()["detail"].clone()));
                failures.push(format!("{key} at {address}: {response:?}"));
            }
            None => failures.push(format!("{key}: no node takes connections")),
        }
        std::thread::sleep(Duration::from_millis(2));
    }
    failures
}

#[test]
fn rolling_restart_under_load_fails_no_put() {
    upgrade_under_load(&mut Cluster::three());
}

#[test]
#[ignore = "needs a released binary in STATOR_RELEASED_BINARY, which .ci/full builds"]
fn rolling_upgrade_from_release_keeps_all_data() {
    let binary = std::env::var_os("STATOR_RELEASED_BINARY").expect("the variable is set");
    let mut cluster = Cluster::unstarted(3, &[]);
    cluster.nodes.iter_mut().for_each(|node| node.binary = binary.clone().into());
    cluster.form(&["--init"]);
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    let writes = ["INCRBY n 7", "HSET h a 1", "SET s v", "SELECT 16", "SET lock me NX"];
    assert_eq!(writes.map(|line| redis.command(line)), [":7", ":1", "+OK", "+OK", "+OK"]);
    drop(redis);

    upgrade_under_load(&mut cluster);

    let mut redis = Redis::connect(&cluster.nodes[1].resp);
    let reads = ["GET n", "HGETALL h", "GET s", "DBSIZE", "SELECT 16", "GET lock"];
    assert_eq!(reads.map(|line| redis.command(line)), ["7", "[a, 1]", "v", ":3", "+OK", "me"]);
}

/// With one replica, the released node stores half of the rows by itself.
#[test]
#[ignore = "needs a released binary in STATOR_RELEASED_BINARY, which .ci/full builds"]
fn rescue_during_upgrade_keeps_versions() {
    let paths = || (0..16).map(|number| format!("/v1/kv/carts/{number}"));
    let (_dir, mut removed) = Node::standalone(&[]);
    paths().for_each(|path| assert_eq!(removed.send(&Request::put(path, "old")).status, 204));
    removed.stop();
    let binary = std::env::var_os("STATOR_RELEASED_BINARY").expect("the variable is set");
    let mut cluster = Cluster::unstarted(2, &[]);
    cluster.nodes.iter_mut().for_each(|node| node.binary = binary.clone().into());
    cluster.form(&["--init", "--replicas", "1", "--partitions", "8"]);
    let data = removed.data.to_str().expect("a plain path");
    let rescue = ["cluster", "rescue", "--data", data, "--with-doubtful", "--json"];
    let has_rescue = Command::new(&binary).args(["cluster", "rescue", "--help"]).output();
    if !has_rescue.expect("the release runs").status.success() {
        assert!(stderr(&cluster.nodes[0].cli(&rescue)).contains("upgrade one member"));
    }

    cluster.nodes[1].stop();
    cluster.nodes[1].binary = BINARY.into();
    cluster.nodes[1].start(&[]);
    assert_eq!(cluster.converge("2m"), Ok(()));
    let node = &cluster.nodes[0];
    for expected in [16, 0] {
        assert_eq!(json(&node.cli(&rescue))["put_back"], expected);
        paths().for_each(|path| assert_eq!(node.send(&Request::get(path)).body, b"old"[..]));
    }
}

/// Restarts each node with the binary under test, and checks that no put fails or is lost.
fn upgrade_under_load(cluster: &mut Cluster) {
    let load = Load::start(&cluster.nodes);
    for number in 0..3 {
        let name = cluster.nodes[number].name.clone();
        let other = (number + 1) % 3;
        let args = ["cluster", "safe-to-stop", &name, "--timeout", "1m"];
        assert_success(&cluster.nodes[other].cli(&args));
        load.wait_for_progress();

        assert!(cluster.nodes[number].stop().success());
        cluster.wait_down(other, &name);
        load.wait_for_progress();

        // While one node is down, it is not safe to stop another.
        let output =
            cluster.nodes[other].cli(&["cluster", "safe-to-stop", &cluster.nodes[other].name]);
        assert_eq!(output.status.code(), Some(1), "{}", stdout(&output));
        assert!(stdout(&output).contains(&format!("{name} is down")), "{}", stdout(&output));

        cluster.nodes[number].binary = BINARY.into();
        cluster.nodes[number].start(&[]);
    }
    cluster.converge("1m").expect("replicas agree under load");
    load.wait_for_progress();
    let (acked_keys, failures) = load.finish();
    assert!(
        failures.is_empty(),
        "{} of {}: {:#?}",
        failures.len(),
        acked_keys.len(),
        &failures[..failures.len().min(5)]
    );
    for key in acked_keys.iter().step_by(7) {
        let response = cluster.nodes[2].send(&Request::get(format!("/v1/kv/upgrade/{key}")));
        assert_eq!(response.status, 200, "{key}");
    }
}

#[test]
fn status_summarizes_health_and_counts_replicas() {
    let mut cluster = Cluster::three();
    let first_line = |cluster: &Cluster| {
        let text = stdout(&cluster.nodes[0].cli(&["cluster", "status"]));
        text.lines().next().unwrap_or_default().to_owned()
    };
    wait_until("the cluster is healthy", || {
        first_line(&cluster).starts_with("Healthy: all 3 nodes").then_some(())
    });
    wait_until("the root page shows health and the object path", || {
        let root = cluster.nodes[0].send(&Request::get("/"));
        let body = String::from_utf8_lossy(&root.body).into_owned();
        (body.contains("Healthy: all 3 nodes") && body.contains("/v1/kv/BUCKET/KEY")).then_some(())
    });
    let page = cluster.nodes[0].send(&Request::get("/").header("Accept", "text/html"));
    assert_eq!((page.status, page.header("location")), (303, Some("/console".to_owned())));

    // A node that restarts without its store is up but has no data.
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    let line = first_line(&cluster);
    assert!(line.starts_with("Degraded: n3 has been down for "), "{line}");
    assert!(line.contains("Reads and writes work. Start n3 again"), "{line}");
    cluster.nodes[2].lose_store();
    cluster.nodes[2].start(&[]);
    let status = wait_until("n3 is up, and being filled", || {
        let status = json(&cluster.nodes[0].cli(&["cluster", "status", "--json"]));
        (status["members"].as_array()?.iter().all(|member| member["state"] == "up"))
            .then_some(status)
    });
    // Lost partitions never count as in sync within ten seconds of startup.
    assert_eq!(status["health"]["state"], "degraded", "{status:#}");
    assert_eq!(status["endures"]["data"]["nodes"], 1, "two copies are left: {status:#}");
    let under_replicated = status["health"]["under_replicated"].as_array().expect("a list");
    assert_eq!(under_replicated.len(), PARTITIONS);
    assert_eq!(under_replicated[0]["in_sync"], serde_json::json!(["n1", "n2"]));
    wait_until("all data is fully replicated again", || {
        first_line(&cluster).starts_with("Healthy").then_some(())
    });
    let log = wait_until("the log says that n3 is filled", || {
        let log = cluster.nodes[2].read_log();
        log.split_once(&format!("n3 lost {PARTITIONS} partitions"))?
            .1
            .contains("are filled")
            .then_some(log)
    });
    // The log must not have a line per partition.
    assert!(log.lines().filter(|line| line.contains("in reads")).count() < 9, "{log}");
    let id = status["members"][0]["id"].as_str().expect("an id");
    assert!(!log.contains(id), "logs call n1 by its name: {log}");
}
