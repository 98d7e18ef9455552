use stator_core::identity::ActorId;
use stator_core::object::ConflictRule::{LastWriteWins, Siblings};
use stator_core::object::Content;
use stator_core::object::context::Context;
use stator_core::version::Dot;

use super::VersionVerdict::{Doubtful, Known, Restore};
use super::*;

/// Classifies write 3 of actor 7, made at 5,000 ms, from a node that was removed in round 4.
fn classify(rule: ConflictRule, replicas: &[ReplicaSummary]) -> VersionVerdict {
    let dot = Dot { actor: ActorId::new(7), counter: 3 };
    let stamp = Stamp::at(WallTime::from_millis(5_000));
    let (version, mut state) =
        (Sibling { dot, stamp, content: Content::Tombstone }, ObjectState::default());
    state.write(rule, &Context::default(), version.clone());
    classify_version(
        &version,
        &Seen { round: 4, generation: None, state },
        EarlierCopy::None,
        replicas,
    )
}

fn empty(round: u64) -> ReplicaSummary {
    ReplicaSummary {
        round: CollectRound(round),
        vector: VersionVector::new(),
        last_written_at: None,
    }
}

#[test]
fn version_seen_by_any_replica_is_known() {
    let seen = |actor, counter| ReplicaSummary {
        vector: VersionVector::from_entries([(ActorId::new(actor), counter)]),
        ..empty(4)
    };
    assert_eq!(classify(Siblings, &[empty(9), seen(7, 3)]), Known);
    assert_eq!(classify(Siblings, &[seen(7, 2), seen(8, 3)]), Restore);
}

#[test]
fn unseen_version_is_doubtful_after_later_round() {
    assert_eq!(classify(Siblings, &[empty(3), empty(4)]), Restore);
    assert_eq!(classify(Siblings, &[empty(4), empty(5)]), Doubtful);
}

#[test]
fn later_write_supersedes_only_with_last_write_wins() {
    let written_at = |millis| {
        [
            empty(4),
            ReplicaSummary { last_written_at: Some(WallTime::from_millis(millis)), ..empty(4) },
        ]
    };
    assert_eq!(classify(LastWriteWins, &written_at(4_999)), Restore);
    assert_eq!(classify(LastWriteWins, &written_at(5_000)), Known);
    assert_eq!(classify(Siblings, &written_at(9_000)), Restore);
}
