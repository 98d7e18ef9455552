//! Adds up the nodes' histories, and derives rates and latencies from them.

use std::collections::BTreeMap;

use stator_client::StepDocument;

use super::format;
use super::plot::Series;
use crate::http::console_state::SurveyEntry;
use crate::http::history;

/// The number of steps in ten minutes.
pub(super) const STEPS: usize = history::MAX_SAMPLES / history::SAMPLES_PER_STEP - 1;
const STEPS_PER_MINUTE: usize = 60 / history::SAMPLES_PER_STEP;

/// A latency histogram: operation counts by bucket upper bound, in microseconds.
pub(super) type Latencies = BTreeMap<u64, u64>;

/// The sum of the steps recorded in the last minute.
pub(super) struct LastMinute {
    pub(super) sum: StepDocument,
    seconds: f64,
}

impl LastMinute {
    pub(super) fn from_steps(steps: &[StepDocument]) -> Self {
        let mut sum = StepDocument::default();
        let last = &steps[steps.len().saturating_sub(STEPS_PER_MINUTE)..];
        for step in last {
            add(&mut sum, step);
        }
        Self { sum, seconds: (last.len() * history::SAMPLES_PER_STEP).max(1) as f64 }
    }

    pub(super) fn per_second(&self, count: u64) -> String {
        format::number(count as f64 / self.seconds)
    }
}

pub(super) const fn requests(step: &StepDocument) -> u64 {
    step.gets + step.puts + failures(step)
}

pub(super) const fn failures(step: &StepDocument) -> u64 {
    step.gets_failed + step.puts_refused + step.puts_indeterminate
}

/// Builds a series of per-second rates from a counter in each step.
pub(super) fn rates(
    steps: &[StepDocument],
    name: &'static str,
    class: &'static str,
    count: fn(&StepDocument) -> u64,
) -> Series {
    let values = steps
        .iter()
        .map(|step| Some(count(step) as f64 / history::SAMPLES_PER_STEP as f64))
        .collect();
    Series { name, class, values }
}

/// Builds a series from a latency quantile of each step, in milliseconds.
pub(super) fn quantiles(
    steps: &[StepDocument],
    name: &'static str,
    class: &'static str,
    latencies: fn(&StepDocument) -> &Latencies,
    fraction: f64,
) -> Series {
    Series {
        name,
        class,
        values: steps.iter().map(|step| quantile(latencies(step), fraction)).collect(),
    }
}

/// Formats a latency quantile with its unit, or a dash if there is no data.
pub(super) fn latency(micros: &Latencies, fraction: f64) -> String {
    quantile(micros, fraction)
        .map_or_else(|| "–".to_owned(), |ms| format!("{} ms", format::number(ms)))
}

/// Sums several nodes' histories step by step, aligning them at their newest step.
pub(super) fn aggregate(nodes: &[&SurveyEntry]) -> Vec<StepDocument> {
    let histories: Vec<&[StepDocument]> = nodes
        .iter()
        .filter_map(|node| Some(&node.report.as_ref().ok()?.history.steps[..]))
        .collect();
    let max_len = histories.iter().map(|steps| steps.len()).max().unwrap_or(0);
    let mut sums = vec![StepDocument::default(); max_len];
    for steps in histories {
        let aligned = sums.iter_mut().skip(max_len - steps.len());
        aligned.zip(steps).for_each(|(sum, step)| add(sum, step));
    }
    sums
}

fn add(sum: &mut StepDocument, step: &StepDocument) {
    sum.gets += step.gets;
    sum.gets_failed += step.gets_failed;
    sum.puts += step.puts;
    sum.puts_refused += step.puts_refused;
    sum.puts_indeterminate += step.puts_indeterminate;
    sum.read_repairs += step.read_repairs;
    sum.hedged += step.hedged;
    sum.hints_stored += step.hints_stored;
    sum.hints_delivered += step.hints_delivered;
    sum.hints_held += step.hints_held;
    sum.exchanged_objects += step.exchanged_objects;
    for (end, count) in &step.get_micros {
        *sum.get_micros.entry(*end).or_default() += count;
    }
    for (end, count) in &step.put_micros {
        *sum.put_micros.entry(*end).or_default() += count;
    }
}

/// Returns a latency quantile in milliseconds, or `None` for an empty histogram.
fn quantile(micros: &Latencies, fraction: f64) -> Option<f64> {
    let total: u64 = micros.values().sum();
    let rank = (total as f64 * fraction).ceil().max(1.0) as u64;
    let mut seen = 0;
    let bucket = micros.iter().find(|(_, count)| {
        seen += *count;
        seen >= rank
    });
    bucket.map(|(end, _)| *end as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_bucket_upper_bound() {
        let micros = BTreeMap::from([(1000, 98), (4000, 1), (9000, 1)]);
        assert_eq!(quantile(&micros, 0.5), Some(1.0));
        assert_eq!(quantile(&micros, 0.98), Some(1.0));
        assert_eq!(quantile(&micros, 0.99), Some(4.0));
        assert_eq!(quantile(&micros, 0.999), Some(9.0));
        assert_eq!(quantile(&BTreeMap::new(), 0.5), None);
    }

    #[test]
    fn rates_cover_last_minute_or_uptime() {
        let step =
            |gets| StepDocument { gets, puts: 5, puts_refused: 5, ..StepDocument::default() };
        let rate = |steps: &[StepDocument]| {
            let minute = LastMinute::from_steps(steps);
            minute.per_second(requests(&minute.sum))
        };
        assert_eq!(rate(&[vec![step(9000)], vec![step(40); STEPS_PER_MINUTE]].concat()), "10");
        assert_eq!(rate(&[step(90)]), "20");
        assert_eq!(rate(&[]), "0");
    }
}
