//! Runs one seed in three phases: a fault-free period in which every suspicion is a mistake, then node
//! deaths, then one-way cuts.

use std::time::Duration;

use stator_core::time::Instant;

use super::cluster::{Cluster, Setup};
use super::stats::DetectorStats;
use stator_sim::rng::Rng;

/// Long enough for the detectors to fill their sample window of a hundred heartbeats.
const WARM_UP: Duration = Duration::from_mins(3);
/// The minimum healthy time between faults. Random jitter of up to the same duration is added, with
/// microsecond resolution.
const MIN_FAULT_GAP: Duration = Duration::from_mins(2);
/// A suspicion that lasts this long counts as permanent, because fewer than one in ten thousand frames are
/// delayed longer.
const MIN_SUSPICION_TIME: Duration = Duration::from_secs(30);
/// After this long, a failure counts as undetected.
const DETECTION_TIMEOUT: Duration = Duration::from_mins(10);
/// How often to check whether all observers have detected the failure. It doesn't affect the results.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The parameters of one run.
#[derive(Clone, Copy, Debug)]
pub struct RunConfig {
    /// The random seed.
    pub seed: u64,
    /// How long mistakes are counted.
    pub quiet_time: Duration,
    /// The number of successive node deaths, which are followed by the same number of one-way cuts.
    pub deaths: u32,
    pub setup: Setup,
}

/// Runs one seed.
pub fn measure(config: RunConfig) -> DetectorStats {
    let rng = Rng::from_seed(config.seed);
    let mut cluster = Cluster::new(config.setup, &rng);
    let mut fault_rng = rng.child("faults");
    let nodes = config.setup.nodes;
    cluster.advance(WARM_UP);
    let mut stats = DetectorStats::default();

    cluster.verdicts.start_counting(cluster.now());
    cluster.advance(config.quiet_time);
    let pairs = u32::try_from(nodes * (nodes - 1)).expect("a cluster is small");
    stats.quiet_time = config.quiet_time * pairs;
    stats.mistakes = cluster.verdicts.stop_counting(cluster.now());

    for _ in 0..config.deaths {
        cluster.advance(MIN_FAULT_GAP + fault_rng.duration(Duration::ZERO, MIN_FAULT_GAP));
        let dead = fault_rng.index(nodes);
        cluster.kill(dead);
        let observers = (0..nodes).filter(|&node| node != dead);
        let pairs: Vec<(usize, usize)> = observers.map(|observer| (observer, dead)).collect();
        for time in measure_detection(&mut cluster, &pairs) {
            stats.death.add(time);
        }
        cluster.start(dead);
    }
    for _ in 0..config.deaths {
        cluster.advance(MIN_FAULT_GAP + fault_rng.duration(Duration::ZERO, MIN_FAULT_GAP));
        let from = fault_rng.index(nodes);
        let to = (from + 1 + fault_rng.index(nodes - 1)) % nodes;
        cluster.cut(from, to);
        let times = measure_detection(&mut cluster, &[(to, from), (from, to)]);
        stats.cut_receiver.add(times[0]);
        stats.cut_sender.add(times[1]);
        cluster.heal(from, to);
    }
    stats
}

/// Measures how long each observer takes to permanently suspect its peer: zero if it already does, and `None`
/// if it doesn't within the timeout.
fn measure_detection(cluster: &mut Cluster, pairs: &[(usize, usize)]) -> Vec<Option<Duration>> {
    let failed_at = cluster.now();
    let down_since = |cluster: &Cluster, &(observer, peer): &(usize, usize)| -> Option<Instant> {
        cluster.verdicts.down_since(observer, peer)
    };
    let is_permanent = |cluster: &Cluster, pair: &(usize, usize)| {
        let since = down_since(cluster, pair).map(|since| since.max(failed_at));
        since.is_some_and(|since| cluster.now().since(since) >= MIN_SUSPICION_TIME)
    };
    while cluster.now().since(failed_at) < DETECTION_TIMEOUT
        && !pairs.iter().all(|pair| is_permanent(cluster, pair))
    {
        cluster.advance(POLL_INTERVAL);
    }
    let elapsed = |pair| down_since(cluster, pair).map(|since| since.since(failed_at));
    pairs.iter().map(elapsed).collect()
}
