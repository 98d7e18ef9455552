//! Nodes as Redis Sentinels.

use crate::harness::{Cluster, Node, Redis, wait_until};

fn port(node: &Node) -> &str {
    node.resp.rsplit_once(':').expect("an address").1
}

/// Formats a node's address as in the replies to `SENTINEL MASTER` and `SENTINEL SENTINELS`.
fn address(node: &Node) -> String {
    format!("ip, 127.0.0.1, port, {}, ", port(node))
}

#[test]
fn node_reports_itself_as_master_and_peers_as_sentinels() {
    let mut cluster = Cluster::three();
    cluster.wait_up();
    for node in &cluster.nodes {
        let mut redis = Redis::connect(&node.resp);
        let master = redis.command("SENTINEL get-master-addr-by-name any");
        assert_eq!(master, format!("[127.0.0.1, {}]", port(node)));
        let master = redis.command("SENTINEL MASTER mymaster");
        assert!(master.starts_with(&format!("[name, mymaster, {}", address(node))), "{master}");
        assert!(master.contains("flags, master, ") && master.contains("num-other-sentinels, 2"));
        assert!(redis.command("SENTINEL MASTERS").contains(&master));
        let sentinels = redis.command("SENTINEL SENTINELS any");
        for other in &cluster.nodes {
            assert_eq!(sentinels.contains(&address(other)), other.name != node.name, "{sentinels}");
        }
        assert_eq!(redis.command("SENTINEL REPLICAS any"), "[]");
        assert_eq!(redis.command("SENTINEL SLAVES any"), "[]");
        assert_eq!(redis.command("ROLE"), "[master, :0, []]");
        assert!(redis.command("SENTINEL MASTER").starts_with("-ERR wrong number of arguments"));
        assert!(redis.command("SENTINEL FAILOVER any").starts_with("-ERR unknown subcommand"));
    }

    cluster.nodes[0].kill();
    let mut redis = Redis::connect(&cluster.nodes[1].resp);
    wait_until("the dead node alone is down", || {
        (redis.command("SENTINEL SENTINELS any").matches("s_down").count() == 1).then_some(())
    });
}

#[test]
fn unready_node_reports_no_master() {
    let mut cluster = Cluster::new(2);
    cluster.nodes[1].kill();
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&[]);
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    wait_until("it names no master", || {
        (redis.command("SENTINEL GET-MASTER-ADDR-BY-NAME any") == "nil").then_some(())
    });
    assert_eq!(redis.command("SENTINEL MASTERS"), "[]");
}

#[test]
fn master_uses_advertised_host_only_if_reachable() {
    for (advertised, host) in [("localhost", "localhost"), ("127.0.0.2", "127.0.0.1")] {
        let (_dir, node) = Node::standalone(&["--advertise", advertised]);
        let master = Redis::connect(&node.resp).command("SENTINEL GET-MASTER-ADDR-BY-NAME any");
        assert_eq!(master, format!("[{host}, {}]", port(&node)));
    }
}
