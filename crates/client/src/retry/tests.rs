use super::*;

/// Reserves all retries that can start at once, and counts them.
fn drain(budget: &RetryBudget, now: Instant) -> usize {
    let deadline = now + Duration::from_millis(1);
    (0..1000).filter_map(|_| budget.reserve(now, Duration::ZERO, deadline)).count()
}

#[test]
fn backoff_doubles_up_to_limit() {
    let delays = [0, 1, 4, 5, u32::MAX].map(|retries| backoff(retries).as_millis());
    assert_eq!(delays, [20, 40, 320, 500, 500]);
    assert!((0..100).all(|_| (MAX_BACKOFF / 2..=MAX_BACKOFF).contains(&jitter(MAX_BACKOFF))));
}

#[test]
fn time_and_successes_refill_budget() {
    let now = Instant::now();
    let budget = RetryBudget::new(now);
    assert_eq!(drain(&budget, now), 100);
    (0..25).for_each(|_| budget.record_success());
    assert_eq!(drain(&budget, now), 2);
    assert_eq!(drain(&budget, now + Duration::from_secs(1)), 10);
    assert_eq!(drain(&budget, now + Duration::from_hours(1)), 100);
}

#[test]
fn retries_wait_in_turn_for_empty_budget() {
    let now = Instant::now();
    let budget = RetryBudget::new(now);
    drain(&budget, now);
    let reserve = || budget.reserve(now, MIN_BACKOFF, now + Duration::from_millis(250));
    let delays = [reserve(), reserve(), reserve()];
    assert_eq!(delays, [Some(100), Some(200), None].map(|ms| ms.map(Duration::from_millis)));
}
