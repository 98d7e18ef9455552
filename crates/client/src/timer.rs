//! Timeouts that don't blame a node for a pause of this process.
//!
//! A suspended machine or Ctrl-Z can outlast any timeout. With an ordinary timer, every node would then be
//! reported as unresponsive, although its response is waiting in the socket. Never use these timeouts for
//! leases, which expire during a pause too.

use std::pin::pin;
use std::time::Duration;

use tokio::time::Instant;
use tokio::time::error::Elapsed;

/// Time is counted in steps of this length, and a pause costs only one step.
const STEP: Duration = Duration::from_millis(250);
/// A step that takes this long indicates a pause.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Like [`tokio::time::timeout`], but counts only the time during which this process runs.
pub fn timeout<F: Future>(
    duration: Duration,
    future: F,
) -> impl Future<Output = Result<F::Output, Elapsed>> {
    // Otherwise, each nested async function would hold its own copy.
    let future = Box::pin(future);
    async move { Timer::new(duration).run(future).await }
}

/// A timeout that several attempts share.
pub(crate) struct Timer {
    remaining: Duration,
    /// Whether the process was paused during the last [`Self::run`].
    pub(crate) was_paused: bool,
}

impl Timer {
    pub(crate) const fn new(duration: Duration) -> Self {
        Self { remaining: duration, was_paused: false }
    }

    pub(crate) async fn run<F: Future>(&mut self, future: F) -> Result<F::Output, Elapsed> {
        let mut future = pin!(future);
        self.was_paused = false;
        loop {
            let started_at = Instant::now();
            let result = tokio::time::timeout(self.remaining.min(STEP), &mut future).await;
            let mut elapsed = started_at.elapsed();
            if elapsed >= MIN_PAUSE {
                (self.was_paused, elapsed) = (true, STEP);
            }
            self.remaining = self.remaining.saturating_sub(elapsed);
            if result.is_ok() || self.remaining.is_zero() {
                return result;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::{advance, sleep};

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(3_100);

    #[tokio::test(start_paused = true)]
    async fn expires_on_time_without_pause() {
        let started_at = Instant::now();
        assert!(timeout(TIMEOUT, pending::<()>()).await.is_err());
        assert_eq!(started_at.elapsed(), TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn pause_costs_one_step() {
        for (work, is_in_time) in [(TIMEOUT / 2, true), (TIMEOUT, false)] {
            let request = async {
                advance(Duration::from_mins(1)).await;
                sleep(work).await;
            };
            assert_eq!(timeout(TIMEOUT, request).await.is_ok(), is_in_time);
        }
    }
}
