use bytes::Bytes;

use super::*;
use crate::identity::ActorId;
use crate::object::context::Context;
use crate::object::{ConflictRule, Metadata};
use crate::time::Stamp;
use crate::version::Dot;

const NOW: WallTime = WallTime::from_millis(1000);

fn value(text: &str, expires_at: Option<u64>) -> Content {
    let expires_at = expires_at.map(WallTime::from_millis);
    let metadata = Metadata { expires_at, ..Metadata::default() };
    Content::Value(Value { bytes: Bytes::copy_from_slice(text.as_bytes()), metadata })
}

fn state(contents: impl IntoIterator<Item = Content>) -> ObjectState {
    let mut state = ObjectState::default();
    for (counter, content) in (1..).zip(contents) {
        let dot = Dot { actor: ActorId::new(3), counter };
        let sibling = Sibling::new(dot, Stamp::at(NOW), content);
        state.write(ConflictRule::Siblings, &Context::default(), sibling);
    }
    state
}

fn count(state: &ObjectState, at: u64) -> (u32, u32) {
    let VersionCounts { values, deletions } = state.count_visible(WallTime::from_millis(at));
    assert_eq!(
        state.visible(WallTime::from_millis(at)).versions(),
        VersionCounts { values, deletions }
    );
    assert_eq!(state.clone().outline().outlined_versions(WallTime::from_millis(at)).values, values);
    (values, deletions)
}

#[test]
fn retried_put_is_one_value_with_later_expiry() {
    let retried = state([value("apple", Some(2000)), value("apple", Some(3000))]);
    assert_eq!(count(&retried, 1000), (1, 0));
    assert_eq!(count(&retried, 2500), (1, 0), "the first has expired and the second has not");
    assert_eq!(count(&retried, 3000), (0, 1));
    for expiries in [[None, Some(2000)], [Some(2000), None]] {
        let permanent = state(expiries.map(|expiry| value("apple", expiry)));
        let visible = permanent.visible(NOW);
        let (_, value) = visible.single_value().expect("one value");
        assert_eq!(value.metadata.expires_at, None, "no expiry outranks any expiry");
    }
}

#[test]
fn values_with_any_visible_difference_are_distinct() {
    let Content::Value(plain) = value("apple", None) else { unreachable!() };
    let mut with_type = plain.clone();
    with_type.metadata.content_type = Bytes::from_static(b"text/plain");
    let mut with_metadata = plain.clone();
    with_metadata.metadata.user = vec![(Bytes::from_static(b"by"), Bytes::from_static(b"me"))];
    let contents =
        [plain.clone(), with_type.clone(), with_metadata, with_type, plain].map(Content::Value);
    assert_eq!(count(&state(contents), 1000), (3, 0));
    assert_eq!(count(&state([value("", None), value("apple", None)]), 1000), (2, 0));
}

#[test]
fn concurrent_deletion_leaves_single_value() {
    let recreated = state([Content::Tombstone, value("apple", None)]);
    let visible = recreated.visible(NOW);
    assert_eq!(visible.single_value().map(|(sibling, _)| sibling.dot.counter), Some(2));
    assert_eq!(visible.versions(), VersionCounts { values: 1, deletions: 1 });
    assert!(state([Content::Tombstone]).visible(NOW).single_value().is_none());
    assert_eq!(count(&state([Content::Tombstone, Content::Tombstone]), 1000), (0, 2));
}

#[test]
fn outline_values_without_hashes_are_distinct() {
    let mut outline = state([value("apple", None), value("apple", None)]).outline();
    assert_eq!(outline.outlined_versions(NOW).values, 1);
    for sibling in &mut outline.siblings {
        sibling.content = value("", None);
    }
    assert_eq!(outline.outlined_versions(NOW).values, 2);
}

#[test]
fn digest_changes_only_with_visible_content() {
    let digest = ObjectDigest::new([7; 16]);
    let at = |state: &ObjectState, at, format| {
        state.visible(WallTime::from_millis(at)).digest(&digest, format)
    };
    let single = state([value("apple", Some(2000))]);
    assert_eq!(at(&single, 1000, "json"), digest, "the state's own");

    let three = [value("a", Some(2000)), value("b", Some(3000)), value("c", None)];
    let three = state(three);
    let digests = [
        at(&three, 1000, "json"),
        at(&three, 1000, "multipart"),
        at(&three, 2000, "json"),
        at(&three, 2000, "multipart"),
        at(&three, 3000, "json"),
    ];
    for (index, current) in digests.iter().enumerate() {
        assert!(!digests[..index].contains(current) && *current != digest, "{index}");
    }
    assert_eq!(at(&three, 1999, "json"), digests[0]);
    assert_eq!(at(&three, 3000, "multipart"), digests[4], "one value has one form");
}
