use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
pub(super) use crate::driver::Disk;
use crate::feature::DataFormat;
use crate::object::context::Context;
use crate::object::{BucketName, ConflictRule, Content, Generation, Metadata, StrongState, Value};
use crate::protocol::effect::Effect;
use crate::protocol::message::RequestId;
use crate::protocol::observe::Observation;
use crate::protocol::request::{ListPage, ListRequest, Precedence};
use crate::quorum::QuorumSettings;
use crate::strong::{EncodedStrong, LocalState};
use crate::time::{Deadline, Instant, Stamp, WallTime};
use crate::token::PartitionCount;

pub(super) const ONE_PARTITION: PartitionCount = match PartitionCount::new(1) {
    Ok(count) => count,
    Err(_) => panic!("one is a power of two"),
};
pub(super) const WAITER: Waiter = Waiter::Coordinator(RequestId::new(0, 1));

pub(super) fn object(bucket: &str, key: &[u8]) -> ObjectKey {
    ObjectKey::from_names(bucket.to_owned(), key.to_vec()).expect("short names")
}

pub(super) fn write<'a>(
    key: &'a ObjectKey,
    text: &str,
    context: Context,
    max_siblings: u32,
) -> Write<'a> {
    let bytes = Bytes::copy_from_slice(text.as_bytes());
    let value = Content::Value(Value { bytes, metadata: Metadata::default() });
    let rule = ConflictRule::Siblings;
    Write {
        key,
        partition: Partition::new(0),
        context,
        value: value.into(),
        precedence: Precedence::Newest,
        rule,
        max_siblings,
        is_read_stale: false,
        max_sibling_bytes: MAX_SIBLING_BYTES,
        format: DataFormat::CURRENT,
        is_fallback: false,
        undisputed_time: None,
    }
}

/// A replica without a cache.
pub(super) fn replica(seed: u8) -> Replica {
    replica_with_cache(seed, 0)
}

pub(super) fn replica_with_cache(seed: u8, cache_bytes: u64) -> Replica {
    let mut replica = Replica::new(Random::from_seed([seed; 32]), cache_bytes);
    replica.set_owned(ONE_PARTITION, BTreeSet::from([Partition::new(0)]));
    replica
}

pub(super) fn mint(
    replica: &mut Replica,
    disk: &mut Disk,
    key: &ObjectKey,
    text: &str,
) -> MintedWrite {
    let mut out = Effects::new();
    let minted = replica
        .mint(
            WallTime::default(),
            write(key, text, Context::default(), 100),
            WAITER,
            disk,
            &mut out,
        )
        .expect("the write is valid");
    if let Some(ticket) = disk.apply(&mut out) {
        replica.on_synced(ticket);
    }
    minted
}

/// Lists the bucket `carts` and returns all pages.
fn list(replica: &mut Replica, limit: u32, disk: &Disk) -> Vec<ListPage> {
    let mut request = ListRequest {
        bucket: BucketName::new("carts".into()).expect("a bucket"),
        partition: Partition::new(0),
        after: None,
        limit,
        quorum: QuorumSettings::default(),
        members: None,
    };
    let mut pages = Vec::new();
    loop {
        let page = replica
            .list(ONE_PARTITION, &request, disk, &mut Effects::new())
            .expect("a readable store");
        request.after.clone_from(&page.next);
        pages.push(page);
        if request.after.is_none() {
            return pages;
        }
    }
}

proptest! {
    /// Records round-trip under both plain and hashed store keys, and store keys start with the token.
    #[test]
    fn record_round_trips(
        bucket in prop::collection::vec(any::<u8>(), 1..1024),
        key in prop::collection::vec(any::<u8>(), 1..3000),
    ) {
        let object_key = ObjectKey::from_names(bucket, key).expect("names that are not too long");
        let store_key = StoreKey::for_object(&object_key);
        prop_assert!(store_key.as_bytes().len() <= crate::protocol::store::MAX_STORE_KEY);
        prop_assert_eq!(&store_key.as_bytes()[..16], &object_key.token().to_be_bytes()[..]);
        let state = EncodedState::from_state(&ObjectState::default());
        let record = encode_record(&store_key, &object_key, &state);
        prop_assert_eq!(decode_record(&store_key, &record), Ok((object_key, state)));
    }

    #[test]
    fn arbitrary_records_never_panic(
        store_key in prop::collection::vec(any::<u8>(), 0..80),
        value in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let _ = decode_record(&StoreKey::from_bytes(store_key.into()), &value.into());
    }

    /// A listing returns every key of its bucket exactly once and in order, whether synced or not.
    #[test]
    fn pages_cover_bucket_exactly(count in 0_usize..60, limit in 1_u32..10, synced in 0_usize..60) {
        let mut replica = replica(1);
        let mut disk = Disk::default();
        let mut expected = Vec::new();
        for number in 0..count {
            let bucket = if number % 3 == 0 { "other" } else { "carts" };
            let key = object(bucket, format!("key {number}").as_bytes());
            if number < synced {
                mint(&mut replica, &mut disk, &key, "x");
            } else {
                let write = write(&key, "x", Context::default(), 100);
                let mut out = Effects::new();
                replica.mint(WallTime::default(), write, WAITER, &disk, &mut out).expect("minted");
            }
            if bucket == "carts" {
                expected.push(StoreKey::for_object(&key).as_bytes().clone());
            }
        }
        expected.sort();
        let pages = list(&mut replica, limit, &disk);
        prop_assert!(pages.iter().all(|page| page.entries.len() <= limit as usize));
        let entries = pages.into_iter().flat_map(|page| page.entries);
        let positions: Vec<Bytes> = entries.map(|entry| entry.position.0).collect();
        prop_assert_eq!(positions, expected);
    }
}

#[test]
fn listing_skips_other_buckets_in_bounded_pages() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    for number in 0..3000 {
        mint(&mut replica, &mut disk, &object("other", format!("{number}").as_bytes()), "x");
    }
    mint(&mut replica, &mut disk, &object("carts", b"only"), "x");
    let pages = list(&mut replica, 10, &disk);
    let count: usize = pages.iter().map(|page| page.entries.len()).sum();
    assert_eq!(count, 1);
    assert!(pages.len() > 2, "one page must not scan everything");
}

/// Returns the objects that are healable after the maximum timeout, and asserts that none is healable before.
fn healable(replica: &mut Replica, since: Instant) -> Vec<ObjectKey> {
    let mut healable_at =
        |now| replica.quarantine.healable(Partition::new(0), now).cloned().collect::<Vec<_>>();
    assert_eq!(healable_at(since), [], "coordinators may wait for other acknowledgements");
    healable_at(since.after(Deadline::MAX_TIMEOUT))
}

/// A damaged object accepts writes but is not served until peers have healed it, even across a restart. Its
/// partition's actor id is retired (safety rules 1 and 19; the trap "damaged objects").
#[test]
fn damaged_object_is_writable_but_unreadable_until_healed() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let before = mint(&mut replica, &mut disk, &key, "apple").encoded;
    disk.damaged.push(StoreKey::for_object(&key).as_bytes().clone());
    let mut out = Effects::new();
    assert!(replica.read(&key, &disk, &mut out).is_err());
    let is_damage_report =
        |effect: &Effect| matches!(effect, Effect::Observe(Observation::Damaged { .. }));
    let effects: Vec<Effect> = out.drain().collect();
    assert_eq!(effects.iter().filter(|effect| is_damage_report(effect)).count(), 1);
    for effect in effects {
        out.push(effect);
    }
    disk.apply(&mut out);
    let pear = mint(&mut replica, &mut disk, &key, "pear").encoded.decode().expect("a state");
    let actor = |state: &ObjectState| state.siblings()[0].dot.actor;
    assert_ne!(actor(&before.decode().expect("a state")), actor(&pear));
    assert!(replica.read(&key, &disk, &mut out).is_err(), "the apple is missing");

    let mut restarted = self::replica(2);
    restarted.quarantine.load(&disk).expect("readable");
    assert!(restarted.read(&key, &disk, &mut out).is_err());
    assert_eq!(restarted.quarantine.count(Partition::new(0)), 1);
    assert_eq!(healable(&mut restarted, Instant::default()), std::slice::from_ref(&key));
    restarted.heal(&key, Some(&before), WAITER, &disk, &mut out).expect("healed");
    let healed = restarted.read(&key, &disk, &mut out).expect("readable").expect("exists");
    assert_eq!(healed.decode().expect("a state").siblings().len(), 2);
    assert_eq!(restarted.quarantine.damage_counts().1, 1);
    disk.apply(&mut out);
    let mut reloaded = self::replica(3);
    reloaded.quarantine.load(&disk).expect("readable");
    assert_eq!(reloaded.quarantine.count(Partition::new(0)), 0);
}

/// Without the size limit, an object could grow too large to replicate.
#[test]
fn sibling_is_refused_above_size_limit() {
    let (mut replica, disk, mut out) = (replica(1), Disk::default(), Effects::new());
    let (key, large) = (object("backups", b"daily"), "x".repeat(8 << 20));
    let mut put = |context| {
        let write = write(&key, &large, context, 100);
        replica.mint(WallTime::default(), write, WAITER, &disk, &mut out)
    };
    let writes: Vec<_> = (0..4).map(|_| put(Context::default()).expect("minted")).collect();
    let error = put(Context::default()).err();
    assert_eq!(error, Some(MintError::TooManySiblings { siblings: 5, max: 4 }));
    let state = writes[3].encoded.decode().expect("a state");
    assert!(
        put(Context::from_state(&state)).is_ok(),
        "a put that resolves siblings is never refused"
    );
}

/// The trap "sibling explosion": the limit refuses a put that adds a sibling, but never one that resolves
/// them.
#[test]
fn max_siblings_refuses_only_new_siblings() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    mint(&mut replica, &mut disk, &key, "apple");
    let two_siblings =
        mint(&mut replica, &mut disk, &key, "pear").encoded.decode().expect("a state");
    let mut out = Effects::new();
    let third = write(&key, "plum", Context::default(), 2);
    let result = replica.mint(WallTime::default(), third, WAITER, &disk, &mut out);
    assert_eq!(result.err(), Some(MintError::TooManySiblings { siblings: 3, max: 2 }));
    let resolving = write(&key, "all", Context::from_state(&two_siblings), 1);
    assert!(replica.mint(WallTime::default(), resolving, WAITER, &disk, &mut out).is_ok());
}

/// Rule 7 (last write wins) and the trap "clock jumps": stamps rise even if the wall clock goes back.
#[test]
fn stamps_exceed_all_seen_stamps() {
    let mut replica = replica(1);
    let disk = Disk::default();
    let key = object("carts", b"alice");
    let mut out = Effects::new();
    let mut mint_at = |wall: u64, context: Context| {
        let minted = replica
            .mint(
                WallTime::from_millis(wall),
                write(&key, "x", context, 100),
                WAITER,
                &disk,
                &mut out,
            )
            .expect("minted");
        minted.context.stamp
    };
    let first = mint_at(1000, Context::default());
    let second = mint_at(10, Context::default());
    assert!(second > first);
    let ahead = Context { stamp: Stamp::at(WallTime::from_millis(5000)), ..Context::default() };
    assert!(mint_at(20, ahead.clone()) > ahead.stamp);
}

/// An acknowledgement promises durability, so a duplicate of an unsynced state must wait for the original's
/// batch to sync.
#[test]
fn duplicate_state_is_acked_after_original_syncs() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let mut out = Effects::new();
    let first = write(&key, "apple", Context::default(), 100);
    let minted = replica.mint(WallTime::default(), first, WAITER, &disk, &mut out).expect("minted");
    let other = Waiter::Coordinator(RequestId::new(0, 2));
    let pending = replica.merge(&key, &minted.encoded, other, &disk, &mut out);
    assert_eq!(pending, Ok(Durability::Pending));
    assert_eq!(replica.unsynced_count(), 1);
    let ticket = disk.apply(&mut out).expect("one batch");
    assert_eq!(replica.on_synced(ticket), [WAITER, other]);
    assert_eq!(replica.unsynced_count(), 0);
    let durability = replica.merge(&key, &minted.encoded, other, &disk, &mut out);
    assert_eq!(durability, Ok(Durability::OnDisk));
}

/// A put that adds no sibling succeeds even if the limit has been lowered below the current count.
#[test]
fn max_siblings_is_inclusive_and_allows_replacement() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let first = mint(&mut replica, &mut disk, &key, "apple").encoded.decode().expect("a state");
    let mut out = Effects::new();
    let second = write(&key, "pear", Context::default(), 2);
    assert!(replica.mint(WallTime::default(), second, WAITER, &disk, &mut out).is_ok());
    let replacing = write(&key, "plum", Context::from_state(&first), 1);
    let minted = replica.mint(WallTime::default(), replacing, WAITER, &disk, &mut out);
    let state = minted.expect("the sibling count is unchanged").encoded.decode().expect("a state");
    assert_eq!(state.siblings().len(), 2);
}

/// Buffered objects that sort after a page's last stored object belong to a later page. Objects that are both
/// stored and buffered are listed once, wherever the page ends.
#[test]
fn listing_keeps_buffered_objects_at_page_boundary() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let mut keys: Vec<ObjectKey> =
        (0..1500).map(|number| object("carts", format!("key {number}").as_bytes())).collect();
    keys.sort_by_key(StoreKey::for_object);
    let (stored, buffered): (Vec<_>, Vec<_>) =
        keys.iter().enumerate().partition(|(index, _)| index % 5 != 4);
    for (_, key) in &stored {
        mint(&mut replica, &mut disk, key, "x");
    }
    let last_of_page = stored[1023];
    let mut out = Effects::new();
    for (_, key) in buffered.into_iter().chain([last_of_page, stored[7]]) {
        let write = write(key, "y", Context::default(), 100);
        replica.mint(WallTime::default(), write, WAITER, &disk, &mut out).expect("minted");
    }
    let entries = list(&mut replica, 5000, &disk).into_iter().flat_map(|page| page.entries);
    let listed_keys: Vec<ObjectKey> = entries.map(|entry| entry.key).collect();
    assert_eq!(listed_keys, keys);
}

/// A store key embeds the object's name if it fits, and a hash of the name otherwise.
#[test]
fn store_key_is_hashed_only_above_max_length() {
    let key_with_len = |len: usize| {
        let name = ObjectKey::from_names("buckets", vec![b'k'; len - 16 - 2 - 7]);
        StoreKey::for_object(&name.expect("a key")).as_bytes().clone()
    };
    for len in [64, crate::protocol::store::MAX_STORE_KEY] {
        assert_eq!(key_with_len(len).len(), len);
        assert_eq!(key_with_len(len)[16..18], [0, 7]);
    }
    let hashed = key_with_len(crate::protocol::store::MAX_STORE_KEY + 1);
    assert_eq!(hashed[16..18], [0xff, 0xff]);
    assert_eq!(hashed.len(), 16 + 2 + 32);
}

/// Non-object rows (hints, marks) are written and reported as synced after all earlier writes. Hints get
/// higher stamps than earlier replica writes.
#[test]
fn non_object_writes_share_commit_order() {
    let mut replica = replica(1);
    let disk = Disk::default();
    let key = object("carts", b"alice");
    let mut out = Effects::new();
    let first = write(&key, "apple", Context::default(), 100);
    replica.mint(WallTime::from_millis(5), first, WAITER, &disk, &mut out).expect("minted");
    let waiter = |number| Waiter::Coordinator(RequestId::new(0, number));
    let second = replica.commits.write(Batch::new(), &mut out);
    replica.commits.wait(second, waiter(2));
    assert_ne!(replica.stamps, Stamps::default());
    let third = replica.commits.write(Batch::new(), &mut out);
    replica.commits.wait(third, waiter(3));
    assert!(second < third);
    assert_eq!(replica.on_synced(second), [WAITER, waiter(2)]);
    assert_eq!(replica.on_synced(third), [waiter(3)]);
}

/// Healing removes a damaged object that no other owner has seen and that has not been rewritten locally.
#[test]
fn healing_removes_object_unknown_to_peers() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    mint(&mut replica, &mut disk, &key, "apple");
    let store_key = StoreKey::for_object(&key).as_bytes().clone();
    disk.damaged.push(store_key.clone());
    let mut out = Effects::new();
    assert!(replica.read(&key, &disk, &mut out).is_err());
    assert_eq!(healable(&mut replica, Instant::default()), std::slice::from_ref(&key));
    replica.heal(&key, None, WAITER, &disk, &mut out).expect("healed");
    disk.apply(&mut out);
    assert!(!disk.contains(&store_key));
    assert_eq!(replica.read(&key, &disk, &mut out), Ok(None));
}

#[test]
fn store_key_debug_is_hex() {
    let store_key = StoreKey::from_bytes(Bytes::from_static(&[0, 0xab]));
    assert_eq!(format!("{store_key:?}"), "StoreKey(00ab)");
}

/// Rule 1: a write over a damaged object may itself be damaged before the object is healed. Its actor id is
/// then retired too.
#[test]
fn repeated_damage_retires_actor_id_again() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let store_key = StoreKey::for_object(&key).as_bytes().clone();
    let mut actors = BTreeSet::new();
    for text in ["apple", "pear", "plum"] {
        let minted = mint(&mut replica, &mut disk, &key, text).encoded.decode().expect("a state");
        actors.insert(minted.siblings()[0].dot.actor);
        disk.damaged.push(store_key.clone());
    }
    assert_eq!(actors.len(), 3);
    // The wait starts again, since the coordinator of the last write may still be waiting for other
    // replicas.
    let mut out = Effects::new();
    let after_timeout = Instant::default().after(Deadline::MAX_TIMEOUT);
    assert_eq!(healable(&mut replica, Instant::default()), std::slice::from_ref(&key));
    assert!(replica.heal(&key, None, WAITER, &disk, &mut out).is_err());
    assert_eq!(healable(&mut replica, after_timeout), std::slice::from_ref(&key));
    replica.heal(&key, None, WAITER, &disk, &mut out).expect("healed");
}

#[test]
fn unsynced_accept_of_dropped_bucket_is_not_acknowledged() {
    let (mut replica, disk, mut out) = (replica(1), Disk::default(), Effects::new());
    let keys = ["strong.dropped", "strong.kept"].map(|bucket| object(bucket, b"lock"));
    let state = EncodedStrong::from_state(&StrongState::default());
    let tickets = keys.each_ref().map(|key| {
        let ticket = replica
            .write_strong(key, &state, LocalState::default(), &disk, &mut out)
            .expect("written");
        replica.commits.wait(ticket, WAITER);
        ticket
    });
    let generations = [(keys[0].bucket().clone(), Generation(1))].into();
    replica.set_lifecycles(&Arc::new(Lifecycles { generations, ..Lifecycles::default() }));
    assert_eq!(tickets.map(|ticket| replica.on_synced(ticket).len()), [0, 1]);
}
