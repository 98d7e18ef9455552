//! Demonstrates the budget on a simulated disk: a single queue that requests share with background work, so
//! latency rises with load. The figures are not those of real machines.

use std::collections::VecDeque;

use super::*;

/// The speed of the disk, in bytes a second.
const CAPACITY: u64 = 100 * MIB;
/// The size of one request.
const REQUEST_BYTES: u64 = 256 << 10;
/// These requests use half of the disk's capacity.
const REQUESTS_PER_SECOND: u64 = 200;
/// The size of one chunk of background work.
const CHUNK_BYTES: u64 = MIB;

struct Outcome {
    /// The p99 request latency in the second half of the run.
    p99: Duration,
    /// Background throughput in the second half of the run, in bytes per second.
    background: u64,
}

/// Simulates a steady request rate, in bursts of four. Background work never runs out, and `background`
/// decides when the next chunk may start.
fn run(
    seconds: u64,
    mut background: impl FnMut(&mut BackgroundBudget, Instant) -> bool,
) -> Outcome {
    let mut budget = BackgroundBudget::new(rate(64 * MIB));
    let mut queue: VecDeque<(Option<Instant>, u64)> = VecDeque::new();
    let (mut latencies, mut background_bytes) = (Vec::new(), 0);
    for millis in 0..seconds * 1000 {
        let now = at(millis);
        if millis % (4000 / REQUESTS_PER_SECOND) == 0 {
            queue.extend([(Some(now), REQUEST_BYTES); 4]);
        }
        while background(&mut budget, now) {
            budget.spend(now, CHUNK_BYTES);
            background_bytes += if millis >= seconds * 500 { CHUNK_BYTES } else { 0 };
            queue.push_back((None, CHUNK_BYTES));
        }
        let mut remaining = CAPACITY / 1000;
        while let Some((started_at, bytes)) = queue.front_mut() {
            let served_bytes = remaining.min(*bytes);
            (remaining, *bytes) = (remaining - served_bytes, *bytes - served_bytes);
            if *bytes > 0 {
                break;
            }
            if let Some(started_at) = started_at {
                let latency = at(millis + 1).since(*started_at);
                budget.record_latency(now, Foreground::Put, latency);
                if millis >= seconds * 500 {
                    latencies.push(latency);
                }
            }
            queue.pop_front();
        }
        budget.adjust(now);
    }
    latencies.sort_unstable();
    let p99 = latencies[latencies.len() * 99 / 100];
    Outcome { p99, background: background_bytes * 2 / seconds }
}

#[test]
fn budget_bounds_latency_without_starving_background() {
    let baseline = run(240, |_, _| false);
    let budgeted = run(240, |budget, now| {
        budget.on_wake();
        budget.allows(now)
    });
    // Run at the ceiling, regardless of request latency.
    let mut sent = 0;
    let unbounded = run(240, |_, now| {
        let is_allowed = sent + CHUNK_BYTES <= now.as_micros() * 64 * MIB / 1_000_000;
        sent += if is_allowed { CHUNK_BYTES } else { 0 };
        is_allowed
    });
    assert!(budgeted.p99 <= baseline.p99 * 3, "{:?} against {:?}", budgeted.p99, baseline.p99);
    assert!(unbounded.p99 > baseline.p99 * 10, "{:?} against {:?}", unbounded.p99, baseline.p99);
    assert!(budgeted.background >= 10 * MIB, "{}", budgeted.background);
}
