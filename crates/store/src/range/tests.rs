use std::ops::RangeBounds;

use proptest::collection::vec;
use proptest::prelude::{any, proptest};
use proptest::{prop_assert_eq, prop_oneof, strategy::Just, strategy::Strategy};

use super::*;

#[test]
fn successor_increments_last_non_ff_byte() {
    let successor = |to: &[u8]| KeyRange { from: Bytes::new(), to: to.to_vec().into() }.end();
    assert_eq!(successor(b"a").as_deref(), Some(&b"b"[..]));
    assert_eq!(successor(b"a\xff\xff").as_deref(), Some(&b"b"[..]));
    assert_eq!(successor(b"a\xff\x00").as_deref(), Some(&b"a\xff\x01"[..]));
    assert_eq!(successor(b"\xff\xff"), None);
    assert_eq!(successor(b""), None);
}

#[test]
fn inverted_range_is_empty() {
    let range = KeyRange { from: Bytes::from_static(b"c"), to: Bytes::from_static(b"a") };
    assert_eq!(bounds(&range), None);
}

/// Generates short keys from a small alphabet, so that shared prefixes and 0xFF bytes are common.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![Just(0x00), Just(0x01), Just(0xfe), Just(0xff), any::<u8>()];
    vec(byte, 0..4)
}

proptest! {
    #[test]
    fn bounds_agree_with_contains(from in key(), to in key(), probe in key()) {
        let range = KeyRange { from: from.into(), to: to.into() };
        let probe = Bytes::from(probe);
        let in_bounds = bounds(&range).is_some_and(|bounds| bounds.contains(&probe));
        prop_assert_eq!(in_bounds, range.contains(&probe));
    }
}
