use stator_core::identity::ActorId;
use stator_core::object::ConflictRule::{LastWriteWins, Siblings};
use stator_core::object::Content;
use stator_core::object::context::Context;

use super::VersionVerdict::{Ambiguous, Doubtful, Known, Restore};
use super::*;

const REMOVED: u64 = 7;
const CLUSTER: u64 = 8;

fn dot(actor: u64, counter: u64) -> Dot {
    Dot { actor: ActorId::new(actor), counter }
}

fn vector(actor: u64, counter: u64) -> VersionVector {
    VersionVector::from_entries([(ActorId::new(actor), counter)])
}

/// Classifies write 3 of the removed node, made at 5,000 ms. The node was removed in round 4.
fn classify(
    rule: ConflictRule,
    receipts: &[Receipt],
    replicas: &[ReplicaSummary],
) -> VersionVerdict {
    let stamp = Stamp::at(WallTime::from_millis(5_000));
    let version = Sibling { dot: dot(REMOVED, 3), stamp, content: Content::Tombstone };
    let mut state = ObjectState::default();
    state.write(Siblings, &Context::default(), version.clone());
    classify_version(
        &version,
        &Seen { round: 4, generation: None, state },
        rule,
        Some(receipts),
        replicas,
    )
}

fn empty(round: u64) -> ReplicaSummary {
    ReplicaSummary {
        round: CollectRound(round),
        vector: VersionVector::new(),
        versions: Vec::new(),
    }
}

/// A replica in round 4 that has one version.
fn replica(actor: u64, counter: u64, millis: u64) -> ReplicaSummary {
    let versions = vec![(dot(actor, counter), WallTime::from_millis(millis))];
    ReplicaSummary { vector: vector(actor, counter), versions, ..empty(4) }
}

/// The receipt for a row whose copy became the cluster's write 1, at 9,000 ms.
fn receipt(actor: u64, counter: u64, millis: u64) -> Receipt {
    Receipt {
        vector: vector(actor, counter),
        skipped: Vec::new(),
        written_at: WallTime::from_millis(millis),
        cluster: vector(CLUSTER, 1),
        is_finished: true,
        copy: Some((dot(CLUSTER, 1), WallTime::from_millis(9_000))),
    }
}

#[test]
fn version_seen_by_any_replica_is_known() {
    assert_eq!(classify(Siblings, &[], &[empty(9), replica(REMOVED, 3, 0)]), Known);
    assert_eq!(classify(Siblings, &[], &[replica(REMOVED, 2, 0), replica(CLUSTER, 3, 0)]), Restore);
}

#[test]
fn unseen_version_is_doubtful_after_later_round() {
    assert_eq!(classify(Siblings, &[], &[empty(3), empty(4)]), Restore);
    assert_eq!(classify(Siblings, &[], &[empty(4), empty(5)]), Doubtful);
}

#[test]
fn later_write_supersedes_only_with_last_write_wins() {
    let written_at = |millis| [empty(4), replica(CLUSTER, 1, millis)];
    assert_eq!(classify(LastWriteWins, &[], &written_at(4_999)), Restore);
    assert_eq!(classify(LastWriteWins, &[], &written_at(5_000)), Known);
    assert_eq!(classify(Siblings, &[], &written_at(9_000)), Restore);
}

#[test]
fn renewal_replaces_version_of_same_time() {
    assert_eq!(classify(LastWriteWins, &[], &[replica(REMOVED, 2, 5_000)]), Restore);
}

#[test]
fn receipt_covers_replaced_versions_but_not_skipped_ones() {
    let (newer, deleted) = (receipt(REMOVED, 4, 6_000), [replica(CLUSTER, 2, 9_000)]);
    let skipping = Receipt { skipped: vec![dot(REMOVED, 3)], ..newer.clone() };
    assert_eq!(classify(Siblings, &[newer], &deleted), Known);
    assert_eq!(classify(Siblings, &[skipping], &deleted), Restore);
}

#[test]
fn forgotten_copy_is_doubtful() {
    for replica in [empty(4), replica(9, 1, 0)] {
        assert_eq!(classify(Siblings, &[receipt(REMOVED, 3, 5_000)], &[replica]), Doubtful);
    }
}

#[test]
fn copy_ranks_as_its_original() {
    let beside_copy = |receipt| classify(LastWriteWins, &[receipt], &[replica(CLUSTER, 1, 9_000)]);
    assert_eq!(beside_copy(receipt(REMOVED, 2, 5_000)), Restore);
    assert_eq!(beside_copy(receipt(9, 1, 4_999)), Restore);
    assert_eq!(beside_copy(receipt(9, 1, 5_000)), Known);
    let overwritten = [replica(CLUSTER, 2, 9_500)];
    assert_eq!(classify(LastWriteWins, &[receipt(REMOVED, 2, 5_000)], &overwritten), Known);
}

#[test]
fn interrupted_copy_of_older_version_is_ambiguous() {
    let after_interrupting = |counter| {
        let receipt = Receipt {
            cluster: VersionVector::new(),
            is_finished: false,
            copy: None,
            ..receipt(REMOVED, counter, 5_000)
        };
        classify(LastWriteWins, &[receipt], &[replica(CLUSTER, 1, 9_000)])
    };
    assert_eq!([2, 3].map(after_interrupting), [Ambiguous, Known]);
}

#[test]
fn failed_copy_is_repeated_unless_key_was_written_since() {
    let failed = [Receipt { is_finished: false, copy: None, ..receipt(REMOVED, 3, 5_000) }];
    let verdicts =
        [1, 2].map(|counter| classify(Siblings, &failed, &[replica(CLUSTER, counter, 0)]));
    assert_eq!(verdicts, [Restore, Doubtful]);
}

#[test]
fn write_with_time_of_older_copy_is_ambiguous() {
    let renewed = [replica(CLUSTER, 2, 9_000)];
    assert_eq!(classify(LastWriteWins, &[receipt(9, 1, 4_999)], &renewed), Ambiguous);
    assert_eq!(classify(LastWriteWins, &[receipt(9, 1, 5_000)], &renewed), Known);
}

#[test]
fn copy_on_removed_node_ranks_as_its_original() {
    let copy = Some((dot(REMOVED, 3), WallTime::from_millis(5_000)));
    let older = Receipt { cluster: vector(REMOVED, 3), copy, ..receipt(9, 1, 1_000) };
    let receipts = [older, receipt(10, 1, 2_000)];
    assert_eq!(classify(LastWriteWins, &receipts, &[replica(CLUSTER, 1, 9_000)]), Known);
}
