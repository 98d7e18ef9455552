use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::identity::ActorId;
use crate::object::context::Context;
use crate::time::{Stamp, WallTime};
use crate::version::{Dot, VersionVector};

/// An operation on three replicas of one object, executed by the production code.
#[derive(Clone, Debug)]
enum Op {
    /// A client writes at a replica, with or without the context that it has.
    Write {
        replica: usize,
        client: usize,
        with_context: bool,
        tombstone: bool,
    },
    Read {
        replica: usize,
        client: usize,
    },
    /// One replica's state reaches another one.
    Send {
        from: usize,
        to: usize,
    },
}

fn any_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        (0..3_usize, 0..3_usize, any::<bool>(), prop::bool::weighted(0.2)).prop_map(
            |(replica, client, with_context, tombstone)| Op::Write {
                replica,
                client,
                with_context,
                tombstone
            }
        ),
        (0..3_usize, 0..3_usize).prop_map(|(replica, client)| Op::Read { replica, client }),
        (0..3_usize, 0..3_usize).prop_map(|(from, to)| Op::Send { from, to }),
    ]
}

fn value(text: &str) -> Content {
    let metadata = Metadata {
        content_type: Bytes::from_static(b"text/plain"),
        user: vec![(Bytes::from_static(b"by"), Bytes::copy_from_slice(text.as_bytes()))],
        expires_at: text.len().is_multiple_of(2).then(|| WallTime::from_millis(7)),
    };
    Content::Value(Value { bytes: Bytes::copy_from_slice(text.as_bytes()), metadata })
}

/// Replicas and clients, with a record of what each write has really superseded.
struct World {
    rule: ConflictRule,
    replicas: [ObjectState; 3],
    counters: [u64; 3],
    clients: [(Context, Vec<u64>); 3],
    /// For each write, the writes that its writer had actually seen.
    ancestors: Vec<Vec<u64>>,
    /// The siblings of each client's last read, until its next write.
    last_reads: [Vec<u64>; 3],
    /// Writes that were read and then overwritten. A put's context is weaker: its extra dots replace only
    /// the siblings that the minting replica has.
    replaced: Vec<u64>,
}

impl World {
    fn new(rule: ConflictRule) -> Self {
        Self {
            rule,
            replicas: Default::default(),
            counters: [0; 3],
            clients: Default::default(),
            ancestors: Vec::new(),
            last_reads: Default::default(),
            replaced: Vec::new(),
        }
    }

    /// The numbers of the writes in a state. Each write stores its number as its value.
    fn write_numbers(state: &ObjectState) -> Vec<u64> {
        state.siblings().iter().map(Self::number).collect()
    }

    /// The number of the write that created a sibling. For a tombstone, it is recovered from the stamp.
    fn number(sibling: &Sibling) -> u64 {
        let Content::Value(value) = &sibling.content else {
            return sibling.stamp.to_bits() >> 20;
        };
        std::str::from_utf8(&value.bytes).expect("text").parse().expect("a number")
    }

    fn causal_history(&self, state: &ObjectState) -> Vec<u64> {
        let mut history = Self::write_numbers(state);
        for write in history.clone() {
            history.extend(&self.ancestors[write as usize]);
        }
        history.sort_unstable();
        history.dedup();
        history
    }

    fn write(&mut self, replica: usize, client: usize, with_context: bool, tombstone: bool) {
        let number = self.ancestors.len() as u64;
        let (context, history) =
            if with_context { self.clients[client].clone() } else { Default::default() };
        let read = std::mem::take(&mut self.last_reads[client]);
        if with_context {
            self.replaced.extend(read);
        }
        self.counters[replica] += 1;
        let dot = Dot { actor: ActorId::new(replica as u64), counter: self.counters[replica] };
        let content = if tombstone { Content::Tombstone } else { value(&number.to_string()) };
        let stamp = Stamp::from_bits(number << 20);
        let state = &mut self.replicas[replica];
        state.write(self.rule, &context, Sibling::new(dot, stamp, content));
        self.ancestors.push(history.clone());
        let context = context.after_put(dot, state);
        let mut new_history = if state.siblings().len() == 1 {
            self.causal_history(&self.replicas[replica].clone())
        } else {
            history
        };
        new_history.push(number);
        self.clients[client] = (context, new_history);
    }

    fn run(&mut self, ops: &[Op]) {
        for op in ops.iter().cloned() {
            match op {
                Op::Write { replica, client, with_context, tombstone } => {
                    self.write(replica, client, with_context, tombstone);
                }
                Op::Read { replica, client } => {
                    let state = self.replicas[replica].clone();
                    self.last_reads[client] = Self::write_numbers(&state);
                    self.clients[client] =
                        (Context::from_state(&state), self.causal_history(&state));
                }
                Op::Send { from, to } => {
                    let state = self.replicas[from].clone();
                    self.replicas[to] = std::mem::take(&mut self.replicas[to]).merge(state);
                }
            }
        }
    }

    fn converged(&self) -> ObjectState {
        let [a, b, c] = self.replicas.clone();
        a.merge(b).merge(c)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Checks safety rules 4 and 5 for a single object: a write disappears only if some writer had actually
    /// seen it, and never stays once it was read and overwritten. Covers the traps "plain vector clocks",
    /// "sibling explosion" and "a context is forged".
    #[test]
    fn no_write_is_lost_or_resurrected(ops in prop::collection::vec(any_op(), 1..60)) {
        let mut world = World::new(ConflictRule::Siblings);
        world.run(&ops);
        let survivors = World::write_numbers(&world.converged());
        let superseded: Vec<u64> = world.ancestors.iter().flatten().copied().collect();
        for write in 0..world.ancestors.len() as u64 {
            prop_assert!(
                !(survivors.contains(&write) && world.replaced.contains(&write)),
                "write {write} is resurrected: {survivors:?}"
            );
            prop_assert!(
                survivors.contains(&write) || superseded.contains(&write),
                "write {write} is lost: {survivors:?}"
            );
        }
    }

    /// A put removes exactly what its context covers. So if a client reads and then writes, its replica has
    /// only the new value.
    #[test]
    fn read_then_put_leaves_one_sibling(
        ops in prop::collection::vec(any_op(), 1..40), replica in 0..3_usize,
    ) {
        let mut world = World::new(ConflictRule::Siblings);
        world.run(&ops);
        world.run(&[
            Op::Read { replica, client: 0 },
            Op::Write { replica, client: 0, with_context: true, tombstone: false },
        ]);
        prop_assert_eq!(world.replicas[replica].siblings().len(), 1);
    }

    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        ops in prop::collection::vec(any_op(), 1..60), lww in any::<bool>(),
    ) {
        let rule = if lww { ConflictRule::LastWriteWins } else { ConflictRule::Siblings };
        let mut world = World::new(rule);
        world.run(&ops);
        let [a, b, c] = world.replicas;
        prop_assert_eq!(a.clone().merge(b.clone()), b.clone().merge(a.clone()));
        prop_assert_eq!(
            a.clone().merge(b.clone()).merge(c.clone()),
            a.clone().merge(b.clone().merge(c.clone()))
        );
        prop_assert_eq!(a.clone().merge(a.clone()), a.clone());
        prop_assert_eq!(a.clone().merge(ObjectState::default()), a);
    }

    /// A replica merges cached versions to find out which of two states the result equals.
    #[test]
    fn version_merge_matches_state_merge(ops in prop::collection::vec(any_op(), 1..60), lww in any::<bool>()) {
        let rule = if lww { ConflictRule::LastWriteWins } else { ConflictRule::Siblings };
        let mut world = World::new(rule);
        world.run(&ops);
        let [a, b, _] = world.replicas;
        let (merged, versions) = (a.clone().merge(b.clone()), a.without_contents().merge(b.without_contents()));
        prop_assert_eq!(merged.without_contents(), versions.clone());
        prop_assert_eq!(a.supersedes(&b), versions == a.without_contents());
        prop_assert_eq!(b.supersedes(&a), versions == b.without_contents());
        prop_assert_eq!(a.without_contents().supersedes(&b.without_contents()), a.supersedes(&b));
        if versions == b.without_contents() {
            prop_assert_eq!(merged, b);
        } else if versions == a.without_contents() {
            prop_assert_eq!(merged, a);
        }
    }

    /// Two versions never remove each other, so the newest always survives (safety rule 7).
    #[test]
    fn last_write_wins_keeps_newest(ops in prop::collection::vec(any_op(), 1..60)) {
        let mut world = World::new(ConflictRule::LastWriteWins);
        world.run(&ops);
        let survivors = World::write_numbers(&world.converged());
        match world.ancestors.len() as u64 {
            0 => prop_assert!(survivors.is_empty()),
            writes => prop_assert_eq!(survivors, vec![writes - 1]),
        }
    }

    #[test]
    fn encoding_is_canonical(ops in prop::collection::vec(any_op(), 0..40)) {
        let mut world = World::new(ConflictRule::Siblings);
        world.run(&ops);
        let state = world.converged();
        let encoded = state.encode();
        let decoded = ObjectState::decode(&encoded).expect("a valid encoding");
        prop_assert_eq!(&decoded, &state);
        prop_assert_eq!(decoded.encode(), encoded.clone());
        prop_assert_eq!(ObjectState::decode_versions(&encoded), Ok(state.without_contents()));
        prop_assert_eq!(ObjectState::count_encoded_values(&encoded), Ok(state.count_distinct_values()));
    }

    /// On damaged input, the decoder never panics and accepts only canonical encodings.
    /// Covers the trap "damaged objects".
    #[test]
    fn damaged_encodings_are_refused_or_canonical(
        ops in prop::collection::vec(any_op(), 1..20), index in any::<prop::sample::Index>(), bits in 1_u8..,
    ) {
        let mut world = World::new(ConflictRule::Siblings);
        world.run(&ops);
        let mut encoded = world.converged().encode().to_vec();
        let index = index.index(encoded.len());
        encoded[index] ^= bits;
        let damaged = Bytes::from(encoded);
        let decoded = ObjectState::decode(&damaged);
        if let Ok(state) = &decoded {
            prop_assert_eq!(state.encode(), damaged.clone());
            prop_assert_eq!(ObjectState::decode_versions(&damaged), Ok(state.without_contents()));
        }
        let intact = world.converged().encode();
        prop_assert!(ObjectState::decode(&intact.slice(..index)).is_err(), "cut off at {}", index);
    }

    #[test]
    fn arbitrary_bytes_never_panic_the_decoder(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        let values = ObjectState::count_encoded_values(&bytes);
        if let Ok(state) = ObjectState::decode(&bytes) {
            prop_assert_eq!(values, Ok(state.count_distinct_values()));
            prop_assert_eq!(state.encode(), bytes);
        }
    }
}

/// Two clients write through one coordinator with the same stale context. Both writes must survive, although
/// plain vector clocks would lose one.
/// Covers the trap "plain vector clocks".
#[test]
fn same_context_writes_via_one_coordinator_are_siblings() {
    let mut world = World::new(ConflictRule::Siblings);
    world.run(&[
        Op::Write { replica: 0, client: 0, with_context: false, tombstone: false },
        Op::Read { replica: 0, client: 0 },
        Op::Read { replica: 0, client: 1 },
        Op::Write { replica: 0, client: 0, with_context: true, tombstone: false },
        Op::Write { replica: 0, client: 1, with_context: true, tombstone: false },
    ]);
    assert_eq!(World::write_numbers(&world.replicas[0]), [1, 2]);
}

/// The context of a put does not cover siblings that the writer has never seen.
#[test]
fn put_after_blind_put_replaces_only_own_sibling() {
    let mut world = World::new(ConflictRule::Siblings);
    world.run(&[
        Op::Write { replica: 0, client: 0, with_context: false, tombstone: false },
        Op::Write { replica: 0, client: 1, with_context: false, tombstone: false },
        Op::Write { replica: 0, client: 1, with_context: true, tombstone: false },
    ]);
    assert_eq!(World::write_numbers(&world.replicas[0]), [0, 2]);
}

/// A client writes to one replica, and then uses that put's context on a replica that has not seen the write.
/// When the replicas merge, the second write supersedes the first, provided that there were no other writes.
#[test]
fn put_context_supersedes_across_replicas() {
    let mut world = World::new(ConflictRule::Siblings);
    world.run(&[
        Op::Write { replica: 0, client: 0, with_context: false, tombstone: false },
        Op::Write { replica: 1, client: 0, with_context: true, tombstone: false },
    ]);
    assert_eq!(World::write_numbers(&world.converged()), [1]);
}

/// Shows why replicas must send whole states rather than deltas.
/// Covers the trap "deltas are sent where whole states are assumed".
#[test]
fn merging_partial_state_loses_sibling() {
    let mut world = World::new(ConflictRule::Siblings);
    world.run(&[
        Op::Write { replica: 0, client: 0, with_context: false, tombstone: false },
        Op::Write { replica: 0, client: 1, with_context: false, tombstone: false },
    ]);
    let full_state = world.replicas[0].clone();
    let mut delta = full_state.clone();
    delta.siblings.remove(0);
    let merged = ObjectState::default().merge(full_state.clone()).merge(delta);
    assert_ne!(merged, full_state, "a delta is not a state: this is why states travel whole");
}

/// Expiry must not make Merkle trees diverge. The expiry time is part of the version, whose bytes don't
/// change when it expires.
/// Covers the trap "expiry makes Merkle trees differ".
#[test]
fn expiry_hides_value_but_keeps_digest() {
    let mut world = World::new(ConflictRule::Siblings);
    for _ in 0..11 {
        world.run(&[
            Op::Read { replica: 0, client: 0 },
            Op::Write { replica: 0, client: 0, with_context: true, tombstone: false },
        ]);
    }
    let state = &world.replicas[0];
    let sibling = &state.siblings()[0];
    let digest = ObjectDigest::from_encoded(&state.encode());
    assert!(sibling.live(WallTime::from_millis(6)).is_some());
    assert!(sibling.live(WallTime::from_millis(7)).is_none());
    assert_eq!(ObjectDigest::from_encoded(&state.encode()), digest);
}

#[test]
fn names_are_bounded_inclusively() {
    let key = |len: usize| Key::new(vec![0; len].into());
    assert_eq!(key(0), Err(NameError::Empty { kind: "key" }));
    assert!(key(1).is_ok() && key(Key::MAX_LEN).is_ok());
    let too_long = NameError::TooLong { kind: "key", len: 65_537, max: 65_536 };
    assert_eq!(key(Key::MAX_LEN + 1), Err(too_long));
    let bucket = |text: &'static str| BucketName::new(text.into()).expect("a valid name");
    assert!(bucket("redis.0").is_redis_database() && bucket("redis.15").is_redis_database());
    assert!(!bucket("redis.16").is_redis_database() && !bucket("redis.").is_redis_database());
}

#[test]
fn name_display_is_unambiguous() {
    let bucket = BucketName::new(Bytes::from_static(b"50%")).expect("a valid name");
    let key = Key::new(Bytes::from_static(b"a b/\x00\xff")).expect("a valid name");
    let object = ObjectKey::new(bucket.clone(), key.clone());
    assert_eq!(object.to_string(), "50%25/a b/%00%FF");
    assert_eq!(format!("{bucket:?}"), "BucketName(50%25)");
    assert_eq!(format!("{key:?}"), "Key(a b/%00%FF)");
    assert_eq!(format!("{object:?}"), "ObjectKey(50%25/a b/%00%FF)");
    let with_slash = BucketName::new(Bytes::from_static(b"a/b")).expect("a valid name");
    assert_eq!(ObjectKey::new(with_slash, key).to_string(), "a%2Fb/a b/%00%FF");
    let digest = ObjectDigest::new([0xab; 16]);
    assert_eq!(digest.to_string(), "ab".repeat(16));
    assert_eq!(format!("{digest:?}"), format!("ObjectDigest({digest})"));
}

#[test]
fn state_accessors_reflect_writes() {
    let unwritten = ObjectState::default();
    assert!(unwritten.is_unwritten());
    assert_eq!(unwritten.newest_stamp(), Stamp::default());
    let mut state = unwritten;
    for (counter, millis) in [(1, 70), (2, 90), (3, 80)] {
        state.write(ConflictRule::Siblings, &Context::default(), sibling(counter, millis));
    }
    assert!(!state.is_unwritten());
    assert_eq!(state.rule(), ConflictRule::Siblings);
    assert_eq!(state.newest_stamp(), Stamp::at(WallTime::from_millis(90)));
}

/// A replica may accumulate siblings before it learns that the bucket is last-write-wins. Merging with a
/// last-write-wins state leaves a single version.
#[test]
fn merge_with_lww_state_resolves_siblings() {
    let mut with_siblings = ObjectState::default();
    for (counter, millis) in [(1, 70), (2, 90), (3, 80)] {
        with_siblings.write(ConflictRule::Siblings, &Context::default(), sibling(counter, millis));
    }
    let mut lww = ObjectState::default();
    let mut older = sibling(1, 60);
    older.dot.actor = ActorId::new(8);
    lww.write(ConflictRule::LastWriteWins, &Context::default(), older);
    let merged = with_siblings.clone().merge(lww.clone());
    assert_eq!(merged.siblings(), [sibling(2, 90)]);
    assert_eq!(merged.rule(), ConflictRule::LastWriteWins);
    assert_eq!(lww.merge(with_siblings), merged);
}

#[test]
fn outline_removes_only_value_bytes() {
    let mut state = ObjectState::default();
    let sibling_with = |counter, content| Sibling { content, ..sibling(counter, 70) };
    state.write(ConflictRule::Siblings, &Context::default(), sibling_with(1, value("apple")));
    state.write(ConflictRule::Siblings, &Context::default(), sibling_with(2, Content::Tombstone));
    let outline = state.clone().outline();
    assert_eq!(outline.vector(), state.vector());
    assert_eq!(outline.siblings()[1], state.siblings()[1]);
    let metadata = |state: &ObjectState| match &state.siblings()[0].content {
        Content::Value(value) => (value.bytes.len(), value.metadata.clone()),
        Content::Tombstone => panic!("expected a value"),
    };
    assert_eq!(metadata(&outline), (0, metadata(&state).1));
}

#[test]
fn rejects_trailing_bytes() {
    let mut state = ObjectState::default();
    state.write(ConflictRule::Siblings, &Context::default(), sibling(1, 70));
    let longer = [&state.encode()[..], &[0]].concat();
    let expected = DecodeError::NotCanonical("bytes are left over");
    assert_eq!(ObjectState::decode(&longer.into()), Err(expected));
}

fn sibling(counter: u64, millis: u64) -> Sibling {
    let dot = Dot { actor: ActorId::new(7), counter };
    let stamp = Stamp::at(WallTime::from_millis(millis));
    Sibling::new(dot, stamp, Content::Tombstone)
}

/// These states can't arise in one cluster, but damage or another cluster may produce them. `supersedes` must
/// still agree with `merge`.
#[test]
fn supersedes_agrees_with_merge() {
    let dot = |actor, counter| Dot { actor: ActorId::new(actor), counter };
    let sibling = |dot: Dot, stamp| Sibling::new(dot, Stamp::from_bits(stamp), Content::Tombstone);
    let (a, b) = (dot(1, 1), dot(2, 1));
    let vectors = [&[a][..], &[b], &[a, b]];
    let siblings =
        [vec![], vec![sibling(a, 5)], vec![sibling(b, 6)], vec![sibling(a, 5), sibling(b, 6)]];
    let mut states = Vec::new();
    for rule in [ConflictRule::Siblings, ConflictRule::LastWriteWins] {
        for (dots, siblings) in
            vectors.iter().flat_map(|dots| siblings.iter().map(move |list| (dots, list)))
        {
            let vector =
                VersionVector::from_entries(dots.iter().map(|dot| (dot.actor, dot.counter)));
            let is_valid = siblings.iter().all(|sibling| vector.covers(sibling.dot))
                && (rule == ConflictRule::Siblings || siblings.len() < 2);
            if is_valid {
                states.push(ObjectState {
                    rule,
                    siblings: siblings.clone(),
                    vector,
                    entries: Vec::new(),
                });
            }
        }
    }
    let mut superseded = 0;
    for ours in &states {
        for theirs in &states {
            let is_unchanged = ours.clone().merge(theirs.clone()) == *ours;
            assert_eq!(ours.supersedes(theirs), is_unchanged, "{ours:?} and {theirs:?}");
            superseded += usize::from(is_unchanged);
        }
    }
    assert!(superseded > states.len() && superseded < states.len() * states.len() / 2);
}

#[test]
fn counts_strong_values_without_decoding() {
    let write = WriteRecord {
        id: WriteId(7),
        is_retryable: true,
        is_refused: false,
        requested_at: WallTime::from_millis(5),
        version: 300,
        sum: Some(-1),
    };
    let value = Value { bytes: Bytes::from_static(b"milk"), metadata: Metadata::default() };
    for (content, values) in [(Content::Value(value), 1), (Content::Tombstone, 0)] {
        let recent = vec![write.clone(), WriteRecord { sum: None, ..write.clone() }];
        let state = StrongState { content, recent, version: 300, ..StrongState::default() };
        assert_eq!(ObjectState::count_encoded_values(&state.encode()), Ok(values));
    }
}

#[test]
fn long_keys_are_truncated_for_the_audit_log() {
    let key = |name: &str| ObjectKey::from_names("carts", name.to_owned()).expect("short names");
    assert_eq!(key("milk").for_audit(), key("milk").to_string());
    assert_eq!(key(&"k".repeat(5000)).for_audit().chars().count(), 101);
}
