use bytes::Bytes;

use super::*;
use crate::object::context::Context;
use crate::object::{Ballot, ConflictRule, Metadata, Value};

pub(crate) const NOW: WallTime = WallTime::from_millis(1000);

/// An object with one write by `actor`. Higher actors get later stamps, and an empty `text` is a deletion.
pub(crate) fn legacy_object(
    actor: u64,
    text: &'static str,
    expires_at: Option<u64>,
) -> ObjectState {
    let expires_at = expires_at.map(WallTime::from_millis);
    let metadata = Metadata { expires_at, ..Metadata::default() };
    let value = Value { bytes: text.into(), metadata };
    let content = if text.is_empty() { Content::Tombstone } else { Content::Value(value) };
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let sibling = Sibling::new(dot, Stamp::at(WallTime::from_millis(actor)), content);
    let mut object = ObjectState::default();
    object.write(ConflictRule::Siblings, &Context::default(), sibling);
    object
}

/// The values that a get returns.
pub(crate) fn values(state: &StrongState) -> Vec<Bytes> {
    let object = state.as_object();
    object.siblings().iter().filter_map(|sibling| Some(sibling.live(NOW)?.bytes.clone())).collect()
}

fn merged<const N: usize>(objects: [ObjectState; N]) -> StrongState {
    StrongState::newest(objects.map(StrongState::from_legacy).iter(), NOW)
}

#[test]
fn value_outlives_deleted_or_expired_sibling() {
    for later in [legacy_object(2, "", None), legacy_object(2, "milk", Some(999))] {
        let state = merged([legacy_object(1, "tea", None).merge(later)]);
        assert_eq!(values(&state), ["tea"]);
        assert!(state.visible_version() > 0 && !state.has_expired(NOW) && !state.has_siblings(NOW));
    }
}

#[test]
fn merging_owner_objects_raises_version() {
    let (tea, milk) = (legacy_object(1, "tea", None), legacy_object(2, "milk", None));
    let state = merged([tea.clone(), milk]);
    assert_eq!(values(&state), ["tea", "milk"]);
    assert!(state.has_siblings(NOW) && state.version > merged([tea.clone()]).version);

    let context = Context { vector: tea.vector().clone(), ..Context::default() };
    let mut deleted = tea.clone();
    deleted.write(
        ConflictRule::Siblings,
        &context,
        legacy_object(3, "", None).siblings()[0].clone(),
    );
    assert_eq!(merged([tea, deleted]).visible_version(), 0);
}

#[test]
fn value_without_dot_becomes_sibling() {
    let without_dot = |object| StrongState { legacy: None, ..StrongState::from_legacy(object) };
    let tea = || legacy_object(1, "tea", None);
    let states = [
        StrongState::from_legacy(tea()),
        without_dot(tea()),
        without_dot(legacy_object(2, "milk", None)),
    ];
    assert_eq!(values(&StrongState::newest(states.iter(), NOW)), ["tea", "milk"]);
}

#[test]
fn any_proposed_state_replaces_legacy_objects() {
    let proposed = StrongState { ballot: Ballot { round: 1, draw: 0 }, ..StrongState::default() };
    let states = [proposed.clone(), StrongState::from_legacy(legacy_object(1, "tea", None))];
    assert_eq!(StrongState::newest(states.iter(), NOW), proposed);
}

#[test]
fn legacy_siblings_round_trip_and_are_counted() {
    let state = merged([legacy_object(1, "tea", None), legacy_object(2, "milk", None)]);
    let encoded = state.encode();
    assert_eq!(ObjectState::count_encoded_values(&encoded), Ok(2));
    assert_eq!(ObjectState::decode(&encoded), Ok(state.as_object()));
    assert_eq!(StrongState::decode(&encoded), Ok(state));

    let empty = StrongState::default().encode();
    let nested = [&empty[..empty.len() - 1], &[2], &empty].concat();
    assert!(StrongState::decode(&nested.into()).is_err(), "nesting would have no bound");
}
