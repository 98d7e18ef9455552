//! Shards that share the first shard's connection until they need their own.

use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::RequestId;
use stator_wire::proto::decode_shard_frame;

use super::*;

/// The links of a node's first shards, and their events.
fn shards<const N: usize>(me: &Arc<Me>) -> [(Links, Arc<Inbox<LinkEvent>>); N] {
    let trunks = Arc::default();
    std::array::from_fn(|shard| {
        let (plain, events) = links(me);
        (
            Links::of_shard(Arc::clone(me), (shard as u8, Arc::clone(&trunks)), plain.on_event),
            events,
        )
    })
}

fn probe() -> ShardMessage {
    ShardMessage::Probe { request: RequestId::new(1, 0), shard: 1, mark: Mark::default() }
}

fn answer() -> ShardMessage {
    ShardMessage::ChangesResponse { request: RequestId::new(1, 7), page: None }
}

async fn accept_lane(listener: &TcpListener, me: &Me) -> (Lane, Incoming) {
    let Accepted { stream, decoder, hello } = accept_one(listener, me).await.expect("a peer");
    (hello.lane, Incoming::new(stream, decoder))
}

async fn assert_carries(links: &mut Links, message: ShardMessage, incoming: &mut Incoming) {
    links.send_shard(B, &message).expect("connected");
    links.flush();
    let (frame, mut arrived) =
        (incoming.next_frame().await.expect("readable").expect("a frame"), Vec::new());
    decode_shard_frame(frame, |message| arrived.push(message)).expect("a message");
    assert_eq!(arrived, [message]);
}

#[tokio::test]
async fn a_shard_dials_only_when_it_has_more_than_probes_to_send() {
    on_one_thread(async {
        let (a, b) = (Arc::new(me(A, b"")), me(B, b""));
        let (listener, addresses) = listen().await;
        let [(mut first, _), (mut busy, events), (mut idle, _)] = shards(&a);
        for links in [&mut idle, &mut busy, &mut first] {
            links.keep(&addresses);
        }
        let (lane, mut trunk) = accept_lane(&listener, &b).await;
        assert_eq!(lane, Lane::Shard(0));
        assert!(matches!(next(&events).await, LinkEvent::Up(_)));
        assert_carries(&mut idle, probe(), &mut trunk).await;

        assert_carries(&mut busy, answer(), &mut trunk).await;
        let (lane, mut own) = accept_lane(&listener, &b).await;
        assert_eq!(lane, Lane::Shard(1));
        while !busy.peers.get(B).expect("a link").outbound.is_connected() {
            tokio::task::yield_now().await;
        }
        assert_carries(&mut busy, probe(), &mut own).await;
        assert_carries(&mut idle, probe(), &mut trunk).await;
        assert_eq!((events.pop(), idle.connected()), (None, 1), "the shard doesn't notice");
        drop(own);
        assert_eq!(next(&events).await, LinkEvent::Down(B));
    })
    .await;
}

#[tokio::test]
async fn a_shard_learns_that_the_shared_connection_was_lost() {
    on_one_thread(async {
        let (a, b) = (Arc::new(me(A, b"")), me(B, b""));
        let (listener, addresses) = listen().await;
        let [(mut first, _), (mut second, events)] = shards(&a);
        first.keep(&addresses);
        second.keep(&addresses);
        let (_, trunk) = accept_lane(&listener, &b).await;
        let up = next(&events).await;
        drop(trunk);
        assert_eq!(next(&events).await, LinkEvent::Down(B));
        assert_eq!(second.send_shard(B, &probe()), Err(NotQueued::NotConnected));
        let (_, mut trunk) = accept_lane(&listener, &b).await;
        assert_eq!(next(&events).await, up);
        assert_carries(&mut second, probe(), &mut trunk).await;

        // The second event replaces the first before this shard has run.
        let shared = first.trunks.as_ref().expect("it is a shard").to(B, &a);
        shared.publish(LinkEvent::Down(B));
        shared.publish(up);
        assert_eq!((next(&events).await, next(&events).await), (LinkEvent::Down(B), up));
    })
    .await;
}
