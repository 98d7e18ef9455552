//! Acknowledged writes are durable, and a node that is down never counts towards a quorum.

use rustix::process::Signal;

use crate::harness::{Cluster, Request, stderr, wait_until};

#[test]
fn acknowledged_puts_survive_killing_all_nodes() {
    const PUTS: usize = 1000;
    const WRITERS: usize = 10;
    let mut cluster = Cluster::three();
    std::thread::scope(|scope| {
        for writer in 0..WRITERS {
            let nodes = &cluster.nodes;
            scope.spawn(move || {
                for number in (writer..PUTS).step_by(WRITERS) {
                    let put = Request::put(path(number), format!("value {number}"));
                    let response = nodes[number % 3].send(&put);
                    assert_eq!(response.status, 204, "put {number}");
                }
            });
        }
    });
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.start(&[]);
    }
    cluster.wait_ready();
    for number in 0..PUTS {
        let response = cluster.nodes[(number + 1) % 3].send(&Request::get(path(number)));
        assert_eq!(response.status, 200, "get {number}");
        assert_eq!(response.body, format!("value {number}").as_bytes());
    }
    // A read-modify-write still works after the restart, and leaves one version.
    let current = cluster.nodes[0].send(&Request::get(path(0)));
    assert_eq!(cluster.nodes[1].send(&Request::put(path(0), "new").context(&current)).status, 204);
    assert_eq!(cluster.nodes[2].send(&Request::get(path(0))).body, b"new");
}

fn path(number: usize) -> String {
    format!("/v1/kv/ledger/{number}")
}

#[test]
fn w2_succeeds_and_w3_fails_with_one_node_down() {
    let mut cluster = Cluster::three();
    cluster.nodes[2].kill();
    let send = |cluster: &Cluster, request: &Request| cluster.nodes[0].send(request);

    // `w=3` must fail immediately, even before the failure is detected.
    for number in 0..5 {
        let response = send(&cluster, &Request::put(format!("/v1/kv/b/early{number}?w=3"), "x"));
        assert!(matches!(response.status, 503 | 504), "status {}", response.status);
    }
    let w2 = wait_until("two of three acknowledge", || {
        let response = send(&cluster, &Request::put("/v1/kv/b/two?w=2", "x"));
        (response.status == 204).then_some(response)
    });
    let replicas = w2.header("stator-replicas").expect("a replicas header");
    assert!(replicas.starts_with("acked=2"), "{replicas}");

    cluster.wait_down(0, "n3");
    for number in 0..20 {
        let path = format!("/v1/kv/b/late{number}");
        let w2 = send(&cluster, &Request::put(format!("{path}?w=2"), "x"));
        assert_eq!(w2.status, 204, "{}", String::from_utf8_lossy(&w2.body));
        let w3 = send(&cluster, &Request::put(format!("{path}-all?w=3&timeout=500"), "x"));
        let (slug, outcome) = w3.problem();
        match w3.status {
            503 => assert_eq!(outcome, "refused", "{slug}"),
            504 => assert_eq!(outcome, "indeterminate", "{slug}"),
            other => panic!("w=3 must fail with two nodes up: status {other}"),
        }
        let read_status = send(&cluster, &Request::get(format!("{path}-all?r=2"))).status;
        assert!(w3.status != 503 || read_status == 404, "a refused write was stored");
    }

    let put = cluster.nodes[0].cli(&["put", "b", "cli", "x", "-w", "3"]);
    assert!(matches!(put.status.code(), Some(1 | 3)), "{:?}", put.status);
    assert!(stderr(&put).contains("error: "), "{}", stderr(&put));

    cluster.nodes[2].start(&[]);
    cluster.wait_ready();
    // Retry, because n3 can be ready before its peers notice that it is back.
    wait_until("three of three acknowledge again", || {
        let response = send(&cluster, &Request::put("/v1/kv/b/again?w=3", "x"));
        (response.status == 204).then_some(())
    });
}

#[test]
fn sigterm_drains_and_keeps_acknowledged_writes() {
    let mut cluster = Cluster::three();
    assert_eq!(cluster.nodes[0].send(&Request::put("/v1/kv/b/k?w=3", "x")).status, 204);
    for node in &mut cluster.nodes {
        node.signal(Signal::TERM);
    }
    for node in &mut cluster.nodes {
        assert_eq!(node.wait().code(), Some(0), "{}", node.read_log());
        node.start(&[]);
    }
    cluster.wait_ready();
    assert_eq!(cluster.nodes[1].send(&Request::get("/v1/kv/b/k")).body, b"x");
}
