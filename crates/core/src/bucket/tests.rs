use super::*;

/// A bucket that was created and last changed at these times.
fn fact(created_at: u64, n: u8, changed_at: u64, max_siblings: u32) -> BucketFact {
    let at = |bits| (Stamp::from_bits(bits), NodeId::new(1));
    BucketFact {
        cluster_replicas: None,
        fixed: FixedProperties { n, conflicts: ConflictRule::Siblings },
        created_at: at(created_at),
        mutable: MutableProperties { max_siblings, ..MutableProperties::default() },
        last_changes: LastChanges::all(at(changed_at)),
        choices: Choices::default(),
    }
}

#[test]
fn earliest_creation_and_latest_change_win_in_any_order() {
    let (first, second) = (fact(1, 3, 1, 100), fact(2, 5, 7, 9));
    let expected = fact(1, 3, 7, 9);
    for (mut local, remote) in [(first, second), (second, first)] {
        assert!(local.merge(&remote), "the first merge changes the fact");
        assert_eq!(local, expected);
        assert!(!local.merge(&remote), "the second merge is a no-op");
    }
}

#[test]
fn latest_choice_outlives_its_creation() {
    let with_choice = |created_at, n, chosen_at| {
        let at = (Stamp::from_bits(chosen_at), NodeId::new(1));
        let choices = Choices { n: Some(Choice { at, value: n }), conflicts: None };
        BucketFact { choices, ..fact(created_at, n, 0, 100) }
    };
    let winner = with_choice(1, 3, 2);
    let loser = with_choice(3, 1, 4);
    for (mut local, remote) in [(winner, loser), (loser, winner)] {
        local.merge(&remote);
        assert_eq!(local, BucketFact { choices: loser.choices, ..winner });
    }
}
