//! `PUBLISH` and `SUBSCRIBE` across real nodes.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;

use serde_json::json;
use stator_wire::secret::Secret;

use crate::harness::{Cluster, Node, Redis, Request, SECRET, assert_success, wait_until};

const MIB: usize = 1 << 20;

fn subscriber(node: &Node, command: &str) -> Redis {
    let mut redis = Redis::connect(&node.resp);
    assert!(redis.command(command).ends_with(":1]"));
    redis
}

/// Waits for `count` subscribers, which also ensures that the nodes are connected.
fn await_count(redis: &mut Redis, count: usize) {
    wait_until("all subscribers are counted", || {
        (redis.command("PUBSUB NUMSUB news other") == format!("[news, :{count}, other, :0]"))
            .then_some(())
    });
}

#[test]
fn messages_reach_all_nodes_once_in_order_across_restart() {
    let mut cluster = Cluster::three();
    let mut subscribers: Vec<Redis> =
        cluster.nodes.iter().map(|node| subscriber(node, "SUBSCRIBE news")).collect();
    let mut pattern_subscriber = subscriber(&cluster.nodes[1], "PSUBSCRIBE n?ws");
    let mut publisher = Redis::connect(&cluster.nodes[0].resp);
    await_count(&mut publisher, 3);
    assert_eq!(publisher.command("PUBLISH other unheard"), ":0");

    // Mix the sizes to check that small messages don't overtake large ones, as they do on other lanes.
    let size = |number| if number % 50 == 0 { MIB - 3 } else { 0 };
    let message = |number: usize| format!("{number:03}{}", "x".repeat(size(number)));
    for number in 0..200 {
        publisher.send(&["PUBLISH", "news", &message(number)]);
    }
    for number in 0..200 {
        assert_eq!(publisher.reply(), ":1");
        let message = message(number);
        for redis in &mut subscribers {
            assert!(redis.reply() == format!("[message, news, {message}]"), "{number}");
        }
        assert!(
            pattern_subscriber.reply() == format!("[pmessage, n?ws, news, {message}]"),
            "{number}"
        );
    }

    cluster.nodes[2].kill();
    await_count(&mut publisher, 2);
    assert_eq!(publisher.command("PUBLISH news missed"), ":1");
    assert_eq!(subscribers[1].reply(), "[message, news, missed]");
    cluster.nodes[2].start(&[]);
    cluster.nodes[2].wait_ready();
    let mut new_subscriber = subscriber(&cluster.nodes[2], "SUBSCRIBE news");
    await_count(&mut publisher, 3);
    assert_eq!(publisher.command("PUBLISH news again"), ":1");
    assert_eq!(new_subscriber.reply(), "[message, news, again]");
    drop(subscribers);
    await_count(&mut publisher, 1);
}

#[test]
fn refuses_invalid_messages_and_drops_slow_subscriber() {
    let (_dir, node) = Node::standalone(&[]);
    let mut publisher = Redis::connect(&node.resp);
    for channel in ["__keyspace@0__:k", "__keyevent@0__:expired", "+switch-master"] {
        assert!(publisher.call(&["PUBLISH", channel, "x"]).contains("reserved"), "{channel}");
    }
    assert!(publisher.call(&["PUBLISH", "news", &"x".repeat(MIB + 1)]).contains("at most"));
    assert!(publisher.call(&["PUBLISH", &"x".repeat(1025), "x"]).contains("1 to 1024 bytes"));
    assert!(publisher.call(&["PUBLISH", "", "x"]).contains("1 to 1024 bytes"));

    let (mut slow, message) = (subscriber(&node, "SUBSCRIBE news"), "x".repeat(MIB));
    for _ in 0..64 {
        assert_eq!(publisher.call(&["PUBLISH", "news", &message]), ":1");
    }
    let error = (0..64).map(|_| slow.reply()).find(|reply| reply.starts_with('-'));
    assert!(error.expect("it has missed messages").contains("reads too slowly"));
    wait_until("it is logged", || node.read_log().contains("reads too slowly").then_some(()));

    assert_success(&node.cli(&["bucket", "set", "redis.channels", "max_object_bytes=4"]));
    wait_until("the limit applies", || {
        publisher.command("PUBLISH news 12345").starts_with("-ERR").then_some(())
    });
    assert!(publisher.command("PUBLISH news 1234").starts_with(':'));
}

#[test]
fn rate_limited_message_is_not_delivered() {
    let (_dir, node) = Node::standalone(&[]);
    let (mut publisher, mut reader) =
        (Redis::connect(&node.resp), subscriber(&node, "SUBSCRIBE news"));
    assert_success(&node.cli(&["bucket", "set", "redis.channels", "requests_per_second=1"]));
    let mut admitted = 0;
    wait_until("a message is refused", || {
        let reply = publisher.command("PUBLISH news early");
        admitted += usize::from(reply == ":1");
        reply.starts_with("-TRYAGAIN").then_some(())
    });
    wait_until("a message is admitted", || {
        (publisher.command("PUBLISH news late") == ":1").then_some(())
    });
    for _ in 0..admitted {
        assert_eq!(reader.reply(), "[message, news, early]");
    }
    assert_eq!(reader.reply(), "[message, news, late]");
}

#[test]
fn channels_use_key_permissions() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (config, secret) = (dir.path().join("stator.toml"), dir.path().join("secret"));
    std::fs::write(&secret, SECRET).expect("writable");
    std::fs::set_permissions(&secret, Permissions::from_mode(0o600)).expect("it is ours");
    std::fs::write(&config, "secret_file = \"secret\"\n").expect("writable");
    let mut node = Node::new(dir.path(), "n1");
    node.start(&["--config", config.to_str().expect("plain")]);
    node.wait_ready();
    let admin = format!("Bearer {}", Secret::new(SECRET.as_bytes().to_vec()).admin_token());
    let user = |name: &str, grant: &str| {
        let add = Request::new("POST", format!("/v1/users/{name}"))
            .header("Authorization", &admin)
            .body(json!({ "grant": [grant], "token": true }).to_string());
        let token = node.send(&add).json()["token"].as_str().expect("a token").to_owned();
        let mut redis = Redis::connect(&node.resp);
        assert_eq!(redis.call(&["AUTH", &token]), "+OK");
        redis
    };
    let mut publisher = user("publisher", "write:redis.channels");
    let mut chat = user("chat", "read,write:redis.channels/chat:");
    let mut keys = user("keys", "read,list,write:redis.0");
    for command in ["PUBLISH pay x", "SUBSCRIBE chat:1 pay", "PUBSUB NUMSUB pay"] {
        assert!(chat.command(command).starts_with("-NOPERM"), "{command}");
    }
    for command in ["PUBLISH chat:1 x", "SUBSCRIBE chat:1", "PSUBSCRIBE chat:*"] {
        assert!(keys.command(command).starts_with("-NOPERM"), "{command}");
    }
    assert!(publisher.command("PSUBSCRIBE *").contains("read:redis.channels"));
    assert_eq!(publisher.command("PUBLISH chat:1 unheard"), ":0");
    assert_eq!(chat.command("PSUBSCRIBE *"), "[psubscribe, *, :1]");
    assert_eq!(keys.command("PSUBSCRIBE *"), "[psubscribe, *, :1]");
    assert_eq!(keys.command("SUBSCRIBE +switch-master"), "[subscribe, +switch-master, :2]");
    publisher.command("PUBLISH pay secret");
    assert_eq!(publisher.command("PUBLISH chat:1 hello"), ":1");
    assert_eq!(chat.reply(), "[pmessage, *, chat:1, hello]");
    assert_eq!(keys.command("PING"), "[pong, ]");

    let remove = Request::new("DELETE", "/v1/users/chat").header("Authorization", &admin);
    assert!(node.send(&remove).status < 300);
    publisher.command("PUBLISH chat:1 late");
    assert!(chat.reply().starts_with("-NO"));
}
