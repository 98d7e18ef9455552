//! Every message round-trips, and invalid input yields a typed error.

mod calls;
mod clusters;
mod errors;
mod golden;
mod invalid;
mod regions;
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
use stator_core::protocol::snapshot::MoreRows;
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::Epoch;
use stator_core::token::{Partition, Token};

use super::*;
use crate::frame::FrameReader;
use crate::frame::queue::FrameQueue;

fn to_bytes<T>(value: &T, encode: impl Fn(&T, &mut BytesMut)) -> Bytes {
    let mut out = BytesMut::new();
    encode(value, &mut out);
    out.freeze()
}

/// Generates the encoding of an arbitrary message or identity file.
fn any_encoding() -> impl Strategy<Value = Bytes> {
    proptest::prop_oneof![
        values::shard_message().prop_map(|message| to_bytes(&message, encode_shard)),
        values::shard_message().prop_map(|message| to_bytes(&message, |message, out| {
            encode_shard_compact(message, out);
        })),
        clusters::membership_message().prop_map(|message| to_bytes(&message, encode_membership)),
        clusters::votes().prop_map(|votes| to_bytes(&votes, encode_votes)),
        clusters::ring().prop_map(|ring| to_bytes(&ring, encode_ring)),
        calls::call().prop_map(|call| to_bytes(&call, encode_call)),
        calls::response().prop_map(|response| to_bytes(&response, encode_response)),
    ]
}

#[derive(Clone, Debug)]
enum Mutation {
    Set(Index, u8),
    Insert(Index, u8),
    Remove(Index),
    Truncate(Index),
}

impl Mutation {
    fn any() -> impl Strategy<Value = Self> {
        proptest::prop_oneof![
            (any::<Index>(), any::<u8>()).prop_map(|(index, byte)| Self::Set(index, byte)),
            (any::<Index>(), any::<u8>()).prop_map(|(index, byte)| Self::Insert(index, byte)),
            any::<Index>().prop_map(Self::Remove),
            any::<Index>().prop_map(Self::Truncate),
        ]
    }

    fn apply(&self, bytes: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        match self {
            Self::Set(index, byte) => *index.get_mut(bytes) = *byte,
            Self::Insert(index, byte) => bytes.insert(index.index(bytes.len()), *byte),
            Self::Remove(index) => drop(bytes.remove(index.index(bytes.len()))),
            Self::Truncate(index) => bytes.truncate(index.index(bytes.len())),
        }
    }
}

/// Tries to decode the bytes as one kind of message. Anything that decodes must also round-trip, which shows
/// that the decoder accepts only what the core could have produced.
fn decode_as<T: Debug + PartialEq, E: Debug + PartialEq>(
    bytes: &Bytes,
    decode: fn(Bytes) -> Result<T, E>,
    encode: fn(&T, &mut BytesMut),
) {
    if let Ok(message) = decode(bytes.clone()) {
        assert_eq!(decode(to_bytes(&message, encode)), Ok(message));
    }
}

/// Sends messages through a frame queue and returns them as received, grouped by frame.
fn round_trip_frames(messages: &[ShardMessage]) -> Vec<Vec<ShardMessage>> {
    let (mut queue, mut encoder) = (FrameQueue::new(true), ShardEncoder::default());
    for message in messages {
        encoder.push(message, &mut queue).expect("it fits");
    }
    let mut frames = FrameReader::new();
    frames.input().extend_from_slice(queue.frames());
    let decode = |frame| {
        let mut batch = Vec::new();
        decode_shard_frame(frame, |message| batch.push(message)).expect("it is valid");
        batch
    };
    std::iter::from_fn(|| frames.next_frame().expect("a frame")).map(decode).collect()
}

#[test]
fn consecutive_responses_share_frame_and_mark() {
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
    let (mut queue, mut encoder) = (FrameQueue::new(true), ShardEncoder::default());
    for number in [5, 6] {
        encoder.push(&accepted(number), &mut queue).expect("it fits");
    }
    let record = |number| [10, 1, 0, 0, 0, 0, 0, 0, 0, number];
    assert_eq!(
        queue.frames(),
        [&[25, 0, 0, 0, 0, 1, 2, 0xac, 2][..], &record(5), &record(6)].concat()
    );
    let messages: Vec<_> = (0..10_000).map(accepted).collect();
    let frames = round_trip_frames(&messages);
    assert_eq!(
        (frames.len(), frames.concat()),
        (4, messages),
        "each batch has a header of its own"
    );
}

/// Decodes a compact or protobuf frame and returns its last message.
fn decode_last(frame: Bytes) -> Result<ShardMessage, WireError> {
    let mut last = None;
    decode_shard_frame(frame, |message| last = Some(message))?;
    last.ok_or(WireError::Missing { field: "message" })
}

fn decode_as_all_kinds(bytes: &Bytes) {
    decode_as(bytes, decode_shard, encode_shard);
    decode_as(bytes, decode_last, encode_shard_compact);
    decode_as(bytes, decode_membership, encode_membership);
    decode_as(bytes, decode_votes, encode_votes);
    decode_as(bytes, decode_facts, encode_facts);
    decode_as(bytes, decode_ring, encode_ring);
    decode_as(bytes, decode_call, encode_call);
    decode_as(bytes, decode_response, encode_response);
}

proptest! {
    #[test]
    fn batches_round_trip_in_order_with_manifests(
        messages in proptest::collection::vec((values::shard_message(), 0..3_u32), 0..12),
    ) {
        let add_manifest = |(mut message, manifest_tag)| {
            if manifest_tag > 0 && let ShardMessage::Replicate { key, state, .. } = &mut message {
                let supersedes = (manifest_tag == 2).then_some(stator_core::object::ObjectDigest::new([7; 16]));
                let manifest = Manifest { supersedes, ..Manifest::new(key, state, 100 * manifest_tag) };
                *state = state.clone().with_manifest(manifest);
            }
            message
        };
        let messages: Vec<_> = messages.into_iter().map(add_manifest).collect();
        let received = round_trip_frames(&messages).concat();
        prop_assert_eq!(&received, &messages);
        for pair in received.iter().zip(&messages) {
            if let (ShardMessage::Replicate { state, .. }, sent @ ShardMessage::Replicate { state: sent_state, .. }) = pair {
                let expected = sent_state.manifest().filter(|_| compact::state_bytes(sent).is_some());
                prop_assert_eq!(state.manifest(), expected);
            }
        }
    }

    #[test]
    fn shard_messages_round_trip(message in values::shard_message()) {
        prop_assert_eq!(decode_last(to_bytes(&message, encode_shard_compact)), Ok(message.clone()));
        prop_assert_eq!(decode_shard(to_bytes(&message, encode_shard)), Ok(message));
    }

    #[test]
    fn membership_messages_round_trip(message in clusters::membership_message()) {
        prop_assert_eq!(decode_membership(to_bytes(&message, encode_membership)), Ok(message));
    }

    #[test]
    fn rings_round_trip(ring in clusters::ring()) {
        prop_assert_eq!(decode_ring(to_bytes(&ring, encode_ring)), Ok(ring));
    }

    #[test]
    fn facts_round_trip(facts in clusters::facts()) {
        prop_assert_eq!(decode_facts(to_bytes(&facts, encode_facts)), Ok(facts));
    }

    #[test]
    fn votes_round_trip(votes in clusters::votes()) {
        prop_assert_eq!(decode_votes(to_bytes(&votes, encode_votes)), Ok(votes));
    }

    #[test]
    fn encoding_preserves_buffer_prefix(message in values::shard_message(), prefix in values::bytes(9)) {
        let mut out = BytesMut::from(&prefix[..]);
        encode_shard(&message, &mut out);
        let message = out.split_off(prefix.len()).freeze();
        prop_assert_eq!(out.freeze(), prefix);
        prop_assert_eq!(to_bytes(&decode_shard(message.clone()).unwrap(), encode_shard), message);
    }

    #[test]
    fn random_bytes_never_panic(bytes in vec(any::<u8>(), 0..400)) {
        decode_as_all_kinds(&bytes.into());
    }

    #[test]
    fn mutated_messages_never_panic(
        bytes in any_encoding(),
        mutations in vec(Mutation::any(), 1..6),
    ) {
        let mut bytes = bytes.to_vec();
        for mutation in &mutations {
            mutation.apply(&mut bytes);
        }
        decode_as_all_kinds(&bytes.into());
    }

    #[test]
    fn unknown_field_is_skipped(message in values::shard_message()) {
        let mut out = BytesMut::new();
        encode_shard(&message, &mut out);
        prost::encoding::bytes::encode(999, &Bytes::from_static(b"new"), &mut out);
        prop_assert_eq!(decode_shard(out.freeze()), Ok(message));
    }
}

#[test]
fn unknown_kind_is_attributed_to_newer_version() {
    let mut out = BytesMut::new();
    prost::encoding::bytes::encode(999, &Bytes::from_static(b"new"), &mut out);
    let bytes = out.freeze();
    let shard_error = decode_shard(bytes.clone()).unwrap_err();
    assert_eq!(shard_error, WireError::UnknownKind { field: "shard_message.kind" });
    assert!(shard_error.is_from_newer_version());
    let membership_error = decode_membership(bytes).unwrap_err();
    assert_eq!(membership_error, WireError::UnknownKind { field: "membership_message.kind" });
}

#[test]
fn keys_and_states_decode_without_copy() {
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
        more_rows: MoreRows::NONE,
    };
    let frame = to_bytes(&sent, encode_shard);
    let ShardMessage::Replicate { key, state, .. } = decode_shard(frame.clone()).unwrap() else {
        panic!("decoded a different kind of message");
    };
    let frame_range = frame.as_ptr_range();
    for part in [key.bucket().as_bytes(), key.key().as_bytes(), state.as_bytes()] {
        assert!(frame_range.contains(&part.as_ptr()), "{} bytes were copied", part.len());
    }
}

/// Tested separately because the state is in a oneof, whose generated attributes don't specify `Bytes`.
#[test]
fn read_response_state_decodes_without_copy() {
    let state = EncodedState::from_bytes(Bytes::from(vec![7; 100_000]));
    let sent = ShardMessage::ReadResponse {
        request: RequestId::new(3, 4),
        round: CollectRound(6),
        response: ReadResponse::State(Some(state)),
    };
    let frame = to_bytes(&sent, encode_shard);
    let Ok(ShardMessage::ReadResponse { response: ReadResponse::State(Some(state)), .. }) =
        decode_shard(frame.clone())
    else {
        panic!("decoded a different kind of message");
    };
    assert!(frame.as_ptr_range().contains(&state.as_bytes().as_ptr()), "the state was copied");
}

#[test]
fn large_ring_encodes_compactly() {
    let ring = large_ring();
    let encoded = to_bytes(&ring, encode_ring);
    assert!(encoded.len() < 4 * 4096 + 1024, "{} bytes", encoded.len());
    assert_eq!(decode_ring(encoded), Ok(ring));
}

/// Twenty members, 4096 partitions, three replicas.
fn large_ring() -> Ring {
    use stator_core::identity::{ClusterId, NodeId};
    use stator_core::ring::{Member, RegionId, RingCache, Weight};
    use stator_core::token::PartitionCount;

    let member = |index: u64| Member {
        name: format!("n{index}"),
        zone: format!("rack-{}", index % 4),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let node = |index: u64| NodeId::new(index.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let replicas = |partition: u64| (0..3).map(|offset| node((partition + offset) % 20)).collect();
    let partitions = PartitionCount::new(4096).unwrap();
    let initial = Ring::bootstrap(ClusterId::new(9), partitions, 3, node(0), member(0));
    Ring {
        cache: RingCache::default(),
        members: (0..20).map(|index| (node(index), member(index))).collect(),
        table: (0..4096).map(replicas).collect(),
        ..initial
    }
}

/// A list may claim any length, but memory is only allocated for what was sent.
#[test]
fn declared_length_does_not_allocate() {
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

/// An exchange request is limited by its number of items, regardless of its size in bytes.
#[test]
fn oversized_exchange_request_is_rejected() {
    let exchange = |body| ShardMessage::Exchange {
        request: RequestId::new(1, 1),
        ring: RingVersion(2),
        partition: Partition::new(3),
        round: CollectRound(4),
        body,
    };
    let is_rejected = |body| {
        let bytes = to_bytes(&exchange(body), encode_shard);
        matches!(decode_shard(bytes), Err(WireError::Length { .. }))
    };
    let leaf = LeafIndex::new(0).unwrap();
    assert!(!is_rejected(ExchangeRequest::Items(vec![leaf; MAX_LEAVES_PER_REQUEST])));
    assert!(is_rejected(ExchangeRequest::Items(vec![leaf; MAX_LEAVES_PER_REQUEST + 1])));
    assert!(!is_rejected(ExchangeRequest::States(vec![Token::new(0); MAX_STATES_PER_REQUEST])));
    assert!(is_rejected(ExchangeRequest::States(vec![Token::new(0); MAX_STATES_PER_REQUEST + 1])));
}

proptest! {
    #[test]
    fn sign_outs_round_trip(mut access in clusters::access(), session_ids in vec(any::<u64>(), 2..40)) {
        let sessions = || session_ids.iter().copied().map(SessionId);
        access.operator_sign_outs = sessions().collect();
        for user in access.names.values_mut().filter_map(|record| record.user.as_mut()) {
            user.sign_outs = sessions().skip(1).collect();
        }
        prop_assert_eq!(decode_access(to_bytes(&access, encode_access)), Ok(access));
    }
}
