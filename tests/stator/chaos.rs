//! Chaos test with real processes: five nodes on loopback (N=3) are killed and paused, and the links between
//! them are cut, silenced and slowed. It reuses the simulator's clients and checkers.
//!
//! ```text
//! clients (stator_sim::client) --HTTP--> n1..n5 --peer links--> proxies --> n1..n5
//!         |                                ^                       ^
//!      history (record) --> checkers       SIGKILL, SIGSTOP        cut, silence, delay
//! ```
//!
//! `STATOR_CHAOS_SECONDS` sets the duration (default 10), and `STATOR_CHAOS_SEED` reproduces a run's faults,
//! keys and mixes. Each round injects faults, heals until `stator verify` passes (no hints, all replicas
//! equal), reads every key from all its replicas (retrying until they respond), and checks the history.
//!
//! # Limits of checking from the client side
//!
//! - *Mints.* A client can't see a write's minting replica, mint time, stamp, or siblings at the time of
//!   minting. Three checks are therefore skipped: that a call is minted only once (a duplicate is still
//!   detected if both versions are read), that a last-write-wins object keeps the newest stamp, and the limit
//!   on vector length. Instead, `last_write` checks last-write-wins against real time, and the dot in each
//!   sibling's entity tag must identify a single write. Since the siblings that survive a put are unknown,
//!   the context in its response *may* supersede the put, but isn't *required* to.
//! - *Disks.* `durable` checks only the count that the response claims. The page cache survives SIGKILL, so
//!   an acknowledgement sent before its sync is detected only if every replica dies before even issuing the
//!   write, which is rare with fast syncs. The simulator's disks lose more data in a crash.
//! - *Which delete created a tombstone.* See the `tombstones` module. Half of the keys are never deleted.
//! - *Messages in flight.* `bounds` can't count frames, so it only checks for unanswered calls to nodes that
//!   were running throughout.
//!
//! # A lost store
//!
//! After a round has healed, one node is killed and its `store/` deleted, and it must be refilled before the
//! final read. This can't be done earlier: during the chaos, a store may hold the only copy of a write
//! acknowledged with `w=1`.

mod adversary;
mod buckets;
mod cluster;
#[path = "../../src/demo/dialler.rs"]
mod dialler;
mod final_read;
mod last_write;
mod link_faults;
mod liveness;
mod network;
mod pump;
mod record;
mod round;
mod settings;
mod split;
mod tally;
mod tombstones;
mod verdict;
mod worker;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use stator_sim::rng::Rng;
use tokio::runtime::Runtime;

use adversary::Adversary;
use cluster::{ChaosCluster, NODES};
use round::Round;
use settings::Settings;
use tally::Tally;

/// The minimum rate of acknowledged writes for a run to be meaningful.
const MIN_ACKS_PER_SECOND: u64 = 5;
/// On a slow machine, a run is extended by up to this factor to reach enough coverage.
const MAX_DURATION_FACTOR: usize = 5;

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc and the address 127.0.0.2")]
fn acknowledged_writes_survive_crashes_and_broken_links() {
    let settings = Settings::from_env();
    log(&format!("chaos: {settings}"));
    let rng = Rng::from_seed(settings.seed);
    let runtime = Runtime::new().expect("threads");
    let mut cluster = ChaosCluster::new(&runtime);
    let mut tally = Tally::default();
    let min_acks = settings.duration.as_secs() * MIN_ACKS_PER_SECOND;
    let rounds = settings.rounds();
    for (number, &duration) in
        rounds.iter().cycle().take(MAX_DURATION_FACTOR * rounds.len()).enumerate()
    {
        let has_coverage = tally.acknowledged() >= min_acks && tally.never_injected().is_empty();
        if number >= rounds.len() && has_coverage {
            break;
        }
        let rng = rng.child(&format!("round {number}"));
        run_round(&runtime, &mut cluster, number, duration, rng, &mut tally);
    }
    log(&format!("chaos: {settings}\n{tally}"));
    let missing_faults = tally.never_injected();
    assert!(missing_faults.is_empty(), "never injected: {missing_faults:?}");
    let acknowledged = tally.acknowledged();
    assert!(
        acknowledged >= min_acks,
        "{acknowledged} acknowledged writes are too few to show much"
    );
}

/// Injects faults, heals the cluster, reads all keys, and checks the history.
fn run_round(
    runtime: &Runtime,
    cluster: &mut ChaosCluster,
    number: usize,
    duration: Duration,
    rng: Rng,
    tally: &mut Tally,
) {
    let round = runtime.block_on(Round::new(cluster, number, &mut rng.child("layout")));
    let clients = runtime.spawn(Arc::clone(&round).run_clients(duration, rng.child("clients")));
    let faults = Adversary::new(cluster, &round.liveness, rng.child("faults")).run(duration);
    tally.add_faults(faults);
    runtime.block_on(clients).expect("the clients never panic");
    cluster.wait_up();
    // Converge first: an acknowledged write may still be a hint on a fallback, and the final read queries
    // only primaries.
    let convergence = cluster.converge().and_then(|()| {
        cluster.lose_store(rng.child("lost store").index(NODES));
        tally.stores_lost += 1;
        cluster.converge()
    });
    runtime.block_on(final_read::read_all(&round));

    let mut recorder = round.recorder();
    recorder.anomalies.extend(convergence.err());
    let history = recorder.history();
    tally.add(history, duration);
    let mut violations = verdict::find_violations(history);
    violations.extend(last_write::check(history));
    tally.violations += violations.len();
    if violations.is_empty() && recorder.anomalies.is_empty() {
        return;
    }
    let report = verdict::format_report(history, &violations);
    cluster.save_artifacts("history.txt", &report);
    log(&format!("chaos, round {number}, after {:?}:\n{tally}", recorder.elapsed()));
    let messages =
        violations.iter().map(ToString::to_string).chain(recorder.anomalies.iter().cloned());
    let messages: Vec<String> = messages.take(20).collect();
    panic!(
        "{} violations, {} unexpected responses:\n{}",
        violations.len(),
        recorder.anomalies.len(),
        messages.join("\n")
    );
}

/// Writes to stderr, bypassing test capture, so that passing runs show their statistics too.
fn log(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}
