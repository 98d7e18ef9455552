//! Transactions: `MULTI` queues commands, and `EXEC` carries them out in order.

use stator_server::{ConnectionLimits, RespConfig};

use super::client::Api;
use super::shelf::shelf;

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

#[tokio::test]
async fn what_was_queued_is_carried_out_in_order() {
    let api = Api::open(shelf()).await;
    let mut talk = api.connect().await;
    talk.play(&[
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
    // As in Redis, what fails only now keeps nothing else from being carried out.
    talk.send(b"MULTI\r\nSET k w NX\r\nSET k w\r\nEXEC\r\nGET k\r\n").await;
    for told in ["+OK", "+QUEUED", "+QUEUED"] {
        assert_eq!(talk.reply().await.as_deref(), Some(told));
    }
    let told = talk.reply().await.expect("the API answers");
    assert!(told.starts_with("[-ERR SET NX depends on") && told.ends_with(", +OK]"), "{told}");
    assert_eq!(talk.reply().await.as_deref(), Some("w"));
}

#[tokio::test]
async fn its_commands_wait_for_each_other() {
    let node = shelf().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut talk = api.connect().await;
    // Small answers widen the window, so that only the transaction keeps them apart.
    node.gate.let_in(10);
    for _ in 0..10 {
        assert_eq!(talk.say("GET k").await, "nil");
    }
    talk.send(b"MULTI\r\nSET a v\r\nSET b v\r\nEXEC\r\n").await;
    node.gate.asked(1).await;
    node.gate.let_in(2);
    for told in ["+OK", "+QUEUED", "+QUEUED", "[+OK, +OK]"] {
        assert_eq!(talk.reply().await.as_deref(), Some(told));
    }
    assert_eq!(node.gate.most(), 1);
}

/// Some clients send a transaction in one piece, others wait for each reply: both stay in step.
#[tokio::test]
async fn nothing_is_carried_out_after_a_command_was_refused() {
    let fake = shelf();
    let api = Api::open(fake.clone()).await;
    let mut talk = api.connect().await;
    for refused in ["NONSENSE", "GET", "APPEND k v"] {
        talk.play(&[("MULTI", "+OK"), ("SET k v", "+QUEUED")]).await;
        let told = talk.say(refused).await;
        assert!(told.starts_with("-ERR "), "{told}");
        talk.play(&[("SET k v", "+QUEUED"), ("EXEC", ABORTED)]).await;
        assert_eq!(talk.say("EXEC").await, "-ERR EXEC without MULTI");
    }
    assert!(fake.operations().is_empty());
    talk.play(&[("SET k v", "+OK"), ("GET k", "v")]).await;
}

#[tokio::test]
async fn a_transaction_is_dropped_and_none_is_within_another() {
    let fake = shelf();
    let api = Api::open(fake.clone()).await;
    let mut talk = api.connect().await;
    talk.play(&[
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

/// A client that ignores the refusal would believe that the keys haven't changed.
#[tokio::test]
async fn nothing_is_carried_out_that_a_refused_watch_should_guard() {
    let fake = shelf();
    let api = Api::open(fake.clone()).await;
    let mut talk = api.connect().await;
    assert!(talk.say("WATCH k").await.starts_with("-ERR WATCH is not supported"));
    talk.play(&[("MULTI", "+OK"), ("SET k v", "+QUEUED")]).await;
    let told = talk.say("EXEC").await;
    assert!(told.starts_with("-EXECABORT Transaction discarded because WATCH was"), "{told}");
    assert!(fake.operations().is_empty());
    assert!(talk.say("WATCH k").await.starts_with("-ERR "));
    talk.play(&[("UNWATCH", "+OK"), ("MULTI", "+OK"), ("SET k v", "+QUEUED")]).await;
    assert_eq!(talk.say("EXEC").await, "[+OK]");
}

#[tokio::test]
async fn what_is_queued_is_bounded() {
    let fake = shelf();
    let config = RespConfig { max_object_bytes: 64 * 1024, ..RespConfig::default() };
    let api = Api::with(fake.clone(), config, ConnectionLimits::default()).await;
    let mut talk = api.connect().await;
    assert_eq!(talk.say("MULTI").await, "+OK");
    let value = "v".repeat(60_000);
    for _ in 0..8 {
        assert_eq!(talk.ask(&["SET", "k", &value]).await, "+QUEUED");
    }
    let told = talk.ask(&["SET", "k", &value]).await;
    assert!(told.starts_with("-ERR the commands since MULTI take more than 524288"), "{told}");
    assert_eq!(talk.say("EXEC").await, ABORTED);
    assert!(fake.operations().is_empty());
}
