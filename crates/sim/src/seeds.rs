//! Processes seeds in parallel, with one thread per core, and delivers the results in seed order.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

/// Runs `work` for every seed. `on_result` receives each result once all earlier seeds are done.
pub fn for_each_ordered<T: Send>(
    seeds: Range<u64>,
    work: impl Fn(u64) -> T + Sync,
    mut on_result: impl FnMut(T),
) {
    let (next, work) = (AtomicU64::new(seeds.start), &work);
    let workers = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            let (sender, next) = (sender.clone(), &next);
            scope.spawn(move || {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    sender.send((seed, work(seed))).expect("the receiver outlives the workers");
                }
            });
        }
        drop(sender);
        let (mut pending, mut next_seed) = (BTreeMap::new(), seeds.start);
        for (seed, result) in results {
            pending.insert(seed, result);
            while let Some(result) = pending.remove(&next_seed) {
                on_result(result);
                next_seed += 1;
            }
        }
    });
}

/// Parses a range of seeds, written as `A..B`; B is excluded.
pub fn parse_range(text: &str) -> Result<Range<u64>, String> {
    let bounds =
        text.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    bounds.filter(|range| !range.is_empty()).ok_or_else(|| {
        format!(
            "{text:?} is not a seed range: expected START..END with START below END, such as 0..100"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_nonempty_ranges() {
        assert_eq!(parse_range("3..7"), Ok(3..7));
        for text in ["7..3", "3..3", "3", "..", "a..b", "0..-1"] {
            assert!(parse_range(text).is_err(), "{text}");
        }
    }

    #[test]
    fn results_arrive_in_seed_order() {
        let mut results = Vec::new();
        let slow_if_even = |seed: u64| {
            (0..(seed + 1) % 2 * 10_000).for_each(|_| std::thread::yield_now());
            seed
        };
        for_each_ordered(3..20, slow_if_even, |seed| results.push(seed));
        assert_eq!(results, (3..20).collect::<Vec<_>>());
    }
}
