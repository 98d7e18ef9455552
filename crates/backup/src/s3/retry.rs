//! Timeouts and retries for S3 requests.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::error::RequestError;
use crate::seal::random;

/// How long to keep retrying while no request succeeds.
const RETRY_PERIOD: Duration = Duration::from_mins(5);
/// The retry period before the store's first response. It is short because a failure at that stage usually
/// means that the address is wrong.
const INITIAL_RETRY_PERIOD: Duration = Duration::from_secs(3);
const INITIAL_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Assumed upload speeds in bytes per second, used to compute timeouts. The client doesn't report progress,
/// so whenever an upload times out, the next slower speed is assumed.
const UPLOAD_SPEEDS: [usize; 4] = [1 << 20, 256 << 10, 64 << 10, 8 << 10];

pub(super) struct Retries {
    timeout: Duration,
    state: Mutex<State>,
    notify: Box<dyn Fn(&str) + Send + Sync>,
}

#[derive(Default)]
struct State {
    has_responded: bool,
    /// Set when a request exhausts its retry period, and cleared when a request succeeds. While it is set,
    /// failed requests are not retried.
    is_down: bool,
    /// An index into `UPLOAD_SPEEDS`.
    speed_index: usize,
    /// The errors reported since the last successful retry.
    reported_errors: BTreeSet<String>,
}

impl Retries {
    pub(super) fn new(timeout: Duration, notify: Box<dyn Fn(&str) + Send + Sync>) -> Self {
        Self { timeout, state: Mutex::default(), notify }
    }

    /// Runs a request with retries. `attempt` receives a timeout that grows with `upload_bytes`.
    pub(super) async fn run<T, Attempt>(
        &self,
        upload_bytes: usize,
        attempt: impl Fn(Duration) -> Attempt,
    ) -> Result<T, RequestError>
    where
        Attempt: Future<Output = Result<T, RequestError>>,
    {
        let (mut failing_since, mut backoff) = (None, INITIAL_BACKOFF);
        loop {
            let speed_index = self.state.lock().speed_index;
            let upload_time = |speed: usize| Duration::from_secs((upload_bytes / speed) as u64);
            let timeout = self.timeout.saturating_add(upload_time(UPLOAD_SPEEDS[speed_index]));
            let error = match attempt(timeout).await {
                Err(error) if error.is_transient() => error,
                result => {
                    self.on_finished(result.as_ref().err(), failing_since);
                    return result;
                }
            };
            let slower = &UPLOAD_SPEEDS[speed_index + 1..];
            if matches!(error, RequestError::Timeout(_))
                && slower.last().is_some_and(|slowest| !upload_time(*slowest).is_zero())
            {
                let mut state = self.state.lock();
                state.speed_index = state.speed_index.max(speed_index + 1);
                // A slow link doesn't count as an outage.
                failing_since = None;
            }
            if !self.may_retry(&error, *failing_since.get_or_insert_with(Instant::now)) {
                return Err(error);
            }
            // Jitter keeps clients that failed together from retrying together.
            let [jitter] = random().unwrap_or([0]);
            sleep(backoff / 2 + backoff * u32::from(jitter) / 512).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    fn on_finished(&self, error: Option<&RequestError>, failing_since: Option<Instant>) {
        if error.is_some_and(|error| !error.is_from_store()) {
            return;
        }
        let mut state = self.state.lock();
        (state.has_responded, state.is_down) = (true, false);
        if failing_since.is_some() && !std::mem::take(&mut state.reported_errors).is_empty() {
            (self.notify)("the store responds again");
        }
    }

    fn may_retry(&self, error: &RequestError, failing_since: Instant) -> bool {
        let mut state = self.state.lock();
        state.has_responded |= error.is_from_store();
        let period = if state.has_responded { RETRY_PERIOD } else { INITIAL_RETRY_PERIOD };
        state.is_down |= failing_since.elapsed() >= period;
        if !state.is_down && state.reported_errors.insert(error.to_string()) {
            let period = humantime::format_duration(period);
            (self.notify)(&format!("retrying a request to the store for up to {period}: {error}"));
        }
        !state.is_down
    }
}

#[cfg(test)]
mod tests;
