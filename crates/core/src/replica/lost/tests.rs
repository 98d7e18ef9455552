use super::super::tests::{Disk, ONE, WAITER, mint, object, replica, write};
use super::super::{MintError, Write as Minting};
use super::*;
use crate::object::context::Context;
use crate::protocol::request::NewValue;
use crate::quorum::QuorumOptions;
use crate::time::{Deadline, Instant, WallTime};

const P: Partition = Partition::new(0);

/// A sole owner that has found this object damaged.
fn having_lost(key: &ObjectKey) -> (Replica, Disk) {
    let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
    replica.set_sole([P].into());
    replica.pretend_damaged(key, &mut out);
    disk.carry_out(&mut out);
    (replica, disk)
}

#[test]
fn a_lost_object_is_readable_as_soon_as_it_is_replaced() {
    let key = object("carts", b"alice");
    let (mut replica, mut disk) = having_lost(&key);
    assert!(replica.check_not_lost(&key).is_err());
    let minted = mint(&mut replica, &mut disk, &key, "pear");
    assert_eq!(replica.read(&key, &disk, &mut Effects::new()), Ok(Some(minted.encoded)));
    replica.load_quarantine(&disk).expect("readable");
    assert!(!replica.is_lost(&key), "also after a start");
}

#[test]
fn a_typed_change_does_not_take_a_lost_value_for_none() {
    let key = object("carts", b"visits");
    let (mut replica, disk) = having_lost(&key);
    let value = NewValue::Typed(Box::default());
    let change = Minting { value, ..write(&key, "", Context::default(), 100) };
    let minted = replica.mint(WallTime::default(), change, WAITER, &disk, &mut Effects::new());
    assert!(matches!(minted, Err(MintError::Unreadable(_))), "{minted:?}");
}

#[test]
fn only_the_listing_of_its_own_bucket_lacks_a_lost_object() {
    let (mut replica, disk) = having_lost(&object("carts", b"alice"));
    let mut list = |bucket: &'static str| {
        let request = ListRequest {
            bucket: BucketName::new(bucket.into()).expect("a bucket"),
            partition: P,
            after: None,
            limit: 10,
            quorum: QuorumOptions::default(),
            members: None,
        };
        replica.list(ONE, &request, &disk, &mut Effects::new()).map(drop)
    };
    assert_eq!(list("carts"), Err(Unreadable(LOST_KEY.to_owned())));
    assert_eq!(list("orders"), Ok(()));
}

/// Healing takes a limited number of objects at a time.
#[test]
fn a_lost_object_does_not_wait_to_be_healed() {
    let (mut replica, _) = having_lost(&object("carts", b"alice"));
    for now in [Instant::default(), Instant::default().after(Deadline::MAX_TIMEOUT)] {
        assert_eq!(replica.healable(P, now).count(), 0);
    }
}
