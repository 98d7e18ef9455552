//! Golden tests. Encodings must never change, since released nodes and clients interoperate with new ones.
//!
//! `golden.txt` has a digest of many seeded samples for each kind of message, and the bytes of the explicit
//! samples below. Other tests check that the seeded samples round-trip.
//!
//! Changing the strategies or upgrading proptest also changes the seeded samples. Do so in a commit that
//! leaves the encoding alone, and run this test with `UPDATE_GOLDEN=1`.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use stator_core::bucket::{BucketFact, Choice, Choices};
use stator_core::encoded::EncodedState;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::lifecycle::{Conversion, ConversionFact, Databases};
use stator_core::membership::facts::{Facts, NodeFact, StagedFact};
use stator_core::merkle::TreeSum;
use stator_core::object::ConflictRule;
use stator_core::object::Generation;
use stator_core::object::ObjectState;
use stator_core::protocol::changes::{ChangeEntry, ChangesPage, Fingerprint, Offset};
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::copy::{CopiedLeaves, CopyAnswer};
use stator_core::protocol::message::{Completeness, ExchangeRequest, ExchangeResponse, RequestId};
use stator_core::protocol::request::{RequestError, StrongRequest};
use stator_core::ring::transfer::MoveLevel;
use stator_core::ring::{Cancellation, ReplicaHistory, Ring, StagedChange, WHOLE_RING};
use stator_core::strong::Work;
use stator_core::time::Stamp;
use stator_core::token::{Partition, Token};
use stator_core::types::{Kind, TypeError};

use super::*;
use crate::cipher::Cipher;
use crate::client::{CallError, CallRequest, CallResponse, ClientHello, Denial, Welcome};
use crate::hello::{Hello, Lane, ProtocolRange, Refusal, RefusalCode};
use crate::proto::client_hello::{ClientGreeting, decode_client_greeting, encode_client_greeting};
use crate::proto::hello::{Greeting, decode_greeting, encode_greeting};

#[derive(Default)]
struct Golden(String);

impl Golden {
    /// Adds a digest of seeded samples for each `kind`.
    fn add_seeded<T: Debug>(
        &mut self,
        samples: usize,
        strategy: impl Strategy<Value = T>,
        encode: fn(&T, &mut BytesMut),
        kind: fn(&T) -> String,
    ) {
        let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let mut runner = TestRunner::new_with_rng(Config::default(), rng);
        let mut kinds = BTreeMap::<String, (usize, blake3::Hasher)>::new();
        for _ in 0..samples {
            let sample = strategy.new_tree(&mut runner).unwrap().current();
            let bytes = to_bytes(&sample, encode);
            let (count, hasher) = kinds.entry(kind(&sample)).or_default();
            *count += 1;
            hasher.update(&(bytes.len() as u64).to_le_bytes()).update(&bytes);
        }
        for (kind, (count, hasher)) in kinds {
            let digest = hasher.finalize().to_hex();
            writeln!(self.0, "{kind}, {count} samples: {}", &digest[..32]).unwrap();
        }
    }

    fn add_bytes(&mut self, name: &str, bytes: &[u8]) {
        write!(self.0, "{name}:").unwrap();
        for byte in bytes {
            write!(self.0, " {byte:02x}").unwrap();
        }
        self.0.push('\n');
    }

    /// Adds the bytes of one message, and checks that it round-trips.
    fn add_sample<T: Debug + PartialEq, E: Debug + PartialEq>(
        &mut self,
        name: &str,
        message: T,
        encode: fn(&T, &mut BytesMut),
        decode: fn(Bytes) -> Result<T, E>,
    ) {
        let bytes = to_bytes(&message, encode);
        self.add_bytes(name, &bytes);
        assert_eq!(decode(bytes), Ok(message));
    }
}

/// The number of a frame's only field, which identifies the message kind.
fn field_number<T>(message: &T, encode: fn(&T, &mut BytesMut)) -> u32 {
    prost::encoding::decode_key(&mut to_bytes(message, encode)).unwrap().0
}

fn seeded_samples(golden: &mut Golden) {
    golden.add_seeded(8000, values::shard_message(), encode_shard, |message| {
        format!("shard message {:02}", field_number(message, encode_shard))
    });
    let compact = encode_shard_compact;
    golden.add_seeded(2000, values::shard_message(), compact, |_| {
        "shard message of protocol 4".into()
    });
    golden.add_seeded(700, clusters::membership_message(), encode_membership, |message| {
        format!("membership message {:02}", field_number(message, encode_membership))
    });
    golden.add_seeded(100, clusters::ring(), encode_ring, |_| "ring".into());
    golden.add_seeded(100, clusters::facts(), encode_facts, |_| "facts".into());
    golden.add_seeded(100, clusters::access(), encode_access, |_| "access".into());
    golden.add_seeded(100, clusters::votes(), encode_votes, |_| "votes".into());
    golden.add_seeded(500, calls::call(), encode_call, |_| "call".into());
    golden.add_seeded(500, calls::response(), encode_response, |_| "answer".into());
}

fn greetings(golden: &mut Golden) {
    let protocols = ProtocolRange { min: 1, max: 2 };
    let (node, cluster, ring) = (NodeId::new(3), Some(ClusterId::new(4)), RingVersion(5));
    let cipher = Cipher::AesGcm;
    for (name, lane) in [
        ("hello, shard", Lane::Shard(0)),
        ("hello, membership", Lane::Membership),
        ("hello, bulk", Lane::Bulk),
    ] {
        let hello = Hello {
            protocols,
            node,
            cluster,
            boot: BootNumber(6),
            nonce: BootNonce(7),
            name: "n1".into(),
            lane,
            shards: 8,
            ring,
            cipher,
        };
        let bytes = encode_greeting(Greeting::Hello(&hello));
        golden.add_bytes(name, &bytes);
        assert_eq!(decode_greeting(bytes.into()), Ok(Ok(hello)));
    }
    let refusal = Refusal { code: RefusalCode::Busy, text: "busy".into() };
    let bytes = encode_greeting(Greeting::Refusal(&refusal));
    golden.add_bytes("refusal", &bytes);
    assert_eq!(decode_greeting(bytes.into()), Ok(Err(refusal.clone())));

    let hello = ClientHello { protocols, name: "app".into(), cipher };
    let welcome = Welcome { protocols, node, name: "n1".into(), cluster, ring, cipher };
    for (name, greeting) in [
        ("client hello", ClientGreeting::Hello(hello)),
        ("client welcome", ClientGreeting::Welcome(welcome)),
        ("client refusal", ClientGreeting::Refusal(refusal)),
    ] {
        let bytes = encode_client_greeting(&greeting);
        golden.add_bytes(name, &bytes);
        let decoded = decode_client_greeting(bytes.into()).unwrap();
        assert_eq!(format!("{decoded:?}"), format!("{greeting:?}"));
    }
}

fn key() -> ObjectKey {
    ObjectKey::new(BucketName::new("carts".into()).unwrap(), Key::new("alice".into()).unwrap())
}

/// Adds sample calls and responses, including those that no strategy generates.
fn calls_and_responses(golden: &mut Golden) {
    let quorum = stator_core::quorum::QuorumSettings::default();
    for (name, request) in [
        ("call, get", CallRequest::Get { key: key(), quorum, seen: None }),
        ("call, ring", CallRequest::Ring),
        ("call, sign in", CallRequest::SignIn { name: "ann".into(), secret: "pw".into() }),
    ] {
        let call = ClientCall { id: 1, timeout: Duration::from_millis(2), request };
        golden.add_sample(name, call, encode_call, decode_call);
    }
    let request_error = |error| Err(CallError::Request(error));
    let wrong_type = TypeError::WrongType { found: Some(Kind::ALL[0]), asked: Kind::ALL[1] };
    for (name, outcome) in [
        ("answer, signed in", Ok(CallResponse::SignedIn)),
        (
            "answer, denied",
            Err(CallError::Denied { reason: Denial::NoPermission, text: "no".into() }),
        ),
        ("answer, wrong type", request_error(RequestError::Type(wrong_type))),
        ("answer, invalid", request_error(RequestError::Type(TypeError::Invalid("why".into())))),
        ("answer, later round", request_error(RequestError::LaterRound(CollectRound(3)))),
    ] {
        let response = NodeResponse { id: 1, ring: RingVersion(2), outcome };
        golden.add_sample(name, response, encode_response, decode_response);
    }
}

fn backup_responses(golden: &mut Golden) {
    let leaves = CopiedLeaves {
        owners: vec![NodeId::new(4), NodeId::new(5)],
        fallbacks: [NodeId::new(6)].into(),
        sums: vec![TreeSum::default(), TreeSum::from_bits(7)],
    };
    let objects = vec![(key(), EncodedState::from_bytes("state".into()))];
    for (name, response) in [
        ("copied, unready", CopyAnswer::Unready),
        ("copied, busy", CopyAnswer::Busy),
        ("copied, leaves", CopyAnswer::Leaves(leaves)),
        ("copied, objects", CopyAnswer::Objects { objects, next: Some(Bytes::new()) }),
    ] {
        let epoch = Epoch { ring: RingVersion(1), level: MoveLevel::Both };
        let message = Copied { epoch, round: CollectRound(3), answer: response };
        golden.add_sample(name, message, encode_copy_response, decode_copy_response);
    }
}

/// Adds samples for newer fields. The seeded samples omit these fields so that their digests still match
/// released nodes.
fn newer_fields(golden: &mut Golden) {
    let forward = ShardMessage::ForwardStrong {
        request: RequestId::from_bits(1),
        ring: RingVersion(2),
        body: Box::new(StrongRequest { key: key(), work: Work::Read, context: None }),
        remaining: Duration::from_secs(3),
        expires: None,
        keeps_value: true,
    };
    golden.add_sample("forward, keeps its value", forward, encode_shard, decode_shard);

    let (request, name) = (RequestId::from_bits(1), key().key().clone());
    let entry = |members| ChangeEntry {
        offset: Offset::default(),
        key: name.clone(),
        fingerprint: Fingerprint::MEMBER,
        is_current: false,
        members,
    };
    let entries = vec![entry(Some(vec!["ann".into()])), entry(Some(Vec::new()))];
    let page = Some(Box::new(ChangesPage { shards: 1, entries, ..ChangesPage::default() }));
    golden.add_sample(
        "changes, members",
        ShardMessage::ChangesResponse { request, page },
        encode_shard,
        decode_shard,
    );

    let fact = first_sample(clusters::node_fact());
    let conversion = ConversionFact {
        leading: Some(Conversion { database: 0, id: 7 }),
        verdicts: [(7, true), (8, false)].into(),
    };
    let facts = Facts {
        nodes: [(NodeId::new(1), NodeFact { conversion, ..fact })].into(),
        generations: [(key().bucket().clone(), Generation(2))].into(),
        strong_databases: Databases(5),
        ..Facts::default()
    };
    golden.add_sample("facts, drops and conversions", facts, encode_facts, decode_facts);
}

fn first_sample<T: std::fmt::Debug>(strategy: impl Strategy<Value = T>) -> T {
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    strategy.new_tree(&mut TestRunner::new_with_rng(Config::default(), rng)).unwrap().current()
}

/// Adds samples for streamed ranges and ring-wide changes.
fn scaling_messages(golden: &mut Golden) {
    let (request, round, token) = (RequestId::from_bits(1), CollectRound(2), Token::new);
    let body = ExchangeRequest::Ranges {
        ranges: vec![(token(1), token(2)), (token(5), token(5))],
        page_bytes: 300,
    };
    let ranges = ShardMessage::Exchange {
        request,
        ring: RingVersion(3),
        partition: Partition::new(4),
        round,
        body,
    };
    golden.add_sample("exchange, ranges", ranges, encode_shard, decode_shard);
    let response = ExchangeResponse::Page {
        states: vec![(key(), EncodedState::from_state(&ObjectState::default()))],
        next: Some(token(5)),
    };
    let page = ShardMessage::ExchangeResponse {
        request,
        round,
        completeness: Completeness::Complete,
        response,
    };
    golden.add_sample("exchange, page", page, encode_shard, decode_shard);
    let (completeness, response) = (Completeness::AfterTotalLoss, ExchangeResponse::Same);
    let same = ShardMessage::ExchangeResponse { request, round, completeness, response };
    golden.add_sample("exchange, after a total loss", same, encode_shard, decode_shard);

    let replica_history = Some(ReplicaHistory { initial: 3, lowest: 1 });
    let staged = |change: StagedChange| {
        (
            (WHOLE_RING, change.slot()),
            StagedFact { at: (Stamp::default(), NodeId::new(1)), change: Some(change) },
        )
    };
    let facts = Facts {
        ring: Some(Ring { replica_history, ..first_sample(clusters::ring()) }.into()),
        nodes: [(NodeId::new(1), NodeFact { shards: 15, ..first_sample(clusters::node_fact()) })]
            .into(),
        staged: [StagedChange::Replicas(5), StagedChange::Rebalance(RingVersion(6))]
            .map(staged)
            .into(),
        buckets: [(
            key().bucket().clone(),
            BucketFact { cluster_replicas: Some(4), ..first_sample(clusters::bucket_fact()) },
        )]
        .into(),
        ..Facts::default()
    };
    golden.add_sample("facts, replicas and rebalance", facts, encode_facts, decode_facts);
}

fn bucket_choices(golden: &mut Golden) {
    let fact = first_sample(clusters::bucket_fact());
    let choices = Choices {
        n: Some(Choice { at: fact.created_at, value: 2 }),
        conflicts: Some(Choice { at: fact.created_at, value: ConflictRule::LastWriteWins }),
    };
    let buckets = [(key().bucket().clone(), BucketFact { choices, ..fact })].into();
    let facts = Facts { buckets, ..Facts::default() };
    golden.add_sample("facts, choices of a bucket", facts, encode_facts, decode_facts);
}

#[test]
fn encodings_match_golden_file() {
    let mut golden = Golden::default();
    seeded_samples(&mut golden);
    greetings(&mut golden);
    calls_and_responses(&mut golden);
    backup_responses(&mut golden);
    newer_fields(&mut golden);
    scaling_messages(&mut golden);
    bucket_choices(&mut golden);

    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/src/proto/tests/golden.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(file, &golden.0).expect("the file can be written");
    }
    let recorded = std::fs::read_to_string(file).expect("the file can be read");
    for (actual, expected) in golden.0.lines().zip(recorded.lines()) {
        assert_eq!(actual, expected, "the encoding or the samples have changed");
    }
    assert_eq!(golden.0.lines().count(), recorded.lines().count());
}

#[test]
fn facts_of_the_fourth_format_round_trip() {
    use stator_core::access::{LimitChange, StampedLimits};
    use stator_core::time::Stamp;

    let moment = |number: usize| (Stamp::from_bits(number as u64 + 1), NodeId::new(1));
    let name = BucketName::new("carts".into()).expect("a name");
    let mut bucket = first_sample(clusters::bucket_fact());
    bucket.last_changes.0 = std::array::from_fn(moment);
    let mut limits = StampedLimits::UNSET;
    limits.apply(&[LimitChange::Requests(Some(7))], moment(1));
    let ring = Ring { awaits_members: true, ..first_sample(clusters::ring()) };
    let mut facts = Facts { ring: Some(ring.into()), ..Facts::default() };
    facts.buckets.insert(name.clone(), bucket);
    facts.access.limits.insert(name, limits);
    facts.change.restored = RingVersion(7);
    Golden::default().add_sample("fourth format", facts, encode_facts, decode_facts);
}

#[test]
fn cancellation_round_trips() {
    for lost in [vec![], vec![Partition::new(0)]] {
        let cancellation = Some(Cancellation { lost: lost.into_iter().collect() });
        let mut ring = Ring { cancellation, reinstated: 2, ..first_sample(clusters::ring()) };
        ring.dead.insert(ring.table[0][0]);
        let mut node = first_sample(clusters::node_fact());
        node.progress.halted_with = Some(0);
        let mut facts = Facts {
            ring: Some(ring.into()),
            nodes: [(NodeId::new(1), node)].into(),
            ..Facts::default()
        };
        facts.change.halted = RingVersion(7);
        Golden::default().add_sample("cancellation", facts, encode_facts, decode_facts);
    }
}
