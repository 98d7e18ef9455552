use stator_core::object::{BucketName, Key};

use super::*;

#[test]
fn overlapping_selectors_all_match() {
    let bucket = BucketName::new("carts".into()).expect("a valid name");
    let name = ObjectKey::new(bucket, Key::new("eu/ann".into()).expect("a valid key"));
    let selectors = ["carts", "carts/eu/", "carts/us/"].map(|text| Selector::parse(text.as_ref()));
    assert!(select(&selectors, &name));
    assert_eq!(selectors.each_ref().map(Selector::has_matched), [true, true, false]);
    assert!(!select(&selectors[2..], &name));
    assert!(select(&[], &name));
}
