use std::collections::VecDeque;

use super::*;

const ROUND_TRIP: Duration = Duration::from_millis(70);

fn arrival(at: Instant, round_trip: Duration) -> Arrival {
    Arrival {
        at,
        service_time: Duration::ZERO,
        bytes: None,
        round_trip,
        probe_time: round_trip,
        min_probe_time: None,
    }
}

/// A sender that always has 10 kB to send, on a link with one queue.
struct Flow {
    window: Window,
    now: Instant,
    busy_until: Instant,
    arrivals: VecDeque<(RequestId, Instant)>,
    sent: u64,
}

impl Flow {
    fn new() -> Self {
        let now = Instant::default();
        Self { window: Window::default(), now, busy_until: now, arrivals: VecDeque::new(), sent: 0 }
    }

    /// Returns the percentage of the bandwidth that was used, and the longest queue.
    fn run(
        &mut self,
        seconds: u64,
        bytes_per_second: u64,
        round_trip: Duration,
    ) -> (u64, Duration) {
        let sent_before = self.sent;
        let mut longest = Duration::ZERO;
        for _ in 0..seconds * 1000 {
            self.now = self.now.after(Duration::from_millis(1));
            while let Some((id, at)) = self.arrivals.pop_front_if(|(_, at)| *at <= self.now) {
                let arrival = arrival(at, round_trip);
                self.window.finish(id, arrival);
            }
            while self.window.room(self.now).is_some() {
                self.sent += 1;
                let id = RequestId::new(0, self.sent);
                self.window.start(id, 10_000, self.now, self.now.after(Duration::from_hours(1)));
                let time = Duration::from_micros(10_000 * 1_000_000 / bytes_per_second);
                self.busy_until = self.busy_until.max(self.now).after(time);
                self.arrivals.push_back((id, self.busy_until.after(round_trip)));
            }
            longest = longest.max(self.busy_until.since(self.now));
        }
        (100 * (self.sent - sent_before) * 10_000 / (seconds * bytes_per_second), longest)
    }
}

#[test]
fn window_fills_any_link_and_keeps_its_queue_short() {
    for bytes_per_second in [250_000, 625_000, 12_500_000, 50_000_000] {
        let mut flow = Flow::new();
        let (_, overshoot) = flow.run(3, bytes_per_second, ROUND_TRIP);
        assert!(overshoot <= 3 * TARGET_DELAY, "{overshoot:?} at {bytes_per_second}");
        let (percent, queue) = flow.run(20, bytes_per_second, ROUND_TRIP);
        assert!(percent >= 90, "{percent} % of {bytes_per_second}");
        assert!(queue <= 3 * TARGET_DELAY, "{queue:?} at {bytes_per_second}");
    }
}

#[test]
fn window_shrinks_with_the_bandwidth() {
    let mut flow = Flow::new();
    flow.run(10, 5_000_000, ROUND_TRIP);
    flow.run(10, 625_000, ROUND_TRIP);
    let (percent, queue) = flow.run(20, 625_000, ROUND_TRIP);
    assert!(percent >= 90 && queue <= 3 * TARGET_DELAY, "{percent} %, {queue:?}");
}

#[test]
fn window_recovers_on_a_longer_route() {
    let mut flow = Flow::new();
    let detour = Duration::from_millis(400);
    flow.run(10, 625_000, ROUND_TRIP);
    flow.run(2 * ROUTE_TIME.as_secs(), 625_000, detour);
    assert!(flow.run(20, 625_000, detour).0 >= 80);
}

#[test]
fn wrong_estimate_of_the_round_trip_is_ignored() {
    let mut window = Window::default();
    let mut now = Instant::default();
    for number in 1..20 {
        let id = RequestId::new(0, number);
        window.start(id, MIN_BYTES / 3, now, now.after(Duration::from_secs(5)));
        now = now.after(Duration::from_millis(150));
        window.finish(id, arrival(now, Duration::from_millis(1)));
        assert_eq!(window.room(now), Some(MIN_BYTES));
    }
}

#[test]
fn slow_start_of_tcp_is_no_queue() {
    let mut window = Window::default();
    let round_trip = Duration::from_millis(150);
    for second in 1..20 {
        let id = RequestId::new(0, second);
        let now = Instant::default().after(Duration::from_secs(second));
        window.start(id, 100_000, now, now.after(Duration::from_secs(5)));
        let at = now.after(4 * round_trip);
        window.finish(id, arrival(at, round_trip));
        assert!(window.room(at).is_some());
    }
}

#[test]
fn large_value_causes_a_pause_only_if_it_delays_probes() {
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    for (probe_time, resumes_at) in [(ROUND_TRIP, 4), (Duration::from_secs(3), 32)] {
        let mut window = Window::default();
        let id = RequestId::new(0, 1);
        window.start(id, 1 << 20, at(0), at(13));
        window.finish(id, Arrival { probe_time, ..arrival(at(4), ROUND_TRIP) });
        assert_eq!((4..200).find(|&second| window.room(at(second)).is_some()), Some(resumes_at));
    }
}

#[test]
fn transfer_on_a_crowded_link_outlasts_its_deadline() {
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let mut window = Window::default();
    let id = RequestId::new(0, 1);
    window.start(id, 10_000, at(0), at(13));
    window.expire(at(20), Duration::from_secs(3));
    assert!(window.contains(id));
    window.expire(at(20), Duration::ZERO);
    assert!(!window.contains(id));
}

#[test]
fn crowded_link_is_no_longer_route() {
    let at = |seconds| Instant::default().after(Duration::from_secs(seconds));
    let mut window = Window::default();
    window.start(RequestId::new(0, 0), 0, at(0), at(5));
    window.finish(RequestId::new(0, 0), arrival(at(0).after(ROUND_TRIP), ROUND_TRIP));
    for second in (1..40).step_by(2) {
        let id = RequestId::new(0, second);
        window.start(id, 10_000, at(second), at(second + 5));
        window.finish(id, arrival(at(second + 2), Duration::from_secs(2)));
    }
    assert_eq!((window.base, window.limit), (Some(ROUND_TRIP), MIN_BYTES));
    // After 2 s for 10 kB, the minimum rate allows a pause of 1.2 s.
    assert_eq!(100 * window.duty / FULL_DUTY, 61);
}

#[test]
fn first_transfer_in_a_queue_is_late() {
    let start = Instant::default();
    let mut window = Window::default();
    let id = RequestId::new(0, 1);
    window.start(id, 10_000, start, start.after(Duration::from_secs(5)));
    let late = arrival(start.after(Duration::from_millis(500)), ROUND_TRIP);
    window.finish(id, Arrival { min_probe_time: Some(ROUND_TRIP), ..late });
    assert_eq!((window.limit, window.duty), (MIN_BYTES, FULL_DUTY / 2));
}
