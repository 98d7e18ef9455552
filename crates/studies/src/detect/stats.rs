//! Detector statistics, aggregated over seeds.

use std::time::Duration;

use serde_json::{Value, json};

use super::verdicts::Mistakes;

/// The results for one setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DetectorStats {
    /// The time during which mistakes were counted, summed over all ordered pairs of nodes.
    pub quiet_time: Duration,
    /// False suspicions of live peers.
    pub mistakes: Mistakes,
    /// The time from a peer's death until an observer permanently considers it down.
    pub death: DetectionTimes,
    /// The time from a one-way cut until the receiver considers the sender down.
    pub cut_receiver: DetectionTimes,
    /// The time from a one-way cut until the sender considers the receiver down.
    pub cut_sender: DetectionTimes,
}

/// A sorted list of detection times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DetectionTimes {
    samples: Vec<Duration>,
    /// The number of failures that were never detected.
    pub undetected: u64,
}

impl DetectionTimes {
    /// Records a detection time, or `None` for an undetected failure.
    pub fn add(&mut self, elapsed: Option<Duration>) {
        match elapsed {
            Some(elapsed) => {
                let index = self.samples.partition_point(|sample| *sample <= elapsed);
                self.samples.insert(index, elapsed);
            }
            None => self.undetected += 1,
        }
    }

    /// The number of detected failures.
    pub fn count(&self) -> usize {
        self.samples.len()
    }

    /// Returns a percentile by nearest rank, or zero if there are no samples.
    pub fn percentile(&self, percent: u32) -> Duration {
        let rank = (self.samples.len() * percent as usize).div_ceil(100);
        self.samples.get(rank.max(1) - 1).copied().unwrap_or_default()
    }

    /// The maximum, or zero if there are no samples.
    pub fn max(&self) -> Duration {
        self.samples.last().copied().unwrap_or_default()
    }

    fn merge(&mut self, other: Self) {
        self.samples.extend(other.samples);
        self.samples.sort_unstable();
        self.undetected += other.undetected;
    }

    fn json(&self) -> Value {
        json!({
            "noticed": self.count(),
            "never": self.undetected,
            "p50": self.percentile(50).as_secs_f64(),
            "p99": self.percentile(99).as_secs_f64(),
            "max": self.max().as_secs_f64(),
        })
    }

    /// Formats p50, p99 and the maximum, in seconds.
    fn text(&self) -> String {
        let seconds = |time: Duration| time.as_secs_f64();
        let (p50, p99) = (self.percentile(50), self.percentile(99));
        format!("{:6.1} {:6.1} {:6.1}", seconds(p50), seconds(p99), seconds(self.max()))
    }
}

/// The table header for the rows from [`DetectorStats::text`].
pub const HEADER: &str = "  mistakes/peer-hour  wrong %  longest s | \
    death: p50    p99    max |  deaf: p50    p99    max | unheard: p50  p99    max | never";

impl DetectorStats {
    /// Merges another seed's results. The order doesn't matter.
    pub fn merge(&mut self, other: Self) {
        self.quiet_time += other.quiet_time;
        self.mistakes.count += other.mistakes.count;
        self.mistakes.total += other.mistakes.total;
        self.mistakes.max = self.mistakes.max.max(other.mistakes.max);
        self.death.merge(other.death);
        self.cut_receiver.merge(other.cut_receiver);
        self.cut_sender.merge(other.cut_sender);
    }

    /// False suspicions per peer-hour.
    pub fn mistakes_per_hour(&self) -> f64 {
        self.mistakes.count as f64 / (self.quiet_time.as_secs_f64() / 3600.0)
    }

    /// The fraction of time during which a live peer is suspected.
    pub fn share_of_time_wrong(&self) -> f64 {
        self.mistakes.total.as_secs_f64() / self.quiet_time.as_secs_f64()
    }

    /// The number of undetected deaths and cuts.
    pub const fn undetected(&self) -> u64 {
        self.death.undetected + self.cut_receiver.undetected + self.cut_sender.undetected
    }

    /// The results as a JSON document.
    pub fn json(&self) -> Value {
        json!({
            "peer_hours": self.quiet_time.as_secs_f64() / 3600.0,
            "mistakes": self.mistakes.count,
            "mistakes_per_peer_hour": self.mistakes_per_hour(),
            "share_of_time_wrong": self.share_of_time_wrong(),
            "longest_mistake_seconds": self.mistakes.max.as_secs_f64(),
            "death_seconds": self.death.json(),
            "deaf_seconds": self.cut_receiver.json(),
            "unheard_seconds": self.cut_sender.json(),
        })
    }

    /// The results as a table row below [`HEADER`].
    pub fn text(&self) -> String {
        format!(
            "{:>20.4} {:>8.4} {:>10.1} |     {} |     {} |     {} | {:>5}",
            self.mistakes_per_hour(),
            self.share_of_time_wrong() * 100.0,
            self.mistakes.max.as_secs_f64(),
            self.death.text(),
            self.cut_receiver.text(),
            self.cut_sender.text(),
            self.undetected(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(seconds: impl IntoIterator<Item = u64>) -> DetectionTimes {
        let mut times = DetectionTimes::default();
        seconds.into_iter().for_each(|s| times.add(Some(Duration::from_secs(s))));
        times
    }

    #[test]
    fn percentiles_are_by_nearest_rank() {
        let times = times((1..=200).rev());
        assert_eq!(times.percentile(50), Duration::from_secs(100));
        assert_eq!(times.percentile(99), Duration::from_secs(198));
        assert_eq!(times.max(), Duration::from_secs(200));
        assert_eq!(DetectionTimes::default().percentile(99), Duration::ZERO);
    }

    #[test]
    fn merging_does_not_depend_on_order() {
        let stats = |seconds: [u64; 2], count| DetectorStats {
            quiet_time: Duration::from_hours(1),
            mistakes: Mistakes {
                count,
                total: Duration::from_secs(36),
                max: Duration::from_secs(count),
            },
            death: times(seconds),
            ..DetectorStats::default()
        };
        let (first, second) = (stats([5, 1], 1), stats([4, 2], 3));
        let mut merged = first.clone();
        merged.merge(second.clone());
        let mut reversed = second;
        reversed.merge(first);
        assert_eq!(merged, reversed);
        assert_eq!(merged.death, times([1, 2, 4, 5]));
        assert!((merged.mistakes_per_hour() - 2.0).abs() < 1e-9);
        assert!((merged.share_of_time_wrong() - 0.01).abs() < 1e-9);
        assert_eq!(merged.mistakes.max, Duration::from_secs(3));
    }
}
