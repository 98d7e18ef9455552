//! Every message survives encoding and decoding, and anything else is a typed error.

mod calls;
mod clusters;
mod errors;
mod golden;
mod refused;
mod schema;
mod strong;
mod values;

use std::fmt::Debug;

use bytes::{BufMut, Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::{Strategy, any};
use proptest::sample::Index;
use proptest::{prop_assert_eq, proptest};
use stator_core::access::SessionId;
use stator_core::encoded::EncodedState;
use stator_core::encoded::Manifest;
use stator_core::merkle::LeafIndex;
use stator_core::object::{BucketName, Key, ObjectKey};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::message::{
    AckMode, ExchangeRequest, MAX_LEAVES_PER_REQUEST, MAX_STATES_PER_REQUEST, Purpose,
    ReadResponse, RequestId,
};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::token::{Partition, Token};

use super::*;
use crate::frame::FrameReader;
use crate::frame::queue::FrameQueue;

fn encoded<T>(value: &T, encode: impl Fn(&T, &mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    encode(value, &mut out);
    out.freeze()
}

/// The encoding of a message of either lane, or of a file.
fn any_encoding() -> impl Strategy<Value = Bytes> {
    proptest::prop_oneof![
        values::shard_message().prop_map(|message| encoded(&message, encode_shard)),
        values::shard_message().prop_map(|message| encoded(&message, |message, out| {
            encode_shard_for(4, message, out);
        })),
        clusters::membership_message().prop_map(|message| encoded(&message, encode_membership)),
        clusters::votes().prop_map(|votes| encoded(&votes, encode_votes)),
        clusters::ring().prop_map(|ring| encoded(&ring, encode_ring)),
        calls::call().prop_map(|call| encoded(&call, encode_call)),
        calls::answer().prop_map(|answer| encoded(&answer, encode_answer)),
    ]
}

#[derive(Clone, Debug)]
enum Mutation {
    Set(Index, u8),
    Insert(Index, u8),
    Remove(Index),
    Cut(Index),
}

impl Mutation {
    fn any() -> impl Strategy<Value = Self> {
        proptest::prop_oneof![
            (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Self::Set(at, byte)),
            (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Self::Insert(at, byte)),
            any::<Index>().prop_map(Self::Remove),
            any::<Index>().prop_map(Self::Cut),
        ]
    }

    fn apply(&self, bytes: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        match self {
            Self::Set(at, byte) => *at.get_mut(bytes) = *byte,
            Self::Insert(at, byte) => bytes.insert(at.index(bytes.len()), *byte),
            Self::Remove(at) => drop(bytes.remove(at.index(bytes.len()))),
            Self::Cut(at) => bytes.truncate(at.index(bytes.len())),
        }
    }
}

/// Decodes the bytes as one kind of message. If that succeeds, the message must survive encoding and
/// decoding, so nothing is accepted that the core could not have produced.
fn decode_as<T: Debug + PartialEq, E: Debug + PartialEq>(
    bytes: &Bytes,
    decode: fn(Bytes) -> Result<T, E>,
    encode: fn(&T, &mut BytesMut),
) {
    if let Ok(message) = decode(bytes.clone()) {
        assert_eq!(decode(encoded(&message, encode)), Ok(message));
    }
}

/// The messages of each frame that a peer receives.
fn through_a_queue(messages: &[ShardMessage]) -> Vec<Vec<ShardMessage>> {
    let (mut queue, mut encoder) = (FrameQueue::new(true), ShardEncoder::new(4));
    for message in messages {
        encoder.push(message, &mut queue).expect("it fits");
    }
    let mut frames = FrameReader::new();
    frames.input().extend_from_slice(queue.whole());
    let decode = |frame| {
        let mut batch = Vec::new();
        decode_shard_frame(frame, |message| batch.push(message)).expect("it is valid");
        batch
    };
    std::iter::from_fn(|| frames.next_frame().expect("a frame")).map(decode).collect()
}

#[test]
fn a_turns_answers_share_one_frame_and_one_mark() {
    use stator_core::identity::BootNumber;
    use stator_core::protocol::mark::Mark;
    use stator_core::protocol::message::RequestId;
    use stator_core::strong::PaxosResponse;

    let accepted = |number| ShardMessage::PaxosResponse {
        request: RequestId::from_bits(1),
        number,
        response: Box::new(Ok(PaxosResponse::Accepted)),
        mark: Mark { boot: BootNumber(2), syncs: 300 },
    };
    let (mut queue, mut encoder) = (FrameQueue::new(true), ShardEncoder::new(4));
    for number in [5, 6] {
        encoder.push(&accepted(number), &mut queue).expect("it fits");
    }
    let record = |number| [10, 1, 0, 0, 0, 0, 0, 0, 0, number];
    assert_eq!(
        queue.whole(),
        [&[25, 0, 0, 0, 0, 1, 2, 0xac, 2][..], &record(5), &record(6)].concat()
    );
    let many: Vec<_> = (0..10_000).map(accepted).collect();
    let frames = through_a_queue(&many);
    assert_eq!((frames.len(), frames.concat()), (4, many), "each batch has a header of its own");
}

/// The last message of a frame in either encoding.
fn decode_only(frame: Bytes) -> Result<ShardMessage, WireError> {
    let mut last = None;
    decode_shard_frame(frame, |message| last = Some(message))?;
    last.ok_or(WireError::Missing { field: "message" })
}

fn decode_as_everything(bytes: &Bytes) {
    decode_as(bytes, decode_shard, encode_shard);
    decode_as(bytes, decode_only, |message, out| encode_shard_for(4, message, out));
    decode_as(bytes, decode_membership, encode_membership);
    decode_as(bytes, decode_votes, encode_votes);
    decode_as(bytes, decode_facts, encode_facts);
    decode_as(bytes, decode_ring, encode_ring);
    decode_as(bytes, decode_call, encode_call);
    decode_as(bytes, decode_answer, encode_answer);
}

proptest! {
    #[test]
    fn batches_come_back_in_order_with_their_manifests(
        messages in proptest::collection::vec((values::shard_message(), 0..3_u32), 0..12),
    ) {
        let hashed = |(mut message, form)| {
            if form > 0 && let ShardMessage::Replicate { key, state, .. } = &mut message {
                let supersedes = (form == 2).then_some(stator_core::object::ObjectDigest::new([7; 16]));
                let manifest = Manifest { supersedes, ..Manifest::new(key, state, 100 * form) };
                *state = state.clone().with_manifest(manifest);
            }
            message
        };
        let messages: Vec<_> = messages.into_iter().map(hashed).collect();
        let received = through_a_queue(&messages).concat();
        prop_assert_eq!(&received, &messages);
        for pair in received.iter().zip(&messages) {
            if let (ShardMessage::Replicate { state, .. }, sent @ ShardMessage::Replicate { state: own, .. }) = pair {
                let expected = own.manifest().filter(|_| compact::state_bytes(sent).is_some());
                prop_assert_eq!(state.manifest(), expected);
            }
        }
    }

    #[test]
    fn shard_messages_come_back(message in values::shard_message()) {
        let for_protocol = |protocol| encoded(&message, |message, out| encode_shard_for(protocol, message, out));
        prop_assert_eq!(for_protocol(3), encoded(&message, encode_shard), "older peers get protobuf");
        prop_assert_eq!(decode_only(for_protocol(4)), Ok(message.clone()));
        prop_assert_eq!(decode_shard(encoded(&message, encode_shard)), Ok(message));
    }

    #[test]
    fn membership_messages_come_back(message in clusters::membership_message()) {
        prop_assert_eq!(decode_membership(encoded(&message, encode_membership)), Ok(message));
    }

    #[test]
    fn rings_come_back(ring in clusters::ring()) {
        prop_assert_eq!(decode_ring(encoded(&ring, encode_ring)), Ok(ring));
    }

    #[test]
    fn facts_come_back(facts in clusters::facts()) {
        prop_assert_eq!(decode_facts(encoded(&facts, encode_facts)), Ok(facts));
    }

    #[test]
    fn votes_come_back(votes in clusters::votes()) {
        prop_assert_eq!(decode_votes(encoded(&votes, encode_votes)), Ok(votes));
    }

    #[test]
    fn what_is_there_before_stays(message in values::shard_message(), before in values::bytes(9)) {
        let mut out = BytesMut::from(&before[..]);
        encode_shard(&message, &mut out);
        let message = out.split_off(before.len()).freeze();
        prop_assert_eq!(out.freeze(), before);
        prop_assert_eq!(encoded(&decode_shard(message.clone()).unwrap(), encode_shard), message);
    }

    #[test]
    fn any_bytes_are_a_value_or_an_error(bytes in vec(any::<u8>(), 0..400)) {
        decode_as_everything(&bytes.into());
    }

    #[test]
    fn changed_messages_are_a_value_or_an_error(
        bytes in any_encoding(),
        mutations in vec(Mutation::any(), 1..6),
    ) {
        let mut bytes = bytes.to_vec();
        for mutation in &mutations {
            mutation.apply(&mut bytes);
        }
        decode_as_everything(&bytes.into());
    }

    #[test]
    fn a_field_that_a_newer_version_added_is_skipped(message in values::shard_message()) {
        let mut out = BytesMut::new();
        encode_shard(&message, &mut out);
        prost::encoding::bytes::encode(999, &Bytes::from_static(b"new"), &mut out);
        prop_assert_eq!(decode_shard(out.freeze()), Ok(message));
    }
}

#[test]
fn a_kind_that_a_newer_version_added_is_named_as_such() {
    let mut out = BytesMut::new();
    prost::encoding::bytes::encode(999, &Bytes::from_static(b"new"), &mut out);
    let bytes = out.freeze();
    let shard = decode_shard(bytes.clone()).unwrap_err();
    assert_eq!(shard, WireError::UnknownKind { field: "shard_message.kind" });
    assert!(shard.is_from_newer_version());
    let membership = decode_membership(bytes).unwrap_err();
    assert_eq!(membership, WireError::UnknownKind { field: "membership_message.kind" });
}

#[test]
fn keys_and_states_share_the_bytes_of_their_frame() {
    let state = Bytes::from(vec![7; 100_000]);
    let sent = ShardMessage::Replicate {
        request: RequestId::new(3, 4),
        epoch: Epoch::settled(RingVersion(5)),
        round: CollectRound(6),
        purpose: Purpose::Repair,
        key: ObjectKey::new(
            BucketName::new(Bytes::from_static(b"carts")).unwrap(),
            Key::new(Bytes::from_static(b"alice")).unwrap(),
        ),
        state: EncodedState::from_bytes(state),
        acks: AckMode::Durable,
    };
    let frame = encoded(&sent, encode_shard);
    let ShardMessage::Replicate { key, state, .. } = decode_shard(frame.clone()).unwrap() else {
        panic!("another kind of message came back");
    };
    let within = frame.as_ptr_range();
    for part in [key.bucket().as_bytes(), key.key().as_bytes(), state.as_bytes()] {
        assert!(within.contains(&part.as_ptr()), "{} bytes were copied", part.len());
    }
}

/// The state is in a oneof, whose generated attributes do not name `Bytes`.
#[test]
fn a_state_that_was_read_shares_the_bytes_of_its_frame() {
    let state = EncodedState::from_bytes(Bytes::from(vec![7; 100_000]));
    let sent = ShardMessage::ReadResponse {
        request: RequestId::new(3, 4),
        round: CollectRound(6),
        response: ReadResponse::State(Some(state)),
    };
    let frame = encoded(&sent, encode_shard);
    let Ok(ShardMessage::ReadResponse { response: ReadResponse::State(Some(state)), .. }) =
        decode_shard(frame.clone())
    else {
        panic!("another kind of message came back");
    };
    assert!(frame.as_ptr_range().contains(&state.as_bytes().as_ptr()), "the state was copied");
}

#[test]
fn a_large_ring_is_small() {
    let ring = large_ring();
    let encoded = encoded(&ring, encode_ring);
    assert!(encoded.len() < 4 * 4096 + 1024, "{} bytes", encoded.len());
    assert_eq!(decode_ring(encoded), Ok(ring));
}

/// Twenty members, 4096 partitions, three replicas.
fn large_ring() -> Ring {
    use stator_core::identity::{ClusterId, NodeId};
    use stator_core::ring::{Member, Walks, Weight};
    use stator_core::token::PartitionCount;

    let member = |number: u64| Member {
        name: format!("n{number}"),
        zone: format!("rack-{}", number % 4),
        weight: Weight::DEFAULT,
    };
    let node = |number: u64| NodeId::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let replicas = |partition: u64| (0..3).map(|next| node((partition + next) % 20)).collect();
    let partitions = PartitionCount::new(4096).unwrap();
    let founded = Ring::bootstrap(ClusterId::new(9), partitions, 3, node(0), member(0));
    Ring {
        walks: Walks::default(),
        members: (0..20).map(|number| (node(number), member(number))).collect(),
        table: (0..4096).map(replicas).collect(),
        ..founded
    }
}

/// A list may claim any length, but memory is only allocated for what was sent.
#[test]
fn a_claimed_length_reserves_nothing() {
    for tag in 1..=9_u32 {
        let mut out = BytesMut::new();
        prost::encoding::encode_key(tag, prost::encoding::WireType::LengthDelimited, &mut out);
        prost::encoding::encode_varint(u64::from(u32::MAX), &mut out);
        out.put_slice(&[0; 16]);
        let bytes = out.freeze();
        assert!(matches!(
            decode_shard(bytes.clone()),
            Err(WireError::Malformed(_) | WireError::UnknownKind { .. })
        ));
        assert!(matches!(decode_membership(bytes), Err(WireError::Malformed(_))));
    }
}

/// A step of an exchange names no more than the limit, however many bytes were sent.
#[test]
fn an_exchange_that_asks_for_too_much_is_refused() {
    let exchange = |ask| ShardMessage::Exchange {
        request: RequestId::new(1, 1),
        ring: RingVersion(2),
        partition: Partition::new(3),
        round: CollectRound(4),
        body: ask,
    };
    let refused = |ask| {
        let bytes = encoded(&exchange(ask), encode_shard);
        matches!(decode_shard(bytes), Err(WireError::Length { .. }))
    };
    let leaf = LeafIndex::new(0).unwrap();
    assert!(!refused(ExchangeRequest::Items(vec![leaf; MAX_LEAVES_PER_REQUEST])));
    assert!(refused(ExchangeRequest::Items(vec![leaf; MAX_LEAVES_PER_REQUEST + 1])));
    assert!(!refused(ExchangeRequest::States(vec![Token::new(0); MAX_STATES_PER_REQUEST])));
    assert!(refused(ExchangeRequest::States(vec![Token::new(0); MAX_STATES_PER_REQUEST + 1])));
}

proptest! {
    #[test]
    fn sign_outs_survive(mut access in clusters::access(), ended in vec(any::<u64>(), 2..40)) {
        let sessions = || ended.iter().copied().map(SessionId);
        access.operator_sign_outs = sessions().collect();
        for user in access.names.values_mut().filter_map(|known| known.user.as_mut()) {
            user.sign_outs = sessions().skip(1).collect();
        }
        prop_assert_eq!(decode_access(encoded(&access, encode_access)), Ok(access));
    }
}
