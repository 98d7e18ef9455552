use super::super::tests::{Disk, ONE_PARTITION, WAITER, mint, object, replica, write};
use super::super::{MintError, Write as Minting};
use super::*;
use crate::object::context::Context;
use crate::protocol::request::NewValue;
use crate::quorum::QuorumSettings;
use crate::replica::Replica;
use crate::time::{Deadline, Instant, WallTime};

const PARTITION: Partition = Partition::new(0);

/// Creates a replica that is its partition's only owner and has `key` quarantined.
fn replica_with_lost(key: &ObjectKey) -> (Replica, Disk) {
    let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
    replica.quarantine.set_sole_owned([PARTITION].into());
    replica.inject_damage(key, &mut out);
    disk.apply(&mut out);
    (replica, disk)
}

#[test]
fn lost_object_is_readable_once_replaced() {
    let key = object("carts", b"alice");
    let (mut replica, mut disk) = replica_with_lost(&key);
    assert!(replica.check_not_lost(&key).is_err());
    let minted = mint(&mut replica, &mut disk, &key, "pear");
    assert_eq!(replica.read(&key, &disk, &mut Effects::new()), Ok(Some(minted.encoded)));
    replica.quarantine.load(&disk).expect("readable");
    assert!(!replica.is_lost(&key), "also after a restart");
}

#[test]
fn object_stays_lost_without_its_row_and_record() {
    let key = object("carts", b"alice");
    let (_, mut disk) = replica_with_lost(&key);
    disk.damaged.push(crate::replica::quarantine_row(key.store_key()));
    let mut restarted = replica(2);
    restarted.quarantine.set_sole_owned([PARTITION].into());
    restarted.quarantine.load(&disk).expect("the scan works");
    assert!(restarted.is_lost(&key) && !restarted.is_lost(&object("carts", b"bob")));
    assert!(restarted.quarantine.has_damaged_key(PARTITION, key.bucket()));
    let minted = mint(&mut restarted, &mut disk, &key, "pear");
    assert_eq!(restarted.read(&key, &disk, &mut Effects::new()), Ok(Some(minted.encoded)));
    assert!(restarted.quarantine.is_empty());
}

#[test]
fn typed_change_to_lost_value_fails() {
    let key = object("carts", b"visits");
    let (mut replica, disk) = replica_with_lost(&key);
    let value = NewValue::Typed(Box::default());
    let change = Minting { value, ..write(&key, "", Context::default(), 100) };
    let minted = replica.mint(WallTime::default(), change, WAITER, &disk, &mut Effects::new());
    assert!(matches!(minted, Err(MintError::Unreadable(_))), "{minted:?}");
}

#[test]
fn lost_object_fails_only_its_bucket_listing() {
    let (mut replica, disk) = replica_with_lost(&object("carts", b"alice"));
    let mut list = |bucket: &'static str| {
        let request = ListRequest {
            bucket: BucketName::new(bucket.into()).expect("a bucket"),
            partition: PARTITION,
            after: None,
            limit: 10,
            quorum: QuorumSettings::default(),
            members: None,
        };
        replica.list(ONE_PARTITION, &request, &disk, &mut Effects::new()).map(drop)
    };
    assert_eq!(list("carts"), Err(Unreadable(LOST_KEY.to_owned())));
    assert_eq!(list("orders"), Ok(()));
}

/// Healing handles a limited number of objects at a time, so lost ones must not take up slots.
#[test]
fn lost_object_is_not_healable() {
    let (mut replica, _) = replica_with_lost(&object("carts", b"alice"));
    for now in [Instant::default(), Instant::default().after(Deadline::MAX_TIMEOUT)] {
        assert_eq!(replica.quarantine.healable(PARTITION, now).count(), 0);
    }
}

#[test]
fn lost_object_is_not_replaced_while_its_members_are_unknown() {
    let key = object("carts", b"alice");
    let (mut replica, mut disk) = replica_with_lost(&key);
    disk.fails_scans = true;
    let put = write(&key, "pear", Context::default(), 100);
    let minted = replica.mint(WallTime::default(), put, WAITER, &disk, &mut Effects::new());
    assert!(matches!(minted, Err(MintError::Unreadable(_))), "{minted:?}");
}
