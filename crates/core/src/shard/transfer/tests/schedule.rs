//! Tests the move protocol under random schedules: no strict read is stale, and every clause of the protocol
//! is needed.

use super::model::{Bug, Model};
use super::*;

/// Returns the first seed with a stale read, the total number of reads, and the number of runs in which a
/// node reached the level where only new owners receive writes.
fn run_seeds(seeds: std::ops::Range<u64>, bug: Bug) -> (Option<u64>, u32, u32) {
    let (mut stale_seed, mut reads, mut completed) = (None, 0, 0);
    for seed in seeds {
        let mut model = Model::new(seed, bug);
        model.run();
        reads += model.reads;
        completed += u32::from(model.highest_level() == Some(MoveLevel::New));
        if model.stale_read.is_some() {
            stale_seed.get_or_insert(seed);
        }
    }
    (stale_seed, reads, completed)
}

#[test]
fn strict_reads_are_never_stale_during_move() {
    let (stale_seed, reads, completed) = run_seeds(0..3_000, Bug::None);
    assert_eq!(stale_seed, None);
    assert!(reads > 3_000 && completed > 100, "{reads} reads, {completed} runs to the end");
}

/// A longer version of the test above: `cargo test --release -p stator-core --lib -- --ignored schedules`.
#[test]
#[ignore = "takes minutes without optimisation"]
fn no_strict_read_is_stale_in_many_schedules() {
    let (stale_seed, reads, completed) = run_seeds(0..200_000, Bug::None);
    assert_eq!(stale_seed, None);
    assert!(completed > 10_000, "{reads} reads, {completed} runs to the end");
}

/// Each bug is paired with the first seed to try. About one seed in 2,000 exposes it.
#[test]
fn each_clause_is_needed() {
    for (bug, first_seed) in [
        (Bug::AcceptStaleWrites, 0),
        (Bug::PullFromOne, 0),
        (Bug::UnlearnedSource, 0),
        (Bug::SkipAcknowledgement, 2_900),
        (Bug::ForgetLevels, 5_600),
    ] {
        let failing_seed: Option<u64> = (first_seed..first_seed + 10_000)
            .find(|&seed| run_seeds(seed..seed + 1, bug).0.is_some());
        assert!(failing_seed.is_some(), "{bug:?} was not noticed");
    }
}
