//! Connections: pipelining, order, how many there may be, and how they end.

use std::time::Duration;

use stator_core::protocol::request::Operation;
use stator_server::{ConnectionLimits, RespConfig};

use super::client::{Api, PATIENCE, Talk, written};
use super::shelf::shelf;

fn set(key: &str, value: &str) -> Vec<u8> {
    written(&[b"SET", key.as_bytes(), value.as_bytes()])
}

async fn replies(talk: &mut Talk, count: usize) -> Vec<String> {
    let mut replies = Vec::new();
    for _ in 0..count {
        replies.push(talk.reply().await.expect("the API answers"));
    }
    replies
}

#[tokio::test]
async fn pipelined_commands_are_answered_in_order_as_if_one_had_waited_for_the_other() {
    let api = Api::open(shelf()).await;
    let mut talk = api.connect().await;
    let mut bytes = Vec::new();
    for number in 0..200 {
        bytes.extend(set("k", &number.to_string()));
        bytes.extend(b"GET k\r\n");
        bytes.extend(set(&format!("other{number}"), "v"));
    }
    bytes.extend(b"SELECT 1\r\nGET k\r\nNONSENSE\r\nDBSIZE\r\nSELECT 0\r\nGET k\r\n");
    talk.send(&bytes).await;
    for number in 0..200 {
        assert_eq!(
            replies(&mut talk, 3).await,
            ["+OK".to_owned(), number.to_string(), "+OK".to_owned()]
        );
    }
    let unknown = "-ERR unknown command 'NONSENSE', with args beginning with: ";
    let told = replies(&mut talk, 6).await;
    assert_eq!(told, ["+OK", "nil", unknown, ":0", "+OK", "199"]);
}

#[tokio::test]
async fn commands_on_other_keys_go_on_at_a_time_and_within_bounds() {
    let node = shelf().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut talk = api.connect().await;
    let bytes: Vec<u8> = (0..500).flat_map(|number| set(&format!("k{number}"), "v")).collect();
    talk.send(&bytes).await;
    // The first answers widen the window; then so many are under way that have none yet.
    node.gate.let_in(64);
    node.gate.asked(32).await;
    node.gate.let_in(436);
    assert!(replies(&mut talk, 500).await.iter().all(|reply| reply == "+OK"));
    assert_eq!(node.gate.most(), 32, "one connection has so many under way");
}

/// How large a value is, nobody knows before it was read: what reads may hold is bounded all the
/// same, and connections that have shown to read small ones have room beside the others.
#[tokio::test]
async fn reads_of_all_connections_are_bounded() {
    let node = shelf().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut talks = Vec::new();
    for _ in 0..100 {
        let mut talk = api.connect().await;
        talk.send(b"GET k\r\n").await;
        talks.push(talk);
    }
    for most in [16, 64] {
        node.gate.asked(most).await;
        // All connections were served before this one, so whoever could ask has asked.
        assert_eq!(api.connect().await.say("PING").await, "+PONG");
        assert_eq!(node.gate.most(), most);
        node.gate.let_in(100);
        for talk in &mut talks {
            assert_eq!(talk.reply().await.as_deref(), Some("nil"));
        }
        for talk in &mut talks {
            talk.send(b"GET k\r\n").await;
        }
    }
}

/// Who asks for large values without taking them holds one, and holds up nobody.
#[tokio::test]
async fn large_values_are_asked_for_one_after_the_other() {
    let node = shelf().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut talk = api.connect().await;
    node.gate.let_in(2);
    let value = "v".repeat(20_000);
    assert_eq!(talk.ask(&["SET", "k", &value]).await, "+OK");
    assert_eq!(talk.say("GET k").await, value);
    node.gate.forget_most();
    talk.send(&b"GET k\r\n".repeat(50)).await;
    node.gate.asked(1).await;
    node.gate.let_in(50);
    assert!(replies(&mut talk, 50).await.iter().all(|reply| *reply == value));
    assert_eq!(node.gate.most(), 1);
}

#[tokio::test]
async fn commands_on_one_key_wait_for_each_other() {
    let node = shelf().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut talk = api.connect().await;
    let bytes: Vec<u8> = (0..50).flat_map(|number| set("k", &number.to_string())).collect();
    talk.send(&bytes).await;
    node.gate.let_in(50);
    replies(&mut talk, 50).await;
    assert_eq!(node.gate.most(), 1);
}

/// A client that hears nothing for long gives up, although most of its commands were carried out.
#[tokio::test]
async fn replies_do_not_wait_for_slower_commands() {
    let node = shelf().gated(|_| true);
    let api = Api::open(node.clone()).await;
    let mut talk = api.connect().await;
    talk.send(&set("k", "v").repeat(3)).await;
    for _ in 0..3 {
        node.gate.let_in(1);
        assert_eq!(talk.reply().await.as_deref(), Some("+OK"));
    }
}

#[tokio::test]
async fn the_api_has_no_more_under_way_than_it_was_told() {
    let node = shelf().gated(|_| true);
    let config = RespConfig { max_under_way: 3, ..RespConfig::default() };
    let api = Api::with(node.clone(), config, ConnectionLimits::default()).await;
    let mut talks = Vec::new();
    for number in 0..10 {
        let mut talk = api.connect().await;
        talk.send(&set(&format!("k{number}"), "v")).await;
        talk.send(b"SCAN 0\r\n").await;
        talks.push(talk);
    }
    node.gate.asked(3).await;
    node.gate.let_in(1000);
    for talk in &mut talks {
        assert_eq!(talk.reply().await.as_deref(), Some("+OK"));
        assert!(talk.reply().await.is_some_and(|reply| reply.starts_with('[')));
    }
    assert_eq!(node.gate.most(), 3);
}

#[tokio::test]
async fn a_connection_above_the_limit_is_told_and_closed() {
    let limits = ConnectionLimits { connections: 1, ..ConnectionLimits::default() };
    let api = Api::with(shelf(), RespConfig::default(), limits).await;
    let mut first = api.connect().await;
    assert_eq!(first.say("PING").await, "+PONG");
    let refused = api.connect().await.rest().await;
    assert_eq!(refused, ["-ERR max number of clients reached"]);
    assert_eq!(first.say("PING").await, "+PONG");
}

#[tokio::test]
async fn silence_ends_a_connection() {
    let short = Duration::from_millis(50);
    let limits = ConnectionLimits { idle: short, ..ConnectionLimits::default() };
    let api = Api::with(shelf(), RespConfig::default(), limits).await;
    assert!(api.connect().await.rest().await.is_empty());
    let limits = ConnectionLimits { head: short, ..ConnectionLimits::default() };
    let api = Api::with(shelf(), RespConfig::default(), limits).await;
    for half in [&b"*2\r\n$3\r\nGET\r\n"[..], b"*", b"GET k", b"*1\r\n$1000\r\nabc"] {
        let mut talk = api.connect().await;
        talk.send(half).await;
        assert!(talk.rest().await.is_empty(), "{}", half.escape_ascii());
    }
    let mut idle = api.connect().await;
    assert_eq!(idle.say("PING").await, "+PONG", "silence between commands is something else");
}

/// Many clients send all of a pipeline before they read the first reply, whatever sockets hold.
#[tokio::test]
async fn a_pipeline_is_answered_that_is_sent_before_any_reply_is_read() {
    const COMMANDS: usize = 3000;
    let word = "w".repeat(16 * 1024);
    // Replies wait until they are read; past the bound, commands do.
    for max_unread_bytes in [64, 30].map(|mib| mib * 1024 * 1024) {
        let config = RespConfig { max_unread_bytes, ..RespConfig::default() };
        let api = Api::with(shelf(), config, ConnectionLimits::default()).await;
        let mut talk = api.connect().await;
        talk.send(&written(&[b"ECHO", word.as_bytes()]).repeat(COMMANDS)).await;
        talk.send(&set("k", "v")).await;
        assert!(replies(&mut talk, COMMANDS).await.iter().all(|reply| *reply == word));
        assert_eq!(talk.reply().await.as_deref(), Some("+OK"));
    }
}

/// Clients that send the next command at any time must not wait for ever for its reply.
#[tokio::test]
async fn a_command_that_arrives_while_a_value_is_sent_is_answered() {
    let api = Api::open(shelf()).await;
    let mut talk = api.connect().await;
    let value = vec![b'v'; 8 * 1024 * 1024];
    talk.send(&written(&[b"SET", b"k", &value])).await;
    assert_eq!(talk.reply().await.as_deref(), Some("+OK"));
    talk.send(b"GET k\r\n").await;
    talk.stream.readable().await.expect("the value is on its way");
    talk.send(b"PING\r\n").await;
    let told = replies(&mut talk, 2).await;
    assert_eq!((told[0].len(), told[1].as_str()), (value.len(), "+PONG"));
}

/// A reader that takes nothing is let go, and what waits for it is not kept for ever.
#[tokio::test]
async fn a_reader_that_takes_nothing_is_let_go() {
    let limits = ConnectionLimits { idle: Duration::from_secs(3), ..Default::default() };
    let config = RespConfig { max_unread_bytes: 100_000, ..RespConfig::default() };
    let api = Api::with(shelf(), config, limits).await;
    let mut talk = api.connect().await;
    let value = vec![b'v'; 4 * 1024 * 1024];
    talk.send(&written(&[b"SET", b"k", &value])).await;
    assert_eq!(talk.reply().await.as_deref(), Some("+OK"));
    let commands = b"GET k\r\n".repeat(10_000);
    let asking = async {
        while tokio::io::AsyncWriteExt::write_all(&mut talk.stream, &commands).await.is_ok() {}
    };
    tokio::time::timeout(PATIENCE, asking).await.expect("the API closes the connection");
    assert_eq!(api.connect().await.say("STRLEN k").await, ":4194304");
}

/// Values that nobody takes hold the memory. Who asks for small ones does not notice, and who asks for
/// large ones gets theirs: the one that stands still is cut off.
#[tokio::test]
async fn who_takes_nothing_gives_way_to_others() {
    const LARGE: usize = 4 * 1024 * 1024;
    let config =
        RespConfig { memory: stator_server::Memory::of(2 * LARGE), ..RespConfig::default() };
    let api = Api::with(shelf(), config, ConnectionLimits::default()).await;
    let mut other = api.connect().await;
    let value = vec![b'v'; LARGE];
    other.send(&written(&[b"SET", b"large", &value])).await;
    assert_eq!(other.reply().await.as_deref(), Some("+OK"));
    let mut slow = api.connect().await;
    // It has also announced a value for which there is no memory.
    let announced = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$6000000\r\n";
    slow.send(&[&b"GET large\r\n".repeat(20)[..], announced].concat()).await;
    slow.stream.readable().await.expect("the first one is on its way");
    other.play(&[("SET small v", "+OK"), ("GET small", "v")]).await;
    let taken = async { while other.say("GET large").await.len() != LARGE {} };
    tokio::time::timeout(PATIENCE, taken).await.expect("the memory is let go of");
    let mut left = Vec::new();
    let read = tokio::io::AsyncReadExt::read_to_end(&mut slow.stream, &mut left);
    let _ = tokio::time::timeout(PATIENCE, read).await.expect("it was cut off");
    assert!(left.len() < 20 * LARGE);
}

/// Its reads were under way when the first large value came. They end while it accepts nothing.
#[tokio::test]
async fn who_takes_nothing_keeps_nobody_from_reading() {
    const MIB: usize = 1024 * 1024;
    fn is_large(operation: &Operation) -> bool {
        matches!(operation, Operation::Get { key, .. } if key.key().as_bytes()[..] == *b"large")
    }
    let node = shelf().gated(is_large);
    // There is room for 16 reads at a time.
    let (max_memory_bytes, max_object_bytes) = (256 * MIB, 16 * MIB);
    let config = RespConfig {
        memory: stator_server::Memory::of(max_memory_bytes),
        max_object_bytes,
        ..RespConfig::default()
    };
    let api = Api::with(node.clone(), config, ConnectionLimits::default()).await;
    let mut slow = api.connect().await;
    slow.send(&written(&[b"SET", b"large", &vec![b'v'; 4 * MIB]])).await;
    assert_eq!(slow.reply().await.as_deref(), Some("+OK"));
    // Small answers widen its window.
    slow.send(&b"GET small\r\n".repeat(50)).await;
    assert!(replies(&mut slow, 50).await.iter().all(|reply| reply == "nil"));
    slow.send(&b"GET large\r\n".repeat(32)).await;
    node.gate.asked(16).await;
    node.gate.let_in(32);
    slow.stream.readable().await.expect("the first one is on its way");
    assert_eq!(api.connect().await.say("GET small").await, "nil");
}

/// A new client's command and its reply; none if the API closes the connection.
async fn sent(api: &Api, command: &[u8]) -> Option<String> {
    let mut talk = api.connect().await;
    // The reply tells whether all of it was taken.
    let _ = tokio::io::AsyncWriteExt::write_all(&mut talk.stream, command).await;
    talk.reply().await
}

/// Together they need more memory than there is. Each has enough for all of its value or waits, so that
/// none is stuck halfway.
#[tokio::test]
async fn large_values_that_are_sent_at_once_are_all_taken() {
    const LARGE: usize = 4 * 1024 * 1024;
    let config =
        RespConfig { memory: stator_server::Memory::of(2 * LARGE), ..RespConfig::default() };
    let api = Api::with(shelf(), config, ConnectionLimits::default()).await;
    let command = set("k", &"v".repeat(LARGE));
    let are_taken = async || {
        let sending = (0..8).map(|_| sent(&api, &command));
        let told = futures_util::future::join_all(sending).await;
        told.iter().all(|reply| reply.as_deref() == Some("+OK"))
    };
    // If this machine stands still for seconds, a client seems to, and may be cut off.
    assert!(are_taken().await || are_taken().await);
}

/// A client that imports much has sent a part of the next command whenever it is answered.
#[tokio::test]
async fn a_closing_api_ends_an_import_and_answers_all_that_it_carried_out() {
    let node = shelf();
    let limits = ConnectionLimits { drain: 10 * PATIENCE, ..ConnectionLimits::default() };
    let mut api = Api::with(node.clone(), RespConfig::default(), limits).await;
    let mut talk = api.connect().await;
    let command = set("k", "v");
    let (begin, rest) = command.split_at(command.len() / 2);
    talk.send(begin).await;
    drop(api.stop.take());
    let importing = async {
        let mut answered = 0;
        loop {
            // Once the API has closed, the client may no longer be able to send.
            let next = [rest, begin].concat();
            let _ = tokio::io::AsyncWriteExt::write_all(&mut talk.stream, &next).await;
            match talk.reply().await {
                Some(reply) => assert_eq!(reply, "+OK"),
                None => return answered,
            }
            answered += 1;
        }
    };
    let answered = tokio::time::timeout(PATIENCE, importing).await.expect("the API closes");
    assert_eq!(answered, node.operations().len());
    api.served.await.expect("it ended").expect("it served");
}

#[tokio::test]
async fn a_closing_api_lets_commands_end_and_waits_for_nobody_else() {
    let node = shelf().gated(|_| true);
    let mut api = Api::open(node.clone()).await;
    let (mut busy, mut idle) = (api.connect().await, api.connect().await);
    assert_eq!(idle.say("PING").await, "+PONG");
    busy.send(&set("k", "v")).await;
    node.gate.asked(1).await;
    drop(api.stop.take());
    // A client that was busy until now is about to ask again, and hears an answer.
    assert_eq!(idle.say("PING").await, "+PONG");
    assert!(idle.rest().await.is_empty());
    node.gate.let_in(1);
    assert_eq!(busy.rest().await, ["+OK"]);
    api.served.await.expect("it ended").expect("it served");
}
