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
