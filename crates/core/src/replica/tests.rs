use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::object::context::Context;
use crate::object::{BucketName, ConflictRule, Content, Metadata, Value};
use crate::protocol::effect::Effect;
use crate::protocol::message::RequestId;
use crate::protocol::observe::Observation;
use crate::protocol::request::{ListPage, ListRequest, Precedence};
pub(super) use crate::protocol::store::disk::Disk;
use crate::quorum::QuorumOptions;
use crate::time::{Deadline, Instant, Stamp, WallTime};
use crate::token::PartitionCount;

pub(super) const ONE: PartitionCount = match PartitionCount::new(1) {
    Ok(count) => count,
    Err(_) => panic!("one is a power of two"),
};
pub(super) const WAITER: Waiter = Waiter::Coordinator(RequestId::new(0, 1));

pub(super) fn object(bucket: &str, key: &[u8]) -> ObjectKey {
    ObjectKey::named(bucket.to_owned(), key.to_vec()).expect("short names")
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
        is_seen_outdated: false,
        undisputed: None,
    }
}

/// A replica without a cache.
pub(super) fn replica(seed: u8) -> Replica {
    replica_with_cache(seed, 0)
}

pub(super) fn replica_with_cache(seed: u8, cache_bytes: u64) -> Replica {
    let mut replica = Replica::new(Random::from_seed([seed; 32]), cache_bytes);
    replica.own(ONE, BTreeSet::from([Partition::new(0)]));
    replica
}

pub(super) fn mint(replica: &mut Replica, disk: &mut Disk, key: &ObjectKey, text: &str) -> Minted {
    let mut out = Effects::new();
    let minted = replica
        .mint(
            WallTime::default(),
            write(key, text, Context::default(), 100),
            WAITER,
            disk,
            &mut out,
        )
        .expect("nothing stands against it");
    if let Some(ticket) = disk.carry_out(&mut out) {
        replica.synced(ticket);
    }
    minted
}

/// All pages of the bucket `carts`.
fn list(replica: &mut Replica, limit: u32, disk: &Disk) -> Vec<ListPage> {
    let mut request = ListRequest {
        bucket: BucketName::new("carts".into()).expect("a bucket"),
        partition: Partition::new(0),
        after: None,
        limit,
        quorum: QuorumOptions::default(),
        members: None,
    };
    let mut pages = Vec::new();
    loop {
        let page =
            replica.list(ONE, &request, disk, &mut Effects::new()).expect("a readable store");
        request.after.clone_from(&page.next);
        pages.push(page);
        if request.after.is_none() {
            return pages;
        }
    }
}

proptest! {
    /// Every object is found under its own key, short or hashed, and keys begin with the token.
    #[test]
    fn records_name_their_object(
        bucket in prop::collection::vec(any::<u8>(), 1..1024),
        key in prop::collection::vec(any::<u8>(), 1..3000),
    ) {
        let named = ObjectKey::named(bucket, key).expect("names that are not too long");
        let at = StoreKey::of(&named);
        prop_assert!(at.as_bytes().len() <= crate::protocol::store::MAX_STORE_KEY);
        prop_assert_eq!(&at.as_bytes()[..16], &named.token().to_be_bytes()[..]);
        let state = EncodedState::of(&ObjectState::default());
        let record = encode_record(&at, &named, &state);
        prop_assert_eq!(decode_record(&at, &record), Ok((named, state)));
    }

    #[test]
    fn arbitrary_records_never_panic(
        at in prop::collection::vec(any::<u8>(), 0..80),
        value in prop::collection::vec(any::<u8>(), 0..80),
    ) {
        let _ = decode_record(&StoreKey::from_bytes(at.into()), &value.into());
    }

    /// A listing finds every key of its bucket exactly once and in order, whatever is synced.
    #[test]
    fn pages_cover_a_bucket_exactly(count in 0_usize..60, limit in 1_u32..10, synced in 0_usize..60) {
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
                expected.push(StoreKey::of(&key).as_bytes().clone());
            }
        }
        expected.sort();
        let pages = list(&mut replica, limit, &disk);
        prop_assert!(pages.iter().all(|page| page.entries.len() <= limit as usize));
        let entries = pages.into_iter().flat_map(|page| page.entries);
        let found: Vec<Bytes> = entries.map(|entry| entry.position.0).collect();
        prop_assert_eq!(found, expected);
    }
}

#[test]
fn a_listing_goes_on_past_many_objects_of_other_buckets_in_bounded_pages() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    for number in 0..3000 {
        mint(&mut replica, &mut disk, &object("other", format!("{number}").as_bytes()), "x");
    }
    mint(&mut replica, &mut disk, &object("carts", b"only"), "x");
    let pages = list(&mut replica, 10, &disk);
    let found: usize = pages.iter().map(|page| page.entries.len()).sum();
    assert_eq!(found, 1);
    assert!(pages.len() > 2, "one page must not scan everything");
}

/// The objects that may be healed after the longest deadline. Before that, there must be none.
fn healable(replica: &mut Replica, since: Instant) -> Vec<ObjectKey> {
    let mut at = |now| replica.healable(Partition::new(0), now).cloned().collect::<Vec<_>>();
    assert_eq!(at(since), [], "coordinators may wait for other acknowledgements");
    at(since.after(Deadline::MAX_TIMEOUT))
}

/// The trap "damaged objects" and rules 1 and 19. A damaged object is not served, but accepts writes,
/// and the actor id of its partition is retired. It is served again only when its peers have healed it, and
/// a restart does not change that.
#[test]
fn a_damaged_object_is_not_served_takes_writes_and_retires_the_id() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let before = mint(&mut replica, &mut disk, &key, "apple").encoded;
    disk.damaged.push(StoreKey::of(&key).as_bytes().clone());
    let mut out = Effects::new();
    assert!(replica.read(&key, &disk, &mut out).is_err());
    let reported = |effect: &Effect| matches!(effect, Effect::Observe(Observation::Damaged { .. }));
    let effects: Vec<Effect> = out.drain().collect();
    assert_eq!(effects.iter().filter(|effect| reported(effect)).count(), 1);
    for effect in effects {
        out.push(effect);
    }
    disk.carry_out(&mut out);
    let pear = mint(&mut replica, &mut disk, &key, "pear").encoded.decode().expect("a state");
    let actor = |state: &ObjectState| state.siblings()[0].dot.actor;
    assert_ne!(actor(&before.decode().expect("a state")), actor(&pear));
    assert!(replica.read(&key, &disk, &mut out).is_err(), "the apple is missing");

    let mut restarted = self::replica(2);
    restarted.load_quarantine(&disk).expect("readable");
    assert!(restarted.read(&key, &disk, &mut out).is_err());
    assert_eq!(restarted.quarantined_count(Partition::new(0)), 1);
    assert_eq!(healable(&mut restarted, Instant::default()), std::slice::from_ref(&key));
    restarted.heal(&key, Some(&before), WAITER, &disk, &mut out).expect("healed");
    let healed = restarted.read(&key, &disk, &mut out).expect("readable").expect("there");
    assert_eq!(healed.decode().expect("a state").siblings().len(), 2);
    assert_eq!(restarted.damage().1, 1);
    disk.carry_out(&mut out);
    let mut again = self::replica(3);
    again.load_quarantine(&disk).expect("readable");
    assert_eq!(again.quarantined_count(Partition::new(0)), 0);
}

/// Nodes couldn't send it to each other.
#[test]
fn no_sibling_is_added_to_an_object_that_would_be_too_large() {
    let (mut replica, disk, mut out) = (replica(1), Disk::default(), Effects::new());
    let (key, large) = (object("backups", b"daily"), "x".repeat(8 << 20));
    let mut put = |context| {
        let write = write(&key, &large, context, 100);
        replica.mint(WallTime::default(), write, WAITER, &disk, &mut out)
    };
    let whole: Vec<_> = (0..4).map(|_| put(Context::default()).expect("minted")).collect();
    let refused = put(Context::default()).err();
    assert_eq!(refused, Some(MintError::TooManySiblings { siblings: 5, max: 4 }));
    let state = whole[3].encoded.decode().expect("a state");
    assert!(put(Context::of(&state)).is_ok(), "what resolves siblings is never refused");
}

/// The trap "sibling explosion": the limit refuses a put that adds a sibling, but never one that resolves
/// them.
#[test]
fn max_siblings_refuses_only_what_adds() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    mint(&mut replica, &mut disk, &key, "apple");
    let two = mint(&mut replica, &mut disk, &key, "pear").encoded.decode().expect("a state");
    let mut out = Effects::new();
    let third = write(&key, "plum", Context::default(), 2);
    let refused = replica.mint(WallTime::default(), third, WAITER, &disk, &mut out);
    assert_eq!(refused.err(), Some(MintError::TooManySiblings { siblings: 3, max: 2 }));
    let resolving = write(&key, "all", Context::of(&two), 1);
    assert!(replica.mint(WallTime::default(), resolving, WAITER, &disk, &mut out).is_ok());
}

/// Rule 7 (last write wins) and the trap "clock jumps": stamps rise even if the wall clock goes back.
#[test]
fn stamps_are_above_everything_seen() {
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

/// Acknowledged means on disk. If a peer sends a state that is already here but not synced yet, the
/// acknowledgement waits for its batch.
#[test]
fn a_known_state_is_acknowledged_when_its_own_batch_is_synced() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let mut out = Effects::new();
    let first = write(&key, "apple", Context::default(), 100);
    let minted = replica.mint(WallTime::default(), first, WAITER, &disk, &mut out).expect("minted");
    let other = Waiter::Coordinator(RequestId::new(0, 2));
    let pending = replica.merge(&key, &minted.encoded, other, &disk, &mut out);
    assert_eq!(pending, Ok(Durability::Pending));
    assert_eq!(replica.unsynced(), 1);
    let ticket = disk.carry_out(&mut out).expect("one batch");
    assert_eq!(replica.synced(ticket), [WAITER, other]);
    assert_eq!(replica.unsynced(), 0);
    let known = replica.merge(&key, &minted.encoded, other, &disk, &mut out);
    assert_eq!(known, Ok(Durability::OnDisk));
}

/// After the limit was lowered, a put that adds no sibling still succeeds.
#[test]
fn max_siblings_is_inclusive_and_lets_what_does_not_add_pass() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let first = mint(&mut replica, &mut disk, &key, "apple").encoded.decode().expect("a state");
    let mut out = Effects::new();
    let second = write(&key, "pear", Context::default(), 2);
    assert!(replica.mint(WallTime::default(), second, WAITER, &disk, &mut out).is_ok());
    let replacing = write(&key, "plum", Context::of(&first), 1);
    let minted = replica.mint(WallTime::default(), replacing, WAITER, &disk, &mut out);
    let state = minted.expect("two siblings were and are").encoded.decode().expect("a state");
    assert_eq!(state.siblings().len(), 2);
}

/// Buffered objects beyond the last stored one of a page belong to a later page. Objects that are both
/// stored and buffered are listed once, wherever the page ends.
#[test]
fn a_listing_of_stored_and_buffered_objects_misses_none_at_a_page_end() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let mut keys: Vec<ObjectKey> =
        (0..1500).map(|number| object("carts", format!("key {number}").as_bytes())).collect();
    keys.sort_by_key(StoreKey::of);
    let (stored, fresh): (Vec<_>, Vec<_>) =
        keys.iter().enumerate().partition(|(place, _)| place % 5 != 4);
    for (_, key) in &stored {
        mint(&mut replica, &mut disk, key, "x");
    }
    let last_of_page = stored[1023];
    let mut out = Effects::new();
    for (_, key) in fresh.into_iter().chain([last_of_page, stored[7]]) {
        let write = write(key, "y", Context::default(), 100);
        replica.mint(WallTime::default(), write, WAITER, &disk, &mut out).expect("minted");
    }
    let entries = list(&mut replica, 5000, &disk).into_iter().flat_map(|page| page.entries);
    let found: Vec<ObjectKey> = entries.map(|entry| entry.key).collect();
    assert_eq!(found, keys);
}

/// The key of an object contains its name as long as it fits into a store's key. Longer names are hashed.
#[test]
fn a_record_is_spelled_out_as_far_as_a_store_takes_it() {
    let of_length = |len: usize| {
        let name = ObjectKey::named("buckets", vec![b'k'; len - 16 - 2 - 7]);
        StoreKey::of(&name.expect("a key")).as_bytes().clone()
    };
    for spelled in [64, crate::protocol::store::MAX_STORE_KEY] {
        assert_eq!(of_length(spelled).len(), spelled);
        assert_eq!(of_length(spelled)[16..18], [0, 7]);
    }
    let hashed = of_length(crate::protocol::store::MAX_STORE_KEY + 1);
    assert_eq!(hashed[16..18], [0xff, 0xff]);
    assert_eq!(hashed.len(), 16 + 2 + 32);
}

/// Other rows (hints, marks) are written after everything that was written earlier, and are not reported as
/// synced before it. Hints get higher stamps than what replicas have minted.
#[test]
fn what_is_written_beside_objects_goes_through_the_same_order() {
    let mut replica = replica(1);
    let disk = Disk::default();
    let key = object("carts", b"alice");
    let mut out = Effects::new();
    let first = write(&key, "apple", Context::default(), 100);
    replica.mint(WallTime::from_millis(5), first, WAITER, &disk, &mut out).expect("minted");
    let nobody = |number| Waiter::Coordinator(RequestId::new(0, number));
    let second = replica.commits.write(Batch::new(), &mut out);
    replica.commits.wait(second, nobody(2));
    assert_ne!(replica.stamps, Stamps::default());
    let third = replica.commits.write(Batch::new(), &mut out);
    replica.commits.wait(third, nobody(3));
    assert!(second < third);
    assert_eq!(replica.synced(second), [WAITER, nobody(2)]);
    assert_eq!(replica.synced(third), [nobody(3)]);
}

/// No other owner has ever seen the object, and nothing was written to it since. So healing it removes it.
#[test]
fn a_damaged_object_that_nobody_else_has_seen_is_gone_once_healed() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    mint(&mut replica, &mut disk, &key, "apple");
    let at = StoreKey::of(&key).as_bytes().clone();
    disk.damaged.push(at.clone());
    let mut out = Effects::new();
    assert!(replica.read(&key, &disk, &mut out).is_err());
    assert_eq!(healable(&mut replica, Instant::default()), std::slice::from_ref(&key));
    replica.heal(&key, None, WAITER, &disk, &mut out).expect("healed");
    disk.carry_out(&mut out);
    assert!(!disk.holds(&at));
    assert_eq!(replica.read(&key, &disk, &mut out), Ok(None));
}

#[test]
fn a_place_in_the_store_is_shown_in_hex() {
    let at = StoreKey::from_bytes(Bytes::from_static(&[0, 0xab]));
    assert_eq!(format!("{at:?}"), "StoreKey(00ab)");
}

/// Rule 1: what was written over a damaged object may be damaged too before the object is healed. The actor
/// id of that second write is retired as well.
#[test]
fn an_object_that_is_damaged_again_before_it_is_healed_retires_the_id_again() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let key = object("carts", b"alice");
    let at = StoreKey::of(&key).as_bytes().clone();
    let mut actors = BTreeSet::new();
    for text in ["apple", "pear", "plum"] {
        let minted = mint(&mut replica, &mut disk, &key, text).encoded.decode().expect("a state");
        actors.insert(minted.siblings()[0].dot.actor);
        disk.damaged.push(at.clone());
    }
    assert_eq!(actors.len(), 3);
    // The wait starts again, since the coordinator of the last write may still be waiting for other
    // replicas.
    let mut out = Effects::new();
    let decided = Instant::default().after(Deadline::MAX_TIMEOUT);
    assert_eq!(healable(&mut replica, Instant::default()), std::slice::from_ref(&key));
    assert!(replica.heal(&key, None, WAITER, &disk, &mut out).is_err());
    assert_eq!(healable(&mut replica, decided), std::slice::from_ref(&key));
    replica.heal(&key, None, WAITER, &disk, &mut out).expect("healed");
}
