use super::super::tests::{Disk, mint, object, replica};
use super::*;
use crate::identity::NodeId;
use crate::object::Container;
use crate::protocol::store::WriteOp;
use crate::ring::tests::single_partition_ring;

#[test]
fn damage_does_not_affect_other_objects() {
    let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
    let (damaged, intact) = (object("carts", b"alice"), object("carts", b"bob"));
    mint(&mut replica, &mut disk, &damaged, "apple");
    let minted = mint(&mut replica, &mut disk, &intact, "pear");
    disk.damaged.push(StoreKey::for_object(&damaged).as_bytes().clone());
    assert!(replica.read(&damaged, &disk, &mut out).is_err());
    assert_eq!(replica.read(&intact, &disk, &mut out), Ok(Some(minted.encoded)));
}

#[test]
fn rewritten_object_stays_quarantined_if_its_record_is_damaged() {
    for name in [&b"alice"[..], &[b'x'; 1000]] {
        let (mut first, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
        let key = object("carts", name);
        let store_key = StoreKey::for_object(&key);
        mint(&mut first, &mut disk, &key, "apple");
        disk.damaged.push(store_key.as_bytes().clone());
        assert!(first.read(&key, &disk, &mut out).is_err());
        disk.apply(&mut out);
        mint(&mut first, &mut disk, &key, "pear");
        disk.damaged.push(quarantine_row(&store_key));

        let mut restarted = replica(2);
        restarted.quarantine.load(&disk).expect("the scan works");
        assert_eq!(restarted.quarantine.objects[&store_key].name.as_ref(), Some(&key));
        assert!(restarted.read(&key, &disk, &mut out).is_err(), "the apple is missing");
    }
}

#[test]
fn lost_head_is_dropped_with_its_members_and_lost_member_alone() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let mut out = Effects::new();
    let rows = |set: &[u8]| {
        let head = object("sets", set);
        let short = head.member_key(Container::Set, b"short");
        let long = head.member_key(Container::Set, &[b'x'; 1000]);
        [head, short, long]
    };
    let headless = rows(b"headless");
    let torn = rows(b"torn");
    for key in headless.iter().chain(&torn) {
        mint(&mut replica, &mut disk, key, "row");
    }
    for key in [&headless[0], &torn[1]] {
        disk.damaged.push(key.store_key().as_bytes().clone());
        assert!(replica.read(key, &disk, &mut out).is_err());
    }
    disk.apply(&mut out);

    let expected = headless.iter().chain([&torn[1]]).map(|key| key.store_key().as_bytes().clone());
    assert_eq!(dropped_rows(&disk), expected.collect());
}

#[test]
fn lost_members_without_names_share_one_scan() {
    let mut replica = replica(1);
    let mut disk = Disk::default();
    let head = object("sets", b"set");
    mint(&mut replica, &mut disk, &head, "row");
    let mut batch = Batch::new();
    for byte in 0..50 {
        let member = head.member_key(Container::Set, &[byte; StoreKey::MAX_LEN]);
        mint(&mut replica, &mut disk, &member, "row");
        disk.damaged.push(member.store_key().as_bytes().clone());
        mark_quarantined(&mut batch, member.store_key());
    }
    disk.write_now(batch);
    disk.objects_read.set(0);

    assert_eq!(dropped_rows(&disk), disk.damaged.iter().cloned().collect());
    assert_eq!(disk.objects_read.get(), 51);
}

/// The rows that a sole owner deletes when it accepts its loss.
fn dropped_rows(disk: &Disk) -> BTreeSet<Bytes> {
    let ring = single_partition_ring(1, 1);
    let ownership =
        Ownership { me: NodeId::new(1), ring: &ring, previous: None, buckets: &BTreeMap::new() };
    let mut batch = Batch::new();
    drop_lost_objects(disk, ownership, &mut batch).expect("the keys are readable");
    let deleted = batch.into_ops().into_iter().filter_map(|op| match op {
        WriteOp::Delete { keyspace: Keyspace::Objects, key } => Some(key),
        _ => None,
    });
    deleted.collect()
}
