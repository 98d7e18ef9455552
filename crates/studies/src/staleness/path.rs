//! Distributions of frame delays. Delays are independent, as the staleness model assumes.

use std::time::Duration;

use clap::ValueEnum;

use stator_sim::rng::Rng;

use crate::detect::delays::standard_normal;

/// A distribution of one-way delays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Path {
    /// Exponential, mean 5 ms: queues that are never empty.
    Exponential,
    /// Log-normal, median 3 ms, sigma 1 (p99 31 ms): a busy network.
    LogNormal,
    /// Pareto, shape 1.5, from 1 ms (p99 22 ms, p99.9 100 ms), with infinite variance.
    Pareto,
}

/// The cap on any delay.
const MAX_DELAY: Duration = Duration::from_secs(5);

impl Path {
    /// Samples one delay.
    pub fn sample(self, rng: &mut Rng) -> Duration {
        let seconds = match self {
            Self::Exponential => -0.005 * rng.fraction().ln(),
            Self::LogNormal => 0.003 * standard_normal(rng).exp(),
            Self::Pareto => 0.001 * rng.fraction().powf(-1.0 / 1.5),
        };
        Duration::from_secs_f64(seconds.min(MAX_DELAY.as_secs_f64()))
    }
}
