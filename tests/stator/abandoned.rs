//! Tests writes that clients send while a node's process is frozen.

use std::io::{Write, read_to_string};
use std::net::TcpStream;
use std::time::Duration;

use crate::harness::{Cluster, Node, Redis, json, wait_until};

#[test]
fn resumed_node_refuses_writes_queued_during_freeze() {
    let (_dir, node) = Node::standalone(&["--request-timeout", "1s"]);
    let mut established = Redis::connect(&node.resp);
    wait_until("the key is stored", || (established.command("SET k kept") == "+OK").then_some(()));

    node.freeze();
    let mut unaccepted = Redis::connect(&node.resp);
    for redis in [&mut established, &mut unaccepted] {
        redis.send(&["SET", "k", "abandoned"]);
    }
    let mut http = TcpStream::connect(&node.http).expect("the kernel accepts");
    let request = b"DELETE /v1/kv/redis.0/k HTTP/1.0\r\nHost: localhost\r\n\r\n";
    http.write_all(request).expect("the kernel has room");
    // This sleep is the injected fault. A slow machine only lengthens it, so it can't make the test flaky.
    std::thread::sleep(Duration::from_millis(1100));
    node.resume();

    for reply in [established.reply(), unaccepted.reply()] {
        assert!(reply.starts_with("-REFUSED "), "{reply}");
    }
    let response = read_to_string(http).expect("the node answers");
    assert!(response.contains("/expired"), "{response}");
    assert_eq!(established.command("GET k"), "kept");
    wait_until("the connection writes again", || {
        (established.command("SET k new") == "+OK").then_some(())
    });
}

#[test]
fn write_whose_client_has_closed_is_refused_after_a_short_freeze() {
    let (_dir, node) = Node::standalone(&[]);
    let mut patient = Redis::connect(&node.resp);
    let mut impatient = Redis::connect(&node.resp);
    for redis in [&mut patient, &mut impatient] {
        assert_eq!(redis.command("SET k kept"), "+OK");
    }
    node.freeze();
    impatient.send(&["SET", "k", "abandoned"]);
    drop(impatient);
    // The fault, which is far shorter than the node's timeout.
    std::thread::sleep(Duration::from_millis(150));
    node.resume();
    wait_until("the closed connection is served", || {
        patient.command("INFO clients").contains("connected_clients:1\r").then_some(())
    });
    assert_eq!(patient.command("GET k"), "kept");
}

/// The node has read the command by then, and the close follows so soon that it could be a half close.
#[test]
fn write_whose_client_closes_just_after_a_freeze_is_refused() {
    let cluster = Cluster::with_flags(2, &["--replicas", "2", "--request-timeout", "10s"]);
    let [node, replica] = &cluster.nodes[..] else { unreachable!("there are two") };
    let mut patient = Redis::connect(&node.resp);
    let mut impatient = Redis::connect(&node.resp);
    // A strong command waits for the replica before it writes.
    for redis in [&mut patient, &mut impatient] {
        assert_eq!(redis.command("SELECT 16"), "+OK");
    }
    wait_until("the key is stored", || {
        impatient.command("HSET h f kept").starts_with(':').then_some(())
    });
    replica.freeze();
    node.freeze();
    impatient.send(&["HSET", "h", "f", "abandoned"]);
    std::thread::sleep(Duration::from_millis(150));
    node.resume();
    std::thread::sleep(Duration::from_millis(40));
    drop(impatient);
    std::thread::sleep(Duration::from_millis(150));
    replica.resume();
    wait_until("the closed connection is served", || {
        patient.command("INFO clients").contains("connected_clients:1\r").then_some(())
    });
    assert_eq!(patient.command("HGET h f"), "kept");
}

#[test]
fn write_that_waits_at_a_frozen_replica_runs_only_if_its_client_stays() {
    let cluster = Cluster::with_flags(2, &["--replicas", "1", "--request-timeout", "10s"]);
    let [coordinator, replica] = &cluster.nodes[..] else { unreachable!("there are two") };
    let mut keys = (0..).map(|number| format!("key{number}")).filter(|key| {
        json(&coordinator.cli(&["locate", "redis.0", key, "--json"]))["primaries"][0]["name"]
            == "n2"
    });
    let [abandoned, awaited] = [(); 2].map(|()| keys.next().expect("n2 has half of all keys"));
    let mut patient = Redis::connect(&coordinator.resp);
    let mut impatient = Redis::connect(&coordinator.resp);
    let first = format!("SET {abandoned} kept");
    wait_until("the key is stored", || (impatient.command(&first) == "+OK").then_some(()));

    replica.freeze();
    impatient.send(&["SET", &abandoned, "old"]);
    patient.send(&["SET", &awaited, "new"]);
    // The client's timeout, and the rest of the freeze.
    std::thread::sleep(Duration::from_millis(400));
    drop(impatient);
    std::thread::sleep(Duration::from_millis(400));
    replica.resume();

    assert_eq!(patient.reply(), "+OK");
    wait_until("the closed connection is served", || {
        patient.command("INFO clients").contains("connected_clients:1\r").then_some(())
    });
    assert_eq!(patient.command(&format!("GET {abandoned}")), "kept");
    assert_eq!(patient.command(&format!("GET {awaited}")), "new");
}
