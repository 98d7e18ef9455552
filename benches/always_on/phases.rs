//! Starts background loads, and reports and checks their results by phase. A request counts toward the phase
//! in which it completes.

use std::num::NonZeroU32;
use std::time::Duration;

use serde_json::json;
use stator_bench::{BackgroundLoad, BackgroundPlan, Tally};
use tokio::time::sleep;

use crate::Result;
use crate::dataset::Dataset;
use crate::report::{Report, round};

const WARM_UP: Duration = Duration::from_secs(2);
const CALIBRATION: Duration = Duration::from_secs(5);

/// Measures closed-loop throughput in operations per second.
pub(crate) async fn peak_rate(dataset: &Dataset) -> Result<u32> {
    let load = start_warm(dataset, None).await?;
    sleep(CALIBRATION).await;
    Ok((load.stop().await?.operations() / CALIBRATION.as_secs()) as u32)
}

/// Starts an open-loop load at the requested rate, which defaults to a third of the peak rate.
pub(crate) async fn start_steady(dataset: &Dataset, report: &mut Report) -> Result<BackgroundLoad> {
    let rate = match dataset.plan.rate {
        Some(rate) => rate,
        None => (peak_rate(dataset).await? / 3).try_into()?,
    };
    report.record("rate", rate.get());
    start_warm(dataset, Some(rate)).await
}

async fn start_warm(dataset: &Dataset, rate: Option<NonZeroU32>) -> Result<BackgroundLoad> {
    let load = start(dataset, rate).await?;
    sleep(WARM_UP).await;
    load.take_tally();
    Ok(load)
}

/// Starts an open-loop load at `rate`, or a closed-loop load if `rate` is `None`.
pub(crate) async fn start(dataset: &Dataset, rate: Option<NonZeroU32>) -> Result<BackgroundLoad> {
    Ok(BackgroundPlan { rate, ..dataset.plan }.start(dataset.clone()).await?)
}

impl Report {
    /// Records a phase, and requires that it had no errors of the `forbidden` classes. Returns the p99 of its
    /// gets and puts in milliseconds.
    pub(crate) fn phase(&mut self, name: &str, tally: Tally, forbidden: &[&str]) -> f64 {
        for (operation, latencies) in tally.by_kind() {
            let ms = |percentile| latencies.value_at_percentile(percentile) as f64 / 1e3;
            if !latencies.is_empty() {
                let figures = json!({
                    "acknowledged": latencies.len(), "mean_ms": round(latencies.mean() / 1e3),
                    "p50_ms": ms(50.0), "p99_ms": ms(99.0), "p99_9_ms": ms(99.9), "max_ms": ms(100.0),
                });
                self.record(&format!("{name}_{operation}"), figures);
            }
        }
        self.record(&format!("{name}_errors"), json!(tally.errors));
        if !forbidden.is_empty() {
            let occurred = |class: &&str| tally.errors.keys().any(|kind| kind.starts_with(class));
            let requirement = format!("{name}: no request is {}", forbidden.join(" or "));
            self.require(!forbidden.iter().any(occurred), &requirement);
        }
        (tally.gets + tally.puts).value_at_percentile(99.0) as f64 / 1e3
    }
}
