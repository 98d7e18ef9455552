//! Measures the cost of a flush on a connection.

use std::io::Read;
use std::sync::atomic::{AtomicUsize, Ordering};

use stator_wire::frame;
use tokio::io::AsyncReadExt;

use super::*;

/// The size of a record's authentication tag.
const TAG_LEN: usize = 16;
const PAYLOAD_LEN: usize = 100;
const FRAME_LEN: usize = frame::HEADER_LEN + PAYLOAD_LEN;

/// Reads the next record and returns its plaintext length.
async fn next_record_len(stream: &mut TcpStream) -> usize {
    let len = usize::from(stream.read_u16().await.expect("a record"));
    let mut sealed = vec![0; len];
    stream.read_exact(&mut sealed).await.expect("all of it");
    len - TAG_LEN
}

/// A's links, connected to B, and the socket where their records arrive.
async fn connected_to_raw_socket() -> (Links, TcpStream) {
    let (a, b) = (Arc::new(me(A, b"secret")), me(B, b"secret"));
    let (listener, addresses) = listen().await;
    let (mut links, events) = links(&a);
    links.set_peers(&addresses);
    let accepted = accept_one(&listener, &b).await.expect("it has the secret");
    assert!(matches!(next_event(&events).await, LinkEvent::Up(peer) if peer.node == B));
    (links, accepted.stream)
}

/// All frames that a flush sends to a peer form one record, which is encrypted and written once. A record per
/// frame would cost a system call and a tag for each message. Only a flush larger than the maximum record
/// size (64 KiB) needs several records.
#[tokio::test]
async fn flush_sends_one_record_per_peer() {
    run_local(async {
        let (mut links, mut stream) = connected_to_raw_socket().await;
        for frames in [1, 20, 300] {
            for _ in 0..frames {
                links.send(B, |out| out.extend_from_slice(&[7; PAYLOAD_LEN])).expect("connected");
            }
            links.flush();
            // An empty flush sends nothing.
            links.flush();
            assert_eq!(next_record_len(&mut stream).await, frames * FRAME_LEN, "{frames} frames");
        }
    })
    .await;
}

/// A shard sends to peers and serves clients on the same thread. If a flush wrote as much as a fast socket
/// accepts, a multi-megabyte message would stall the clients.
#[tokio::test]
async fn flush_writes_only_part_of_large_message() {
    const MESSAGE_LEN: usize = 16 << 20;
    run_local(async {
        let (mut links, stream) = connected_to_raw_socket().await;
        let received = count_received(stream);
        links.send(B, |out| out.resize(out.len() + MESSAGE_LEN, 7)).expect("connected");
        links.flush();
        // The thread hasn't yielded yet, so only the flush has written.
        let flushed_bytes = received.load(Ordering::SeqCst);
        assert!(flushed_bytes <= 512 << 10, "{flushed_bytes} bytes at once");
        while received.load(Ordering::SeqCst) < MESSAGE_LEN {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Drains a socket on another thread, and counts the bytes received.
fn count_received(stream: TcpStream) -> Arc<AtomicUsize> {
    let mut stream = stream.into_std().expect("a socket");
    stream.set_nonblocking(false).expect("a socket");
    let received = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&received);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(len @ 1..) = stream.read(&mut buffer) {
            counter.fetch_add(len, Ordering::SeqCst);
        }
    });
    received
}
