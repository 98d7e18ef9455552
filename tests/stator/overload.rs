//! Users share a node's connections and memory, and full queues lose nothing.

use std::sync::Barrier;
use std::thread;

use crate::harness::{Cluster, Node, Redis, Request, assert_success, run, wait_until};

/// Adds two users, and returns their tokens.
fn add_users(node: &Node) -> [String; 2] {
    let ann =
        node.cli(&["user", "add", "ann", "--token", "--grant", "all:*", "--grant", "cluster"]);
    let ann = assert_success(&ann).trim().to_owned();
    let mut add = node.cli_command(&["user", "add", "bob", "--token", "--grant", "all:*"]);
    add.env("STATOR_TOKEN", &ann);
    [ann, assert_success(&run(add)).trim().to_owned()]
}

fn sign_in(node: &Node, token: &str) -> Redis {
    let mut redis = Redis::connect(&node.resp);
    assert_eq!(redis.call(&["AUTH", token]), "+OK");
    redis
}

#[test]
fn leaked_connections_leave_room_for_others() {
    let (_dir, mut node) = Node::standalone(&[]);
    let [ann, bob] = add_users(&node);
    node.kill();
    node.start_with_hard_file_limit(512, &[]);
    node.wait_ready();
    let mut leaked = Vec::new();
    let refusal = loop {
        let mut redis = Redis::connect(&node.resp);
        match redis.call(&["AUTH", &ann]) {
            reply if reply == "+OK" => leaked.push(redis),
            reply => break reply,
        }
    };
    assert!(
        refusal.contains("for this user") && leaked.len() > 128,
        "{refusal} after {}",
        leaked.len()
    );
    assert_eq!(sign_in(&node, &bob).command("SET k v"), "+OK");

    // Connections that never sign in take the rest.
    leaked.extend((0..100).map(|_| Redis::connect(&node.resp)));
    let get = Request::get("/v1/kv/redis.0/k").header("Authorization", &format!("Bearer {bob}"));
    wait_until("the node is full", || {
        get.try_send(&node.http).filter(|response| response.status == 503)
    });
    wait_until("probes are answered", || {
        Request::get("/livez").try_send(&node.http).filter(|response| response.status == 200)
    });
}

#[test]
fn long_names_and_subscriptions_share_one_budget() {
    let (_dir, node) = Node::standalone(&[]);
    let [ann, bob] = add_users(&node);
    let (name, mut clients) = ("x".repeat(8 << 20), Vec::new());
    for _ in 0..28 {
        let mut redis = sign_in(&node, &ann);
        assert_eq!(redis.call(&["CLIENT", "SETNAME", &name]), "+OK");
        clients.push(redis);
    }
    let mut last = sign_in(&node, &ann);
    assert!(last.command("SUBSCRIBE news").starts_with("-ERR the node has no memory"));
    assert_eq!(last.command("CLIENT SETNAME short"), "+OK");
    assert_eq!(sign_in(&node, &bob).command("SUBSCRIBE news"), "[subscribe, news, :1]");
    assert_eq!(clients[0].command("CLIENT SETNAME short"), "+OK");
    assert_eq!(last.command("SUBSCRIBE news"), "[subscribe, news, :1]");
}

#[test]
fn connection_subscribes_to_its_limit_of_names() {
    let (_dir, node) = Node::standalone(&[]);
    let names: Vec<String> = (0..16_384).map(|number| format!("{number:064}")).collect();
    let mut redis = Redis::connect(&node.resp);
    redis.send(
        &["SUBSCRIBE"].into_iter().chain(names.iter().map(String::as_str)).collect::<Vec<_>>(),
    );
    assert!(names.iter().all(|_| redis.reply().starts_with("[subscribe, ")));
    assert!(redis.command("SUBSCRIBE more").starts_with("-ERR this connection has too many"));
}

#[test]
fn narrow_user_lists_its_prefixes_in_order() {
    let (_dir, node) = Node::standalone(&[]);
    for key in ["a/1", "b/1", "b/2", "c/1", "d/1", "d/x/1", "e/1"] {
        assert_success(&node.cli(&["put", "shop", key, "v"]));
    }
    let grants = ["list:shop/d/", "list:shop/b/", "list:shop/d/x/", "read:shop/c/"]
        .map(|grant| ["--grant", grant])
        .concat();
    let token = assert_success(
        &node
            .cli(&[&["user", "add", "ann", "--token", "--grant", "cluster"], &grants[..]].concat()),
    );
    let list = |query: &str| -> Vec<serde_json::Value> {
        let request = Request::get(format!("/v1/kv/shop?start={query}"));
        let response =
            node.send(&request.header("Authorization", &format!("Bearer {}", token.trim())));
        let body = String::from_utf8(response.body).expect("text");
        // The other lines are the sizes of chunks.
        body.lines()
            .filter_map(|line| serde_json::from_str(line).ok().filter(serde_json::Value::is_object))
            .collect()
    };
    let keys = |query: &str| {
        list(query)
            .iter()
            .map(|line| line["key"].as_str().expect("a key").to_owned())
            .collect::<Vec<_>>()
    };
    assert_eq!(keys(""), ["b/1", "b/2", "d/1", "d/x/1"]);
    assert_eq!(keys("&prefix=d"), ["d/1", "d/x/1"]);
    assert!(keys("&prefix=c").is_empty());
    for (index, line) in list("").iter().enumerate() {
        assert_eq!(
            keys(&format!("&after={}", line["cursor"].as_str().expect("a cursor"))),
            keys("")[index + 1..]
        );
        let mut earlier =
            keys(&format!("&order=desc&after={}", line["cursor"].as_str().expect("a cursor")));
        earlier.reverse();
        assert_eq!(earlier, keys("")[..index]);
    }
}

/// The responses exceed the queue between two shards several times.
#[test]
fn burst_of_large_gets_loses_no_response() {
    const CLIENTS: usize = 60;
    let cluster = Cluster::with_flags(2, &["--shards", "4"]);
    let node = &cluster.nodes[0];
    assert_success(&node.cli(&["bucket", "set", "large", "n=1"]));
    let is_remote = |key: &u32| {
        node.send(&Request::get(format!("/v1/locate/large/{key}"))).json()["primaries"][0]["name"]
            != node.name.as_str()
    };
    let key = (0..1_000).find(is_remote).expect("both nodes own keys");
    let path = format!("/v1/kv/large/{key}?timeout=10s&quorum=strict");
    assert_eq!(node.send(&Request::put(&path, vec![7; 1 << 20])).status, 204);
    let barrier = Barrier::new(CLIENTS);
    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(|| {
                barrier.wait();
                let response = node.send(&Request::get(&path));
                assert!(
                    response.status == 200 || response.problem().0 == "overloaded",
                    "{:?}",
                    response.problem()
                );
            });
        }
    });
}
