//! The Redis protocol on a real three-node cluster.

use std::net::TcpListener;

use crate::harness::{Cluster, Node, Redis, Request, run, stderr, wait_until};

fn clients(cluster: &Cluster) -> Vec<Redis> {
    cluster.nodes.iter().map(|node| Redis::connect(&node.resp)).collect()
}

#[test]
fn objects_match_across_nodes_and_apis() {
    let cluster = Cluster::shared();
    let mut redis = clients(cluster);
    for number in 0..30 {
        let (key, value) = (format!("key{number}"), format!("value{number}"));
        assert_eq!(redis[number % 3].call(&["SET", &key, &value]), "+OK");
        for client in &mut redis {
            assert_eq!(client.call(&["GET", &key]), value);
        }
        let response = cluster.nodes[0].send(&Request::get(format!("/v1/kv/redis.0/{key}")));
        assert_eq!((response.status, response.body), (200, value.into_bytes()));
    }
    assert_eq!(redis[0].command("DBSIZE"), ":30");
    let reply = redis[1].command("SCAN 0 COUNT 1000");
    assert!(reply.starts_with('[') && reply.matches("key").count() <= 30, "{reply}");
    assert_eq!(redis[2].command("DEL key0 key1 nothing"), ":2");
    assert_eq!(redis[0].command("EXISTS key0 key1 key2"), ":1");

    // Two concurrent writes, then a third that resolves them with a context read over HTTP.
    assert!(!redis[0].call(&["STATOR.PUT", "resp", "bob", "", "apple"]).starts_with('-'));
    assert!(!redis[1].call(&["STATOR.PUT", "resp", "bob", "", "pear"]).starts_with('-'));
    let conflict = cluster.nodes[2].send(&Request::get("/v1/kv/resp/bob"));
    assert_eq!(conflict.status, 300);
    let context = conflict.header("stator-context").expect("a context");
    let merged_context =
        redis[2].call(&["STATOR.PUT", "resp", "bob", &context, "apple and pear", "W", "3"]);
    let reply = redis[0].call(&["STATOR.GET", "resp", "bob", "R", "3"]);
    assert_eq!(reply, format!("[{merged_context}, apple and pear]"));
    let reply = redis[0].call(&["STATOR.PUT", "resp", "alice", &context, "x"]);
    assert!(reply.starts_with("-CONTEXT "), "{reply}");
    assert_eq!(redis[0].call(&["STATOR.GET", "resp", "alice"]), "[nil]");
}

#[test]
fn expiry_matches_across_nodes_and_apis() {
    let cluster = Cluster::shared();
    let mut redis = clients(cluster);
    for client in &mut redis {
        assert_eq!(client.command("SELECT 1"), "+OK");
    }
    assert_eq!(redis[0].command("SET long v EX 1000"), "+OK");
    let ttls: Vec<i64> = redis
        .iter_mut()
        .map(|client| client.command("PTTL long")[1..].parse().expect("ms"))
        .collect();
    assert!(ttls.iter().all(|ttl| (900_000..=1_000_000).contains(ttl)), "{ttls:?}");
    assert_eq!(redis[1].command("PERSIST long"), ":1");
    assert_eq!(redis[2].command("TTL long"), ":-1");

    assert_eq!(redis[0].command("SET short v PX 300"), "+OK");
    for (client, node) in redis.iter_mut().zip(&cluster.nodes) {
        wait_until("it expires", || (client.command("GET short") == "nil").then_some(()));
        assert_eq!(client.command("TTL short"), ":-2");
        assert_eq!(node.send(&Request::get("/v1/kv/redis.1/short")).status, 404);
    }
    let put = Request::put("/v1/kv/redis.1/http", "v").header("Stator-TTL", "1000");
    assert_eq!(cluster.nodes[0].send(&put).status, 204);
    let ttl: i64 = redis[1].command("TTL http")[1..].parse().expect("seconds");
    assert!((900..=1000).contains(&ttl), "{ttl}");
}

#[test]
fn acknowledged_sets_survive_full_cluster_crash() {
    const SETS: usize = 500;
    let mut cluster = Cluster::three();
    let mut redis = clients(&cluster);
    for number in 0..SETS {
        redis[number % 3].send(&["SET", &format!("key{number}"), "before"]);
        redis[number % 3].send(&["SET", &format!("key{number}"), &number.to_string()]);
    }
    for number in (0..SETS).chain(0..SETS) {
        assert_eq!(redis[number % 3].reply(), "+OK", "set {number}");
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.start(&[]);
    }
    cluster.wait_ready();
    let keys: Vec<String> = (0..SETS).map(|number| format!("key{number}")).collect();
    let mut args = vec!["MGET"];
    args.extend(keys.iter().map(String::as_str));
    let numbers: Vec<String> = (0..SETS).map(|number| number.to_string()).collect();
    assert_eq!(clients(&cluster)[1].call(&args), format!("[{}]", numbers.join(", ")));
}

#[test]
fn write_without_quorum_is_never_acknowledged() {
    let mut cluster = Cluster::three();
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    assert_eq!(redis.command("SET k v"), "+OK");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let reply = wait_until("the loss is noticed", || {
        let reply = redis.command("SET k w");
        let is_error = reply.starts_with("-REFUSED ") || reply.starts_with("-INDETERMINATE ");
        assert!(is_error, "{reply}");
        reply.starts_with("-REFUSED ").then_some(reply)
    });
    assert!(reply.contains("replicas that are needed"), "{reply}");
    assert!(redis.command("GET k").starts_with("-REFUSED "), "one answer is not enough for a read");
    assert_eq!(redis.command("PING"), "+PONG");
}

#[test]
fn explicit_port_in_use_is_reported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = Node::new(dir.path(), "n1");
    let _listener = TcpListener::bind(&node.resp).expect("it is free");
    let output = run(node.command(&["--init"]));
    let errors = stderr(&output);
    assert_eq!(output.status.code(), Some(1), "{errors}");
    assert!(errors.contains(&format!("can't listen on {}", node.resp)), "{errors}");
    assert!(errors.contains("--resp"), "{errors}");
}

#[test]
fn dbsize_counts_few_keys_in_many_partitions() {
    let (_dir, node) = Node::standalone(&["--partitions", "2048"]);
    let mut redis = Redis::connect(&node.resp);
    redis.command("MSET a 1 b 2 c 3");
    assert_eq!(redis.command("DBSIZE"), ":3");
}
