//! Nodes as Redis Sentinels.

use crate::harness::{Cluster, Node, Redis, Request, wait_until};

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

#[test]
fn survivor_announces_itself_under_each_known_name() {
    let mut cluster = Cluster::three();
    cluster.wait_up();
    let mut sentinel = Redis::connect(&cluster.nodes[1].resp);
    sentinel.command("SENTINEL GET-MASTER-ADDR-BY-NAME shop");
    assert_eq!(sentinel.command("SUBSCRIBE +switch-master"), "[subscribe, +switch-master, :1]");
    let mut lettuce = Redis::connect(&cluster.nodes[1].resp);
    lettuce.command("PSUBSCRIBE *");
    lettuce.command("UNSUBSCRIBE +switch-master");
    cluster.nodes[0].kill();
    let (old, new) = (port(&cluster.nodes[0]), port(&cluster.nodes[1]));
    let expected = format!("[pmessage, *, +switch-master, shop 127.0.0.1 {old} 127.0.0.1 {new}]");
    while lettuce.reply() != expected {}
    for name in ["mymaster", "stator", "shop"] {
        let expected = format!("[message, +switch-master, {name} 127.0.0.1 {old} 127.0.0.1 {new}]");
        while sentinel.reply() != expected {}
    }
}

#[test]
fn stopping_node_names_its_successor_and_dismisses_subscribers() {
    let mut cluster = Cluster::three();
    cluster.wait_up();
    let [mut quiet, mut busy, mut publisher] =
        [0, 0, 1].map(|node| Redis::connect(&cluster.nodes[node].resp));
    quiet.command("SUBSCRIBE +switch-master");
    busy.command("SUBSCRIBE news");
    // A stopping node closes a connection at once if it has been idle for this long.
    std::thread::sleep(std::time::Duration::from_secs(2));
    let expected =
        format!("[message, +switch-master, mymaster 127.0.0.1 {} ", port(&cluster.nodes[0]));
    std::thread::scope(|scope| {
        publisher.command("PUBLISH news again");
        let stop = scope.spawn(|| cluster.nodes[0].stop());
        while !stop.is_finished() {
            publisher.command("PUBLISH news again");
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
    });
    while !quiet.reply().starts_with(&expected) {}
    let log = cluster.nodes[0].read_log();
    assert!(!log.contains("did not end in time"), "{log}");
}

#[test]
fn node_without_quorum_sends_clients_away() {
    let mut cluster = Cluster::three();
    let mut subscriber = Redis::connect(&cluster.nodes[0].resp);
    subscriber.command("SUBSCRIBE news");
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    let node = &cluster.nodes[0];
    let status = |target: &str| node.send(&Request::get(target)).status;
    wait_until("the strict check fails", || (status("/readyz?strict=true") == 503).then_some(()));
    assert_eq!(status("/readyz"), 200);
    assert_eq!(node.send(&Request::put("/v1/kv/carts/mia?w=1&dw=1", "apple")).status, 204);
    assert!(subscriber.reply().starts_with("-REFUSED ") && subscriber.is_closed());

    let mut redis = Redis::connect(&node.resp);
    assert!(!redis.command("SENTINEL GET-MASTER-ADDR-BY-NAME any").contains(port(node)));
    assert_eq!(redis.command("PING"), "+PONG", "only a refusal closes the connection");
    assert!(redis.command("SET k v").starts_with("-REFUSED ") && redis.is_closed());

    cluster.nodes[1].start(&[]);
    let strict = Request::get("/readyz?strict=true");
    wait_until("the quorum is back", || {
        (cluster.nodes[0].send(&strict).status == 200).then_some(())
    });
}

#[test]
fn node_is_not_strictly_ready_until_it_is_refilled() {
    let mut cluster = Cluster::three();
    cluster.nodes[2].kill();
    cluster.nodes[2].lose_store();
    // The refill needs both other owners.
    cluster.nodes[1].kill();
    cluster.nodes[2].start(&[]);
    let is_strictly_ready = |node: &Node| {
        Request::get("/readyz?strict=true")
            .try_send(&node.http)
            .map(|response| response.status == 200)
    };
    assert!(!wait_until("the node responds", || is_strictly_ready(&cluster.nodes[2])));
    cluster.nodes[1].start(&[]);
    let node = &cluster.nodes[2];
    wait_until("the node is refilled", || is_strictly_ready(node).filter(|is_ready| *is_ready));
    assert_eq!(node.send(&Request::get("/v1/node")).json()["not_counting"], 0);
}
