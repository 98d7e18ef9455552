//! Measures what a turn costs a connection.

use std::io::Read;
use std::sync::atomic::{AtomicUsize, Ordering};

use stator_wire::frame;
use tokio::io::AsyncReadExt;

use super::*;

/// The bytes that encryption adds to a record, for authentication.
const TAG: usize = 16;
const PAYLOAD: usize = 100;
const FRAME: usize = frame::HEADER_LEN + PAYLOAD;

/// The length of the next record, without what encryption adds.
async fn next_record(stream: &mut TcpStream) -> usize {
    let len = usize::from(stream.read_u16().await.expect("a record"));
    let mut sealed = vec![0; len];
    stream.read_exact(&mut sealed).await.expect("all of it");
    len - TAG
}

/// A's links, connected to B, and the socket where their records arrive.
async fn linked_to_a_socket() -> (Links, TcpStream) {
    let (a, b) = (Arc::new(me(A, b"secret")), me(B, b"secret"));
    let (listener, addresses) = listen().await;
    let (mut links, events) = links(&a);
    links.keep(&addresses);
    let accepted = accept_one(&listener, &b).await.expect("it has the secret");
    assert!(matches!(next(&events).await, LinkEvent::Up(up) if up.node == B));
    (links, accepted.stream)
}

/// Everything that a turn sends to a peer is one record, encrypted and written once. With one record for
/// each frame, a busy node would make as many system calls as it sends messages, and authenticate each
/// one. Only messages that don't fit into a record (64 KiB) may cost more.
#[tokio::test]
async fn a_turn_is_one_record_for_each_peer_however_much_it_says() {
    on_one_thread(async {
        let (mut links, mut stream) = linked_to_a_socket().await;
        for frames in [1, 20, 300] {
            for _ in 0..frames {
                links.send(B, |out| out.extend_from_slice(&[7; PAYLOAD])).expect("connected");
            }
            links.flush();
            // An empty turn sends nothing.
            links.flush();
            assert_eq!(next_record(&mut stream).await, frames * FRAME, "{frames} frames");
        }
    })
    .await;
}

/// A shard serves clients on the thread that sends. If a turn wrote all that a fast socket takes, a message of
/// many megabytes would hold them up.
#[tokio::test]
async fn a_turn_sends_a_part_of_a_large_message_and_leaves_the_rest_for_later() {
    const LARGE: usize = 16 << 20;
    on_one_thread(async {
        let (mut links, stream) = linked_to_a_socket().await;
        let received = count_received(stream);
        links.send(B, |out| out.resize(out.len() + LARGE, 7)).expect("connected");
        links.flush();
        // This thread has done nothing else since.
        let at_once = received.load(Ordering::SeqCst);
        assert!(at_once <= 512 << 10, "{at_once} bytes at once");
        while received.load(Ordering::SeqCst) < LARGE {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Reads a socket on another thread, and counts what arrives.
fn count_received(stream: TcpStream) -> Arc<AtomicUsize> {
    let mut stream = stream.into_std().expect("a socket");
    stream.set_nonblocking(false).expect("a socket");
    let received = Arc::new(AtomicUsize::new(0));
    let counts = Arc::clone(&received);
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(len @ 1..) = stream.read(&mut buffer) {
            counts.fetch_add(len, Ordering::SeqCst);
        }
    });
    received
}
