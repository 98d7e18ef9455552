//! How long a request may take, and for how long failed ones are repeated.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::error::RequestError;
use crate::seal::random;

/// How long requests are repeated while none succeeds.
const RETRY_PERIOD: Duration = Duration::from_mins(5);
/// The same before the store has ever responded, when its address is probably wrong.
const FIRST_RETRY_PERIOD: Duration = Duration::from_secs(3);
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// The speeds that uploads are assumed to have, in bytes per second. The client shows no progress, so each upload that
/// times out moves on to the next.
const UPLOAD_SPEEDS: [usize; 4] = [1 << 20, 256 << 10, 64 << 10, 8 << 10];

pub(super) struct Retries {
    timeout: Duration,
    state: Mutex<State>,
    notify: Box<dyn Fn(&str) + Send + Sync>,
}

#[derive(Default)]
struct State {
    has_responded: bool,
    /// A request has used up its period, and none has succeeded since. Others then fail at once.
    is_down: bool,
    /// An index of `UPLOAD_SPEEDS`.
    speed: usize,
    /// The causes that were reported since the last retry that succeeded.
    reported: BTreeSet<String>,
}

impl Retries {
    pub(super) fn new(timeout: Duration, notify: Box<dyn Fn(&str) + Send + Sync>) -> Self {
        Self { timeout, state: Mutex::default(), notify }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Repeats a request that uploads so many bytes. Each attempt gets its timeout.
    pub(super) async fn run<T, Attempt>(
        &self,
        upload_bytes: usize,
        attempt: impl Fn(Duration) -> Attempt,
    ) -> Result<T, RequestError>
    where
        Attempt: Future<Output = Result<T, RequestError>>,
    {
        let (mut failing_since, mut pause) = (None, FIRST_PAUSE);
        loop {
            let speed = self.state().speed;
            let upload_time = |speed: usize| Duration::from_secs((upload_bytes / speed) as u64);
            let timeout = self.timeout.saturating_add(upload_time(UPLOAD_SPEEDS[speed]));
            let error = match attempt(timeout).await {
                Err(error) if error.is_transient() => error,
                result => {
                    self.finished(result.as_ref().err(), failing_since);
                    return result;
                }
            };
            let slower = &UPLOAD_SPEEDS[speed + 1..];
            if matches!(error, RequestError::Timeout(_))
                && slower.last().is_some_and(|slowest| !upload_time(*slowest).is_zero())
            {
                let mut state = self.state();
                state.speed = state.speed.max(speed + 1);
                // A slow link is no outage.
                failing_since = None;
            }
            if !self.may_retry(&error, *failing_since.get_or_insert_with(Instant::now)) {
                return Err(error);
            }
            // Clients that failed together must not come back together.
            let [jitter] = random().unwrap_or([0]);
            sleep(pause / 2 + pause * u32::from(jitter) / 512).await;
            pause = (pause * 2).min(MAX_PAUSE);
        }
    }

    fn finished(&self, error: Option<&RequestError>, failing_since: Option<Instant>) {
        if error.is_some_and(|error| !error.is_from_store()) {
            return;
        }
        let mut state = self.state();
        (state.has_responded, state.is_down) = (true, false);
        if failing_since.is_some() && !std::mem::take(&mut state.reported).is_empty() {
            (self.notify)("the store responds again");
        }
    }

    fn may_retry(&self, error: &RequestError, failing_since: Instant) -> bool {
        let mut state = self.state();
        state.has_responded |= error.is_from_store();
        let period = if state.has_responded { RETRY_PERIOD } else { FIRST_RETRY_PERIOD };
        state.is_down |= failing_since.elapsed() >= period;
        if !state.is_down && state.reported.insert(error.to_string()) {
            let period = humantime::format_duration(period);
            (self.notify)(&format!("retrying a request to the store for up to {period}: {error}"));
        }
        !state.is_down
    }
}

#[cfg(test)]
mod tests;
