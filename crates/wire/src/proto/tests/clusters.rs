//! Generators for the types in membership messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::{BoxedStrategy, Just, Strategy, any, prop_oneof};
use proptest::sample::{Index, select};
use stator_core::access::{
    Access, Grant, Limits, PasswordHash, Permission, Scope, Secret, SecretId, StampedLimits, User,
    UserEntry,
};
use stator_core::bucket::{
    BucketFact, Choices, FixedProperties, LastChanges, Moment, MutableProperties,
};
use stator_core::feature::DataFormat;
use stator_core::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use stator_core::lifecycle::Databases;
use stator_core::membership::MembershipMessage;
use stator_core::membership::clocks::ClockSample;
use stator_core::membership::facts::{
    Addresses, ChangeDigest, ChangeFacts, FactVersion, Facts, FactsDigest, NodeFact, StagedFact,
};
use stator_core::membership::register::{Ballot, RegisterMessage, Votes};
use stator_core::ring::transfer::MoveReport;
use stator_core::ring::{
    Member, Region, RegionId, Ring, RingCache, RingVersion, StageSlot, StagedChange, Weight,
};
use stator_core::time::{Instant, Now, WallTime};
use stator_core::token::{Partition, PartitionCount};

use super::values::{bucket, conflict_rule, duration, node, quorum, ring_version, stamp};

fn text() -> impl Strategy<Value = String> {
    ".{0,12}"
}

fn weight() -> impl Strategy<Value = Weight> {
    (1..=Weight::MAX).prop_map(|weight| Weight::new(weight).expect("it is within bounds"))
}

/// Any valid ring, balanced or not.
pub(super) fn ring() -> BoxedStrategy<Ring> {
    let member = (text(), text(), weight()).prop_map(|(name, zone, weight)| Member {
        name,
        zone,
        weight,
        region: RegionId::FIRST,
    });
    let nodes = btree_map(node(), member, 1..8);
    (nodes, 0..6_u32, any::<u128>(), ring_version(), 1..6_u8)
        .prop_flat_map(|(members, bits, cluster, version, replicas)| {
            let count = 1_usize << bits;
            let starts = vec((any::<Index>(), any::<Index>()), count);
            (
                Just(members),
                Just(cluster),
                Just((version, replicas)),
                starts,
                btree_set(node(), 0..4),
            )
        })
        .prop_map(|(members, cluster, (version, replicas), starts, removed)| {
            let partitions = PartitionCount::new(starts.len() as u32).expect("a power of two");
            let nodes: Vec<NodeId> = members.keys().copied().collect();
            let max_replicas = nodes.len().min(replicas.into());
            let owners = |(start, len): (Index, Index)| {
                let (start, len) = (start.index(nodes.len()), len.index(max_replicas) + 1);
                nodes.iter().cycle().skip(start).take(len).copied().collect()
            };
            let removed: BTreeSet<NodeId> =
                removed.into_iter().filter(|node| !members.contains_key(node)).collect();
            Ring {
                replica_history: None,
                cache: RingCache::default(),
                cluster: ClusterId::new(cluster),
                version,
                replicas,
                partitions,
                dead: removed.iter().copied().filter(|node| node.get() % 2 == 0).collect(),
                removed,
                forced: (version.0 % 2 == 0).then_some(version).into_iter().collect(),
                cancellation: None,
                reinstated: 0,
                awaits_members: false,
                converted: Databases::default(),
                strong_databases: version.0 % 3 == 0,
                table: starts.into_iter().map(owners).collect(),
                members,
                regions: vec![Region::default()],
            }
        })
        .boxed()
}

fn shared_ring() -> impl Strategy<Value = Arc<Ring>> {
    ring().prop_map(Arc::new)
}

fn fact_version() -> impl Strategy<Value = FactVersion> {
    (any::<u64>(), any::<u64>())
        .prop_map(|(boot, sequence)| FactVersion { boot: BootNumber(boot), sequence })
}

pub(super) fn node_fact() -> impl Strategy<Value = NodeFact> {
    let addresses =
        (text(), text(), text()).prop_map(|(peer, http, resp)| Addresses { peer, http, resp });
    let numbers = (any::<u64>(), ring_version(), any::<u64>());
    (fact_version(), numbers, text(), text(), addresses, progress()).prop_map(
        |(version, (nonce, ring, votes), name, zone, addresses, progress)| NodeFact {
            format: DataFormat::FIRST,
            shards: 0,
            version,
            nonce: BootNonce(nonce),
            name,
            zone,
            addresses,
            ring,
            votes,
            progress,
            conversion: stator_core::lifecycle::ConversionFact::default(),
            region: None,
        },
    )
}

fn progress() -> impl Strategy<Value = MoveReport> {
    let partitions = || btree_set((0..300u32).prop_map(Partition::new), 0..4);
    (ring_version(), partitions(), partitions(), partitions(), any::<bool>()).prop_map(
        |(ring, confirmed, reads_new, handed_over, hints_in_place)| MoveReport {
            ring,
            confirmed,
            reads_new,
            handed_over,
            hints_in_place,
            halted_with: None,
        },
    )
}

fn staged() -> impl Strategy<Value = ((NodeId, StageSlot), StagedFact)> {
    let join = (text(), text(), weight()).prop_map(|(name, zone, weight)| StagedChange::Join {
        name,
        zone,
        weight,
        region: None,
    });
    let change = prop_oneof![
        join,
        Just(StagedChange::Leave),
        Just(StagedChange::RemoveDead),
        node().prop_map(StagedChange::ReplaceBy),
        weight().prop_map(StagedChange::Weight),
        text().prop_map(StagedChange::Zone),
    ];
    let slots = vec![StageSlot::Membership, StageSlot::Weight, StageSlot::Zone];
    (node(), (stamp(), node()), option::of(change), select(slots)).prop_map(
        |(node, at, change, slot)| {
            let slot = change.as_ref().map_or(slot, StagedChange::slot);
            ((node, slot), StagedFact { at, change })
        },
    )
}

pub(super) fn bucket_fact() -> impl Strategy<Value = BucketFact> {
    let fixed =
        (1..=u8::MAX, conflict_rule()).prop_map(|(n, conflicts)| FixedProperties { n, conflicts });
    let mutable = (quorum(), option::of(duration()), any::<u32>())
        .prop_map(|(quorum, ttl, max_siblings)| MutableProperties { quorum, ttl, max_siblings });
    let moment = || (stamp(), node());
    let changed = prop_oneof![
        moment().prop_map(LastChanges::all),
        proptest::array::uniform(moment()).prop_map(LastChanges::from_groups),
    ];
    (fixed, moment(), mutable, changed).prop_map(|(fixed, created_at, mutable, last_changes)| {
        let choices = Choices::default();
        BucketFact { cluster_replicas: None, fixed, created_at, mutable, last_changes, choices }
    })
}

fn change() -> impl Strategy<Value = ChangeFacts> {
    (option::of(shared_ring()), ring_version(), btree_set(node(), 0..3)).prop_map(
        |(previous, settled, dead)| ChangeFacts {
            previous,
            settled,
            halted: RingVersion::NONE,
            restored: RingVersion::NONE,
            dead,
        },
    )
}

fn moment() -> impl Strategy<Value = Moment> {
    (stamp(), node())
}

fn limits() -> impl Strategy<Value = StampedLimits> {
    (option::of(any::<u32>()), option::of(any::<u64>()), option::of(any::<u64>()), moment())
        .prop_map(|(requests, object_bytes, stored_bytes, at)| {
            StampedLimits::new(Limits { requests, object_bytes, stored_bytes }, at)
        })
}

fn secret() -> impl Strategy<Value = Secret> {
    prop_oneof![
        any::<[u8; 32]>().prop_map(Secret::Token),
        (any::<[u8; 16]>(), any::<u32>(), any::<u32>(), any::<[u8; 32]>()).prop_map(
            |(salt, memory_kib, passes, hash)| {
                Secret::Password(PasswordHash { salt, memory_kib, passes, hash })
            }
        ),
    ]
}

fn grant() -> impl Strategy<Value = Grant> {
    let keys = (bucket(), vec(any::<u8>(), 0..4));
    let keys = keys.prop_map(|(bucket, prefix)| Scope::Keys { bucket, prefix: prefix.into() });
    // `backup` has no code or scope of its own, and is tested separately.
    let permissions: Vec<_> = Permission::ALL
        .into_iter()
        .filter(|permission| *permission != Permission::Backup)
        .collect();
    (select(permissions), prop_oneof![Just(Scope::Everything), keys])
        .prop_map(|(permission, scope)| Grant { permission, scope })
}

fn user() -> impl Strategy<Value = User> {
    let secrets = btree_map(any::<u64>().prop_map(SecretId), option::of(secret()), 0..3);
    let grants = btree_map(grant(), (any::<bool>(), moment()), 0..4);
    (moment(), secrets, grants, limits()).prop_map(|(created_at, secrets, grants, limits)| User {
        secrets,
        grants,
        limits,
        ..User::new(created_at)
    })
}

pub(super) fn access() -> impl Strategy<Value = Access> {
    let name = "[a-z0-9@.][a-z0-9@._-]{0,5}".prop_map(|name| name.parse().expect("a name"));
    let record = (option::of(moment()), option::of(user()));
    let names =
        btree_map(name, record.prop_map(|(removed_at, user)| UserEntry { removed_at, user }), 0..3);
    (names, btree_map(bucket(), limits(), 0..3), option::of(moment())).prop_map(
        |(names, limits, reset_at)| Access { names, limits, reset_at, ..Access::default() },
    )
}

pub(super) fn facts() -> BoxedStrategy<Facts> {
    (
        option::of(shared_ring()),
        btree_map(node(), node_fact(), 0..4),
        vec(staged(), 0..4),
        btree_map(bucket(), bucket_fact(), 0..4),
        change(),
        access(),
        any::<bool>(),
    )
        .prop_map(|(ring, nodes, staged, buckets, change, access, uses_types)| Facts {
            ring,
            change,
            nodes,
            staged: staged.into_iter().collect::<BTreeMap<_, _>>(),
            buckets,
            access,
            uses_types,
            ..Facts::default()
        })
        .boxed()
}

fn facts_digest() -> impl Strategy<Value = FactsDigest> {
    let nodes = btree_map(node(), fact_version(), 0..4);
    let change = (option::of(ring_version()), ring_version(), any::<u64>()).prop_map(
        |(previous, settled, dead)| ChangeDigest {
            previous,
            settled,
            halted: RingVersion::NONE,
            restored: RingVersion::NONE,
            dead,
        },
    );
    (option::of(ring_version()), change, nodes, any::<[u64; 3]>(), any::<bool>()).prop_map(
        |(ring, change, nodes, [staged, buckets, access], uses_types)| FactsDigest {
            ring,
            change,
            nodes,
            staged,
            buckets,
            access,
            uses_types,
        },
    )
}

fn ballot() -> impl Strategy<Value = Ballot> {
    (any::<u64>(), any::<u64>()).prop_map(|(round, node)| Ballot { round, node })
}

fn register_message() -> BoxedStrategy<RegisterMessage> {
    prop_oneof![
        ballot().prop_map(|ballot| RegisterMessage::Prepare { ballot }),
        (ballot(), option::of((ballot(), shared_ring())))
            .prop_map(|(ballot, accepted)| RegisterMessage::Promise { ballot, accepted }),
        (ballot(), shared_ring())
            .prop_map(|(ballot, ring)| RegisterMessage::Accept { ballot, ring }),
        ballot().prop_map(|ballot| RegisterMessage::Accepted { ballot }),
        (ballot(), ballot())
            .prop_map(|(ballot, promised)| RegisterMessage::Refused { ballot, promised }),
    ]
    .boxed()
}

pub(super) fn votes() -> BoxedStrategy<Votes> {
    (any::<u64>(), ring_version(), ballot(), option::of((ballot(), shared_ring())))
        .prop_map(|(sequence, base, promised, accepted)| Votes {
            sequence,
            base,
            promised,
            accepted,
        })
        .boxed()
}

pub(super) fn membership_message() -> BoxedStrategy<MembershipMessage> {
    let boxed_facts = || facts().prop_map(Box::new);
    prop_oneof![
        (
            any::<u64>(),
            any::<u64>(),
            any::<bool>(),
            any::<u32>(),
            any::<Option<(u64, u64, Option<u64>)>>()
        )
            .prop_map(|(sequence, echo, wants_response, feature_level, clock)| {
                let clock = clock.map(|(instant, wall, echo)| ClockSample {
                    sent_at: Now {
                        instant: Instant::from_micros(instant),
                        wall: WallTime::from_millis(wall),
                    },
                    echo: echo.map(Instant::from_micros),
                });
                MembershipMessage::Heartbeat {
                    sequence,
                    echo,
                    wants_response,
                    feature_level,
                    clock,
                }
            }),
        any::<u64>().prop_map(|fingerprint| MembershipMessage::Probe { fingerprint }),
        facts_digest().prop_map(MembershipMessage::Digest),
        (boxed_facts(), option::of(facts_digest()))
            .prop_map(|(facts, wants)| MembershipMessage::Delta { facts, wants }),
        (any::<u64>(), boxed_facts())
            .prop_map(|(number, facts)| MembershipMessage::Push { number, facts }),
        any::<u64>().prop_map(|number| MembershipMessage::PushAck { number }),
        (ring_version(), register_message())
            .prop_map(|(base, message)| MembershipMessage::Register { base, message }),
    ]
    .boxed()
}
