use super::super::tests::{Disk, mint, object, replica};
use super::*;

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
