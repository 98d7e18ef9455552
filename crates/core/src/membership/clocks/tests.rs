use super::*;
use crate::time::{ClusterClock, WallTime};

const MEMBERS: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];
const ME: NodeId = MEMBERS[0];
const START: u64 = 1_790_000_000_000;
const HOUR: u64 = 3_600_000;

/// A node's clocks at `millis` after the start, with its system clock `ahead` milliseconds fast.
fn now(millis: u64, ahead: u64) -> Now {
    let instant = Instant::from_micros(millis * 1_000);
    Now { instant, wall: WallTime::from_millis(START + millis + ahead) }
}

/// Receives a heartbeat from each peer, delayed by `delay` milliseconds.
fn receive_heartbeats(clocks: &mut Clocks, millis: u64, ahead: [u64; 2], delay: u64) {
    for (&peer, ahead) in MEMBERS[1..].iter().zip(ahead) {
        let sent_at = now(millis - delay, ahead);
        clocks.record(
            now(millis, 0).instant,
            peer,
            ClockSample { sent_at, echo: Some(sent_at.instant) },
        );
    }
}

/// The difference between this node's corrected time and the true time.
fn clock_error(clocks: &mut Clocks, system: Now) -> u64 {
    clocks.compare(system, ME, &MEMBERS);
    let clock = ClusterClock { origin: clocks.origin(), is_checked: true };
    clock.correct(system).wall.as_millis().abs_diff(START + system.instant.as_micros() / 1_000)
}

#[test]
fn follows_majority_clock() {
    let mut clocks = Clocks::default();
    assert_eq!(clock_error(&mut clocks, now(0, HOUR)), HOUR, "no heartbeats yet");
    receive_heartbeats(&mut clocks, 1_000, [0, 0], 0);
    assert_eq!(clock_error(&mut clocks, now(1_000, HOUR)), 0);
    receive_heartbeats(&mut clocks, 2_000, [HOUR, 0], 0);
    assert_eq!(clock_error(&mut clocks, now(2_000, 0)), 0, "a peer is wrong");
    assert_eq!(clock_error(&mut clocks, now(2_000, HOUR)), HOUR, "two of three");
}

#[test]
fn keeps_last_time_without_majority() {
    let mut clocks = Clocks::default();
    receive_heartbeats(&mut clocks, 1_000, [0, 0], 0);
    assert_eq!(clock_error(&mut clocks, now(1_000, 0)), 0);
    assert_eq!(clock_error(&mut clocks, now(600_000, HOUR)), 0, "no recent heartbeats");
    receive_heartbeats(&mut clocks, 601_000, [2 * HOUR, 3 * HOUR], 0);
    assert_eq!(clock_error(&mut clocks, now(601_000, HOUR)), 0, "all differ");
}

#[test]
fn delayed_heartbeats_are_not_sampled() {
    let mut clocks = Clocks::default();
    receive_heartbeats(&mut clocks, 30_000, [0, 0], 20_000);
    assert_eq!(clock_error(&mut clocks, now(30_000, 0)), 0);
    assert!(!clocks.has_had_majority());
}
