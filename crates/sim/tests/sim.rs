//! End-to-end tests of the simulator: determinism, small sweeps, fault coverage and regression seeds.
//!
//! The sweeps and seeds take minutes: `cargo test --workspace --test sim -- --ignored` runs them.

#[path = "sim/listings.rs"]
mod listings;

use std::process::Command;

use stator_core::quorum::QuorumSettings;
use stator_sim::explore::scenario::{DiskModel, FaultBudget, Scenario, Step};
use stator_sim::explore::search;
use stator_sim::report::Report;
use stator_sim::sweep::Sweep;
use stator_sim::tracer::TraceMode;
use stator_sim::tuning::Tuning;
use stator_sim::world::{Life, RunConfig, run};

fn simulate(arguments: &[&str]) -> (bool, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_stator-sim"))
        .args(arguments)
        .output()
        .expect("the binary was built for this test");
    (output.status.success(), String::from_utf8(output.stdout).expect("it prints text"))
}

fn trace_hash(seed: &str) -> String {
    let (success, stdout) = simulate(&["run", "--seed", seed, "--minutes", "1", "--json"]);
    assert!(success, "{stdout}");
    let hash = stdout.split("\"trace_hash\":\"").nth(1).and_then(|rest| rest.split('"').next());
    let hash = hash.expect("a run prints its trace's hash").to_owned();
    assert!(hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()), "{hash}");
    hash
}

#[test]
fn trace_is_deterministic_across_processes() {
    assert_eq!(trace_hash("7"), trace_hash("7"));
    assert_ne!(trace_hash("7"), trace_hash("8"));
}

#[test]
fn trace_mode_does_not_affect_hash() {
    let config = RunConfig {
        seed: 3,
        minutes: 1,
        nodes: Some(5),
        tuning: None,
        life: Life::Swarm,
        trace_mode: TraceMode::Hash,
    };
    let (hash_only, full) = (run(config), run(RunConfig { trace_mode: TraceMode::All, ..config }));
    assert_eq!(hash_only.trace_hash, full.trace_hash);
    assert!(hash_only.trace.is_empty() && full.trace.len() as u64 >= full.events);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn small_sweep_passes_and_injects_every_fault() {
    let totals = Sweep { seeds: 0..40, minutes: 1, nodes: None, life: Life::Swarm }.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
    });
    assert_eq!(totals.runs, 40);
    assert_eq!(totals.never_injected(), Vec::<&str>::new());
}

/// Rules 14 to 17: no write is lost or misread while operators keep changing the ring.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn ring_changes_lose_nothing_and_settle() {
    let sweep = Sweep { seeds: 0..8, minutes: 2, nodes: None, life: Life::Elastic };
    let (mut commits, mut departures) = (0, 0);
    sweep.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
        commits += report.ring_changes["committed"];
        departures += report.ring_changes["left"];
    });
    assert!(commits > 8 && departures > 0, "{commits} rings were chosen, {departures} nodes left");
}

/// In seed 3, an owner with a fast clock drops rows on its own. In seed 310, a delayed increment races with a
/// later run of increments.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn typed_objects_match_model() {
    for seed in [3, 310] {
        let sweep = Sweep { seeds: seed..seed + 1, minutes: 2, nodes: None, life: Life::Types };
        sweep.run(|report| assert_eq!(report.violations, [], "seed {seed}"));
    }
}

/// If a condition compares only the version, seed 1 loses an `EXPIRE` that races with an `HSET`. If `INCR`
/// does not read first, seed 5 loses an increment and seed 7 revives an expired counter.
/// If replicas forget the tombstones that they have collected, a late put of seed 21 brings a deleted key back.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn redis_commands_match_model_under_faults() {
    for seed in [1, 5, 7, 21] {
        let sweep = Sweep { seeds: seed..seed + 1, minutes: 1, nodes: None, life: Life::Commands };
        sweep.run(|report| assert_eq!(report.violations, [], "seed {seed}"));
    }
}

/// Covers safety rules 26 to 28. In seed 9, the requests for a single page overload the node that issues
/// them.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn listings_are_complete_and_dropped_buckets_stay_empty() {
    let (mut listings, mut drops, mut conversions) = (0, 0, 0);
    Sweep { seeds: 7..10, minutes: 1, nodes: None, life: Life::Lifecycle }.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
        listings += report.ring_changes["listings"];
        drops += report.ring_changes["buckets_dropped"];
        conversions += report.ring_changes["databases_converted"];
    });
    assert!(listings > 50 && drops > 5 && conversions > 0, "{listings}, {drops}, {conversions}");
}

/// In seed 0, nodes accept revoked tokens again if merging loses revocations.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn revoked_tokens_stay_revoked() {
    let sweep = Sweep { seeds: 0..4, minutes: 3, nodes: None, life: Life::Users };
    let mut changes = 0;
    sweep.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
        changes += report.ring_changes["users_changed"];
    });
    assert!(changes > 40, "{changes} users were changed");
}

/// Checks safety rule 23 with change feed consumers that are killed repeatedly.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn change_feed_copies_match_buckets() {
    let sweep = Sweep { seeds: 0..4, minutes: 1, nodes: None, life: Life::Feed };
    let (mut changes, mut kills) = (0, 0);
    sweep.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
        changes += report.ring_changes["changes_consumed"];
        kills += report.ring_changes["consumers_killed"];
    });
    assert!(changes > 100 && kills > 10, "{changes} changes, {kills} kills");
}

/// Each release has a seed.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn rolling_upgrades_lose_nothing_and_suit_old_nodes() {
    Sweep { seeds: 0..3, minutes: 1, nodes: Some(3), life: Life::Upgrade }.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
        for count in ["upgraded", "frames_to_old_nodes"] {
            assert!(report.ring_changes[count] > 0, "seed {}: {count}", report.seed);
        }
    });
}

#[test]
fn sweep_json_has_line_per_run_then_totals() {
    let (success, stdout) = simulate(&["sweep", "--seeds", "3..6", "--minutes", "1", "--json"]);
    assert!(success);
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!(lines.len(), 4, "{stdout}");
    for (line, seed) in lines.iter().zip(3..6) {
        assert!(line.contains(&format!("\"seed\":{seed},")), "{line}");
        for part in ["trace_hash", "faults", "operations", "violations"] {
            assert!(line.contains(&format!("\"{part}\":")), "{line}");
        }
    }
    assert!(lines[3].starts_with("{\"totals\":") && lines[3].contains("\"disk_wipe\""));
}

#[test]
fn invalid_seed_ranges_are_rejected() {
    for bad_range in ["5", "5..5", "9..2", "a..b", ".."] {
        let (success, _) = simulate(&["sweep", "--seeds", bad_range, "--minutes", "1"]);
        assert!(!success, "{bad_range}");
    }
}

/// The tuning that some regression seeds need: the defaults, without a cache.
const NO_CACHE: Option<Tuning> = Some(Tuning { cache_bytes: 0, ..Tuning::DEFAULT });

/// Regression cases: seed, minutes, tuning, and the bug that the seed found.
const REGRESSIONS: [(u64, u64, Option<Tuning>, &str); 10] = [
    (1023, 5, NO_CACHE, "a frame delayed by a cut arrived after healing had ended (simulator bug)"),
    (4, 10, NO_CACHE, "a damaged object with no name of its own was written over and never healed"),
    (
        413,
        10,
        NO_CACHE,
        "an object was damaged after a scrub had passed it, and its leaf kept the old digest",
    ),
    (
        739,
        10,
        NO_CACHE,
        "an exchange merged states after the trees had been saved for the next start",
    ),
    (
        760,
        2,
        NO_CACHE,
        "a slow fallback that had been replaced was sent its hint again as if it were a replica",
    ),
    (
        946,
        8,
        NO_CACHE,
        "a put that all others refused was refused by a fallback that could have minted it",
    ),
    (
        898,
        3,
        None,
        "two deletes of a key were forwarded in one step and treated as one (simulator bug)",
    ),
    (
        58,
        1,
        None,
        "one of two deletes was resumed by a broken connection and mistaken for the other (simulator bug)",
    ),
    (
        445,
        3,
        None,
        "fallbacks that were full had refused a put, and a primary that was cut off was believed instead",
    ),
    (239, 3, None, "frequent scrubs skipped the last partitions and missed their damage"),
];

#[test]
#[ignore = "slow: .ci/run runs it"]
fn regression_seeds_pass() {
    for (seed, minutes, tuning, bug) in REGRESSIONS {
        let (life, trace_mode) = (Life::Swarm, TraceMode::Hash);
        let output = run(RunConfig { seed, minutes, nodes: None, tuning, life, trace_mode });
        assert_eq!(Report::new(seed, &output).violations, [], "{bug}");
    }
}

/// Seed 82: an old owner pushed more cold objects than a shard admits, so its handover never ended.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn cold_handover_passes_low_request_limit() {
    let (life, trace_mode) = (Life::All, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 82, minutes: 1, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(82, &output).violations, []);
}

/// Seed 44: a put must not be asked to retry during a move if the new owner would accept it.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn put_reaches_new_owners_during_move() {
    let (life, trace_mode) = (Life::Elastic, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 44, minutes: 5, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(44, &output).violations, []);
}

/// Seed 58: an old owner must not drop its copy while a new owner has the data only in memory.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn handover_waits_for_durable_copies() {
    let (life, trace_mode) = (Life::Elastic, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 58, minutes: 1, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(58, &output).violations, []);
}

/// Seed 310: a put that needs all three owners must succeed even if, by the time it reaches one of them, the
/// write has been superseded and collected everywhere.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn put_arriving_after_collection_is_acknowledged() {
    let (life, trace_mode) = (Life::Swarm, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 310, minutes: 2, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(310, &output).violations, []);
}

/// These seeds fail if a get completes on a digest alone, a rollback is mistaken for a crash, a wrong clock
/// is trusted, a put is minted late, or requests don't avoid partially failed nodes.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn stalls_rollbacks_and_wrong_clocks_are_safe() {
    for (life, seed) in [
        (Life::Swarm, 0),
        (Life::Swarm, 3),
        (Life::Swarm, 55),
        (Life::Elastic, 1),
        (Life::Strong, 3),
    ] {
        let output = run(RunConfig {
            seed,
            minutes: 3,
            nodes: None,
            tuning: None,
            life,
            trace_mode: TraceMode::Hash,
        });
        assert_eq!(Report::new(seed, &output).violations, [], "{life:?} {seed}");
    }
}

/// An exchange that reads a state and then waits for budget must not send it after a collection round has
/// pruned it.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn exchange_does_not_undo_collection() {
    let (life, trace_mode) = (Life::Strong, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 5, minutes: 2, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(5, &output).violations, []);
}

/// Seed 174: a node has to forward a hint, but the bucket's only replica is dead. If the node kept the hint
/// forever, the ring change would never finish, and the dead node could not be removed.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn hint_for_dead_primary_does_not_block_ring_change() {
    let (life, trace_mode) = (Life::Strong, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 174, minutes: 10, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(174, &output).violations, []);
}

/// Seed 956: while the cluster shrinks to two nodes, a node that has lost its data must not wait for a
/// majority that needs its own vote.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn refill_does_not_wait_for_own_vote() {
    let (life, trace_mode) = (Life::Strong, TraceMode::Hash);
    let output =
        run(RunConfig { seed: 956, minutes: 10, nodes: None, tuning: None, life, trace_mode });
    assert_eq!(Report::new(956, &output).violations, []);
}

/// Two of three nodes lose their data at once. Seed 31 fails if an owner with a quarantined object counts as
/// complete. Seeds 23 and 256 (with cached objects) fail if a write assumes that a damaged object is still in
/// the Merkle tree after it has been left out. The other seeds fail if an unreadable replica is trusted to
/// complete a refill or heal an object.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn double_loss_is_not_reported_as_absent() {
    for seed in [4, 5, 23, 31, 256] {
        let (life, trace_mode) = (Life::TwoLosses, TraceMode::Hash);
        let output =
            run(RunConfig { seed, minutes: 5, nodes: Some(3), tuning: None, life, trace_mode });
        assert_eq!(Report::new(seed, &output).violations, [], "seed {seed}");
    }
}

/// A scenario with one put and no faults.
fn single_put() -> Scenario {
    Scenario {
        name: "one put".to_owned(),
        scripts: vec![vec![Step::BlindPut(0)]],
        quorum: QuorumSettings::default(),
        budget: FaultBudget::default(),
        disks: DiskModel::Honest,
    }
}

#[test]
fn tiny_world_is_fully_explored_without_violations() {
    let crash = FaultBudget { crashes: 1, ..FaultBudget::default() };
    let loss = FaultBudget { losses: 1, ..FaultBudget::default() };
    for (budget, terminal_states) in [(FaultBudget::default(), 3), (loss, 7), (crash, 69)] {
        let findings = search::explore(&Scenario { budget, ..single_put() }, u64::MAX);
        assert!(findings.exhausted && findings.counterexample.is_none(), "{findings:?}");
        assert_eq!(findings.terminal_states, terminal_states, "{budget:?}");
    }
}

#[test]
fn state_limit_stops_exploration() {
    let findings = search::explore(&single_put(), 10);
    assert!(!findings.exhausted && (10..20).contains(&findings.states), "{findings:?}");
}

#[test]
fn exploration_finds_counterexample_for_lying_disks() {
    let findings = search::explore(&Scenario { disks: DiskModel::Lying, ..single_put() }, u64::MAX);
    let counterexample = findings.counterexample.expect("an acknowledged write is on no disk");
    assert_eq!(counterexample.violation.checker, "durable");
    // The shortest path: the call, two lying commits, a frame to a replica, and its response.
    assert_eq!(counterexample.choices, 5, "{}", counterexample.text(&findings.scenario));
    let trace_has = |part: &str| counterexample.trace.iter().any(|line| line.contains(part));
    assert!(trace_has("n1 mints #0") && trace_has("n1 commits") && trace_has("call #0 is done"));
}

#[test]
fn explore_json_has_line_per_world_then_totals() {
    let (success, stdout) = simulate(&["explore", "--max-states", "200", "--json"]);
    assert!(success, "{stdout}");
    let lines: Vec<&str> = stdout.lines().collect();
    assert_eq!(lines.len(), 11, "{stdout}");
    for part in ["\"states\":", "\"ends\":", "\"seconds\":", "\"violations\":", "\"exhausted\":"] {
        assert!(lines.iter().all(|line| line.contains(part)), "{part}: {stdout}");
    }
    assert!(lines[10].starts_with("{\"explored\":") && lines[10].contains("\"scope\":\"small\""));
}

/// If expiry removes all siblings, seed 1 loses the puts that follow expired maps and counters.
#[test]
fn all_life_exercises_every_workload() {
    Sweep { seeds: 1..2, minutes: 1, nodes: None, life: Life::All }.run(|report| {
        assert_eq!(report.violations, []);
        for count in [
            "sessions_checked",
            "listings",
            "typed_calls",
            "commands_replied",
            "pipelines_abandoned",
        ] {
            assert!(report.ring_changes[count] > 0, "{count}");
        }
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn abandoned_sessions_are_freed_after_all_faults() {
    // In seed 229, a node loses its store just after it has handed partitions over.
    for seed in [2, 229] {
        let sweep = Sweep { seeds: seed..seed + 1, minutes: 1, nodes: None, life: Life::All };
        sweep.run(|report| assert_eq!(report.violations, []));
    }
}

/// In this seed, a move's Paxos rounds also meet cold disks, a limit of four requests and a dead owner.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn full_disk_queue_is_no_reason_for_hints_in_other_zones() {
    let sweep = Sweep { seeds: 200..201, minutes: 1, nodes: None, life: Life::All };
    sweep.run(|report| assert_eq!(report.violations, []));
}

/// In seed 21, a proposer retried a little sooner than the other regions could answer.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn strong_reads_finish_across_distant_regions() {
    let sweep = Sweep { seeds: 21..22, minutes: 1, nodes: None, life: Life::Regions };
    sweep.run(|report| assert_eq!(report.violations, []));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn stamps_restart_after_a_clock_is_corrected_between_typed_writes() {
    let sweep = Sweep { seeds: 198..199, minutes: 1, nodes: None, life: Life::All };
    sweep.run(|report| assert_eq!(report.violations, []));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn tools_that_succeed_keep_their_promises() {
    let mut checked = 0;
    Sweep { seeds: 1..4, minutes: 2, nodes: None, life: Life::Operators }.run(|report| {
        assert_eq!(report.violations, [], "seed {}", report.seed);
        checked += report.ring_changes["tool_runs_checked"];
    });
    assert!(checked > 5, "{checked} runs were checked");
}
