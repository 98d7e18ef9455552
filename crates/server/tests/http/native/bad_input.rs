//! Clients that hold a valid key but send something other than a known call.

use bytes::BytesMut;
use stator_core::encoded::EncodedState;
use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::membership::facts::Facts;
use stator_core::membership::register::{Ballot, RegisterMessage};
use stator_core::merkle::TreeSum;
use stator_core::object::ObjectState;
use stator_core::protocol::collect::{CollectRequest, CollectRound};
use stator_core::protocol::message::{
    AckMode, ExchangeRequest, Purpose, ReadKind, RequestId, ShardMessage,
};
use stator_core::protocol::snapshot::MoreRows;
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::token::Partition;
use stator_wire::client::CallError;
use stator_wire::proto;

use super::calls::get;
use super::client::Api;
use crate::fake::{Fake, key};

/// Node-to-node messages that would access a peer's data, hints, trees or ring.
fn peer_messages() -> Vec<(&'static str, BytesMut)> {
    let (request, partition) = (RequestId::new(1, 1), Partition::new(0));
    let (epoch, round) = (Epoch::settled(RingVersion(1)), CollectRound(0));
    let name = key("carts", b"alice");
    let state = EncodedState::from_bytes(ObjectState::default().encode());
    let replicate = |purpose| ShardMessage::Replicate {
        request,
        epoch,
        round,
        purpose,
        key: name.clone(),
        state: state.clone(),
        acks: AckMode::Durable,
        more_rows: MoreRows::NONE,
    };
    let shard = [
        ("write", replicate(Purpose::Write)),
        ("hint", replicate(Purpose::Hint { owner: NodeId::new(2) })),
        ("repair", replicate(Purpose::Repair)),
        (
            "read",
            ShardMessage::Read {
                request,
                epoch,
                round,
                key: name.clone(),
                kind: ReadKind::State,
                members: None,
            },
        ),
        (
            "exchange",
            ShardMessage::Exchange {
                request,
                ring: RingVersion(1),
                partition,
                round,
                body: ExchangeRequest::Root(TreeSum::default()),
            },
        ),
        (
            "collect",
            ShardMessage::Collect {
                request,
                ring: RingVersion(1),
                partition,
                round,
                body: CollectRequest::Confirm,
            },
        ),
    ];
    let ballot = Ballot { round: 1, node: 1 };
    let register = RegisterMessage::Prepare { ballot };
    let members = [
        (
            "heartbeat",
            MembershipMessage::Heartbeat {
                sequence: 1,
                echo: 1,
                wants_response: false,
                feature_level: 1,
                clock: None,
            },
        ),
        ("probe", MembershipMessage::Probe { fingerprint: 1 }),
        ("facts", MembershipMessage::Push { number: 1, facts: Box::new(Facts::default()) }),
        ("vote", MembershipMessage::Register { base: RingVersion(1), message: register }),
    ];
    let encode = |encode: &dyn Fn(&mut BytesMut)| {
        let mut out = BytesMut::new();
        encode(&mut out);
        out
    };
    let shard = shard
        .iter()
        .map(|(name, message)| (*name, encode(&|out| proto::encode_shard(message, out))));
    let members = members
        .iter()
        .map(|(name, message)| (*name, encode(&|out| proto::encode_membership(message, out))));
    shard.chain(members).collect()
}

#[tokio::test]
async fn peer_messages_close_connection_with_reason() {
    let fake = Fake::new();
    let api = Api::open(fake.clone());
    for (kind, bytes) in peer_messages() {
        let mut client = api.client().await;
        client.send_frame(|out| out.extend_from_slice(&bytes)).await;
        let response =
            client.recv().await.unwrap_or_else(|| panic!("{kind}: closed without a reason"));
        let Err(CallError::Closing { text, .. }) = &response.outcome else {
            panic!("{kind}: {response:?}")
        };
        assert!(text.contains("not a client call"), "{kind}: {text}");
        assert_eq!(client.recv().await, None, "{kind}: the connection is closed");
        assert!(
            fake.operations().is_empty() && fake.admin_requests().is_empty(),
            "{kind} had an effect"
        );
    }
    api.close().await;
}

#[tokio::test]
async fn garbage_frame_closes_connection() {
    let api = Api::open(Fake::new());
    for bytes in [&b""[..], b"\xff\xff\xff\xff", b"GET / HTTP/1.1\r\n\r\n"] {
        let mut client = api.client().await;
        client.send_frame(|out| out.extend_from_slice(bytes)).await;
        let response = client.recv().await.expect("a closing message");
        assert!(matches!(response.outcome, Err(CallError::Closing { .. })), "{response:?}");
        assert_eq!(client.recv().await, None);
    }
    api.close().await;
}

/// Simulates a newer client with a call that this node doesn't support.
#[tokio::test]
async fn unknown_call_fails_without_closing() {
    let api = Api::open(Fake::new());
    let mut client = api.client().await;
    client
        .send_frame(|out| {
            // Field 101 (fixed64) is the call id. Field 199 (empty) is a call type from a future version.
            out.extend_from_slice(&[0xa9, 0x06, 9, 0, 0, 0, 0, 0, 0, 0, 0xba, 0x0c, 0]);
        })
        .await;
    let response = client.recv().await.expect("a response");
    assert_eq!(response.id, 9);
    assert!(matches!(response.outcome, Err(CallError::Unsupported { .. })), "{response:?}");
    client.call(10, get("alice")).await.outcome.expect("the connection still works");
    api.close().await;
}
