//! Shards that share the first shard's connection until they need their own.

use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::RequestId;
use stator_wire::proto::decode_shard_frame;

use super::*;

/// Creates the links and event inboxes for a node's first `N` shards.
fn shards<const N: usize>(me: &Arc<Me>) -> [(Links, Arc<Inbox<LinkEvent>>); N] {
    let trunks = Arc::default();
    std::array::from_fn(|shard| {
        let (template, events) = links(me);
        (
            Links::for_shard(Arc::clone(me), shard as u8, Arc::clone(&trunks), template.on_event),
            events,
        )
    })
}

fn probe() -> ShardMessage {
    ShardMessage::Probe { request: RequestId::new(1, 0), shard: 1, mark: Mark::default() }
}

fn response() -> ShardMessage {
    ShardMessage::ChangesResponse { request: RequestId::new(1, 7), page: None }
}

async fn accept_lane(listener: &TcpListener, me: &Me) -> (Lane, Incoming) {
    let AcceptedConnection { stream, decoder, hello } =
        accept_one(listener, me).await.expect("a peer");
    (hello.lane, Incoming::new(stream, decoder))
}

async fn assert_carries(links: &mut Links, message: ShardMessage, incoming: &mut Incoming) {
    links.send_shard(B, &message).expect("connected");
    links.flush();
    let (frame, mut received) =
        (incoming.next_frame().await.expect("readable").expect("a frame"), Vec::new());
    decode_shard_frame(frame, |message| received.push(message)).expect("a message");
    assert_eq!(received, [message]);
}

#[tokio::test]
async fn shard_dials_only_for_non_probe_messages() {
    run_local(async {
        let (a, b) = (Arc::new(me(A, b"")), me(B, b""));
        let (listener, addresses) = listen().await;
        let [(mut first, _), (mut busy, events), (mut idle, _)] = shards(&a);
        for links in [&mut idle, &mut busy, &mut first] {
            links.set_peers(&addresses);
        }
        let (lane, mut trunk) = accept_lane(&listener, &b).await;
        assert_eq!(lane, Lane::Shard(0));
        assert!(matches!(next_event(&events).await, LinkEvent::Up(_)));
        assert_carries(&mut idle, probe(), &mut trunk).await;

        assert_carries(&mut busy, response(), &mut trunk).await;
        let (lane, mut dedicated) = accept_lane(&listener, &b).await;
        assert_eq!(lane, Lane::Shard(1));
        while !busy.peers.get(B).expect("a link").outbound.is_connected() {
            tokio::task::yield_now().await;
        }
        assert_carries(&mut busy, probe(), &mut dedicated).await;
        assert_carries(&mut idle, probe(), &mut trunk).await;
        assert_eq!((events.pop(), idle.connected_count()), (None, 1), "the shard doesn't notice");
        drop(dedicated);
        assert_eq!(next_event(&events).await, LinkEvent::Down(B));
    })
    .await;
}

#[tokio::test]
async fn trunk_loss_is_reported_to_sharing_shards() {
    run_local(async {
        let (a, b) = (Arc::new(me(A, b"")), me(B, b""));
        let (listener, addresses) = listen().await;
        let [(mut first, _), (mut second, events)] = shards(&a);
        first.set_peers(&addresses);
        second.set_peers(&addresses);
        let (_, trunk) = accept_lane(&listener, &b).await;
        let up_event = next_event(&events).await;
        drop(trunk);
        assert_eq!(next_event(&events).await, LinkEvent::Down(B));
        assert_eq!(second.send_shard(B, &probe()), Err(SendError::NotConnected));
        let (_, mut trunk) = accept_lane(&listener, &b).await;
        assert_eq!(next_event(&events).await, up_event);
        assert_carries(&mut second, probe(), &mut trunk).await;

        // The second event replaces the first before this shard has run.
        let shared = first.trunks.as_ref().expect("it is a shard").get_or_create(B, &a);
        shared.publish(LinkEvent::Down(B));
        shared.publish(up_event);
        assert_eq!(
            (next_event(&events).await, next_event(&events).await),
            (LinkEvent::Down(B), up_event)
        );
    })
    .await;
}
