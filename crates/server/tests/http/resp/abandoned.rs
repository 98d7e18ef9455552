//! Commands whose clients may have given up.

use std::sync::Arc;
use std::time::Duration;

use stator_core::protocol::request::{Operation, RequestError};
use stator_server::{ConnectionLimits, RespConfig};
use tokio::io::AsyncWriteExt;

use super::client::Api;
use super::in_memory::memory_node;
use crate::abandoned::{FREEZE, slow_node};
use crate::fake::{Fake, default_response};

#[tokio::test]
async fn freeze_refuses_only_queued_writes() {
    let config = RespConfig::default();
    let api = Api::with_config(memory_node(), config.clone(), ConnectionLimits::default()).await;
    let (mut busy, mut idle) = (api.connect().await, api.connect().await);
    for conn in [&mut busy, &mut idle] {
        assert_eq!(conn.call("SET k kept").await, "+OK");
    }
    // Send more than fits in one read, ending with a partial command.
    let sets = "SET k old\r\n".repeat(2000);
    busy.send(format!("{sets}DEL k\r\nFLUSHDB\r\nPUBLISH c m\r\nGET k\r\nSET k").as_bytes()).await;
    config.freezes.record(FREEZE);
    for _ in 0..2003 {
        let reply = busy.reply().await.expect("the API answers");
        assert!(reply.starts_with("-REFUSED "), "{reply}");
    }
    assert_eq!(busy.reply().await.as_deref(), Some("kept"));
    busy.send(b" old\r\n").await;
    assert!(busy.reply().await.is_some_and(|reply| reply.starts_with("-REFUSED ")));
    for conn in [&mut busy, &mut idle] {
        assert_eq!(conn.call("SET k new").await, "+OK");
    }
}

#[tokio::test]
async fn streaming_client_recovers_from_freeze() {
    let config = RespConfig::default();
    let api = Api::with_config(memory_node(), config.clone(), ConnectionLimits::default()).await;
    let mut conn = api.connect().await;
    conn.send(b"PING\r\nSET k").await;
    config.freezes.record(FREEZE);
    for expected in ["+PONG", "-REFUSED ", "+OK"] {
        let reply = conn.reply().await.expect("the API answers");
        assert!(reply.starts_with(expected), "{reply}");
        conn.send(b" v\r\nSET k").await;
    }
}

async fn open_slow() -> (Api, Arc<Fake>) {
    let config = RespConfig::default();
    let node = slow_node(&config.freezes);
    (Api::with_config(node.clone(), config, ConnectionLimits::default()).await, node)
}

#[tokio::test]
async fn writes_behind_a_timeout_are_refused() {
    for first in ["GET slow", "SET slow v"] {
        let (api, node) = open_slow().await;
        let mut conn = api.connect().await;
        // More than fits in one read.
        let sets = "SET k old\r\n".repeat(2000);
        let rest = "MSET a 1 b 2\r\nPUBLISH c m\r\nMULTI\r\nSET k old\r\nEXEC\r\nGET k\r\n";
        conn.send(format!("{first}\r\n{sets}{rest}").as_bytes()).await;
        conn.reply().await.expect("it times out");
        for expected in
            std::iter::repeat_n("-REFUSED ", 2002).chain(["+OK", "+QUEUED", "-REFUSED ", "nil"])
        {
            let reply = conn.reply().await.expect("the API answers");
            assert!(reply.contains(expected), "{reply}");
        }
        assert_eq!(node.gate.wait_for_started(2).await[1..], ["get k"]);
        assert_eq!(conn.call("SET k new").await, "+OK");
    }
}

#[tokio::test]
async fn command_with_many_keys_stops_at_a_timeout() {
    let (api, node) = open_slow().await;
    let pairs: Vec<_> = (0..500).map(|number| format!("z{number} v")).collect();
    let reply = api.connect().await.call(&format!("MSET slow v {}", pairs.join(" "))).await;
    assert!(reply.starts_with("-INDETERMINATE "), "{reply}");
    assert_eq!(node.gate.wait_for_started(1).await.last().map(String::as_str), Some("put slow"));
}

#[tokio::test]
async fn writes_after_a_long_silence_are_checked_first() {
    for (commands, replies) in
        [("GET long\r\nSET k v\r\n", 2), ("MULTI\r\nGET long\r\nSET k v\r\nEXEC\r\n", 4)]
    {
        let (api, node) = open_slow().await;
        let mut conn = api.connect().await;
        conn.send(commands.as_bytes()).await;
        for _ in 0..replies {
            assert!(conn.reply().await.is_some_and(|reply| !reply.contains("REFUSED")));
        }
        assert_eq!(conn.call("SET new v").await, "+OK");
        assert_eq!(node.gate.wait_for_started(4).await, ["get long", "get k", "put k", "put new"]);
    }
}

#[tokio::test]
async fn pipelined_write_that_misses_its_turn_is_checked_and_sent_again() {
    let mut has_waited = false;
    let node = Fake::with_handler(move |operation| {
        let is_first = !std::mem::replace(&mut has_waited, true);
        if is_first { Err(RequestError::Expired) } else { Ok(default_response(operation)) }
    });
    let api = Api::open(node.clone()).await;
    let mut conn = api.connect().await;
    conn.send(b"SET k 1\r\nSET k 2\r\n").await;
    for _ in 0..2 {
        assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    }
    assert_eq!(node.gate.wait_for_started(4).await, ["put k", "get k", "put k", "put k"]);
}

#[tokio::test]
async fn input_that_comes_with_its_close_after_an_outage_is_refused() {
    let config = RespConfig::default();
    let api = Api::with_config(memory_node(), config.clone(), ConnectionLimits::default()).await;
    let mut gone = api.connect().await;
    let mut idle = api.connect().await;
    for conn in [&mut gone, &mut idle] {
        assert_eq!(conn.call("PING").await, "+PONG");
    }
    config.freezes.advance(FREEZE);
    config.freezes.record_outage();
    assert_eq!(idle.call(&format!("SET large {}", "v".repeat(40_000))).await, "+OK");
    assert_eq!(idle.call("SET k new").await, "+OK");
    gone.send(b"SET k old\r\n").await;
    gone.stream.shutdown().await.expect("it is open");
    assert!(gone.read_to_end().await[0].starts_with("-REFUSED "));
    assert_eq!(idle.call("GET k").await, "new");
}

fn with_timeout(request_timeout: Duration) -> RespConfig {
    RespConfig { request_timeout, ..RespConfig::default() }
}

#[tokio::test]
async fn flush_stops_when_client_disconnects() {
    let node = memory_node().gated(|operation| matches!(operation, Operation::List(_)));
    let config = with_timeout(Duration::from_hours(1));
    let api = Api::with_config(node.clone(), config, ConnectionLimits::default()).await;
    let (mut flusher, mut writer) = (api.connect().await, api.connect().await);
    flusher.send(b"FLUSHDB\r\n").await;
    node.gate.wait_for_in_flight(1).await;
    flusher.stream.shutdown().await.expect("it is open");
    assert_eq!(writer.call("SET k new").await, "+OK");
    node.gate.release(1000);
    assert!(flusher.reply().await.is_some_and(|reply| reply.starts_with("-INDETERMINATE ")));
    assert_eq!(writer.call("GET k").await, "new");
}

#[tokio::test]
async fn flush_completes_after_half_close() {
    let config = with_timeout(Duration::from_hours(1));
    let node = memory_node().gated(|operation| matches!(operation, Operation::List(_)));
    let api = Api::with_config(node.clone(), config, ConnectionLimits::default()).await;
    let mut conn = api.connect().await;
    conn.send(b"SET k v\r\nFLUSHALL\r\nFLUSHDB\r\nEXISTS k\r\n").await;
    conn.stream.shutdown().await.expect("it is open");
    node.gate.wait_for_in_flight(1).await;
    assert_eq!(api.connect().await.call("PING").await, "+PONG");
    node.gate.release(100_000);
    assert_eq!(conn.read_to_end().await, ["+OK", "+OK", "+OK", ":0"]);
}

#[tokio::test]
async fn long_write_times_out_after_eof() {
    let delete = format!("DEL{}\r\n", " k".repeat(1001));
    // The first pipeline exceeds the socket's buffer.
    for (command, pipelined) in [("FLUSHDB\r\n", 100_000), ("FLUSHALL ASYNC\r\n", 1), (&delete, 1)]
    {
        let node =
            memory_node().gated(|op| matches!(op, Operation::List(_) | Operation::Get { .. }));
        let config = with_timeout(Duration::from_nanos(1));
        let api = Api::with_config(node.clone(), config, ConnectionLimits::default()).await;
        let mut conn = api.connect().await;
        conn.send(command.as_bytes()).await;
        node.gate.wait_for_in_flight(1).await;
        conn.send("SET k abandoned\r\n".repeat(pipelined).as_bytes()).await;
        conn.stream.shutdown().await.expect("it is open");
        if command == delete {
            // `DEL` checks for a closed connection between its writes.
            assert_eq!(api.connect().await.call("PING").await, "+PONG");
            node.gate.release(1);
        }
        let replies = conn.read_to_end().await;
        assert!(
            matches!(&replies[..], [reply] if reply.starts_with("-INDETERMINATE ")),
            "{replies:?}"
        );
    }
}

#[tokio::test]
async fn last_write_of_pipeline_runs_although_client_leaves() {
    let node = memory_node().gated(|operation| !operation.is_write());
    let api = Api::open(node.clone()).await;
    let mut leaving = api.connect().await;
    leaving.send(b"GET a\r\nSET a 1\r\n").await;
    node.gate.wait_for_started(1).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    leaving.stream.shutdown().await.expect("it is open");
    tokio::time::sleep(Duration::from_millis(200)).await;
    node.gate.release(1);
    assert_eq!(leaving.read_to_end().await[0], "nil", "the write's turn has come");
}

/// The first reply makes the client's kernel reset the connection, so that sending the second one fails.
#[tokio::test]
async fn slow_pipeline_runs_although_its_replies_fail() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut leaving = api.connect().await;
    leaving.send(b"SET a 1\r\nSET a 2\r\nSET a 3\r\nSET a 4\r\nSET a 5\r\n").await;
    node.gate.wait_for_started(1).await;
    drop(leaving);
    for started in 2..=5 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.gate.release(1);
        node.gate.wait_for_started(started).await;
    }
}

#[tokio::test]
async fn pipeline_stops_writing_when_its_client_gives_up() {
    let config = RespConfig::default();
    let node = memory_node().gated(|operation| !operation.is_write());
    let api = Api::with_config(node.clone(), config.clone(), ConnectionLimits::default()).await;
    let mut leaving = api.connect().await;
    leaving.send(format!("{}SET a old\r\nGET a\r\n", "GETDEL a\r\n".repeat(8)).as_bytes()).await;
    // Each reply comes within the timeout, but the client allows only that long for all of them.
    for started in 1..=3 {
        node.gate.wait_for_started(started).await;
        config.freezes.advance(Duration::from_secs(1));
        node.gate.release(1);
        assert_eq!(leaving.reply().await.as_deref(), Some("nil"));
    }
    drop(leaving);
    for started in 4..=8 {
        node.gate.wait_for_started(started).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
        node.gate.release(1);
    }
    assert_eq!(node.gate.wait_for_started(9).await[8], "get a");
}

#[tokio::test]
async fn read_ends_when_client_leaves_but_not_when_it_half_closes() {
    let node = memory_node().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let (mut half_closing, mut leaving) = (api.connect().await, api.connect().await);
    half_closing.send(b"GET a\r\n").await;
    half_closing.stream.shutdown().await.expect("it is open");
    leaving.send(b"GET b\r\n").await;
    node.gate.wait_for_started(2).await;
    tokio::time::sleep(Duration::from_millis(400)).await;
    leaving.stream.shutdown().await.expect("it is open");
    assert!(leaving.read_to_end().await[0].contains("closed its connection"));
    node.gate.release(1);
    assert_eq!(half_closing.read_to_end().await, ["nil"]);
}
