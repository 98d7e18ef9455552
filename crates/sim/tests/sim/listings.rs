//! Regression seeds for rules 26 and 27: listings agree with gets, and fencing tokens never decrease.

use stator_sim::sweep::Sweep;
use stator_sim::world::Life;

fn assert_clean(seed: u64, nodes: Option<usize>) {
    Sweep { seeds: seed..seed + 1, minutes: 1, nodes, life: Life::Lifecycle }.run(|report| {
        assert_eq!(report.violations, []);
        assert!(report.ring_changes["listings"] > 0);
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn counts_stay_exact_when_shard_count_changes() {
    assert_clean(21, Some(1));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn emptied_collection_is_not_listed() {
    assert_clean(2, None);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn strong_key_is_listed_with_latest_expiry() {
    assert_clean(7, None);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn old_owners_list_nothing_after_reads_have_moved() {
    assert_clean(10, None);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn fencing_tokens_increase_across_drop_during_move() {
    assert_clean(20, Some(1));
}
