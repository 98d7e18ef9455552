use bytes::Bytes;

use super::*;
use crate::object::context::Context;
use crate::object::{Ballot, ConflictRule, Metadata, Value};

pub(crate) const NOW: WallTime = WallTime::from_millis(1000);

/// An object with one write of this actor. Higher actors write later; an empty text is a deletion.
pub(crate) fn written(actor: u64, text: &'static str, expires_at: Option<u64>) -> ObjectState {
    let expires_at = expires_at.map(WallTime::from_millis);
    let metadata = Metadata { expires_at, ..Metadata::default() };
    let value = Value { bytes: text.into(), metadata };
    let content = if text.is_empty() { Content::Tombstone } else { Content::Value(value) };
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let new = Sibling { dot, stamp: Stamp::at(WallTime::from_millis(actor)), content };
    let mut object = ObjectState::default();
    object.write(ConflictRule::Siblings, &Context::default(), new);
    object
}

/// The values that a get shows.
pub(crate) fn values(state: &StrongState) -> Vec<Bytes> {
    let object = state.as_object();
    object.siblings().iter().filter_map(|it| Some(it.live(NOW)?.bytes.clone())).collect()
}

fn merged<const N: usize>(objects: [ObjectState; N]) -> StrongState {
    StrongState::newest(objects.map(StrongState::of_legacy).iter(), NOW)
}

#[test]
fn a_value_outlives_a_later_sibling_that_is_deleted_or_expired() {
    for later in [written(2, "", None), written(2, "milk", Some(999))] {
        let state = merged([written(1, "tea", None).merge(later)]);
        assert_eq!(values(&state), ["tea"]);
        assert!(state.shown_version() > 0 && !state.has_expired(NOW) && !state.has_siblings(NOW));
    }
}

#[test]
fn objects_of_different_owners_are_merged_and_their_version_grows() {
    let (tea, milk) = (written(1, "tea", None), written(2, "milk", None));
    let both = merged([tea.clone(), milk]);
    assert_eq!(values(&both), ["tea", "milk"]);
    assert!(both.has_siblings(NOW) && both.version > merged([tea.clone()]).version);

    let seen = Context { vector: tea.vector().clone(), ..Context::default() };
    let mut deleted = tea.clone();
    deleted.write(ConflictRule::Siblings, &seen, written(3, "", None).siblings()[0].clone());
    assert_eq!(merged([tea, deleted]).shown_version(), 0);
}

#[test]
fn a_value_without_its_dot_is_one_more_sibling() {
    let bare = |object| StrongState { legacy: None, ..StrongState::of_legacy(object) };
    let tea = || written(1, "tea", None);
    let states = [StrongState::of_legacy(tea()), bare(tea()), bare(written(2, "milk", None))];
    assert_eq!(values(&StrongState::newest(states.iter(), NOW)), ["tea", "milk"]);
}

#[test]
fn any_proposed_state_replaces_legacy_objects() {
    let proposed = StrongState { ballot: Ballot { round: 1, draw: 0 }, ..StrongState::default() };
    let states = [proposed.clone(), StrongState::of_legacy(written(1, "tea", None))];
    assert_eq!(StrongState::newest(states.iter(), NOW), proposed);
}

#[test]
fn siblings_are_stored_and_counted_with_a_strong_state() {
    let state = merged([written(1, "tea", None), written(2, "milk", None)]);
    let encoded = state.encode();
    assert_eq!(ObjectState::values_in(&encoded), Ok(2));
    assert_eq!(ObjectState::decode(&encoded), Ok(state.as_object()));
    assert_eq!(StrongState::decode(&encoded), Ok(state));

    let empty = StrongState::default().encode();
    let nested = [&empty[..empty.len() - 1], &[2], &empty].concat();
    assert!(StrongState::decode(&nested.into()).is_err(), "nesting would have no bound");
}
