use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::object::context::Context;
use crate::object::{ConflictRule, Metadata, ObjectDigest, Value};
use crate::protocol::changes::Fingerprint;

const NOW: WallTime = WallTime::from_millis(1_000);

#[derive(Clone, Copy, Debug)]
enum Step {
    Put,
    Delete,
    Renew { expires: bool },
    Strip,
    Receive { from: usize },
}

fn any_steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        2 => Just(Step::Put),
        1 => Just(Step::Delete),
        4 => any::<bool>().prop_map(|expires| Step::Renew { expires }),
        1 => Just(Step::Strip),
        6 => (0..3_usize).prop_map(|from| Step::Receive { from }),
    ];
    prop::collection::vec((0..3_usize, step), 1..40)
}

fn any_rule() -> impl Strategy<Value = ConflictRule> {
    prop_oneof![Just(ConflictRule::Siblings), Just(ConflictRule::LastWriteWins)]
}

fn run(rule: ConflictRule, steps: &[(usize, Step)]) -> [ObjectState; 3] {
    let mut replicas: [ObjectState; 3] = Default::default();
    for (counter, &(replica, step)) in (1..).zip(steps) {
        let dot = Dot { actor: ActorId::new(replica as u64 + 1), counter };
        let stamp = Stamp::at(WallTime::from_millis(counter));
        let mut state = replicas[replica].clone();
        let context = Context::from_state(&state);
        let value =
            Value { bytes: Bytes::from(counter.to_string()), metadata: Metadata::default() };
        match step {
            Step::Put => {
                state.write(rule, &context, Sibling::new(dot, stamp, Content::Value(value)));
            }
            Step::Delete => {
                state.write(rule, &context, Sibling::new(dot, stamp, Content::Tombstone));
            }
            Step::Renew { expires } => {
                let expires_at = expires.then(|| WallTime::from_millis(5_000 + counter));
                state.begin_typed_write(rule, dot);
                state.renew(
                    &replicas[replica],
                    expires_at,
                    Renewal { stamp, actor: dot.actor },
                    NOW,
                );
            }
            Step::Strip => state = state.stripped(),
            Step::Receive { from } => state = state.merge(replicas[from].clone()),
        }
        replicas[replica] = state;
    }
    replicas
}

fn merge_all(replicas: [ObjectState; 3]) -> ObjectState {
    replicas.into_iter().fold(ObjectState::default(), ObjectState::merge)
}

fn dots(state: &ObjectState) -> Vec<Dot> {
    state.siblings().iter().map(|sibling| sibling.dot).collect()
}

proptest! {
    #[test]
    fn renewed_states_merge_in_any_order(rule in any_rule(), steps in any_steps()) {
        let [a, b, c] = run(rule, &steps);
        let merged = merge_all([a.clone(), b.clone(), c.clone()]);
        prop_assert_eq!(&merged, &merge_all([c.clone(), b.clone(), a.clone()]));
        prop_assert_eq!(merged, a.merge(b.merge(c)));
    }

    #[test]
    fn renewals_neither_add_nor_remove_a_version(rule in any_rule(), steps in any_steps()) {
        let skip_renewal = |&(replica, step): &(usize, Step)| match step {
            Step::Renew { .. } => (replica, Step::Receive { from: replica }),
            other => (replica, other),
        };
        let plain_steps: Vec<_> = steps.iter().map(skip_renewal).collect();
        prop_assert_eq!(dots(&merge_all(run(rule, &steps))), dots(&merge_all(run(rule, &plain_steps))));
    }

    /// A round may prune the renewer from the vector.
    #[test]
    fn versions_alone_show_a_missing_renewal(rule in any_rule(), steps in any_steps()) {
        let [mut a, mut b, _] = run(rule, &steps);
        if dots(&a) == dots(&b) {
            a.vector.join(&b.vector);
            b.vector = a.vector.clone();
        }
        let merged = a.clone().merge(b.clone());
        prop_assert_eq!(a.supersedes(&b), merged.without_contents() == a.without_contents());
    }

    #[test]
    fn renewed_state_survives_encoding(rule in any_rule(), steps in any_steps()) {
        let state = merge_all(run(rule, &steps));
        let encoded = state.encode();
        prop_assert_eq!(ObjectState::decode(&encoded), Ok(state.clone()));
        prop_assert_eq!(ObjectState::decode_versions(&encoded), Ok(state.without_contents()));
        prop_assert_eq!(ObjectState::count_encoded_values(&encoded), Ok(state.count_distinct_values()));
        let is_permanent = state.siblings().len() == 1 && state.last_expiry().is_none();
        prop_assert_eq!(ObjectState::permanent_vector_len(&encoded).map(|len| len.is_some()), Ok(is_permanent));
    }
}

#[test]
fn later_renewal_wins_and_refills_stripped_copy() {
    let renew = |expires| Step::Renew { expires };
    let start =
        [(0, Step::Put), (1, Step::Receive { from: 0 }), (0, renew(true)), (0, Step::Strip)];
    let [stripped, ..] = run(ConflictRule::Siblings, &start);
    let merged = merge_all(run(ConflictRule::Siblings, &start));
    assert_eq!(merged, stripped, "the value's first expiry no longer counts");
    let merged =
        merge_all(run(ConflictRule::Siblings, &[&start[..], &[(1, renew(false))]].concat()));
    assert!(merged.has_values() && merged.last_expiry().is_none());
}

#[test]
fn each_renewal_changes_digest_and_fingerprint() {
    let steps = [(0, Step::Put), (0, Step::Renew { expires: false })];
    let [before, after] = [1, 2].map(|count| {
        let state = merge_all(run(ConflictRule::Siblings, &steps[..count]));
        let state = state.pruned(&[].into());
        (ObjectDigest::from_encoded(&state.encode()), Fingerprint::from_state(&state))
    });
    assert!(before.0 != after.0 && before.1 != after.1);
}
