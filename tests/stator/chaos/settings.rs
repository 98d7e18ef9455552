//! The duration and seed of a run, read from the environment.

use std::time::Duration;

const SECONDS_VARIABLE: &str = "STATOR_CHAOS_SECONDS";
const SEED_VARIABLE: &str = "STATOR_CHAOS_SEED";

/// The maximum length of a round. Each round uses fresh keys, because checking is quadratic in the number of
/// writes per key.
const MAX_ROUND_DURATION: Duration = Duration::from_secs(30);

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// Determines faults, keys and client operations, but not OS scheduling. So a seed reproduces the faults
    /// rather than the exact run.
    pub(super) seed: u64,
    /// How long faults are injected, over all rounds.
    pub(super) duration: Duration,
}

impl Settings {
    /// Reads the settings from the environment. Defaults to 10 s and seed 1.
    pub(super) fn from_env() -> Self {
        let seconds = env_number(SECONDS_VARIABLE).unwrap_or(10).max(10);
        let seed = env_number(SEED_VARIABLE).unwrap_or(1);
        Self { seed, duration: Duration::from_secs(seconds) }
    }

    /// Splits the run into rounds of equal length, and returns their durations.
    pub(super) fn rounds(&self) -> Vec<Duration> {
        let count = self.duration.as_secs().div_ceil(MAX_ROUND_DURATION.as_secs()) as u32;
        vec![self.duration / count; count as usize]
    }
}

impl std::fmt::Display for Settings {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{SEED_VARIABLE}={} {SECONDS_VARIABLE}={}", self.seed, self.duration.as_secs())
    }
}

fn env_number(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name}={text:?} is not a whole number")))
}
