use super::super::tests::{Disk, ONE_PARTITION, WAITER, mint, object, replica, write};
use crate::object::context::Context;
use crate::protocol::effect::Effects;
use crate::replica::StoreKey;
use crate::time::WallTime;
use crate::token::Partition;

/// The next page starts after the last stored object, so a newer state of that object belongs to this page.
#[test]
fn buffer_overlays_last_object_of_page() {
    let (mut replica, mut disk, mut out) = (replica(1), Disk::default(), Effects::new());
    let key = object("carts", b"alice");
    mint(&mut replica, &mut disk, &key, "apple");
    let newer = write(&key, "pear", Context::default(), 100);
    let newer = replica.mint(WallTime::default(), newer, WAITER, &disk, &mut out).expect("minted");
    let (first, last) = ONE_PARTITION.range_of(Partition::new(0));
    let page = replica.rows(&disk).scan_rows(&StoreKey::range(first, last), 1).expect("readable");
    assert_eq!(page.resume_after, Some(StoreKey::for_object(&key)));
    assert_eq!(page.rows[0].object, Ok((key, newer.encoded)));
}
