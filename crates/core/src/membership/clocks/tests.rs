use super::*;
use crate::time::{ClusterClock, WallTime};

const MEMBERS: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];
const ME: NodeId = MEMBERS[0];
const START: u64 = 1_790_000_000_000;
const HOUR: u64 = 3_600_000;

/// The clocks of a node `millis` after the start, whose system clock is `ahead`.
fn now(millis: u64, ahead: u64) -> Now {
    let instant = Instant::from_micros(millis * 1_000);
    Now { instant, wall: WallTime::from_millis(START + millis + ahead) }
}

/// Both peers send a heartbeat that takes `delay`.
fn hear(clocks: &mut Clocks, millis: u64, ahead: [u64; 2], delay: u64) {
    for (&peer, ahead) in MEMBERS[1..].iter().zip(ahead) {
        let sent = now(millis - delay, ahead);
        clocks.take(now(millis, 0).instant, peer, ClockSample { sent, echo: Some(sent.instant) });
    }
}

/// How far the time that this node acts on is ahead of the true time.
fn error(clocks: &mut Clocks, system: Now) -> u64 {
    clocks.compare(system, ME, &MEMBERS);
    let clock = ClusterClock { origin: clocks.origin(), is_checked: true };
    clock.correct(system).wall.as_millis().abs_diff(START + system.instant.as_micros() / 1_000)
}

#[test]
fn one_clock_is_outvoted_and_a_majority_is_followed() {
    let mut clocks = Clocks::default();
    assert_eq!(error(&mut clocks, now(0, HOUR)), HOUR, "nobody was heard yet");
    hear(&mut clocks, 1_000, [0, 0], 0);
    assert_eq!(error(&mut clocks, now(1_000, HOUR)), 0);
    hear(&mut clocks, 2_000, [HOUR, 0], 0);
    assert_eq!(error(&mut clocks, now(2_000, 0)), 0, "a peer is wrong");
    assert_eq!(error(&mut clocks, now(2_000, HOUR)), HOUR, "two of three");
}

#[test]
fn without_a_majority_the_last_time_is_kept() {
    let mut clocks = Clocks::default();
    hear(&mut clocks, 1_000, [0, 0], 0);
    assert_eq!(error(&mut clocks, now(1_000, 0)), 0);
    assert_eq!(error(&mut clocks, now(600_000, HOUR)), 0, "no peer is heard");
    hear(&mut clocks, 601_000, [2 * HOUR, 3 * HOUR], 0);
    assert_eq!(error(&mut clocks, now(601_000, HOUR)), 0, "all differ");
}

#[test]
fn heartbeats_that_waited_in_a_socket_are_no_samples() {
    let mut clocks = Clocks::default();
    hear(&mut clocks, 30_000, [0, 0], 20_000);
    assert_eq!(error(&mut clocks, now(30_000, 0)), 0);
    assert!(!clocks.has_had_majority());
}
