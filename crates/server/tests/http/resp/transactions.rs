//! Transactions: `MULTI` queues commands, and `EXEC` executes them in order.

use stator_server::{ConnectionLimits, RespConfig};

use super::client::Api;
use super::in_memory::memory_node;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

#[tokio::test]
async fn exec_runs_queued_commands_in_order() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("MULTI", "+OK"),
        ("SET k v", "+QUEUED"),
        ("GET k", "+QUEUED"),
        ("PING", "+QUEUED"),
        ("SELECT 1", "+QUEUED"),
        ("GET k", "+QUEUED"),
        ("EXEC", "[+OK, v, +PONG, +OK, nil]"),
        ("SELECT 0", "+OK"),
        ("GET k", "v"),
    ])
    .await;
    // As in Redis, a command that fails during `EXEC` doesn't stop the others.
    conn.send(b"MULTI\r\nSET k w NX\r\nSET k w\r\nEXEC\r\nGET k\r\n").await;
    for expected in ["+OK", "+QUEUED", "+QUEUED"] {
        assert_eq!(conn.reply().await.as_deref(), Some(expected));
    }
    let reply = conn.reply().await.expect("the API answers");
    assert!(reply.starts_with("[-ERR SET NX depends on") && reply.ends_with(", +OK]"), "{reply}");
    assert_eq!(conn.reply().await.as_deref(), Some("w"));
}

#[tokio::test]
async fn queued_commands_run_sequentially() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    // Widen the window with small replies, so that only the transaction serialises the commands.
    node.gate.release(10);
    for _ in 0..10 {
        assert_eq!(conn.call("GET k").await, "nil");
    }
    conn.send(b"MULTI\r\nSET a v\r\nSET b v\r\nEXEC\r\n").await;
    node.gate.wait_for_in_flight(1).await;
    node.gate.release(2);
    for expected in ["+OK", "+QUEUED", "+QUEUED", "[+OK, +OK]"] {
        assert_eq!(conn.reply().await.as_deref(), Some(expected));
    }
    assert_eq!(node.gate.max_in_flight(), 1);
}

/// Some clients pipeline a transaction, and others wait for each reply. Both must stay in sync.
#[tokio::test]
async fn refused_command_aborts_transaction() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    for bad_command in ["NONSENSE", "GET", "APPEND k v"] {
        conn.assert_replies(&[("MULTI", "+OK"), ("SET k v", "+QUEUED")]).await;
        let reply = conn.call(bad_command).await;
        assert!(reply.starts_with("-ERR "), "{reply}");
        conn.assert_replies(&[("SET k v", "+QUEUED"), ("EXEC", ABORTED)]).await;
        assert_eq!(conn.call("EXEC").await, "-ERR EXEC without MULTI");
    }
    assert!(fake.operations().is_empty());
    conn.assert_replies(&[("SET k v", "+OK"), ("GET k", "v")]).await;
}

#[tokio::test]
async fn transaction_can_be_discarded_but_not_nested() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    conn.assert_replies(&[
        ("DISCARD", "-ERR DISCARD without MULTI"),
        ("MULTI", "+OK"),
        ("SET k v", "+QUEUED"),
        ("MULTI", "-ERR MULTI calls can not be nested"),
        ("DISCARD", "+OK"),
        ("MULTI", "+OK"),
        ("SET k v", "+QUEUED"),
        ("RESET", "+RESET"),
        ("MULTI", "+OK"),
        ("EXEC", "[]"),
    ])
    .await;
    assert!(fake.operations().is_empty());
}

/// Otherwise, a client that ignores the `WATCH` error would assume that the watched keys hadn't changed.
#[tokio::test]
async fn refused_watch_aborts_transaction() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let mut conn = api.connect().await;
    assert!(conn.call("WATCH k").await.starts_with("-ERR WATCH is not supported"));
    conn.assert_replies(&[("MULTI", "+OK"), ("SET k v", "+QUEUED")]).await;
    let reply = conn.call("EXEC").await;
    assert!(reply.starts_with("-EXECABORT Transaction discarded because WATCH was"), "{reply}");
    assert!(fake.operations().is_empty());
    assert!(conn.call("WATCH k").await.starts_with("-ERR "));
    conn.assert_replies(&[("UNWATCH", "+OK"), ("MULTI", "+OK"), ("SET k v", "+QUEUED")]).await;
    assert_eq!(conn.call("EXEC").await, "[+OK]");
}

#[tokio::test]
async fn transaction_size_is_bounded() {
    let fake = memory_node();
    let config = RespConfig { max_object_bytes: 64 * 1024, ..RespConfig::default() };
    let api = Api::with_config(fake.clone(), config, ConnectionLimits::default()).await;
    let mut conn = api.connect().await;
    assert_eq!(conn.call("MULTI").await, "+OK");
    let value = "v".repeat(60_000);
    for _ in 0..8 {
        assert_eq!(conn.call_args(&["SET", "k", &value]).await, "+QUEUED");
    }
    let reply = conn.call_args(&["SET", "k", &value]).await;
    assert!(reply.starts_with("-ERR the commands since MULTI take more than 524288"), "{reply}");
    assert_eq!(conn.call("EXEC").await, ABORTED);
    assert!(fake.operations().is_empty());
}
