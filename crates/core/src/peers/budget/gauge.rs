//! Compares the current latency of one kind of request with its baseline.
//!
//! Latencies are counted in a histogram whose bins are at most 25 % wide. That is cheap, and precise enough
//! for comparing ratios. All arithmetic uses integers, so that runs are reproducible.

use std::time::Duration;

use crate::time::Instant;

/// The number of bins per doubling of latency.
const SUB_BINS: u32 = 4;
/// The bins reach up to 2^25 µs, three times the maximum deadline.
const BINS: usize = 26 * SUB_BINS as usize;
/// Defines the tail as the slowest 1 in 20 requests, or the 95th percentile.
const TAIL_DIVISOR: u32 = 20;
/// The number of samples normally required for an evaluation.
const TARGET_SAMPLES: u32 = TAIL_DIVISOR;
/// After this long, evaluate with fewer samples.
const SAMPLING_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum number of samples for an evaluation after the timeout.
const MIN_SAMPLES: u32 = 5;
/// Smaller differences are normal disk and network jitter.
const NOISE_MICROS: u64 = 1_000;
/// After each window, the baseline falls by `1 / FALL_DIVISOR` of the gap to a lower tail latency.
const FALL_DIVISOR: u64 = 8;
/// Like `FALL_DIVISOR`, for a higher tail latency. The baseline rises more slowly than it falls.
const RISE_DIVISOR: u64 = 16;

/// Request latency relative to the baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LatencyLevel {
    /// As fast as without background work.
    Good,
    /// Somewhat slower.
    Fair,
    /// More than 1.5 times the baseline.
    Slow,
}

/// The latency histogram and baseline for one kind of request.
#[derive(Clone, Debug)]
pub(super) struct LatencyGauge {
    counts: [u32; BINS],
    samples: u32,
    /// When the first sample was taken.
    since: Instant,
    /// Whether there was significant background work since the first sample.
    had_background_load: bool,
    /// The tail latency with little background work, in microseconds. `None` until it has been measured.
    baseline: Option<u64>,
}

impl Default for LatencyGauge {
    fn default() -> Self {
        Self {
            counts: [0; BINS],
            samples: 0,
            since: Instant::default(),
            had_background_load: false,
            baseline: None,
        }
    }
}

impl LatencyGauge {
    /// Records a completed request.
    pub(super) fn add(&mut self, now: Instant, latency: Duration) {
        if self.samples == 0 {
            self.since = now;
        }
        let count = &mut self.counts[bin_of(latency)];
        *count = count.saturating_add(1);
        self.samples = self.samples.saturating_add(1);
    }

    /// Whether there are samples, but too few to evaluate yet.
    pub(super) fn is_gathering(&self) -> bool {
        self.samples > 0
    }

    /// Evaluates and clears the samples, if there are enough. `is_calm` means that there was hardly any
    /// background work.
    pub(super) fn evaluate(&mut self, now: Instant, is_calm: bool) -> Option<LatencyLevel> {
        self.had_background_load |= self.samples > 0 && !is_calm;
        let timed_out = now.since(self.since) >= SAMPLING_TIMEOUT;
        if self.samples < TARGET_SAMPLES && !timed_out {
            return None;
        }
        let tail = (self.samples >= MIN_SAMPLES).then(|| self.tail());
        let is_calm = !std::mem::take(&mut self.had_background_load);
        (self.counts, self.samples) = ([0; BINS], 0);
        Some(self.compare(tail?, is_calm))
    }

    fn compare(&mut self, tail: u64, is_calm: bool) -> LatencyLevel {
        let Some(baseline) = self.baseline else {
            if is_calm {
                self.baseline = Some(tail);
                return LatencyLevel::Good;
            }
            // Throttle background work until the baseline has been measured.
            return LatencyLevel::Slow;
        };
        // Background work never lowers latency, so a lower tail is always a better baseline.
        if tail < baseline {
            self.baseline = Some(baseline - (baseline - tail).div_ceil(FALL_DIVISOR));
        } else if is_calm {
            self.baseline = Some(baseline + (tail - baseline).div_ceil(RISE_DIVISOR));
        }
        if tail > baseline * 3 / 2 + NOISE_MICROS {
            LatencyLevel::Slow
        } else if tail > baseline * 5 / 4 + NOISE_MICROS {
            LatencyLevel::Fair
        } else {
            LatencyLevel::Good
        }
    }

    fn tail(&self) -> u64 {
        let mut slower = self.samples / TAIL_DIVISOR;
        for (bin, &count) in self.counts.iter().enumerate().rev() {
            if count > slower {
                return upper_bound(bin);
            }
            slower -= count;
        }
        0
    }
}

fn bin_of(latency: Duration) -> usize {
    let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX).max(u64::from(SUB_BINS));
    let doublings = micros.ilog2();
    let sub_bin = (micros >> (doublings - SUB_BINS.ilog2())) as u32 & (SUB_BINS - 1);
    ((doublings * SUB_BINS + sub_bin) as usize).min(BINS - 1)
}

/// The exclusive upper bound of a bin, in microseconds.
fn upper_bound(bin: usize) -> u64 {
    let (doublings, sub_bin) = (bin as u32 / SUB_BINS, bin as u32 % SUB_BINS);
    (u64::from(SUB_BINS + sub_bin + 1) << doublings) / u64::from(SUB_BINS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bins_are_at_most_25_percent_wide() {
        for micros in (0..2_000).chain((2_000..30_000_000).step_by(9_973)) {
            let bound = upper_bound(bin_of(Duration::from_micros(micros)));
            assert!(bound > micros, "{micros}: {bound}");
            assert!(bound <= (micros + micros / 4 + 1).max(5), "{micros}: {bound}");
        }
        assert_eq!(bin_of(Duration::MAX), BINS - 1);
    }

    #[test]
    fn tail_is_95th_percentile() {
        let mut gauge = LatencyGauge::default();
        for number in 1..=100_u64 {
            gauge.add(Instant::default(), Duration::from_millis(number));
        }
        assert!((95_000..120_000).contains(&gauge.tail()), "{}", gauge.tail());
    }

    #[test]
    fn baseline_rises_only_while_calm() {
        let mut gauge = LatencyGauge::default();
        assert_eq!(gauge.compare(10_000, false), LatencyLevel::Slow, "no baseline yet");
        assert_eq!(gauge.compare(10_000, true), LatencyLevel::Good);
        for _ in 0..1_000 {
            assert_eq!(gauge.compare(30_000, false), LatencyLevel::Slow);
        }
        assert_eq!(gauge.baseline, Some(10_000));
        let windows_to_adapt = (0..100).find(|_| gauge.compare(30_000, true) != LatencyLevel::Slow);
        assert!(windows_to_adapt.is_some_and(|windows| windows > 3), "{windows_to_adapt:?}");
        assert!((0..100).all(|_| gauge.compare(5_000, false) == LatencyLevel::Good));
        assert_eq!(gauge.baseline, Some(5_000));
    }
}
