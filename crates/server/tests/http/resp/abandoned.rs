//! Commands whose clients may have given up.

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
async fn a_flush_stops_when_its_client_leaves() {
    for flush in ["FLUSHDB\r\n", "FLUSHALL ASYNC\r\n"] {
        let node = shelf().gated(|operation| matches!(operation, Operation::List(_)));
        let api = Api::open(node.clone()).await;
        let (mut flusher, mut writer) = (api.connect().await, api.connect().await);
        flusher.send(flush.as_bytes()).await;
        node.gate.asked(1).await;
        flusher.send(b"SET k abandoned\r\n").await;
        flusher.stream.shutdown().await.expect("it is open");
        assert_eq!(writer.say("SET k new").await, "+OK");
        node.gate.let_in(1000);
        let replies = flusher.rest().await;
        assert!(
            matches!(&replies[..], [only] if only.starts_with("-INDETERMINATE ")),
            "{replies:?}"
        );
        assert_eq!(writer.say("GET k").await, "new");
    }
}
