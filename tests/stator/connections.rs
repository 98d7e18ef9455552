//! Tests how a node handles large numbers of connections, and open connections during shutdown.

mod restarts;

use std::io::{Read, Write};
use std::net::TcpStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::harness::{Cluster, Node, Redis, Request, wait_until};

const LIVEZ_REQUEST: &[u8] = b"GET /livez HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";

/// Raises this process's limit on open files, since it may hold both ends of each connection.
fn raise_file_limit() {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("it is allowed");
}

/// Clients may use half of a node's file descriptors. The rest is reserved for the store and peers, so the
/// node can still write, vote and accept peer connections.
#[test]
fn excess_connections_are_rejected_without_affecting_node() {
    const FILE_LIMIT: u32 = 256;
    raise_file_limit();
    let mut cluster = Cluster::three();
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_hard_file_limit(FILE_LIMIT, &[]);
    cluster.wait_ready();
    let [node, other] = [&cluster.nodes[0], &cluster.nodes[1]];
    let idle: Vec<TcpStream> = (0..2 * FILE_LIMIT)
        .map(|number| {
            let api = if number % 2 == 0 { &node.http } else { &node.resp };
            TcpStream::connect(api).expect("it listens")
        })
        .collect();
    let rejection = wait_until("there is no room for a client", || {
        Request::get("/v1/kv/b/k").try_send(&node.http).filter(|response| response.status == 503)
    });
    assert_eq!(rejection.header("retry-after").as_deref(), Some("1"));
    // The node still serves its peers, so writes to all three replicas succeed.
    for number in 0..200 {
        let put = Request::put(format!("/v1/kv/b/k{number}?w=3&pw=3"), "v");
        assert_eq!(other.send(&put).status, 204);
    }
    drop(idle);
    wait_until("the node takes writes again", || {
        let put = Request::put("/v1/kv/b/after", "v");
        put.try_send(&node.http).filter(|response| response.status == 204)
    });
}

/// The node inherits a soft limit of 256 open files.
#[test]
fn node_raises_soft_file_limit() {
    raise_file_limit();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut node = Node::new(dir.path(), "n1");
    node.start_with_soft_file_limit(256, &["--init"]);
    let idle: Vec<TcpStream> = (0..1000)
        .map(|_| {
            let mut socket = TcpStream::connect(&node.http).expect("it listens");
            socket.write_all(LIVEZ_REQUEST).expect("it reads");
            let mut status = [0; 12];
            socket.read_exact(&mut status).expect("it answers");
            assert_eq!(&status, b"HTTP/1.1 200");
            socket
        })
        .collect();
    assert_eq!(node.send(&Request::put("/v1/kv/b/k", "v")).status, 204);
    assert_eq!(node.send(&Request::get("/v1/kv/b/k")).body, b"v");
    drop(idle);
}

/// 200 clients request a large object and never read the response. Other clients must be unaffected.
#[test]
fn slow_readers_do_not_fail_other_requests() {
    raise_file_limit();
    let (_dir, node) = Node::standalone(&[]);
    let large = vec![7; 8 * 1024 * 1024];
    let put = Request::put("/v1/kv/redis.0/large", large.clone());
    assert_eq!(node.send(&put).status, 204);
    let http_request = format!("GET /v1/kv/redis.0/large HTTP/1.1\r\nHost: {}\r\n\r\n", node.http);
    for (api, request) in [(&node.http, http_request.as_str()), (&node.resp, "GET large\r\n")] {
        let slow_readers: Vec<TcpStream> = (0..200)
            .map(|_| {
                let mut socket = TcpStream::connect(api).expect("it listens");
                socket.write_all(request.as_bytes()).expect("it reads");
                socket
            })
            .collect();
        // Wait for the first responses, which tie up the available memory.
        for socket in &slow_readers[..64] {
            socket.peek(&mut [0]).expect("an answer");
        }
        let mut redis = Redis::connect(&node.resp);
        for number in 0..50 {
            let put = Request::put(format!("/v1/kv/b/k{number}"), "v");
            assert_eq!(node.send(&put).status, 204);
            assert_eq!(redis.command(&format!("SET k{number} v")), "+OK");
        }
        let put = Request::put("/v1/kv/b/large", large.clone());
        assert_eq!(node.send(&put).status, 204);
        wait_until("a large object is read", || {
            let get = Request::get("/v1/kv/b/large").try_send(&node.http)?;
            (get.body.len() == large.len()).then_some(())
        });
    }
}
