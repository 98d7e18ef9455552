//! Connections: pipelining, ordering, limits and shutdown.

use std::time::Duration;

use stator_core::protocol::request::Operation;
use stator_server::{ConnectionLimits, RespConfig};

use super::client::{Api, Connection, TIMEOUT, encode_command};
use super::in_memory::memory_node;

fn set(key: &str, value: &str) -> Vec<u8> {
    encode_command(&[b"SET", key.as_bytes(), value.as_bytes()])
}

async fn replies(conn: &mut Connection, count: usize) -> Vec<String> {
    let mut replies = Vec::new();
    for _ in 0..count {
        replies.push(conn.reply().await.expect("the API answers"));
    }
    replies
}

#[tokio::test]
async fn pipeline_behaves_sequentially() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let mut bytes = Vec::new();
    for number in 0..200 {
        bytes.extend(set("k", &number.to_string()));
        bytes.extend(b"GET k\r\n");
        bytes.extend(set(&format!("other{number}"), "v"));
    }
    bytes.extend(b"SELECT 1\r\nGET k\r\nNONSENSE\r\nDBSIZE\r\nSELECT 0\r\nGET k\r\n");
    conn.send(&bytes).await;
    for number in 0..200 {
        assert_eq!(
            replies(&mut conn, 3).await,
            ["+OK".to_owned(), number.to_string(), "+OK".to_owned()]
        );
    }
    let unknown = "-ERR unknown command 'NONSENSE', with args beginning with: ";
    let received = replies(&mut conn, 6).await;
    assert_eq!(received, ["+OK", "nil", unknown, ":0", "+OK", "199"]);
}

#[tokio::test]
async fn distinct_keys_run_with_bounded_concurrency() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    let bytes: Vec<u8> = (0..500).flat_map(|number| set(&format!("k{number}"), "v")).collect();
    conn.send(&bytes).await;
    // The first replies widen the window, which then fills with blocked commands.
    node.gate.release(63);
    node.gate.wait_for_in_flight(64).await;
    node.gate.release(437);
    assert!(replies(&mut conn, 500).await.iter().all(|reply| reply == "+OK"));
    assert_eq!(node.gate.max_in_flight(), 64, "the in-flight limit per connection");
}

/// A client that requests large values without reading the replies ties up only one value, and doesn't block
/// other clients.
#[tokio::test]
async fn large_values_are_read_sequentially() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    node.gate.release(2);
    let value = "v".repeat(20_000);
    assert_eq!(conn.call_args(&["SET", "k", &value]).await, "+OK");
    assert_eq!(conn.call("GET k").await, value);
    node.gate.reset_max_in_flight();
    conn.send(&b"GET k\r\n".repeat(50)).await;
    node.gate.wait_for_in_flight(1).await;
    node.gate.release(50);
    assert!(replies(&mut conn, 50).await.iter().all(|reply| *reply == value));
    assert_eq!(node.gate.max_in_flight(), 1);
}

#[tokio::test]
async fn commands_on_same_key_run_sequentially() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    let bytes: Vec<u8> = (0..50).flat_map(|number| set("k", &number.to_string())).collect();
    conn.send(&bytes).await;
    node.gate.release(50);
    replies(&mut conn, 50).await;
    assert_eq!(node.gate.max_in_flight(), 1);
}

/// Otherwise, a client could time out even though most of its commands had completed.
#[tokio::test]
async fn replies_do_not_wait_for_slower_commands() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    conn.send(&set("k", "v").repeat(3)).await;
    for _ in 0..3 {
        node.gate.release(1);
        assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    }
}

#[tokio::test]
async fn excess_connection_is_closed_with_error() {
    let limits = ConnectionLimits { max_connections: 1, ..ConnectionLimits::default() };
    let api = Api::with_config(memory_node(), RespConfig::default(), limits).await;
    let mut first = api.connect().await;
    assert_eq!(first.call("PING").await, "+PONG");
    let replies = api.connect().await.read_to_end().await;
    assert_eq!(replies, ["-ERR max number of clients reached"]);
    assert_eq!(first.call("PING").await, "+PONG");
}

#[tokio::test]
async fn silent_connection_times_out() {
    let timeout = Duration::from_millis(50);
    let limits = ConnectionLimits { idle_timeout: timeout, ..ConnectionLimits::default() };
    let api = Api::with_config(memory_node(), RespConfig::default(), limits).await;
    assert!(api.connect().await.read_to_end().await.is_empty());
    let limits = ConnectionLimits { head_timeout: timeout, ..ConnectionLimits::default() };
    let api = Api::with_config(memory_node(), RespConfig::default(), limits).await;
    for partial in [&b"*2\r\n$3\r\nGET\r\n"[..], b"*", b"GET k", b"*1\r\n$1000\r\nabc"] {
        let mut conn = api.connect().await;
        conn.send(partial).await;
        assert!(conn.read_to_end().await.is_empty(), "{}", partial.escape_ascii());
    }
    let mut idle = api.connect().await;
    assert_eq!(idle.call("PING").await, "+PONG", "idle time has a separate limit");
}

/// Many clients send a whole pipeline before reading any reply, even if it exceeds the socket buffers.
#[tokio::test]
async fn large_unread_pipeline_does_not_deadlock() {
    const COMMANDS: usize = 3000;
    let payload = "w".repeat(16 * 1024);
    // Replies are buffered up to the limit. Beyond it, commands are buffered instead.
    for max_unread_bytes in [64, 30].map(|mib| mib * 1024 * 1024) {
        let config = RespConfig { max_unread_bytes, ..RespConfig::default() };
        let api = Api::with_config(memory_node(), config, ConnectionLimits::default()).await;
        let mut conn = api.connect().await;
        conn.send(&encode_command(&[b"ECHO", payload.as_bytes()]).repeat(COMMANDS)).await;
        conn.send(&set("k", "v")).await;
        assert!(replies(&mut conn, COMMANDS).await.iter().all(|reply| *reply == payload));
        assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    }
}

/// A client may send its next command at any time, and must still get a reply.
#[tokio::test]
async fn command_during_large_reply_is_served() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let value = vec![b'v'; 8 * 1024 * 1024];
    conn.send(&encode_command(&[b"SET", b"k", &value])).await;
    assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    conn.send(b"GET k\r\n").await;
    conn.stream.readable().await.expect("the value is in flight");
    conn.send(b"PING\r\n").await;
    let received = replies(&mut conn, 2).await;
    assert_eq!((received[0].len(), received[1].as_str()), (value.len(), "+PONG"));
}

/// A stalled reader is disconnected, which frees its pending replies.
#[tokio::test]
async fn stalled_reader_is_disconnected() {
    let limits = ConnectionLimits { idle_timeout: Duration::from_secs(3), ..Default::default() };
    let config = RespConfig { max_unread_bytes: 100_000, ..RespConfig::default() };
    let api = Api::with_config(memory_node(), config, limits).await;
    let mut conn = api.connect().await;
    let value = vec![b'v'; 4 * 1024 * 1024];
    conn.send(&encode_command(&[b"SET", b"k", &value])).await;
    assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    let commands = b"GET k\r\n".repeat(10_000);
    let flood = async {
        while tokio::io::AsyncWriteExt::write_all(&mut conn.stream, &commands).await.is_ok() {}
    };
    tokio::time::timeout(TIMEOUT, flood).await.expect("the API closes the connection");
    assert_eq!(api.connect().await.call("STRLEN k").await, ":4194304");
}

/// Unread replies hold memory. Reads of small values are unaffected, and a read of a large one evicts the
/// stalled client.
#[tokio::test]
async fn stalled_reader_is_evicted_under_memory_pressure() {
    const LARGE_BYTES: usize = 4 * 1024 * 1024;
    let config =
        RespConfig { memory: stator_server::Memory::new(2 * LARGE_BYTES), ..RespConfig::default() };
    let api = Api::with_config(memory_node(), config, ConnectionLimits::default()).await;
    let mut other = api.connect().await;
    let value = vec![b'v'; LARGE_BYTES];
    other.send(&encode_command(&[b"SET", b"large", &value])).await;
    assert_eq!(other.reply().await.as_deref(), Some("+OK"));
    let mut slow = api.connect().await;
    // The slow client also declares a value that doesn't fit in memory.
    let partial_set = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$6000000\r\n";
    slow.send(&[&b"GET large\r\n".repeat(20)[..], partial_set].concat()).await;
    slow.stream.readable().await.expect("the first reply is in flight");
    other.assert_replies(&[("SET small v", "+OK"), ("GET small", "v")]).await;
    let large_get = async { while other.call("GET large").await.len() != LARGE_BYTES {} };
    tokio::time::timeout(TIMEOUT, large_get).await.expect("the memory is freed");
    let mut rest = Vec::new();
    let read = tokio::io::AsyncReadExt::read_to_end(&mut slow.stream, &mut rest);
    let _ = tokio::time::timeout(TIMEOUT, read).await.expect("it was cut off");
    assert!(rest.len() < 20 * LARGE_BYTES);
}

/// The slow client has more reads in flight when the first large value arrives. Those must complete even
/// though the client isn't consuming replies.
#[tokio::test]
async fn stalled_reader_does_not_block_other_reads() {
    const MIB: usize = 1024 * 1024;
    fn is_large(operation: &Operation) -> bool {
        matches!(operation, Operation::Get { key, .. } if key.key().as_bytes()[..] == *b"large")
    }
    let node = memory_node().gated(is_large);
    // Enough memory for 16 concurrent reads.
    let (max_memory_bytes, max_object_bytes) = (256 * MIB, 16 * MIB);
    let config = RespConfig {
        memory: stator_server::Memory::new(max_memory_bytes),
        max_object_bytes,
        ..RespConfig::default()
    };
    let api = Api::with_config(node.clone(), config, ConnectionLimits::default()).await;
    let mut slow = api.connect().await;
    slow.send(&encode_command(&[b"SET", b"large", &vec![b'v'; 4 * MIB]])).await;
    assert_eq!(slow.reply().await.as_deref(), Some("+OK"));
    // Small replies widen the connection's window.
    slow.send(&b"GET small\r\n".repeat(50)).await;
    assert!(replies(&mut slow, 50).await.iter().all(|reply| reply == "nil"));
    slow.send(&b"GET large\r\n".repeat(32)).await;
    node.gate.wait_for_in_flight(16).await;
    // A read that finds no memory for its value is repeated, and any of the 32 may be the last to ask.
    node.gate.release(1000);
    slow.stream.readable().await.expect("the first reply is in flight");
    assert_eq!(api.connect().await.call("GET small").await, "nil");
}

/// Sends `command` on a new connection. Returns the reply, or `None` if the API disconnects.
async fn call_once(api: &Api, command: &[u8]) -> Option<String> {
    let mut conn = api.connect().await;
    // Ignore write errors, since the reply shows whether the whole command was accepted.
    let _ = tokio::io::AsyncWriteExt::write_all(&mut conn.stream, command).await;
    conn.reply().await
}

/// Together, the values exceed the memory limit. Each `SET` waits until it can reserve its full size, so that
/// none gets stuck halfway.
#[tokio::test]
async fn concurrent_large_sets_all_succeed() {
    const LARGE_BYTES: usize = 4 * 1024 * 1024;
    let config =
        RespConfig { memory: stator_server::Memory::new(2 * LARGE_BYTES), ..RespConfig::default() };
    let api = Api::with_config(memory_node(), config, ConnectionLimits::default()).await;
    let command = set("k", &"v".repeat(LARGE_BYTES));
    let all_succeed = async || {
        let calls = (0..8).map(|_| call_once(&api, &command));
        let replies = futures_util::future::join_all(calls).await;
        replies.iter().all(|reply| reply.as_deref() == Some("+OK"))
    };
    // Retry once: if the machine pauses for seconds, a client looks stalled and may be evicted.
    assert!(all_succeed().await || all_succeed().await);
}

/// A bulk import never leaves the connection idle: part of the next command arrives before each reply is
/// sent.
#[tokio::test]
async fn shutdown_ends_import_and_replies_to_executed_commands() {
    let node = memory_node();
    let limits = ConnectionLimits { drain_timeout: 10 * TIMEOUT, ..ConnectionLimits::default() };
    let mut api = Api::with_config(node.clone(), RespConfig::default(), limits).await;
    let mut conn = api.connect().await;
    let command = set("k", "v");
    let (head, tail) = command.split_at(command.len() / 2);
    conn.send(head).await;
    drop(api.stop.take());
    let import = async {
        let mut reply_count = 0;
        loop {
            // Once the API has closed, the client may no longer be able to send.
            let next = [tail, head].concat();
            let _ = tokio::io::AsyncWriteExt::write_all(&mut conn.stream, &next).await;
            match conn.reply().await {
                Some(reply) => assert_eq!(reply, "+OK"),
                None => return reply_count,
            }
            reply_count += 1;
        }
    };
    let reply_count = tokio::time::timeout(TIMEOUT, import).await.expect("the API closes");
    assert_eq!(reply_count, node.operations().len());
    api.server.await.expect("it ended").expect("it served");
}

#[tokio::test]
async fn shutdown_drains_commands_and_closes_idle_connections() {
    let node = memory_node().gated(|_| true);
    let mut api = Api::open(node.clone()).await;
    let (mut busy, mut idle) = (api.connect().await, api.connect().await);
    assert_eq!(idle.call("PING").await, "+PONG");
    busy.send(&set("k", "v")).await;
    node.gate.wait_for_in_flight(1).await;
    drop(api.stop.take());
    // A recently active client may be about to send another command, which still gets a reply.
    assert_eq!(idle.call("PING").await, "+PONG");
    assert!(idle.read_to_end().await.is_empty());
    node.gate.release(1);
    assert_eq!(busy.read_to_end().await, ["+OK"]);
    api.server.await.expect("it ended").expect("it served");
}
