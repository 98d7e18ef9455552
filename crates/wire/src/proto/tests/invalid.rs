//! Messages that are valid protobuf, but that the core could not have produced. Each must be rejected with an
//! error that names the field.

use prost::encoding::{WireType, encode_key, encode_varint};
use stator_core::identity::{ClusterId, NodeId};
use stator_core::ring::{Member, RegionId, Weight};
use stator_core::token::PartitionCount;

use super::*;

/// Builds protobuf by hand.
#[derive(Clone, Default)]
struct Proto(BytesMut);

impl Proto {
    fn varint(mut self, tag: u32, value: u64) -> Self {
        encode_key(tag, WireType::Varint, &mut self.0);
        encode_varint(value, &mut self.0);
        self
    }

    fn fixed(mut self, tag: u32, value: u64) -> Self {
        encode_key(tag, WireType::SixtyFourBit, &mut self.0);
        self.0.put_u64_le(value);
        self
    }

    fn bytes(mut self, tag: u32, bytes: &[u8]) -> Self {
        encode_key(tag, WireType::LengthDelimited, &mut self.0);
        encode_varint(bytes.len() as u64, &mut self.0);
        self.0.put_slice(bytes);
        self
    }

    fn message(self, tag: u32, message: Self) -> Self {
        self.bytes(tag, &message.0)
    }

    fn shard_error(self) -> WireError {
        decode_shard(self.0.freeze()).unwrap_err()
    }

    fn ring_error(self) -> WireError {
        decode_ring(self.0.freeze()).unwrap_err()
    }

    fn facts_error(self) -> WireError {
        decode_facts(self.0.freeze()).unwrap_err()
    }
}

fn proto() -> Proto {
    Proto::default()
}

fn error_field(error: &WireError) -> String {
    error.to_string().split_whitespace().next().unwrap_or_default().to_owned()
}

#[test]
fn rejects_invalid_name_lengths() {
    let replicate = |bucket: &[u8], key: &[u8]| {
        proto().message(1, proto().bytes(3, bucket).bytes(4, key).varint(6, 1)).shard_error()
    };
    assert!(matches!(replicate(b"", b"k"), WireError::Name { field: "replicate.key", .. }));
    assert!(matches!(replicate(b"b", b""), WireError::Name { field: "replicate.key", .. }));
    let long = vec![b'x'; BucketName::MAX_LEN + 1];
    assert!(matches!(replicate(&long, b"k"), WireError::Name { .. }));
    let long = vec![b'x'; Key::MAX_LEN + 1];
    assert!(matches!(replicate(b"b", &long), WireError::Name { .. }));
}

#[test]
fn rejects_unknown_enum_codes() {
    let acks = |code| proto().message(1, proto().bytes(3, b"b").bytes(4, b"k").varint(6, code));
    assert!(decode_shard(acks(1).0.freeze()).is_ok());
    for code in [0, 3] {
        let field = "replicate.acks";
        assert_eq!(acks(code).shard_error(), WireError::UnknownValue { field, value: code });
    }
    let stage = proto().message(2, proto().varint(2, 9)).shard_error();
    assert_eq!(stage, WireError::UnknownValue { field: "replicated.stage", value: 9 });
    let refusal = proto().message(2, proto().varint(3, 9)).shard_error();
    assert_eq!(refusal, WireError::UnknownValue { field: "replicated.refusal", value: 9 });
    let kind = proto().message(3, proto().bytes(3, b"b").bytes(4, b"k").varint(5, 9)).shard_error();
    assert_eq!(kind, WireError::UnknownValue { field: "read.kind", value: 9 });
}

#[test]
fn rejects_malformed_responses() {
    let digest = proto().message(4, proto().bytes(4, &[1; 15])).shard_error();
    let field = "read_response.digest";
    assert_eq!(digest, WireError::Length { field, actual: 15, expected: 16 });
    let error = proto().message(4, proto().fixed(1, 1)).shard_error();
    assert_eq!(error, WireError::UnknownKind { field: "read_response.response" });
    let counts = proto().varint(1, 200).varint(2, 100);
    let error = proto().message(6, proto().message(2, proto().message(2, counts))).shard_error();
    assert_eq!(error_field(&error), "replicas.fallbacks");
    let name = proto().bytes(3, b"quux");
    let error = proto().message(6, proto().message(3, proto().message(2, name))).shard_error();
    assert_eq!(error, WireError::UnknownKind { field: "impossible_quorum.name" });
    let error = proto().message(6, proto().message(3, proto().varint(77, 1))).shard_error();
    assert_eq!(error, WireError::UnknownKind { field: "request_error.kind" });
}

/// Builds a forwarded put with the given metadata names, and `nanos` nanoseconds left until its deadline.
fn forward(names: &[&[u8]], nanos: u64) -> Proto {
    let value = names.iter().fold(proto(), |value, name| value.message(3, proto().bytes(1, name)));
    let request = proto()
        .bytes(1, b"b")
        .bytes(2, b"k")
        .message(4, proto().message(1, value))
        .message(5, proto());
    proto().message(5, proto().message(3, request).message(4, proto().varint(2, nanos)))
}

#[test]
fn rejects_invalid_forwarded_puts() {
    assert!(decode_shard(forward(&[b"a", b"b"], 0).0.freeze()).is_ok());
    for names in [[b"b", b"a"], [b"a", b"a"]] {
        let error = forward(&names.map(|name| &name[..]), 0).shard_error();
        assert_eq!(error, WireError::Unsorted { field: "value.user" });
    }
    assert_eq!(error_field(&forward(&[], 1_000_000_000).shard_error()), "forward_put.remaining");
    let empty = proto().message(5, proto().message(4, proto())).shard_error();
    assert_eq!(empty, WireError::Missing { field: "forward_put.body" });
}

#[test]
fn rejects_invalid_listings() {
    let list = |partition, limit| {
        let request =
            proto().bytes(1, b"b").varint(2, partition).varint(4, limit).message(5, proto());
        proto().message(7, proto().message(3, request))
    };
    let max_partitions = u64::from(PartitionCount::MAX);
    assert!(decode_shard(list(max_partitions - 1, 1).0.freeze()).is_ok());
    assert_eq!(error_field(&list(max_partitions, 1).shard_error()), "list_request.partition");
    assert_eq!(error_field(&list(0, 0).shard_error()), "list_request.limit");
    let entry = proto().bytes(2, b"b").bytes(3, b"k").bytes(4, b"garbage");
    let page = proto().message(8, proto().message(2, proto().message(1, entry))).shard_error();
    assert!(matches!(page, WireError::State { field: "list_entry.outline", .. }));
}

/// A ring of two members, two partitions and two replicas, with this table.
fn ring(table: &[u8]) -> Proto {
    let member = |node| proto().fixed(1, node).varint(4, 1);
    proto()
        .bytes(1, &[0; 16])
        .varint(3, 2)
        .varint(4, 2)
        .message(5, member(10))
        .message(5, member(20))
        .bytes(7, table)
}

#[test]
fn rejects_invalid_ring_tables() {
    let decoded = decode_ring(ring(&[1, 2, 0, 2, 0]).0.freeze()).unwrap();
    let (a, b) = (NodeId::new(10), NodeId::new(20));
    assert_eq!(decoded.table, [vec![a, b], vec![b]]);
    let too_short = ring(&[1, 2, 0]).ring_error();
    assert_eq!(too_short, WireError::Length { field: "ring.table", actual: 1, expected: 2 });
    let too_long = ring(&[1, 0, 1, 0, 1, 0]).ring_error();
    assert_eq!(too_long, WireError::Length { field: "ring.table", actual: 3, expected: 2 });
    assert_eq!(error_field(&ring(&[1, 0, 1, 0, 1]).ring_error()), "ring.table");
    assert_eq!(error_field(&ring(&[]).ring_error()), "ring.table");
    assert_eq!(error_field(&ring(&[0, 1, 0]).ring_error()), "ring.table.replicas");
    assert_eq!(error_field(&ring(&[1, 3, 0, 1, 0]).ring_error()), "ring.table.index");
    assert_eq!(error_field(&ring(&[1, 1, 0, 1, 0]).ring_error()), "ring.table.replicas");
    assert_eq!(error_field(&ring(&[1, 2, 1, 0, 1, 0]).ring_error()), "ring.table.replicas");
}

#[test]
fn rejects_invalid_rings() {
    let valid_ring = || ring(&[1, 0, 2, 0]);
    assert!(decode_ring(valid_ring().0.freeze()).is_ok());
    assert!(matches!(valid_ring().varint(4, 3).ring_error(), WireError::Partitions(_)));
    let too_many = u64::from(PartitionCount::MAX) * 2;
    assert!(matches!(valid_ring().varint(4, too_many).ring_error(), WireError::Partitions(_)));
    assert_eq!(error_field(&valid_ring().varint(3, 0).ring_error()), "ring.replicas");
    assert_eq!(error_field(&valid_ring().varint(3, 256).ring_error()), "ring.replicas");
    assert_eq!(error_field(&valid_ring().bytes(1, &[0; 17]).ring_error()), "ring.cluster");
    let removed = valid_ring().fixed(6, 20).ring_error();
    assert_eq!(removed, WireError::Unsorted { field: "ring.removed" });
    let duplicate = valid_ring().message(5, proto().fixed(1, 20).varint(4, 1)).ring_error();
    assert_eq!(duplicate, WireError::Unsorted { field: "ring.members" });
    let weight = valid_ring().message(5, proto().fixed(1, 30).varint(4, 10_001)).ring_error();
    assert_eq!(error_field(&weight), "member.weight");
}

#[test]
fn rejects_inconsistent_facts() {
    let node = || proto().fixed(1, 7).message(2, proto());
    let duplicate = proto().message(2, node()).message(2, node()).facts_error();
    assert_eq!(duplicate, WireError::Unsorted { field: "facts.nodes" });
    let version = proto().message(2, proto().fixed(1, 7)).facts_error();
    assert_eq!(version, WireError::Missing { field: "node_fact.version" });
    let leave = proto().message(2, proto());
    let staged = proto().varint(2, 2).message(3, proto()).message(4, leave);
    let slot = proto().message(3, staged).facts_error();
    assert_eq!(slot, WireError::WrongSlot { field: "staged.change" });
    let unknown = proto().message(3, proto().varint(2, 9)).facts_error();
    assert_eq!(unknown, WireError::UnknownValue { field: "staged.slot", value: 9 });
    let bucket = proto()
        .message(4, proto().bytes(1, b"b").message(2, proto().varint(2, 1).message(7, proto())))
        .facts_error();
    assert_eq!(error_field(&bucket), "bucket_fact.n");
}

/// Encoding relies on the core's invariant that every node in the table is a member.
#[test]
fn initial_ring_round_trips() {
    let member = Member {
        name: "n1".into(),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let count = PartitionCount::new(256).unwrap();
    let ring = Ring::bootstrap(ClusterId::new(1), count, 3, NodeId::new(1), member);
    assert_eq!(decode_ring(to_bytes(&ring, encode_ring)), Ok(ring));
}
