//! Generators for the types in messages between shards.

use std::time::Duration;

use bytes::Bytes;
use proptest::collection::{btree_set, vec};
use proptest::option;
use proptest::prelude::{BoxedStrategy, Just, Strategy, any, prop_oneof};
use stator_core::encoded::EncodedState;
use stator_core::identity::BootNumber;
use stator_core::identity::{ActorId, NodeId};
use stator_core::merkle::{BranchSet, FAN_OUT, LEAVES, LeafIndex, TreeSum};
use stator_core::object::context::{Context, ContextError, SealedContext};
use stator_core::object::{
    BucketName, ConflictRule, Content, Key, Metadata, ObjectDigest, ObjectKey, ObjectState,
    Sibling, Value, VersionCounts,
};
use stator_core::protocol::changes::{
    ChangeEntry, ChangesPage, ChangesRequest, Checkpoint, Fingerprint, Offset,
};
use stator_core::protocol::collect::{Candidate, CollectRequest, CollectResponse, CollectRound};
use stator_core::protocol::mark::Mark;
use stator_core::protocol::message::{
    AckMode, AckStage, Completeness, ExchangeRequest, ExchangeResponse, LeafItem,
    MAX_LEAVES_PER_REQUEST, Purpose, ReadKind, ReadResponse, ReplicateRefusal, RequestId,
    ShardMessage,
};
use stator_core::protocol::probe::{ProbeResponse, ProcessTime};
use stator_core::protocol::request::{
    ListEntry, ListPage, ListPosition, ListRequest, MemberListing, NewValue, Precedence,
    PutRequest, PutResponse, ReplicaCounts, RequestError,
};
use stator_core::protocol::snapshot::MoreRows;
use stator_core::quorum::{ImpossibleQuorum, Level, QuorumMode, QuorumSettings};
use stator_core::ring::RingVersion;
use stator_core::ring::transfer::{Epoch, MoveLevel};
use stator_core::time::Instant;
use stator_core::time::{Stamp, WallTime};
use stator_core::token::{Partition, PartitionCount, Token};
use stator_core::types::{Change, Update};
use stator_core::version::Dot;

pub(super) fn bytes(max_len: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..=max_len).prop_map(Bytes::from)
}

pub(super) fn node() -> impl Strategy<Value = NodeId> {
    any::<u64>().prop_map(NodeId::new)
}

pub(super) fn partition() -> impl Strategy<Value = Partition> {
    (0..PartitionCount::MAX).prop_map(Partition::new)
}

pub(super) fn ring_version() -> impl Strategy<Value = RingVersion> {
    any::<u64>().prop_map(RingVersion)
}

pub(super) fn stamp() -> impl Strategy<Value = Stamp> {
    any::<u64>().prop_map(Stamp::from_bits)
}

pub(super) fn duration() -> impl Strategy<Value = Duration> {
    (any::<u64>(), 0..1_000_000_000_u32).prop_map(|(seconds, nanos)| Duration::new(seconds, nanos))
}

pub(super) fn bucket() -> impl Strategy<Value = BucketName> {
    vec(any::<u8>(), 1..40)
        .prop_map(|name| BucketName::new(name.into()).expect("its length is within bounds"))
}

pub(super) fn object_key() -> BoxedStrategy<ObjectKey> {
    let key = vec(any::<u8>(), 1..300)
        .prop_map(|name| Key::new(name.into()).expect("its length is within bounds"));
    (bucket(), key).prop_map(|(bucket, key)| ObjectKey::new(bucket, key)).boxed()
}

fn metadata() -> impl Strategy<Value = Metadata> {
    let user = proptest::collection::btree_map(bytes(20), bytes(20), 0..4);
    (bytes(20), user, option::of(any::<u64>())).prop_map(|(content_type, user, expires_at)| {
        Metadata {
            content_type,
            user: user.into_iter().collect(),
            expires_at: expires_at.map(WallTime::from_millis),
        }
    })
}

pub(super) fn content() -> BoxedStrategy<Content> {
    prop_oneof![
        Just(Content::Tombstone),
        (bytes(200), metadata())
            .prop_map(|(bytes, metadata)| Content::Value(Value { bytes, metadata })),
    ]
    .boxed()
}

pub(super) fn conflict_rule() -> impl Strategy<Value = ConflictRule> {
    prop_oneof![Just(ConflictRule::Siblings), Just(ConflictRule::LastWriteWins)]
}

/// A state that several actors wrote concurrently.
pub(super) fn object_state() -> BoxedStrategy<ObjectState> {
    let write = (any::<u64>(), 1..u64::MAX, stamp(), content());
    (conflict_rule(), vec(write, 0..4))
        .prop_map(|(rule, writes)| {
            let mut state = ObjectState::default();
            for (actor, counter, stamp, content) in writes {
                let dot = Dot { actor: ActorId::new(actor), counter };
                if !state.vector().covers(dot) {
                    state.write(rule, &Context::default(), Sibling::new(dot, stamp, content));
                }
            }
            state
        })
        .boxed()
}

/// Any `u8` count, or a named level.
fn level() -> impl Strategy<Value = Level> {
    prop_oneof![
        any::<u8>().prop_map(Level::Count),
        Just(Level::One),
        Just(Level::Quorum),
        Just(Level::All),
    ]
}

pub(super) fn quorum() -> BoxedStrategy<QuorumSettings> {
    let level = || option::of(level());
    let mode = option::of(prop_oneof![Just(QuorumMode::Sloppy), Just(QuorumMode::Strict)]);
    (level(), level(), level(), level(), level(), level(), mode)
        .prop_map(|(r, pr, w, pw, dw, node_confirms, mode)| QuorumSettings {
            r,
            pr,
            w,
            pw,
            dw,
            node_confirms,
            mode,
            region_confirms: None,
        })
        .boxed()
}

pub(super) fn sealed_context() -> impl Strategy<Value = SealedContext> {
    bytes(60).prop_map(SealedContext::new)
}

pub(super) fn put_request() -> impl Strategy<Value = PutRequest> {
    let precedence = prop_oneof![Just(Precedence::Newest), Just(Precedence::AboveSeen)];
    let typed = (bytes(20), any::<i64>()).prop_map(|(field, number)| {
        let mut change = Change::default();
        change.push(Some(field), &Update::Max(number));
        NewValue::Typed(Box::new(change))
    });
    let value = prop_oneof![content().prop_map(NewValue::from), typed];
    (object_key(), option::of(sealed_context()), value, quorum(), precedence).prop_map(
        |(key, context, value, quorum, precedence)| PutRequest {
            key,
            context,
            value,
            quorum,
            precedence,
        },
    )
}

fn position() -> impl Strategy<Value = ListPosition> {
    bytes(80).prop_map(ListPosition)
}

fn list_request() -> impl Strategy<Value = ListRequest> {
    let members =
        option::of((object_key(), any::<u64>()).prop_map(|(object, round)| MemberListing {
            key: object.key().clone(),
            round: CollectRound(round),
            query: None,
            region: None,
        }));
    (bucket(), partition(), option::of(position()), 1..=u32::MAX, quorum(), members).prop_map(
        |(bucket, partition, after, limit, quorum, members)| ListRequest {
            bucket,
            partition,
            after,
            limit,
            quorum,
            members,
        },
    )
}

fn list_page() -> impl Strategy<Value = ListPage> {
    let entry = (position(), object_key(), object_state(), any::<(u64, bool)>()).prop_map(
        |(position, key, outline, (bytes, is_emptied))| ListEntry {
            position,
            key,
            outline,
            bytes,
            is_emptied,
        },
    );
    (vec(entry, 0..4), option::of(position()), any::<u64>()).prop_map(|(entries, next, round)| {
        ListPage { entries, next, round: CollectRound(round), ..ListPage::default() }
    })
}

pub(super) fn put_response() -> impl Strategy<Value = PutResponse> {
    let versions = (any::<u32>(), any::<u32>())
        .prop_map(|(values, deletions)| VersionCounts { values, deletions }.if_multiple());
    (sealed_context(), replica_counts(), versions, option::of(bytes(40))).prop_map(
        |(context, replicas, versions, row)| PutResponse {
            context,
            replicas,
            versions,
            row,
            receipt: None,
        },
    )
}

pub(super) fn replica_counts() -> impl Strategy<Value = ReplicaCounts> {
    (0..100_u8, 0..100_u8, any::<u8>(), any::<u8>(), any::<u8>()).prop_map(
        |(primaries, fallbacks, durable, configured, existing)| ReplicaCounts {
            primaries,
            fallbacks,
            durable,
            configured,
            existing,
            regions: 0,
        },
    )
}

fn impossible_quorum() -> impl Strategy<Value = ImpossibleQuorum> {
    let name = || proptest::sample::select(vec!["r", "pr", "w", "pw", "dw", "node_confirms"]);
    prop_oneof![
        (name(), any::<u8>(), any::<u8>()).prop_map(|(name, requested, n)| {
            ImpossibleQuorum::MoreThanReplicas { name, requested, n }
        }),
        (name(), any::<u8>(), name(), any::<u8>()).prop_map(
            |(name, requested, total_name, total)| {
                ImpossibleQuorum::MoreThanTotal { name, requested, total_name, total }
            }
        ),
        name().prop_map(|name| ImpossibleQuorum::Zero { name }),
    ]
}

pub(super) fn request_error() -> BoxedStrategy<RequestError> {
    let context = proptest::sample::select(vec![
        ContextError::Malformed,
        ContextError::UnknownFormat,
        ContextError::UnknownKey,
        ContextError::Forged,
    ]);
    let pair = || (any::<u8>(), any::<u8>());
    prop_oneof![
        context.prop_map(RequestError::Context),
        impossible_quorum().prop_map(RequestError::Quorum),
        pair()
            .prop_map(|(needed, reachable)| RequestError::NotEnoughReplicas { needed, reachable }),
        (any::<u32>(), any::<u32>())
            .prop_map(|(siblings, max)| RequestError::TooManySiblings { siblings, max }),
        Just(RequestError::Overloaded),
        partition().prop_map(|partition| RequestError::Moving { partition }),
        Just(RequestError::NotMember),
        Just(RequestError::Expired),
        pair().prop_map(|(needed, acked)| RequestError::Indeterminate { needed, acked }),
        pair().prop_map(|(needed, received)| RequestError::ReadTimeout { needed, received }),
        ".{0,20}".prop_map(RequestError::Damaged),
        Just(RequestError::DiskReserve),
        any::<u64>().prop_map(|version| RequestError::Changed { version }),
        Just(RequestError::MajorityOnly),
        Just(RequestError::Forgotten),
    ]
    .boxed()
}

fn read_response() -> impl Strategy<Value = ReadResponse> {
    let digest = any::<[u8; 16]>().prop_map(ObjectDigest::new);
    prop_oneof![
        option::of(object_state())
            .prop_map(|state| ReadResponse::State(state.as_ref().map(EncodedState::from_state))),
        option::of(digest).prop_map(ReadResponse::Digest),
        Just(ReadResponse::Unknown),
        epoch().prop_map(ReadResponse::Behind),
    ]
}

fn round() -> impl Strategy<Value = CollectRound> {
    any::<u64>().prop_map(CollectRound)
}

fn sum() -> impl Strategy<Value = TreeSum> {
    any::<u128>().prop_map(TreeSum::from_bits)
}

fn candidates() -> BoxedStrategy<Vec<Candidate>> {
    let candidate = (any::<u128>(), any::<u128>()).prop_map(|(token, sum)| Candidate {
        token: Token::new(token),
        sum: TreeSum::from_bits(sum),
    });
    vec(candidate, 0..5).boxed()
}

fn collect_request() -> BoxedStrategy<CollectRequest> {
    let live = btree_set(any::<u64>().prop_map(ActorId::new), 0..4);
    prop_oneof![
        Just(CollectRequest::Round),
        candidates().prop_map(CollectRequest::Agree),
        Just(CollectRequest::Confirm),
        (candidates(), live)
            .prop_map(|(candidates, live)| CollectRequest::Drop { candidates, live }),
    ]
    .boxed()
}

fn collect_response() -> BoxedStrategy<CollectResponse> {
    let agreed = (vec(any::<bool>(), 0..5), option::of(any::<u64>()));
    prop_oneof![
        Just(CollectResponse::Declined),
        Just(CollectResponse::Round),
        agreed.prop_map(|(matches, live)| {
            CollectResponse::Agreed { matches, live: live.map(ActorId::new), pinned: [].into() }
        }),
        Just(CollectResponse::Confirmed),
        Just(CollectResponse::Dropped),
    ]
    .boxed()
}

fn exchange_request() -> impl Strategy<Value = ExchangeRequest> {
    let leaf = (0..LEAVES as u16).prop_map(|leaf| LeafIndex::new(leaf).expect("below the bound"));
    prop_oneof![
        sum().prop_map(ExchangeRequest::Root),
        any::<u64>().prop_map(|branches| ExchangeRequest::Leaves(BranchSet(branches))),
        vec(leaf, 0..=MAX_LEAVES_PER_REQUEST).prop_map(ExchangeRequest::Items),
        vec(any::<u128>().prop_map(Token::new), 0..20).prop_map(ExchangeRequest::States),
    ]
}

fn completeness() -> impl Strategy<Value = Completeness> {
    prop_oneof![
        Just(Completeness::Complete),
        Just(Completeness::Damaged),
        Just(Completeness::Lost(BootNumber(0)))
    ]
}

fn exchange_response() -> impl Strategy<Value = ExchangeResponse> {
    let item = (any::<u128>(), any::<u64>())
        .prop_map(|(token, sum)| LeafItem { token: Token::new(token), sum });
    let state = (object_key(), object_state().prop_map(|state| EncodedState::from_state(&state)));
    prop_oneof![
        Just(ExchangeResponse::NotReady),
        Just(ExchangeResponse::Same),
        vec(sum(), 0..=FAN_OUT).prop_map(ExchangeResponse::Branches),
        vec(sum(), 0..3 * FAN_OUT).prop_map(ExchangeResponse::Leaves),
        vec(item, 0..40).prop_map(ExchangeResponse::Items),
        (any::<u32>(), vec(state, 0..4))
            .prop_map(|(token_count, states)| ExchangeResponse::States { token_count, states }),
    ]
}

pub(super) fn epoch() -> impl Strategy<Value = Epoch> {
    let levels = [MoveLevel::Old, MoveLevel::Both, MoveLevel::ReadNew, MoveLevel::New];
    (ring_version(), proptest::sample::select(levels.to_vec()))
        .prop_map(|(ring, level)| Epoch { ring, level })
}

pub(super) fn shard_message() -> BoxedStrategy<ShardMessage> {
    let request = || any::<u64>().prop_map(RequestId::from_bits);
    let ring = ring_version;
    let acks = prop_oneof![Just(AckMode::Durable), Just(AckMode::ReceivedAndDurable)];
    let kind = prop_oneof![Just(ReadKind::State), Just(ReadKind::Digest)];
    let stage = proptest::sample::select(vec![
        Ok(AckStage::Received),
        Ok(AckStage::Durable),
        Err(ReplicateRefusal::StaleRing),
        Err(ReplicateRefusal::Undecodable),
        Err(ReplicateRefusal::Damaged),
        Err(ReplicateRefusal::Overloaded),
        Err(ReplicateRefusal::DiskReserve),
        Err(ReplicateRefusal::HintsFull),
        Err(ReplicateRefusal::EarlierRound),
    ]);
    let stage = prop_oneof![stage, epoch().prop_map(|epoch| Err(ReplicateRefusal::Behind(epoch)))];
    let purpose = prop_oneof![
        Just(Purpose::Write),
        node().prop_map(|owner| Purpose::Hint { owner }),
        Just(Purpose::Repair),
    ];
    let put_result = prop_oneof![put_response().prop_map(Ok), request_error().prop_map(Err)];
    prop_oneof![
        (request(), epoch(), round(), purpose, object_key(), object_state(), acks).prop_map(
            |(request, epoch, round, purpose, key, state, acks)| ShardMessage::Replicate {
                request,
                epoch,
                round,
                purpose,
                key,
                state: EncodedState::from_state(&state),
                acks,
                more_rows: MoreRows::NONE
            }
        ),
        (request(), round(), option::of(node()), option::of(any::<u64>()), stage, mark()).prop_map(
            |(request, round, hint_owner, service_time, stage, mark)| ShardMessage::Replicated {
                mark,
                request,
                round,
                hint_owner,
                service_time: service_time.map(Duration::from_micros),
                stage,
            }
        ),
        (request(), epoch(), round(), object_key(), kind).prop_map(
            |(request, epoch, round, key, kind)| ShardMessage::Read {
                request,
                epoch,
                round,
                key,
                kind,
                members: None
            }
        ),
        (request(), round(), read_response()).prop_map(|(request, round, response)| {
            ShardMessage::ReadResponse { request, round, response }
        }),
        (request(), ring(), partition(), round(), exchange_request()).prop_map(
            |(request, ring, partition, round, body)| ShardMessage::Exchange {
                request,
                ring,
                partition,
                round,
                body,
            }
        ),
        (request(), round(), completeness(), exchange_response()).prop_map(
            |(request, round, completeness, response)| ShardMessage::ExchangeResponse {
                request,
                round,
                completeness,
                response,
            }
        ),
        (request(), ring(), partition(), round(), collect_request()).prop_map(
            |(request, ring, partition, round, body)| ShardMessage::Collect {
                request,
                ring,
                partition,
                round,
                body,
            }
        ),
        (request(), partition(), round(), collect_response()).prop_map(
            |(request, partition, round, response)| ShardMessage::CollectResponse {
                request,
                partition,
                round,
                response,
            }
        ),
        (request(), any::<u8>(), mark()).prop_map(|(request, shard, mark)| ShardMessage::Probe {
            request,
            shard,
            mark
        }),
        (request(), any::<(u8, u8)>(), process_time(), mark()).prop_map(
            |(request, (shard, shards), time, witnessed)| {
                ShardMessage::ProbeResponse {
                    request,
                    response: ProbeResponse { shard, shards, time, witnessed },
                }
            }
        ),
        (request(), ring(), put_request(), duration(), option::of(process_time())).prop_map(
            |(request, ring, body, remaining, expires)| ShardMessage::ForwardPut {
                expires,
                request,
                ring,
                body: Box::new(body),
                remaining,
                clock: Stamp::default(),
            }
        ),
        (request(), put_result)
            .prop_map(|(request, result)| ShardMessage::PutResponse { request, result }),
        (request(), epoch(), list_request()).prop_map(|(request, epoch, body)| {
            ShardMessage::List { request, epoch, body: Box::new(body) }
        }),
        (request(), option::of(list_page())).prop_map(|(request, page)| {
            ShardMessage::ListResponse { request, page: page.map(Box::new) }
        }),
        super::strong::message(),
        changes_message(),
    ]
    .boxed()
}

fn changes_message() -> BoxedStrategy<ShardMessage> {
    let request = || any::<u64>().prop_map(RequestId::from_bits);
    let offset = || any::<(u64, u64)>().prop_map(|(boot, micros)| Offset { boot, micros });
    let checkpoint = || {
        let written_at = any::<u64>().prop_map(WallTime::from_millis);
        option::of(
            (offset(), written_at)
                .prop_map(|(offset, written_at)| Checkpoint { offset, written_at }),
        )
    };
    let body = (any::<(u64, u8, bool)>(), object_key(), option::of(offset()), checkpoint())
        .prop_map(|((node, shard, may_resume), key, after, checkpoint)| {
            let (bucket, prefix) = (key.bucket().clone(), key.key().as_bytes().clone());
            ChangesRequest {
                node: NodeId::new(node),
                shard,
                bucket,
                prefix,
                after,
                checkpoint,
                may_resume,
            }
        });
    let entry = (offset(), object_key(), any::<(u64, bool)>()).prop_map(
        |(offset, key, (bits, is_current))| ChangeEntry {
            offset,
            key: key.key().clone(),
            fingerprint: Fingerprint(bits),
            members: None,
            is_current,
        },
    );
    let page = (
        1..=u8::MAX,
        vec(entry, 0..3),
        vec(partition(), 0..3),
        offset(),
        checkpoint(),
        any::<[bool; 3]>(),
    )
        .prop_map(|(shards, entries, partitions, end_offset, checkpoint, flags)| {
            let [has_more, may_miss_deletions, is_rolled_back] = flags;
            ChangesPage {
                shards,
                entries,
                partitions,
                end_offset,
                has_more,
                may_miss_deletions,
                checkpoint,
                is_rolled_back,
            }
        });
    prop_oneof![
        (request(), body)
            .prop_map(|(request, body)| ShardMessage::Changes { request, body: Box::new(body) }),
        (request(), option::of(page)).prop_map(|(request, page)| ShardMessage::ChangesResponse {
            request,
            page: page.map(Box::new)
        }),
    ]
    .boxed()
}

pub(super) fn mark() -> impl Strategy<Value = Mark> {
    let arbitrary =
        any::<(u64, u64)>().prop_map(|(boot, syncs)| Mark { boot: BootNumber(boot), syncs });
    prop_oneof![Just(Mark::default()), arbitrary]
}

pub(super) fn process_time() -> impl Strategy<Value = ProcessTime> {
    let arbitrary = any::<(u64, u64)>().prop_map(|(boot, micros)| ProcessTime {
        boot: BootNumber(boot),
        instant: Instant::from_micros(micros),
    });
    prop_oneof![Just(ProcessTime::default()), arbitrary]
}
