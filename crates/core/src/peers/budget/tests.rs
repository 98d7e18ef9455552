//! The guarantees of the budget, and its behaviour on a disk that slows down under load.

mod shared_disk;

use std::time::Duration;

use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

fn at(millis: u64) -> Instant {
    Instant::default().after(Duration::from_millis(millis))
}

fn rate(bytes: u64) -> BytesPerSecond {
    BytesPerSecond::new(bytes).expect("not 0")
}

/// Simulates one second with `requests` gets and as many puts. Gets take `latency`, and puts twice that.
fn run_second(
    budget: &mut BackgroundBudget,
    start_ms: u64,
    requests: u64,
    latency: Duration,
) -> Option<AllowanceChange> {
    let mut change = None;
    for number in 0..requests {
        let now = at(start_ms + number * 1000 / requests);
        budget.record_latency(now, Foreground::Get, latency);
        budget.record_latency(now, Foreground::Put, latency * 2);
        change = change.or(budget.adjust(now));
    }
    change.or(budget.adjust(at(start_ms + 1000)))
}

#[test]
fn backup_always_gets_sixteenth_of_ceiling() {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    let mut bytes_read = 0;
    for now in (0..10_000).map(at) {
        if budget.allows_backup(now) {
            budget.spend_on_backup(now, MIB / 4);
            bytes_read += MIB / 4;
        }
    }
    // The allowance has stayed at its floor, which adds 2.5 MiB.
    assert!((40 * MIB..44 * MIB).contains(&bytes_read), "{bytes_read}");
    assert_eq!(budget.spent(), bytes_read);
}

#[test]
fn refill_rate_grows_with_headroom() {
    let mib_per_second = |headroom| {
        let mut budget = BackgroundBudget::new(rate(64 * MIB));
        budget.headroom = headroom;
        for now in (0..10_000).map(at) {
            if budget.allows_refill(now) {
                budget.spend_on_refill(now, MIB / 4);
            }
        }
        assert!(budget.allows(at(10_000)), "other work keeps its allowance");
        (budget.spent() + 5 * MIB) / MIB / 10
    };
    let half = Headroom::from_busy_time(Duration::from_millis(250), Duration::from_secs(1));
    assert_eq!([Headroom::NONE, half, Headroom::FULL].map(mib_per_second), [4, 10, 16]);
}

#[derive(Clone, Debug)]
enum Op {
    Advance(u64),
    Finish(Foreground, u64),
    Spend(u64),
    Read(u64),
    Wake,
}

fn any_op() -> impl Strategy<Value = Op> {
    let kind = prop_oneof![Just(Foreground::Get), Just(Foreground::Put)];
    prop_oneof![
        3 => (0_u64..3_000).prop_map(Op::Advance),
        4 => (kind, 0_u64..10_000_000).prop_map(|(kind, elapsed)| Op::Finish(kind, elapsed)),
        4 => (0..MIB).prop_map(Op::Spend),
        1 => (0..MIB).prop_map(Op::Read),
        2 => Just(Op::Wake),
    ]
}

proptest! {
    /// The allowance always stays within its bounds. Spending never exceeds it, except for one burst and the
    /// debt of one task.
    #[test]
    fn allowance_is_bounded_and_not_overspent(
        ceiling in 1..200 * MIB,
        ops in prop::collection::vec(any_op(), 0..400),
    ) {
        let mut budget = BackgroundBudget::new(rate(ceiling));
        let floor = ceiling.min(BytesPerSecond::FLOOR.get());
        let (mut now, mut earned, mut spent) = (0, i128::from(ceiling.div_ceil(4)), 0_i128);
        let mut largest = 0;
        for op in ops {
            match op {
                Op::Advance(millis) => {
                    earned += i128::from(budget.allowance().get()) * i128::from(millis) / 1000 + 1;
                    now += millis;
                }
                Op::Finish(kind, micros) => {
                    budget.record_latency(at(now), kind, Duration::from_micros(micros));
                }
                // Keep it small enough that no debt is written off.
                Op::Spend(bytes) if budget.allows(at(now)) => {
                    let bytes = bytes.min(floor);
                    largest = largest.max(bytes);
                    budget.spend(at(now), bytes);
                    spent += i128::from(bytes);
                }
                Op::Read(bytes) => {
                    let bytes = bytes.min(budget.available(at(now)));
                    budget.spend(at(now), bytes);
                    spent += i128::from(bytes);
                }
                Op::Wake => budget.on_wake(),
                Op::Spend(_) => {}
            }
            prop_assert!(spent <= earned + i128::from(largest), "{spent} of {earned}");
            budget.adjust(at(now));
            prop_assert!((floor..=ceiling).contains(&budget.allowance().get()));
        }
        prop_assert_eq!(i128::from(budget.spent()), spent);
    }

    /// After any slowdown, the allowance reaches the ceiling within a minute of latency returning to normal.
    #[test]
    fn allowance_recovers_after_slowdown(
        ceiling in 1..200 * MIB,
        slow_millis in prop::collection::vec(1_u64..5_000, 0..60),
        requests in 20_u64..40,
    ) {
        let mut budget = BackgroundBudget::new(rate(ceiling));
        let baseline = Duration::from_millis(2);
        run_second(&mut budget, 0, requests, baseline);
        let mut now = 1000;
        for millis in slow_millis {
            run_second(&mut budget, now, requests, Duration::from_millis(millis));
            now += 1000;
        }
        for _ in 0..60 {
            run_second(&mut budget, now, requests, baseline);
            now += 1000;
        }
        prop_assert_eq!(budget.allowance(), rate(ceiling));
    }

    /// A refused task is always woken within a bounded time, and then has budget available.
    #[test]
    fn waiter_is_woken_and_served(ceiling in 1..200 * MIB, debt in 0..64 * MIB) {
        let mut budget = BackgroundBudget::new(rate(ceiling));
        budget.spend(at(1), budget.allowance().get() / 4 + 1 + debt);
        prop_assert!(!budget.allows(at(1)));
        let wake_time = budget.wake_at(at(1)).expect("a task is waiting");
        prop_assert!(budget.wake_at(at(2)).is_none(), "one timer is enough");
        prop_assert!(wake_time.since(at(1)) <= MAX_DEBT + SLICE * 2);
        budget.on_wake();
        prop_assert!(budget.allows(wake_time));
    }
}

#[test]
fn slow_requests_halve_allowance_and_report_once() {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    let baseline = Duration::from_millis(2);
    for number in 0..40 {
        run_second(&mut budget, number * 1000, 50, baseline);
    }
    assert_eq!(budget.allowance(), rate(64 * MIB));
    budget.spend(at(40_500), 64 * MIB);
    let change = run_second(&mut budget, 40_000, 50, Duration::from_millis(20));
    assert_eq!(change, Some(AllowanceChange::Cut(rate(32 * MIB))));
    budget.spend(at(41_500), 32 * MIB);
    assert_eq!(run_second(&mut budget, 41_000, 50, Duration::from_millis(20)), None);
    assert_eq!(budget.allowance(), rate(16 * MIB));
    let changes: Vec<AllowanceChange> =
        (42..90).filter_map(|s| run_second(&mut budget, s * 1000, 50, baseline)).collect();
    assert_eq!(changes, [AllowanceChange::Restored]);
}

#[test]
fn allowance_recovers_gradually_and_reports_at_ceiling() {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    let baseline = Duration::from_millis(2);
    assert!((0..40).all(|number| run_second(&mut budget, number * 1000, 50, baseline).is_none()));
    budget.spend(at(40_500), 64 * MIB);
    run_second(&mut budget, 40_000, 50, Duration::from_millis(20));
    for number in 41..90 {
        let before = budget.allowance().get();
        let change = run_second(&mut budget, number * 1000, 50, baseline);
        let allowance = budget.allowance();
        assert!(allowance.get() <= before + before / 4, "{before} and then {allowance:?}");
        assert_eq!(change.is_some(), before < allowance.get() && allowance == rate(64 * MIB));
    }
    assert_eq!(budget.allowance(), rate(64 * MIB));
}

/// If requests slow down for another reason, background work is throttled only until the baseline has
/// adapted.
#[test]
fn baseline_adapts_to_unrelated_slowdown() {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    run_second(&mut budget, 0, 50, Duration::from_millis(2));
    let slower = Duration::from_millis(30);
    for number in 1..20 {
        run_second(&mut budget, number * 1000, 50, slower);
    }
    assert!(budget.allowance() < rate(8 * MIB), "{:?}", budget.allowance());
    for number in 20..120 {
        run_second(&mut budget, number * 1000, 50, slower);
    }
    assert_eq!(budget.allowance(), rate(64 * MIB));
}

/// A slowdown of just one kind of request is detected.
#[test]
fn slow_puts_are_not_hidden_by_fast_gets() {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    let mut run_window = |number: u64, put_millis: u64| {
        for sample in 0..500 {
            let now = at(number * 1000 + sample);
            budget.record_latency(now, Foreground::Get, Duration::from_millis(1));
            if sample % 20 == 0 {
                budget.record_latency(now, Foreground::Put, Duration::from_millis(put_millis));
            }
        }
        if number >= 20 {
            budget.spend(at(number * 1000 + 600), 8 * MIB);
        }
        budget.adjust(at((number + 1) * 1000))
    };
    let _ = run_window(0, 5);
    assert!((1..30).all(|number| run_window(number, 5).is_none()));
    assert!(matches!(run_window(30, 50), Some(AllowanceChange::Cut(_))));
}

/// Without requests, the allowance reaches the ceiling within seconds.
#[test]
fn allowance_doubles_without_requests() {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    assert_eq!(budget.allowance(), BytesPerSecond::FLOOR);
    assert!((1..=8).all(|second| budget.adjust(at(second * 1001)).is_none()));
    assert_eq!(budget.allowance(), rate(64 * MIB));
}
