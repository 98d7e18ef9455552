use stator_core::identity::ActorId;
use stator_core::object::ConflictRule::{LastWriteWins, Siblings};
use stator_core::object::Content;
use stator_core::object::context::Context;

use super::VersionVerdict::{Doubtful, Known, Restore};
use super::*;

/// Classifies write 3 of actor 7, made at 5,000 ms, from a node that was removed in round 4.
fn classify(rule: ConflictRule, replicas: &[ReplicaSummary]) -> VersionVerdict {
    let dot = Dot { actor: ActorId::new(7), counter: 3 };
    let stamp = Stamp::at(WallTime::from_millis(5_000));
    let (version, mut row) =
        (Sibling { dot, stamp, content: Content::Tombstone }, ObjectState::default());
    row.write(rule, &Context::default(), version.clone());
    classify_version(&version, &row, CollectRound(4), replicas)
}

fn empty(round: u64) -> ReplicaSummary {
    ReplicaSummary {
        round: CollectRound(round),
        vector: VersionVector::new(),
        siblings: Vec::new(),
        last_written_at: None,
    }
}

/// A replica whose only version has replaced the actor's earlier writes.
fn written(actor: u64, counter: u64) -> ReplicaSummary {
    let actor = ActorId::new(actor);
    ReplicaSummary {
        vector: VersionVector::from_entries([(actor, counter)]),
        siblings: vec![Dot { actor, counter }],
        ..empty(4)
    }
}

#[test]
fn version_seen_by_any_replica_is_known() {
    assert_eq!(classify(Siblings, &[empty(9), written(7, 3)]), Known);
    assert_eq!(classify(Siblings, &[written(7, 2), written(8, 1)]), Restore);
}

#[test]
fn unseen_version_is_doubtful_after_unseen_replacement() {
    assert_eq!(classify(Siblings, &[written(8, 1), written(8, 2)]), Doubtful);
    assert_eq!(classify(LastWriteWins, &[written(8, 2)]), Restore);
    let mut concurrent = written(8, 2);
    concurrent.siblings.push(Dot { actor: ActorId::new(8), counter: 1 });
    assert_eq!(classify(Siblings, &[concurrent]), Restore);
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
