//! Named distributions of frame delays, from a quiet rack to a heavy-tailed path.

use std::f64::consts::TAU;
use std::time::Duration;

use clap::ValueEnum;
use stator_sim::rng::Rng;

/// A distribution of one-way delays, the mildest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Delays {
    /// Always 0.5 ms, as in a rack. The baseline without network effects.
    Constant,
    /// Exponential, mean 100 ms: queues that are never empty.
    Exponential,
    /// Log-normal, median 50 ms, sigma 1.5 (p99 1.6 s, p99.9 5.2 s): a bad long-distance path.
    LogNormal,
    /// Pareto, shape 1.5, from 20 ms (p99 0.4 s, p99.9 2 s, p99.99 9 s), capped at a minute. Its variance is
    /// unbounded, so no sample window captures its tail.
    Pareto,
    /// A rack whose links each stall for 1 to 5 s, once a minute on average: garbage collection, a congested
    /// switch.
    Bursts,
    /// Like bursts, but for 5 to 25 s every ten minutes: VM migration, route changes.
    Stalls,
}

/// The maximum delay. A real connection would be closed and reopened by then.
pub const MAX_DELAY: Duration = Duration::from_mins(1);

/// How often and how long a link stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StallPattern {
    /// The mean time between stalls (exponential).
    pub mean_interval: Duration,
    /// The minimum duration.
    pub min: Duration,
    /// The maximum duration. Durations are uniformly distributed.
    pub max: Duration,
}

impl Delays {
    /// Samples one delay.
    pub fn sample(self, rng: &mut Rng) -> Duration {
        let seconds = match self {
            Self::Constant | Self::Bursts | Self::Stalls => 0.0005,
            Self::Exponential => -0.1 * rng.fraction().ln(),
            Self::LogNormal => 0.05 * (1.5 * standard_normal(rng)).exp(),
            Self::Pareto => 0.02 * rng.fraction().powf(-1.0 / 1.5),
        };
        Duration::from_secs_f64(seconds.min(MAX_DELAY.as_secs_f64()))
    }

    /// The distribution's stall pattern, if it has one.
    pub const fn stalls(self) -> Option<StallPattern> {
        match self {
            Self::Bursts => Some(StallPattern {
                mean_interval: Duration::from_mins(1),
                min: Duration::from_secs(1),
                max: Duration::from_secs(5),
            }),
            Self::Stalls => Some(StallPattern {
                mean_interval: Duration::from_mins(10),
                min: Duration::from_secs(5),
                max: Duration::from_secs(25),
            }),
            Self::Constant | Self::Exponential | Self::LogNormal | Self::Pareto => None,
        }
    }
}

/// Samples the standard normal distribution (Box-Muller).
pub(crate) fn standard_normal(rng: &mut Rng) -> f64 {
    let radius = (-2.0 * rng.fraction().ln()).sqrt();
    radius * (TAU * rng.fraction()).cos()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns quantiles of 200,000 samples, in milliseconds.
    fn quantiles(delays: Delays, shares: [f64; 3]) -> [f64; 3] {
        let mut rng = Rng::from_seed(1);
        let mut samples: Vec<Duration> = (0..200_000).map(|_| delays.sample(&mut rng)).collect();
        samples.sort_unstable();
        shares.map(|share| samples[(samples.len() as f64 * share) as usize].as_secs_f64() * 1000.0)
    }

    #[test]
    fn quantiles_match_documentation() {
        for (delays, shares, expected) in [
            (Delays::Constant, [0.0, 0.5, 0.9999], [0.5, 0.5, 0.5]),
            (Delays::Exponential, [0.5, 0.9, 0.99], [69.3, 230.3, 460.5]),
            (Delays::LogNormal, [0.5, 0.99, 0.999], [50.0, 1640.0, 5150.0]),
            (Delays::Pareto, [0.5, 0.99, 0.999], [31.7, 431.0, 2000.0]),
        ] {
            let actual = quantiles(delays, shares);
            for (actual, expected) in actual.into_iter().zip(expected) {
                let is_close = (actual / expected - 1.0).abs() < 0.15;
                assert!(is_close, "{delays:?}: {actual} for {expected}");
            }
        }
    }
}
