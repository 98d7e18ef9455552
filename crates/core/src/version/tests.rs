use proptest::prelude::*;

use super::*;

fn vector() -> impl Strategy<Value = VersionVector> {
    prop::collection::vec((0_u64..6, 0_u64..5), 0..8).prop_map(|entries| {
        VersionVector::from_entries(entries.into_iter().map(|(a, c)| (ActorId::new(a), c)))
    })
}

fn joined(a: &VersionVector, b: &VersionVector) -> VersionVector {
    let mut joined = a.clone();
    joined.join(b);
    joined
}

proptest! {
    #[test]
    fn join_is_commutative_associative_and_idempotent(a in vector(), b in vector(), c in vector()) {
        prop_assert_eq!(joined(&a, &b), joined(&b, &a));
        prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
        prop_assert_eq!(joined(&a, &a), a);
    }

    #[test]
    fn join_covers_union_of_both_sides(
        a in vector(), b in vector(), actor in 0_u64..6, counter in 1_u64..6,
    ) {
        let dot = Dot { actor: ActorId::new(actor), counter };
        prop_assert_eq!(joined(&a, &b).covers(dot), a.covers(dot) || b.covers(dot));
    }

    #[test]
    fn entries_are_sorted_and_never_zero(a in vector()) {
        prop_assert!(a.entries().is_sorted_by(|x, y| x.0 < y.0));
        prop_assert!(a.entries().iter().all(|entry| entry.1 > 0));
        prop_assert_eq!(VersionVector::from_sorted(a.entries().into()), a);
    }
}

#[test]
fn from_entries_keeps_highest_counter_per_actor() {
    let [actor1, actor2] = [1, 2].map(ActorId::new);
    let vector = VersionVector::from_entries([(actor2, 5), (actor1, 3), (actor2, 4), (actor1, 7)]);
    assert_eq!(vector.entries(), [(actor1, 7), (actor2, 5)]);
    assert!(!vector.is_empty());
    assert!(VersionVector::from_entries([(actor1, 0)]).is_empty());
}
