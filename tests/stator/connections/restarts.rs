//! Rolling restarts while clients keep writing on persistent connections.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::process::Signal;

use crate::harness::{Cluster, Node, Redis, Request, StopGuard, TEST_TIMEOUT, wait_until};

/// One more than the number of replicas, so that some puts are forwarded to a stopping node.
const NODES: usize = 4;
const CLIENTS_PER_NODE: usize = 4;
const KEYS_PER_CLIENT: usize = 8;
const PUTS_BETWEEN_STOPS: usize = 100;
/// In both, puts without contexts leave no siblings.
const BUCKETS: [&str; 2] = ["redis.0", "strong.jobs"];

/// Writes until `stop` is set, and reconnects when the node closes the connection. Every put must succeed.
fn write_until_stopped(address: &str, prefix: &str, written: &AtomicUsize, stop: &AtomicBool) {
    let mut keys = (0..KEYS_PER_CLIENT).cycle();
    while !stop.load(Ordering::SeqCst) {
        // Check readiness first, like a load balancer. A refused connection is harmless, since no request was
        // sent.
        let ready =
            Request::get("/readyz").try_send(address).filter(|response| response.status == 200);
        let Some(Ok(stream)) = ready.map(|_| TcpStream::connect(address)) else {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        };
        stream.set_read_timeout(Some(TEST_TIMEOUT)).expect("a timeout above zero");
        let mut stream = BufReader::new(stream);
        while !stop.load(Ordering::SeqCst) {
            let key = keys.next().expect("a cycle has no end");
            let request = format!(
                "PUT /v1/kv/{prefix}{key} HTTP/1.1\r\nHost: {address}\r\nContent-Length: 1\r\n\r\nv"
            );
            stream.get_mut().write_all(request.as_bytes()).expect("the connection is open");
            let mut response = Vec::new();
            while response.last().is_none_or(|line: &String| line != "\r\n") {
                let mut line = String::new();
                let read = stream.read_line(&mut line).expect("an answer");
                assert!(read > 0, "{address} closed the connection without a response");
                response.push(line);
            }
            assert!(response[0].starts_with("HTTP/1.1 204"), "{prefix}: {response:?}");
            written.fetch_add(1, Ordering::SeqCst);
            if response.iter().any(|line| line.eq_ignore_ascii_case("connection: close\r\n")) {
                break;
            }
        }
    }
}

#[test]
fn rolling_restart_fails_no_keep_alive_puts() {
    let mut cluster = Cluster::unstarted(0, &[]);
    // With different numbers of shards, one shard reads the messages for another.
    cluster.add(NODES / 2, &["--shards", "4"]);
    cluster.add(NODES / 2, &["--shards", "1"]);
    cluster.form(&["--init"]);
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.http.clone()).collect();
    let (stop, written) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for (number, address) in addresses.iter().cycle().take(CLIENTS_PER_NODE * NODES).enumerate()
        {
            let (stop, written) = (&stop, &written);
            let prefix = format!("{}/{number}-", BUCKETS[number / NODES % BUCKETS.len()]);
            scope.spawn(move || write_until_stopped(address, &prefix, written, stop));
        }
        let _stop_guard = StopGuard(&stop);
        for number in 0..NODES {
            let target = written.load(Ordering::SeqCst) + PUTS_BETWEEN_STOPS;
            wait_until("the clients write", || {
                (written.load(Ordering::SeqCst) > target).then_some(())
            });
            assert!(cluster.nodes[number].stop().success());
            cluster.nodes[number].start(&[]);
            cluster.wait_ready();
        }
    });
}

/// `/readyz` must fail while the node is still serving, so that load balancers can drain it.
#[test]
fn node_serves_during_shutdown_delay() {
    let (_dir, mut node) = Node::standalone(&["--shutdown-delay", "1h"]);
    node.signal(Signal::TERM);
    wait_until("/readyz fails", || {
        Request::get("/readyz").try_send(&node.http).filter(|response| response.status == 503)
    });
    assert_eq!(node.send(&Request::put("/v1/kv/b/k", "v")).status, 204);
    assert_eq!(node.send(&Request::get("/livez")).status, 200);
    assert_eq!(Redis::connect(&node.resp).command("SET k v"), "+OK");
    node.signal(Signal::TERM);
    assert!(!node.wait().success(), "a second signal stops it at once");
}
