//! Commands whose clients may have given up.

use std::time::Duration;

use stator_core::protocol::request::Operation;
use stator_server::{ConnectionLimits, RespConfig};
use tokio::io::AsyncWriteExt;

use super::client::Api;
use super::shelf::shelf;
use crate::abandoned::FREEZE;

#[tokio::test]
async fn a_freeze_refuses_only_the_writes_that_waited() {
    let config = RespConfig::default();
    let api = Api::with(shelf(), config.clone(), ConnectionLimits::default()).await;
    let (mut busy, mut idle) = (api.connect().await, api.connect().await);
    for talk in [&mut busy, &mut idle] {
        assert_eq!(talk.say("SET k kept").await, "+OK");
    }
    // More than one read takes, and half a command.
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
    for talk in [&mut busy, &mut idle] {
        assert_eq!(talk.say("SET k new").await, "+OK");
    }
}

#[tokio::test]
async fn a_client_that_never_pauses_between_commands_recovers_from_a_freeze() {
    let config = RespConfig::default();
    let api = Api::with(shelf(), config.clone(), ConnectionLimits::default()).await;
    let mut talk = api.connect().await;
    talk.send(b"PING\r\nSET k").await;
    config.freezes.record(FREEZE);
    for expected in ["+PONG", "-REFUSED ", "+OK"] {
        let reply = talk.reply().await.expect("the API answers");
        assert!(reply.starts_with(expected), "{reply}");
        talk.send(b" v\r\nSET k").await;
    }
}

fn with_timeout(request_timeout: Duration) -> RespConfig {
    RespConfig { request_timeout, ..RespConfig::default() }
}

#[tokio::test]
async fn a_flush_stops_when_its_client_leaves() {
    let node = shelf().gated(|operation| matches!(operation, Operation::List(_)));
    let config = with_timeout(Duration::from_hours(1));
    let api = Api::with(node.clone(), config, ConnectionLimits::default()).await;
    let (mut flusher, mut writer) = (api.connect().await, api.connect().await);
    flusher.send(b"FLUSHDB\r\n").await;
    node.gate.asked(1).await;
    flusher.stream.shutdown().await.expect("it is open");
    assert_eq!(writer.say("SET k new").await, "+OK");
    node.gate.let_in(1000);
    assert!(flusher.reply().await.is_some_and(|reply| reply.starts_with("-INDETERMINATE ")));
    assert_eq!(writer.say("GET k").await, "new");
}

#[tokio::test]
async fn a_client_that_closes_only_its_sending_side_gets_its_flush() {
    let config = with_timeout(Duration::from_hours(1));
    let node = shelf().gated(|operation| matches!(operation, Operation::List(_)));
    let api = Api::with(node.clone(), config, ConnectionLimits::default()).await;
    let mut talk = api.connect().await;
    talk.send(b"SET k v\r\nFLUSHALL\r\nFLUSHDB\r\nEXISTS k\r\n").await;
    talk.stream.shutdown().await.expect("it is open");
    node.gate.asked(1).await;
    assert_eq!(api.connect().await.say("PING").await, "+PONG");
    node.gate.let_in(100_000);
    assert_eq!(talk.rest().await, ["+OK", "+OK", "+OK", ":0"]);
}

#[tokio::test]
async fn a_long_write_stops_after_its_timeout_once_the_input_has_ended() {
    let delete = format!("DEL{}\r\n", " k".repeat(1001));
    // The first pipeline is more than the socket holds.
    for (command, pipelined) in [("FLUSHDB\r\n", 100_000), ("FLUSHALL ASYNC\r\n", 1), (&delete, 1)]
    {
        let node = shelf().gated(|it| matches!(it, Operation::List(_) | Operation::Get { .. }));
        let config = with_timeout(Duration::from_nanos(1));
        let api = Api::with(node.clone(), config, ConnectionLimits::default()).await;
        let mut talk = api.connect().await;
        talk.send(command.as_bytes()).await;
        node.gate.asked(1).await;
        talk.send("SET k abandoned\r\n".repeat(pipelined).as_bytes()).await;
        talk.stream.shutdown().await.expect("it is open");
        if command == delete {
            // It checks for the close between its writes.
            assert_eq!(api.connect().await.say("PING").await, "+PONG");
            node.gate.let_in(1);
        }
        let replies = talk.rest().await;
        assert!(
            matches!(&replies[..], [only] if only.starts_with("-INDETERMINATE ")),
            "{replies:?}"
        );
    }
}
