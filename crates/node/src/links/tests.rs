mod cost;
mod trunks;

use std::cell::RefCell;
use std::time::Duration;

use socket2::SockRef;
use stator_wire::frame::MAX_FRAME;
use stator_wire::hello::Lane;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::LocalSet;
use tokio::time::timeout;

use super::*;
use crate::inbox::Inbox;
use crate::me::tests::me;

const TEST_TIMEOUT: Duration = Duration::from_secs(20);
const A: NodeId = NodeId::new(1);
const B: NodeId = NodeId::new(2);

/// Runs a test on a single thread, as links do, within a time limit.
async fn run_local(test: impl Future<Output = ()>) {
    timeout(TEST_TIMEOUT, LocalSet::new().run_until(test)).await.expect("in time");
}

/// A's links and the events that they report.
fn links(me: &Arc<Me>) -> (Links, Arc<Inbox<LinkEvent>>) {
    let events = Arc::new(Inbox::new(100));
    let on_event = {
        let events = Arc::clone(&events);
        Arc::new(move |event| events.push(event))
    };
    (Links::new(Arc::clone(me), Lane::Membership, on_event), events)
}

async fn next_event(events: &Inbox<LinkEvent>) -> LinkEvent {
    loop {
        if let Some(event) = events.pop() {
            return event;
        }
        events.wait_for_input().await;
    }
}

async fn listen() -> (TcpListener, BTreeMap<NodeId, String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    (listener, BTreeMap::from([(B, address)]))
}

async fn accept_one(listener: &TcpListener, me: &Me) -> Result<AcceptedConnection, ConnectError> {
    let (stream, _) = listener.accept().await.expect("a connection");
    accept(stream, me).await.map(|peer| peer.expect("a peer, not a client"))
}

/// Accepts until a handshake succeeds, since a link redials after every refusal.
async fn accept_until_ok(listener: &TcpListener, me: &Me) -> Incoming {
    loop {
        if let Ok(AcceptedConnection { stream, decoder, .. }) = accept_one(listener, me).await {
            return Incoming::new(stream, decoder);
        }
    }
}

/// A's links, connected to B, and the receiving end at B.
async fn connected_pair() -> (Links, Incoming) {
    connected_pair_with_shards(1).await
}

/// Like [`connected_pair`], but A has `shards` shards.
async fn connected_pair_with_shards(shards: u8) -> (Links, Incoming) {
    let (a, b) = (Arc::new(Me { shards, ..me(A, b"") }), me(B, b""));
    let (listener, addresses) = listen().await;
    let (mut links, events) = links(&a);
    links.set_peers(&addresses);
    let incoming = accept_until_ok(&listener, &b).await;
    assert!(matches!(next_event(&events).await, LinkEvent::Up(_)));
    (links, incoming)
}

#[tokio::test]
async fn delivers_frames_and_reconnects() {
    run_local(async {
        let (a, b) = (Arc::new(me(A, b"secret")), me(B, b"secret"));
        let (listener, addresses) = listen().await;
        let (mut links, events) = links(&a);
        assert_eq!(links.send(B, |_| ()), Err(SendError::NotConnected), "no link yet");
        links.set_peers(&addresses);
        let mut incoming = accept_until_ok(&listener, &b).await;
        assert!(matches!(next_event(&events).await, LinkEvent::Up(peer) if peer.node == B));
        let large = vec![7; 3_000_000];
        for payload in [&b"one"[..], &large, b""] {
            links.send(B, |out| out.extend_from_slice(payload)).expect("connected");
        }
        links.flush();
        for payload in [&b"one"[..], b"", &large] {
            let frame = incoming.next_frame().await.expect("readable").expect("a frame");
            assert!(frame == payload, "{} bytes", frame.len());
        }
        drop(incoming);
        assert_eq!(next_event(&events).await, LinkEvent::Down(B));
        assert_eq!(links.send(B, |_| ()), Err(SendError::NotConnected));
        let mut incoming = accept_until_ok(&listener, &b).await;
        assert!(matches!(next_event(&events).await, LinkEvent::Up(_)));
        links.send(B, |out| out.extend_from_slice(b"again")).expect("connected");
        links.flush();
        let frame = incoming.next_frame().await.expect("readable").expect("a frame");
        assert_eq!(frame, &b"again"[..], "what was queued before is not sent again");
    })
    .await;
}

fn assert_keepalive(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    assert!(socket.keepalive().expect("readable"), "an idle connection is watched");
    #[cfg(target_os = "linux")]
    assert!(socket.tcp_user_timeout().expect("readable").is_some(), "a busy one is, too");
}

#[tokio::test]
async fn both_ends_enable_keepalive() {
    run_local(async {
        let (a, b) = (me(A, b""), me(B, b""));
        let (listener, addresses) = listen().await;
        let outbound = Outbound::new(&a, Lane::Membership);
        let connect = async {
            let dialled = dial(&addresses[&B], Lane::Membership, &a).await.expect("a peer");
            assert_keepalive(&dialled.stream);
            ActiveConnection::new(dialled, &outbound)
        };
        let (_connected, accepted) = tokio::join!(connect, accept_one(&listener, &b));
        assert_keepalive(&accepted.expect("a peer").stream);
    })
    .await;
}

#[tokio::test]
async fn address_change_clears_unreachable_state() {
    run_local(async {
        let (a, b) = (Arc::new(me(A, b"")), me(B, b""));
        let (old_listener, old_addresses) = listen().await;
        drop(old_listener);
        let (mut links, events) = links(&a);
        links.set_peers(&old_addresses);
        assert_eq!(next_event(&events).await, LinkEvent::Unreachable(B));
        let (listener, new_addresses) = listen().await;
        links.set_peers(&new_addresses);
        while next_event(&events).await != LinkEvent::Down(B) {}
        accept_until_ok(&listener, &b).await;
        assert!(matches!(next_event(&events).await, LinkEvent::Up(_)));
    })
    .await;
}

#[tokio::test]
async fn slow_peer_fills_queue_without_blocking() {
    run_local(async {
        let (mut links, mut incoming) = connected_pair().await;
        let payload = vec![1; 1024 * 1024];
        let mut queued = 0;
        let error = loop {
            match links.send(B, |out| out.extend_from_slice(&payload)) {
                Ok(()) => queued += 1,
                Err(error) => break error,
            }
            links.flush();
            assert!(queued < 1000, "the queue is bounded");
        };
        assert_eq!(error, SendError::Full);
        for _ in 0..queued {
            let frame = incoming.next_frame().await.expect("readable").expect("a frame");
            assert_eq!(frame.len(), payload.len());
        }
        links.send(B, |out| out.extend_from_slice(b"room")).expect("there is room again");
    })
    .await;
}

#[tokio::test]
async fn closing_waits_until_peer_has_read_the_queue() {
    run_local(async {
        let (mut links, mut incoming) = connected_pair().await;
        let payload = vec![1; MAX_FRAME];
        links.send(B, |out| out.extend_from_slice(&payload)).expect("nothing is queued");
        let read_all = async {
            let frame = incoming.next_frame().await.expect("readable").expect("a frame");
            assert!(frame == payload);
            assert!(incoming.next_frame().await.expect("a clean end").is_none());
        };
        let mut closing = std::pin::pin!(links.close());
        tokio::select! {
            biased;
            () = &mut closing => panic!("the peer has not closed its end"),
            () = read_all => {}
        }
        drop(incoming);
        closing.await;
    })
    .await;
}

#[tokio::test]
async fn small_queue_share_still_admits_largest_message() {
    run_local(async {
        let (mut links, mut incoming) = connected_pair_with_shards(u8::MAX).await;
        for len in [MAX_FRAME / 2, MAX_FRAME, MAX_FRAME + 1] {
            let large = vec![1; len];
            links.send(B, |out| out.extend_from_slice(&large)).expect("nothing is queued");
            assert_eq!(links.send(B, |_| ()), Err(SendError::Full));
            links.flush();
            let frame = incoming.next_frame().await.expect("readable").expect("a frame");
            assert!(frame == large);
        }
    })
    .await;
}

/// 16 MiB exceeds both ends' socket buffers (4 and 6 MiB by default on Linux).
#[tokio::test]
async fn small_message_overtakes_large_ones() {
    run_local(async {
        let (mut links, mut incoming) = connected_pair().await;
        let large = vec![1; 16 << 20];
        for _ in 0..2 {
            links.send(B, |out| out.extend_from_slice(&large)).expect("connected");
            links.flush();
        }
        links.send(B, |out| out.extend_from_slice(b"small")).expect("connected");
        links.flush();
        let mut next_frame =
            async || incoming.next_frame().await.expect("readable").expect("a frame");
        assert_eq!(next_frame().await, &b"small"[..], "it passed both");
        for _ in 0..2 {
            assert!(next_frame().await == large);
        }
    })
    .await;
}

#[tokio::test]
async fn wrong_secret_is_reported_on_both_sides() {
    run_local(async {
        let (a, b) = (me(A, b"wrong"), me(B, b"secret"));
        let (listener, addresses) = listen().await;
        let address = &addresses[&B];
        let (dial_result, accept_result) =
            tokio::join!(dial(address, Lane::Membership, &a), accept_one(&listener, &b));
        let accept_error = accept_result.expect_err("wrong secret").to_string();
        assert!(accept_error.contains("secret"), "{accept_error}");
        let dial_error = dial_result.expect_err("wrong secret").to_string();
        assert!(dial_error.contains("secret"), "{dial_error}");
    })
    .await;
}

#[tokio::test]
async fn rejects_garbage_truncated_and_empty_handshakes() {
    run_local(async {
        let b = me(B, b"");
        let (listener, addresses) = listen().await;
        for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], b"\0\x60half", b"", &[0xff; 5000]] {
            let send = async {
                let mut stream = TcpStream::connect(&addresses[&B]).await.expect("connected");
                stream.write_all(garbage).await.expect("written");
            };
            let (result, ()) = tokio::join!(accept_one(&listener, &b), send);
            assert!(result.is_err(), "{garbage:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn silent_connection_times_out() {
    let b = me(B, b"");
    let (listener, addresses) = listen().await;
    let _silent = TcpStream::connect(&addresses[&B]).await.expect("connected");
    assert!(matches!(accept_one(&listener, &b).await, Err(ConnectError::Timeout)));
}

#[tokio::test]
async fn foreign_cluster_is_refused_with_reason() {
    run_local(async {
        let (a, b) = (me(A, b""), me(B, b""));
        a.cluster.set(stator_core::identity::ClusterId::new(7)).expect("unset");
        b.cluster.set(stator_core::identity::ClusterId::new(8)).expect("unset");
        let (listener, addresses) = listen().await;
        let address = &addresses[&B];
        let (dial_result, accept_result) =
            tokio::join!(dial(address, Lane::Membership, &a), accept_one(&listener, &b));
        assert!(matches!(accept_result, Err(ConnectError::Rejected(_))));
        let text = dial_result.expect_err("refused").to_string();
        assert!(text.contains("belongs to cluster"), "{text}");
    })
    .await;
}

#[tokio::test]
async fn wrong_node_at_address_counts_as_unreachable() {
    run_local(async {
        let (a, other) = (Arc::new(me(A, b"")), me(NodeId::new(3), b""));
        let (listener, addresses) = listen().await;
        let (mut links, events) = links(&a);
        links.set_peers(&addresses);
        let server = RefCell::new(None);
        let accept = async {
            loop {
                *server.borrow_mut() = accept_one(&listener, &other).await.ok();
            }
        };
        tokio::select! {
            event = next_event(&events) => assert_eq!(event, LinkEvent::Unreachable(B)),
            () = accept => {}
        }
    })
    .await;
}

/// The receiver's buffer stands for a slow link: the rest of the large message must not be in the sender's socket yet.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn request_to_another_region_waits_for_few_bytes() {
    run_local(async {
        let (a, b) = (Arc::new(me(A, b"")), me(B, b""));
        let (listener, addresses) = listen().await;
        SockRef::from(&listener).set_recv_buffer_size(8 << 10).expect("it is a valid size");
        let (mut links, events) = links(&a);
        links.set_peers(&addresses);
        links.peers.get(B).expect("it was set").outbound.set_distant();
        let mut incoming = accept_until_ok(&listener, &b).await;
        assert!(matches!(next_event(&events).await, LinkEvent::Up(_)));
        for payload in [&vec![7; 70_000][..], b"lock"] {
            links.send(B, |out| out.extend_from_slice(payload)).expect("connected");
            links.flush();
        }
        for len in [4, 70_000] {
            let frame = incoming.next_frame().await.expect("readable").expect("a frame");
            assert_eq!(frame.len(), len);
        }
    })
    .await;
}
