use super::*;

#[test]
fn only_the_longest_freeze_since_the_arrival_counts() {
    let freezes = Freezes::default();
    let arrivals = [1, 9, 2, 3, 3].map(|seconds| {
        let arrival = freezes.arrival_now();
        freezes.record(Duration::from_secs(seconds));
        arrival
    });
    let min_timeout = |arrival: Arrival| {
        (0..20).find(|&seconds| arrival.check(Duration::from_secs(seconds)).is_ok())
    };
    assert_eq!(arrivals.map(min_timeout), [9, 9, 3, 3, 3].map(Some));
    assert_eq!(min_timeout(freezes.arrival_now()), Some(0));
}

#[test]
fn a_write_notices_a_freeze_before_the_detector_does() {
    let heartbeat_ms = Some((now_ms() - 3000).into());
    let freezes = Freezes(Arc::new(Shared { heartbeat_ms, ..Shared::default() }));
    assert_eq!(freezes.arrival_now().check(Duration::from_secs(2)), Err(RequestError::Expired));
}
