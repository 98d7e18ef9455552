//! Malformed input results in a clear error or a closed connection, and doesn't affect other clients.

use stator_core::object::Key;
use stator_server::{ConnectionLimits, RespConfig};

use super::client::{Api, encode_command};
use super::in_memory::memory_node;

#[tokio::test]
async fn protocol_error_replies_and_closes() {
    let api = Api::open(memory_node()).await;
    let mut other = api.connect().await;
    for (bytes, expected) in [
        (&b"*1\r\n:1\r\n"[..], "-ERR Protocol error: expected '$', got ':'"),
        (b"*-x\r\n", "-ERR Protocol error: invalid multibulk length"),
        (b"*1000000\r\n", "-ERR Protocol error: invalid multibulk length"),
        (b"*1\r\n$1073741824\r\nv", "-ERR Protocol error: invalid bulk length"),
        (b"*1\r\n$-7\r\n", "-ERR Protocol error: invalid bulk length"),
        (b"SET \"k\r\n", "-ERR Protocol error: unbalanced quotes in request"),
        (&b"a".repeat(70_000), "-ERR Protocol error: too big inline request"),
        (&b"*1\r\n".repeat(50_000), "-ERR Protocol error: expected '$', got '*'"),
    ] {
        let mut conn = api.connect().await;
        conn.send(b"PING\r\n").await;
        conn.send(bytes).await;
        assert_eq!(conn.read_to_end().await, ["+PONG", expected]);
        assert_eq!(other.call("PING").await, "+PONG");
    }
}

#[tokio::test]
async fn oversized_command_is_refused_without_closing() {
    let config = RespConfig { max_object_bytes: 100, max_key_bytes: 10, ..RespConfig::default() };
    let api = Api::with_config(memory_node(), config, ConnectionLimits::default()).await;
    let mut conn = api.connect().await;
    let (max_value, oversized) = ("v".repeat(100), "v".repeat(101));
    let too_large = "-ERR the value has 101 bytes: at most 100 are allowed";
    assert_eq!(conn.call_args(&["SET", "k", &max_value]).await, "+OK");
    for args in [
        vec!["SET", "k", &oversized],
        vec!["MSET", "a", "1", "b", &oversized],
        vec!["SETEX", "k", "5", &oversized],
        vec!["STATOR.PUT", "b", "k", "", &oversized],
    ] {
        assert_eq!(conn.call_args(&args).await, too_large, "{args:?}");
    }
    conn.assert_replies(&[
        ("SET 0123456789 v", "+OK"),
        ("SET 0123456789a v", "-ERR the key has 11 bytes: at most 10 are allowed"),
        ("STATOR.GET b 0123456789a", "-ERR the key has 11 bytes: at most 10 are allowed"),
    ])
    .await;

    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let max_key = "k".repeat(Key::MAX_LEN);
    assert_eq!(conn.call_args(&["SET", &max_key, "v"]).await, "+OK");
    assert_eq!(conn.call_args(&["GET", &max_key]).await, "v");
    let oversized = vec![b'v'; 8 * 1024 * 1024 + 1];
    conn.send(&encode_command(&[b"SET", b"k", &oversized])).await;
    let expected = "-ERR an argument has 8388609 bytes: at most 8388608 are allowed";
    assert_eq!(conn.reply().await.as_deref(), Some(expected));
    let max_value = vec![b'v'; 8 * 1024 * 1024];
    conn.send(&encode_command(&[b"SET", b"k", &max_value])).await;
    assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    assert_eq!(conn.call("STRLEN k").await, ":8388608");
}

#[tokio::test]
async fn mget_reply_size_is_bounded() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let value = vec![b'v'; 8 * 1024 * 1024];
    conn.send(&encode_command(&[b"SET", b"k", &value])).await;
    assert_eq!(conn.reply().await.as_deref(), Some("+OK"));
    let reply = conn.call("MGET k k k k k k k k k").await;
    assert!(reply.starts_with("-ERR the values have more than 67108864 bytes together"), "{reply}");
    assert_eq!(conn.call("MGET k k").await.len(), 2 * value.len() + "[, ]".len());
}

#[tokio::test]
async fn huge_pipeline_gets_all_replies() {
    let api = Api::open(memory_node()).await;
    let mut conn = api.connect().await;
    let count = 100_000;
    let bytes = b"PING\r\n".repeat(count);
    let mut stream = tokio::net::TcpStream::connect(api.address).await.expect("it listens");
    let (mut read, mut write) = stream.split();
    let send = async {
        tokio::io::AsyncWriteExt::write_all(&mut write, &bytes).await.expect("write succeeds");
    };
    let receive = async {
        let mut replies = vec![0; count * b"+PONG\r\n".len()];
        tokio::io::AsyncReadExt::read_exact(&mut read, &mut replies).await.expect("all replies");
        assert!(replies.chunks(7).all(|reply| reply == b"+PONG\r\n"));
    };
    tokio::time::timeout(super::client::TIMEOUT, async { tokio::join!(send, receive) })
        .await
        .expect("in time");
    assert_eq!(conn.call("PING").await, "+PONG");
}

/// A web page can make a browser send HTTP to this port. The body must not be run as commands.
#[tokio::test]
async fn http_request_body_is_not_executed() {
    let fake = memory_node();
    let api = Api::open(fake.clone()).await;
    let heads: [&[u8]; 2] = [
        b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k v\r\n",
        b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k v\r\n",
    ];
    for head in heads {
        let mut conn = api.connect().await;
        conn.send(head).await;
        assert!(conn.read_to_end().await.iter().all(|reply| reply.starts_with("-ERR ")));
    }
    assert!(fake.operations().is_empty());
}
