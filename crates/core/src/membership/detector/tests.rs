use proptest::prelude::*;

use super::*;
use crate::random::Random;

const INTERVAL: Duration = Duration::from_secs(1);
const THRESHOLD: f64 = 8.0;

fn at(millis: u64) -> Instant {
    Instant::from_micros(millis * 1000)
}

/// A peer that has sent heartbeats and echoes once a second for `beats` seconds.
fn healthy(beats: u64) -> Detector {
    let mut detector = Detector::new(INTERVAL, at(0));
    for beat in 1..=beats {
        detector.on_heartbeat(at(beat * 1000), beat, beat);
    }
    detector
}

/// A number in (0, 1].
fn unit(random: &mut Random) -> f64 {
    (f64::from(random.below(1 << 24)) + 1.0) / f64::from(1 << 24)
}

/// The fraction of intervals in which a live peer would have been considered down.
fn false_alarms(beats: u64, mut interval_millis: impl FnMut() -> u64) -> f64 {
    let mut detector = Detector::new(INTERVAL, at(0));
    let (mut now, mut alarms) = (0, 0);
    for beat in 1..=beats {
        now += interval_millis();
        alarms += u64::from(detector.suspicion(at(now), THRESHOLD).is_some());
        detector.on_heartbeat(at(now), beat, beat);
    }
    alarms as f64 / beats as f64
}

#[test]
fn silent_peer_is_down_after_about_18_intervals() {
    let detector = healthy(100);
    assert!(detector.suspicion(at(100_000 + 15_000), THRESHOLD).is_none());
    assert!(detector.suspicion(at(100_000 + 20_000), THRESHOLD).is_some());
}

#[test]
fn unseen_peer_gets_twice_the_time() {
    let detector = Detector::new(INTERVAL, at(0));
    assert!(detector.suspicion(at(30_000), THRESHOLD).is_none());
    assert!(detector.suspicion(at(40_000), THRESHOLD).is_some());
    assert_eq!(detector.last_seen(), None);
}

#[test]
fn both_ends_detect_one_way_failure() {
    // From 60 s on, messages from `local` are lost, while those from `remote` still arrive.
    let (mut local, mut remote) = (healthy(60), healthy(60));
    for beat in 61..=90 {
        local.on_heartbeat(at(beat * 1000), beat, remote.sequence());
    }
    assert!(remote.suspicion(at(90_000), THRESHOLD).is_some(), "remote receives nothing");
    assert!(local.suspicion(at(90_000), THRESHOLD).is_some(), "the echo does not advance");
    remote.on_heartbeat(at(91_000), 91, 91);
    local.on_heartbeat(at(91_000), 91, remote.sequence());
    assert!(local.suspicion(at(91_000), THRESHOLD).is_none());
}

#[test]
fn suspicion_lasts_until_fresh_round_trip() {
    let mut detector = healthy(60);
    detector.suspect(61);
    assert!(detector.suspicion(at(60_001), THRESHOLD).is_some());
    detector.on_message(at(60_100));
    detector.on_heartbeat(at(61_000), 61, 60);
    assert!(
        detector.suspicion(at(61_000), THRESHOLD).is_some(),
        "the echo is older than the suspicion"
    );
    detector.on_heartbeat(at(62_000), 62, 61);
    assert!(detector.suspicion(at(62_000), THRESHOLD).is_none());
}

#[test]
fn handshake_clears_suspicion() {
    let mut detector = healthy(60);
    detector.suspect(61);
    detector.on_handshake(at(60_500));
    assert!(detector.suspicion(at(60_500), THRESHOLD).is_none());
}

#[test]
fn message_bursts_do_not_raise_sensitivity() {
    let mut detector = healthy(60);
    for millis in 60_000..62_000 {
        detector.on_message(at(millis));
    }
    assert!(detector.suspicion(at(70_000), THRESHOLD).is_none());
}

#[test]
fn long_outage_does_not_lower_sensitivity() {
    let mut detector = healthy(100);
    detector.on_heartbeat(at(3_600_000), 101, 101);
    assert!(detector.suspicion(at(3_600_000 + 20_000), THRESHOLD).is_some());
}

#[test]
fn local_pause_does_not_count_as_silence() {
    let mut detector = healthy(60);
    assert!(detector.suspicion(at(120_000), THRESHOLD).is_some());
    detector.discount_pause(at(120_000), Duration::from_secs(59));
    assert!(detector.suspicion(at(120_000), THRESHOLD).is_none());
}

#[test]
fn local_pause_keeps_earlier_suspicion() {
    let mut detector = healthy(60);
    assert!(detector.suspicion(at(90_000), THRESHOLD).is_some());
    detector.discount_pause(at(95_000), Duration::from_secs(5));
    assert!(detector.suspicion(at(95_000), THRESHOLD).is_some());
}

#[test]
fn local_pause_does_not_move_activity_into_future() {
    let mut detector = healthy(60);
    detector.on_message(at(65_000));
    detector.discount_pause(at(65_000), Duration::from_secs(5));
    assert!(detector.suspicion(at(85_000), THRESHOLD).is_some());
}

#[test]
fn repeated_pauses_do_not_hide_dead_peer() {
    let mut detector = healthy(60);
    let pause = Duration::from_secs(5);
    let wakes = (1..=4).map(|n| at(60_000 + n * 12_000));
    wakes.for_each(|now| detector.discount_pause(now, pause));
    assert!(detector.suspicion(at(60_000 + 48_000), THRESHOLD).is_some());
}

#[test]
fn heavy_tailed_delays_raise_few_false_alarms() {
    // One second plus a Pareto delay (α = 1.5, minimum 100 ms), which has infinite variance.
    for seed in 0..20 {
        let mut random = Random::from_seed([seed; 32]);
        let rate = false_alarms(2000, || 1000 + (100.0 / unit(&mut random).powf(1.0 / 1.5)) as u64);
        assert!(rate < 0.002, "seed {seed}: {rate}");
    }
}

#[test]
fn tolerates_one_third_heartbeat_loss() {
    for seed in 0..20 {
        let mut random = Random::from_seed([seed; 32]);
        let rate = false_alarms(2000, || {
            let mut millis = 1000;
            while random.below(3) == 0 {
                millis += 1000;
            }
            millis
        });
        assert!(rate == 0.0, "seed {seed}: {rate}");
    }
}

#[test]
fn mean_uses_only_last_100_intervals() {
    let mut detector = Detector::new(INTERVAL, at(0));
    let mut now = 0;
    for (beat, interval) in (1..=400).zip([4000; 200].into_iter().chain([1000; 200])) {
        now += interval;
        detector.on_heartbeat(at(now), beat, beat);
    }
    assert!(
        detector.suspicion(at(now + 20_000), THRESHOLD).is_some(),
        "old intervals are forgotten"
    );
}

#[test]
fn duplicate_heartbeat_is_sampled_once() {
    let (mut once, mut twice) = (Detector::new(INTERVAL, at(0)), Detector::new(INTERVAL, at(0)));
    for beat in 1..=50 {
        once.on_heartbeat(at(beat * 4000), beat, beat);
        twice.on_heartbeat(at(beat * 4000), beat, beat);
        twice.on_heartbeat(at(beat * 4000 + 1), beat, beat);
    }
    let (now, later) = (at(200_001), at(230_000));
    once.on_message(now);
    assert!((once.phi(later) - twice.phi(later)).abs() < 0.01);
}

#[test]
fn any_message_updates_last_seen() {
    let mut detector = healthy(60);
    detector.on_message(at(75_000));
    assert_eq!(detector.last_seen(), Some(at(75_000)));
    detector.on_heartbeat(at(76_000), 61, 61);
    assert_eq!(detector.last_seen(), Some(at(76_000)));
}

#[test]
fn phi_at_threshold_is_not_suspected() {
    let detector = healthy(60);
    let phi = detector.phi(at(70_000));
    assert_eq!(detector.suspicion(at(70_000), phi), None);
    assert_eq!(detector.suspicion(at(70_001), phi), Some(Suspicion::Down));
}

proptest! {
    #[test]
    fn phi_grows_with_silence(beats in 0_u64..200, silence in 0_u64..100_000, extra in 1_u64..100_000) {
        let detector = healthy(beats);
        let end = beats * 1000 + silence;
        prop_assert!(detector.phi(at(end)) < detector.phi(at(end + extra)));
    }

    #[test]
    fn regular_heartbeats_never_alarm(jitter in prop::collection::vec(0_u64..500, 1..300)) {
        let mut jitter = jitter.into_iter().cycle();
        let rate = false_alarms(300, || 750 + jitter.next().expect("it never ends"));
        prop_assert!(rate == 0.0);
    }
}
