//! Nodes as Redis Sentinels.

use crate::harness::{Cluster, Node, Redis, until};

fn port(node: &Node) -> &str {
    node.resp.rsplit_once(':').expect("an address").1
}

/// A node's address, as `SENTINEL MASTER` and `SENTINEL SENTINELS` have it.
fn address(node: &Node) -> String {
    format!("ip, 127.0.0.1, port, {}, ", port(node))
}

#[test]
fn each_node_names_itself_as_master_and_the_others_as_sentinels() {
    let mut cluster = Cluster::three();
    cluster.wait_up();
    for node in &cluster.nodes {
        let mut redis = Redis::connect(&node.resp);
        let master = redis.say("SENTINEL get-master-addr-by-name any");
        assert_eq!(master, format!("[127.0.0.1, {}]", port(node)));
        let master = redis.say("SENTINEL MASTER mymaster");
        assert!(master.starts_with(&format!("[name, mymaster, {}", address(node))), "{master}");
        assert!(master.contains("flags, master, ") && master.contains("num-other-sentinels, 2"));
        assert!(redis.say("SENTINEL MASTERS").contains(&master));
        let sentinels = redis.say("SENTINEL SENTINELS any");
        for other in &cluster.nodes {
            assert_eq!(sentinels.contains(&address(other)), other.name != node.name, "{sentinels}");
        }
        assert_eq!(redis.say("SENTINEL REPLICAS any"), "[]");
        assert_eq!(redis.say("SENTINEL SLAVES any"), "[]");
        assert_eq!(redis.say("ROLE"), "[master, :0, []]");
        assert!(redis.say("SENTINEL MASTER").starts_with("-ERR wrong number of arguments"));
        assert!(redis.say("SENTINEL FAILOVER any").starts_with("-ERR unknown subcommand"));
    }

    cluster.nodes[0].kill();
    let mut redis = Redis::connect(&cluster.nodes[1].resp);
    until("the dead node alone is down", || {
        (redis.say("SENTINEL SENTINELS any").matches("s_down").count() == 1).then_some(())
    });
}

#[test]
fn a_node_that_is_not_ready_does_not_name_itself() {
    let mut cluster = Cluster::of(2);
    cluster.nodes[1].kill();
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&[]);
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    until("it names no master", || {
        (redis.say("SENTINEL GET-MASTER-ADDR-BY-NAME any") == "nil").then_some(())
    });
    assert_eq!(redis.say("SENTINEL MASTERS"), "[]");
}

#[test]
fn the_master_is_the_advertised_host_unless_the_port_is_closed_there() {
    for (advertised, host) in [("localhost", "localhost"), ("127.0.0.2", "127.0.0.1")] {
        let (_dir, node) = Node::alone(&["--advertise", advertised]);
        let master = Redis::connect(&node.resp).say("SENTINEL GET-MASTER-ADDR-BY-NAME any");
        assert_eq!(master, format!("[{host}, {}]", port(&node)));
    }
}
