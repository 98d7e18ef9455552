//! Keyless commands in a transaction on one strong key.

use crate::harness::{Node, Redis};

const FLAGS: &[&str] = &["--init", "--replicas", "1", "--partitions", "8"];

fn transact(redis: &mut Redis, commands: &str) -> String {
    assert_eq!(redis.command("MULTI"), "+OK");
    for command in commands.split("; ") {
        assert_eq!(redis.command(command), "+QUEUED");
    }
    redis.command("EXEC")
}

#[test]
fn transaction_publishes_only_on_commit() {
    let (_dir, node) = Node::standalone(FLAGS);
    let [mut redis, mut subscriber] = [(); 2].map(|()| Redis::connect(&node.resp));
    subscriber.command("SUBSCRIBE news");
    for line in ["SELECT 16", "WATCH k", "SET k 1"] {
        assert_eq!(redis.command(line), "+OK");
    }
    assert_eq!(transact(&mut redis, "PUBLISH news discarded; INCR k"), "nil");
    assert_eq!(redis.command("WATCH k"), "+OK");
    assert_eq!(transact(&mut redis, "INCR k; PUBLISH news committed; GET k"), "[:2, :1, 2]");
    assert_eq!(subscriber.reply(), "[message, news, committed]");
}

#[test]
fn keyless_commands_keep_their_replies_and_effects() {
    let (_dir, node) = Node::standalone(FLAGS);
    let mut redis = Redis::connect(&node.resp);
    for (commands, expected) in [
        ("SELECT 16; INCR k; INCR k; SELECT 17", "[+OK, :1, :2, +OK]"),
        ("GET k; SELECT 16; GET k", "[nil, +OK, 2]"),
        ("PUBLISH c m; INCR k", "[:0, :3]"),
        ("DBSIZE; GET k; DEL k; DBSIZE; PING", "[:1, 3, :1, :0, +PONG]"),
        ("INCR k; INCR k; FLUSHDB; DBSIZE", "[:1, :2, +OK, :0]"),
        ("SET k 7", "[+OK]"),
        ("FLUSHDB; INCR k; PUBLISH c m; INCR k", "[+OK, :1, :0, :2]"),
    ] {
        assert_eq!(transact(&mut redis, commands), expected, "{commands}");
    }
    assert_eq!(transact(&mut redis, "INCR k; FLUSHDB; INCRBY k 2"), "[:3, +OK, :2]");
    let digest = redis.command("SCRIPT LOAD return(5)");
    assert_eq!(redis.command("SCRIPT FLUSH"), "+OK");
    let commands = format!("SCRIPT LOAD return(5); EVALSHA {digest} 1 k; GET k");
    assert_eq!(transact(&mut redis, &commands), format!("[{digest}, :5, 2]"));
    let commands = format!("SCRIPT FLUSH; EVALSHA {digest} 1 k; GET k");
    assert!(transact(&mut redis, &commands).starts_with("[+OK, -NOSCRIPT "));
}
