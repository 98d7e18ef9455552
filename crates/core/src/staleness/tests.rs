//! Compares the model with results that can be computed by hand, and tests how puts are measured.

use std::time::Duration;

use super::DelayHistogram;
use super::ReplicaDelays;
use super::WriteDelays;
use super::distribution::Distribution;
use super::model::{QuorumSetting, StalenessModel};
use crate::identity::NodeId;
use crate::peers::DelaySampler;
use crate::protocol::message::{AckStage, ReplicateRefusal, RequestId};
use crate::random::Random;
use crate::time::Instant;

const MEAN_DELAY_SECS: f64 = 0.010;
const SYNC_TIME: Duration = Duration::from_millis(1);

fn random() -> Random {
    Random::from_seed([7; 32])
}

fn uniform(random: &mut Random) -> f64 {
    ((random.bits() >> 11) + 1) as f64 / (1_u64 << 53) as f64
}

fn exponential(random: &mut Random) -> f64 {
    -MEAN_DELAY_SECS * uniform(random).ln()
}

/// A Pareto distribution with shape 1.5 and a minimum of 1 ms. Its variance is infinite.
fn pareto(random: &mut Random) -> f64 {
    0.001 * uniform(random).powf(-1.0 / 1.5)
}

/// Round trips whose two directions are sampled independently.
fn round_trips(one_way: impl Fn(&mut Random) -> f64) -> DelayHistogram {
    let (mut random, mut round_trips) = (random(), DelayHistogram::default());
    for _ in 0..8000 {
        round_trips.record(Duration::from_secs_f64(one_way(&mut random) + one_way(&mut random)));
    }
    round_trips
}

/// The fraction of samples above `seconds`.
fn fraction_above(distribution: &Distribution, seconds: f64) -> f64 {
    let mut random = random();
    let samples = 200_000;
    (0..samples).filter(|_| distribution.sample(&mut random) > seconds * 1e6).count() as f64
        / f64::from(samples)
}

/// A model of three nodes that each sync in 1 ms, with exponentially distributed network delays.
fn model() -> StalenessModel {
    let constant = |delay| {
        let mut delays = DelayHistogram::default();
        (0..100).for_each(|_| delays.record(delay));
        delays
    };
    let replica =
        ReplicaDelays { round_trips: round_trips(exponential), syncs: constant(SYNC_TIME) };
    let replicas = [2, 3].map(|node| (NodeId::new(node), replica.clone()));
    let delays = WriteDelays { own_syncs: constant(SYNC_TIME), replicas: replicas.into() };
    StalenessModel::from_delays(&delays).expect("there are samples")
}

fn setting(n: u8, r: u8, w: u8) -> QuorumSetting {
    QuorumSetting::new(n, r, w, None).expect("a valid quorum")
}

#[test]
fn histogram_error_is_within_25_percent() {
    for micros in (0..5000).chain([1 << 20, 50_000_000]) {
        let mut delays = DelayHistogram::default();
        delays.record(Duration::from_micros(micros));
        for fraction in [0.0, 1.0] {
            let reported = delays.quantile(fraction).expect("there is one").as_secs_f64() * 1e6;
            let error = (reported - micros as f64).abs();
            assert!(error <= (micros as f64 / 4.0).max(1.0), "{micros} µs reported as {reported}");
        }
    }
    let mut overflow = DelayHistogram::default();
    overflow.record(Duration::MAX);
    assert_eq!(overflow.count(), 1);
    assert_eq!(DelayHistogram::default().quantile(0.5), None);
}

#[test]
fn histogram_favours_recent_samples() {
    let mut delays = DelayHistogram::default();
    (0..100_000).for_each(|_| delays.record(Duration::from_micros(100)));
    (0..20_000).for_each(|_| delays.record(Duration::from_millis(10)));
    assert!(delays.quantile(0.2).expect("there are some") > Duration::from_millis(8));
    assert!(delays.count() <= 8192, "{}", delays.count());
}

#[test]
fn one_way_distribution_preserves_tail() {
    let distribution =
        Distribution::from_round_trips(&round_trips(exponential)).expect("there are some");
    for (seconds, expected) in [(0.001, 0.905), (0.010, 0.368), (0.030, 0.0498), (0.050, 0.0067)] {
        let actual = fraction_above(&distribution, seconds);
        let is_close = (actual / expected - 1.0).abs() < 0.2;
        assert!(is_close, "{actual} of exponential delays are above {seconds} s, not {expected}");
    }
    let distribution =
        Distribution::from_round_trips(&round_trips(pareto)).expect("there are some");
    for seconds in [0.002_f64, 0.005, 0.010, 0.020] {
        let (actual, expected) =
            (fraction_above(&distribution, seconds), (seconds / 0.001).powf(-1.5));
        let is_close = (actual / expected - 1.0).abs() < 0.25;
        assert!(is_close, "{actual} of pareto delays are above {seconds} s, not {expected}");
    }
    let constant = round_trips(|_| 0.005);
    let distribution = Distribution::from_round_trips(&constant).expect("there are some");
    assert!(
        fraction_above(&distribution, 0.0062) < 0.05,
        "{} are too long",
        fraction_above(&distribution, 0.0062)
    );
    assert!(
        fraction_above(&distribution, 0.0038) > 0.95,
        "{} are too short",
        1.0 - fraction_above(&distribution, 0.0038)
    );
}

/// With exponential network delays and constant sync times, the probability of a stale read at a given time
/// after the acknowledgement has a closed form.
#[test]
fn estimates_match_closed_form() {
    let model = model();
    let miss_probability =
        |delay: f64| (-(SYNC_TIME.as_secs_f64() + delay) / MEAN_DELAY_SECS).exp();
    for delay in [0.0, 0.001, 0.005, 0.010, 0.030] {
        let expected = [
            // The write has not arrived when the writer's own sync ends.
            (setting(3, 1, 1), miss_probability(delay)),
            // Another replica has acknowledged. Each direction of its round trip halves the probability.
            (setting(3, 1, 2), miss_probability(delay) / 4.0),
            // The reader queries itself and one other replica. The read is stale only if that replica also
            // lacks the write when the read arrives, after a one-way delay.
            (setting(3, 2, 1), miss_probability(delay).powi(2) / 4.0),
            (setting(3, 2, 2), 0.0),
            (setting(3, 3, 1), 0.0),
            (setting(3, 1, 3), 0.0),
            (setting(1, 1, 1), 0.0),
        ];
        for (setting, expected) in expected {
            let estimate = model.estimate(setting, 3, &mut random());
            let actual = estimate.stale_probability(Duration::from_secs_f64(delay));
            let error = (actual - expected).abs();
            assert!(
                error <= expected * 0.2 && (expected > 0.0 || actual == 0.0),
                "{setting:?} after {delay} s: {actual}, not {expected}"
            );
        }
    }
}

#[test]
fn lower_dw_increases_staleness() {
    let model = model();
    let dw0 = QuorumSetting::new(3, 1, 1, Some(0)).expect("a valid quorum");
    let stale = model.estimate(dw0, 3, &mut random()).stale_probability(Duration::from_millis(10));
    assert!((stale - 0.368).abs() < 0.03, "{stale}");
    let dw1 = QuorumSetting::new(3, 1, 2, Some(1)).expect("a valid quorum");
    let (dw1_stale, dw2_stale) = (
        model.estimate(dw1, 3, &mut random()).stale_probability(Duration::ZERO),
        model.estimate(setting(3, 1, 2), 3, &mut random()).stale_probability(Duration::ZERO),
    );
    assert!(dw1_stale > dw2_stale && dw1_stale < dw2_stale * 1.5, "{dw1_stale}, {dw2_stale}");
}

/// In a larger cluster, most reads arrive at a non-replica, so they take an extra hop and may reach the
/// writer's own copy.
#[test]
fn estimate_includes_extra_hop_of_non_replica_readers() {
    let model = model();
    let delay = Duration::from_millis(5);
    let stale =
        |members| model.estimate(setting(3, 1, 1), members, &mut random()).stale_probability(delay);
    // Two of the three replicas may be missing the write, and the read's own delay halves the probability.
    let via_non_replica = (-0.6_f64).exp() * 2.0 / 3.0 / 2.0;
    let expected = ((-0.6_f64).exp() * 2.0 + via_non_replica * 8.0) / 10.0;
    assert!((stale(11) / expected - 1.0).abs() < 0.1, "{} for {expected}", stale(11));
}

#[test]
fn visibility_delay_inverts_stale_probability() {
    let estimate = model().estimate(setting(3, 1, 1), 3, &mut random());
    for fraction in [0.5, 0.9, 0.99, 0.999] {
        let window = estimate.visibility_delay(fraction);
        let stale = estimate.stale_probability(window);
        assert!(stale <= 1.0 - fraction + 1e-9, "{stale} after {window:?}");
        let before = estimate.stale_probability(window.mul_f64(0.95));
        assert!(before > 1.0 - fraction, "{before} before {window:?}");
    }
    let strict_quorum = model().estimate(setting(3, 2, 2), 3, &mut random());
    assert_eq!(strict_quorum.visibility_delay(0.999), Duration::ZERO);
}

#[test]
fn rejects_impossible_settings() {
    for (n, r, w, dw) in [(3, 4, 1, None), (3, 0, 1, None), (3, 1, 0, None), (3, 1, 2, Some(3))] {
        assert!(QuorumSetting::new(n, r, w, dw).is_err(), "{n} {r} {w} {dw:?}");
    }
    assert_eq!(QuorumSetting::common(1).len(), 1);
    assert_eq!(QuorumSetting::common(3).len(), 4);
}

const PEER: NodeId = NodeId::new(2);
const OTHER: NodeId = NodeId::new(3);

fn at(micros: u64) -> Instant {
    Instant::from_micros(micros)
}

const DURABLE: Result<AckStage, ReplicateRefusal> = Ok(AckStage::Durable);

#[test]
fn sampler_records_sync_and_round_trip_times() {
    let mut sampler = DelaySampler::default();
    let put = RequestId::new(0, 5);
    sampler.start(at(1000), put, 2);
    sampler.on_response(at(1400), PEER, put, Ok(AckStage::Received), Some(Duration::ZERO));
    sampler.on_synced(at(3000), put);
    sampler.on_response(at(4000), PEER, put, DURABLE, Some(Duration::from_millis(2)));
    assert_eq!(sampler.delays().replicas.get(&OTHER), None, "no response yet");
    sampler.on_response(at(900_000), OTHER, put, DURABLE, Some(Duration::from_micros(100)));
    sampler.on_response(at(900_000), OTHER, put, DURABLE, Some(Duration::from_micros(100)));
    let delays = sampler.delays();
    let count_and_max =
        |delays: &DelayHistogram| (delays.count(), delays.quantile(1.0).map(|d| d.as_micros()));
    let assert_near = |delays: &DelayHistogram, micros: u128| {
        let (count, max) = count_and_max(delays);
        assert_eq!(count, 1);
        assert!(max.is_some_and(|max| max.abs_diff(micros) <= micros / 4), "{max:?}");
    };
    assert_near(&delays.own_syncs, 2000);
    assert_near(&delays.replicas[&PEER].syncs, 2000);
    assert_near(&delays.replicas[&PEER].round_trips, 1000);
    assert_near(&delays.replicas[&OTHER].round_trips, 898_900);
    sampler.retain(|node| node == OTHER);
    assert_eq!(sampler.delays().replicas.len(), 1);
}

#[test]
fn sampler_ignores_refusals_and_acks_without_timing() {
    for stage in [Err(ReplicateRefusal::EarlierRound), DURABLE] {
        let mut sampler = DelaySampler::default();
        let put = RequestId::new(0, 5);
        sampler.start(at(1000), put, 2);
        sampler.on_response(at(1400), PEER, put, stage, None);
        sampler.on_response(at(1500), PEER, put, DURABLE, Some(Duration::from_micros(10)));
        sampler.on_synced(at(3000), put);
        assert_eq!(sampler.delays(), &WriteDelays::default());
    }
}

#[test]
fn sampler_skips_rapid_puts_and_slot_collisions() {
    let mut sampler = DelaySampler::default();
    sampler.start(at(0), RequestId::new(0, 1), 1);
    sampler.start(at(100), RequestId::new(0, 2), 1);
    // This request maps to the same slot as the first one, which is still being measured.
    sampler.start(at(5_000), RequestId::new(0, 65), 1);
    for number in [2, 65] {
        sampler.on_synced(at(6_000), RequestId::new(0, number));
    }
    assert_eq!(sampler.delays().own_syncs.count(), 0);
    // The first sample has timed out by now.
    sampler.start(at(20_000_000), RequestId::new(0, 129), 1);
    sampler.on_synced(at(20_001_000), RequestId::new(0, 129));
    assert_eq!(sampler.delays().own_syncs.count(), 1);
}
