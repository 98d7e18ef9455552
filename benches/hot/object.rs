//! Operations on a 1 KiB object: encoding, merging, hashing, and sealing its context.

use bytes::Bytes;
use divan::{Bencher, black_box};
use stator_core::encoded::EncodedState;
use stator_core::identity::{ActorId, ClusterId};
use stator_core::object::context::{Context, ContextKey, SealedContext, Sealer};
use stator_core::object::{
    ConflictRule, Content, DecodeError, Metadata, ObjectDigest, ObjectState, Sibling, Value,
};
use stator_core::time::{Stamp, WallTime};
use stator_core::version::Dot;

use crate::cluster::value;
use crate::placement::key;

/// A state with one value and a version vector of three actors.
pub(crate) fn state() -> ObjectState {
    let mut state = ObjectState::default();
    for actor in 1..=3 {
        write(&mut state, actor);
    }
    state
}

/// Adds a write that supersedes the whole state.
fn write(state: &mut ObjectState, actor: u64) {
    let actor = ActorId::new(actor);
    let content = Content::Value(Value { bytes: value(7), metadata: Metadata::default() });
    let sibling = Sibling {
        dot: Dot { actor, counter: state.vector().get(actor) + 1 },
        stamp: Stamp::at(WallTime::from_millis(1_790_000_000_000)),
        content,
        renewal: None,
    };
    state.write(ConflictRule::Siblings, &Context::from_state(state), sibling);
}

fn sealer() -> Sealer {
    Sealer::new(ContextKey::derive(b"secret", ClusterId::new(1)), Vec::new())
}

#[divan::bench]
fn encode(bencher: Bencher<'_, '_>) {
    let state = state();
    bencher.bench(|| EncodedState::from_state(black_box(&state)));
}

#[divan::bench]
fn decode(bencher: Bencher<'_, '_>) {
    let encoded = EncodedState::from_state(&state());
    bencher.bench(|| -> Result<ObjectState, DecodeError> { black_box(&encoded).decode() });
}

#[divan::bench]
fn digest(bencher: Bencher<'_, '_>) {
    let encoded = EncodedState::from_state(&state());
    bencher.bench(|| -> ObjectDigest { black_box(&encoded).digest() });
}

/// Merges a state into the one that it supersedes.
#[divan::bench]
fn merge_descendant(bencher: Bencher<'_, '_>) {
    let before = state();
    let mut after = before.clone();
    write(&mut after, 1);
    bencher
        .with_inputs(|| (before.clone(), after.clone()))
        .bench_values(|(before, after)| before.merge(after));
}

/// Merges two concurrent writes.
#[divan::bench]
fn merge_siblings(bencher: Bencher<'_, '_>) {
    let (mut left, mut right) = (state(), state());
    write(&mut left, 1);
    write(&mut right, 2);
    bencher
        .with_inputs(|| (left.clone(), right.clone()))
        .bench_values(|(left, right)| left.merge(right));
}

#[divan::bench]
fn seal_context(bencher: Bencher<'_, '_>) {
    let (sealer, key, context) = (sealer(), key(1), Context::from_state(&state()));
    bencher.bench(|| sealer.seal(black_box(&key), black_box(context.clone())).to_bytes());
}

#[divan::bench]
fn open_context(bencher: Bencher<'_, '_>) {
    let (sealer, key) = (sealer(), key(1));
    let sealed = SealedContext::new(sealer.seal(&key, Context::from_state(&state())).to_bytes());
    bencher.bench(|| sealer.open(black_box(&key), black_box(&sealed)).expect("sealed here"));
}

/// Baseline: one copy of the value.
#[divan::bench]
fn copy_value(bencher: Bencher<'_, '_>) {
    let value = value(7);
    bencher.bench(|| Bytes::copy_from_slice(black_box(&value)));
}
