//! Checks properties of the measurements that don't depend on their exact numbers.

use std::time::Duration;

use clap::ValueEnum;

use super::cluster::{Cluster, Setup};
use super::delays::Delays;
use super::links::{Network, Order};
use super::run::{RunConfig, measure};
use super::stats::{DetectionTimes, DetectorStats};
use super::study::Study;
use stator_sim::rng::Rng;

fn config(delays: Delays, lost_percent: u32, threshold: f64) -> RunConfig {
    let network = Network { delays, lost_percent, order: Order::Fifo };
    let setup = Setup { nodes: 4, threshold, network };
    RunConfig { seed: 1, quiet_time: Duration::from_mins(20), deaths: 3, setup }
}

fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}

/// Asserts that each of the three deaths was detected by all three survivors, and each of the three cuts by
/// both ends.
fn assert_all_detected(stats: &DetectorStats) {
    assert_eq!(stats.undetected(), 0, "{stats:?}");
    let counts = [&stats.death, &stats.cut_receiver, &stats.cut_sender].map(DetectionTimes::count);
    assert_eq!(counts, [9, 3, 3]);
}

#[test]
fn seed_determines_results() {
    let pareto = config(Delays::Pareto, 10, 3.0);
    let stats = measure(pareto);
    assert_eq!(stats, measure(pareto));
    assert_ne!(stats, measure(RunConfig { seed: 2, ..pareto }));
}

#[test]
fn constant_delays_give_no_mistakes_and_predicted_times() {
    for threshold in [3.0, 8.0] {
        let stats = measure(config(Delays::Constant, 0, threshold));
        assert_all_detected(&stats);
        assert_eq!(stats.mistakes.count, 0);
        assert_eq!(stats.mistakes.total, Duration::ZERO);
        // phi = silence / mean · log10 e, with a mean of 1 to 1.1 intervals of 1 s. The last heartbeat was up
        // to one interval before the death, and observers evaluate phi at least once a second.
        let silence = threshold / std::f64::consts::LOG10_E;
        for times in [&stats.death, &stats.cut_receiver, &stats.cut_sender] {
            assert!(seconds(times.percentile(0)) >= silence - 1.1, "{times:?}");
            assert!(seconds(times.max()) <= silence * 1.1 + 1.1, "{times:?}");
        }
    }
}

#[test]
fn failures_are_detected_on_lossy_networks() {
    for &delays in Delays::value_variants() {
        assert_all_detected(&measure(config(delays, 10, 8.0)));
    }
}

#[test]
fn stalls_beyond_threshold_count_as_mistakes() {
    let stats = measure(config(Delays::Stalls, 0, 3.0));
    assert!(stats.mistakes.count > 0, "stalls of 5 to 25 s, and phi 3 is 7 s of silence");
    assert!(seconds(stats.mistakes.max) < 25.0);
    assert!(stats.mistakes.total >= stats.mistakes.max);
    let high_threshold = measure(config(Delays::Stalls, 0, 16.0));
    assert_eq!(high_threshold.mistakes.count, 0, "phi 16 is 37 s of silence");
}

#[test]
fn unordered_links_raise_fewer_alarms() {
    let ordered = config(Delays::Pareto, 0, 2.0);
    let mut unordered = ordered;
    unordered.setup.network.order = Order::Unordered;
    let (ordered, unordered) = (measure(ordered), measure(unordered));
    assert!(ordered.mistakes.count > unordered.mistakes.count);
}

#[test]
fn study_covers_all_settings_and_seeds() {
    let study = Study {
        seeds: 0..3,
        nodes: 2,
        quiet_time: Duration::from_mins(1),
        deaths: 1,
        thresholds: vec![4.0, 8.0],
        delays: vec![Delays::Constant, Delays::Bursts],
        lost_percents: vec![0, 1],
        order: Order::Fifo,
    };
    let mut rows = Vec::new();
    assert_eq!(study.run(|row| rows.push(row.clone())), 0);
    assert_eq!(rows.len(), 8);
    for row in &rows {
        assert_eq!(row.stats.quiet_time, Duration::from_mins(3 * 2), "seeds times ordered pairs");
        assert_eq!(row.stats.death.count(), 3);
        assert_eq!(row.text().len(), super::study::Row::header().len(), "the table's columns fit");
    }
    let mut second = Vec::new();
    study.run(|row| second.push(row.json()));
    let first: Vec<_> = rows.iter().map(super::study::Row::json).collect();
    assert_eq!(first, second);
}

#[test]
fn paused_node_does_not_suspect_peers() {
    let mut cluster = Cluster::new(config(Delays::Constant, 0, 8.0).setup, &Rng::from_seed(1));
    cluster.advance(Duration::from_mins(3));
    cluster.verdicts.start_counting(cluster.now());
    cluster.pause(0, Duration::from_mins(1));
    cluster.advance(Duration::from_mins(2));
    assert!((1..4).all(|peer| cluster.verdicts.down_since(0, peer).is_none()));
    // Each of the three peers suspected the paused node once, and there were no other mistakes.
    assert_eq!(cluster.verdicts.stop_counting(cluster.now()).count, 3);
}

#[test]
fn paused_node_keeps_suspecting_dead_peer() {
    let mut cluster = Cluster::new(config(Delays::Constant, 0, 8.0).setup, &Rng::from_seed(1));
    cluster.advance(Duration::from_mins(3));
    cluster.kill(1);
    cluster.advance(Duration::from_mins(1));
    let since = cluster.verdicts.down_since(0, 1);
    assert!(since.is_some());
    cluster.pause(0, Duration::from_secs(5));
    cluster.advance(Duration::from_mins(1));
    assert_eq!(cluster.verdicts.down_since(0, 1), since, "the dead peer was briefly trusted again");
}
