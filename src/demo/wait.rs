//! Polling, so that the tour waits for conditions instead of sleeping. A slow machine may take any time, as long as it makes
//! progress.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::demo::processes::Cluster;
use crate::failure::Failure;

/// How long the tour waits without progress.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A timeout that restarts whenever less work is left than ever before.
pub(super) struct StallTimer {
    least_left: u64,
    deadline: Instant,
}

impl StallTimer {
    pub(super) fn new(now: Instant) -> Self {
        Self { least_left: u64::MAX, deadline: now + STALL_TIMEOUT }
    }

    pub(super) fn record_progress(&mut self, left: u64, now: Instant) {
        if left < self.least_left {
            self.least_left = left;
            self.deadline = now + STALL_TIMEOUT;
        }
    }

    pub(super) fn has_expired(&self, now: Instant) -> bool {
        now >= self.deadline
    }
}

/// Calls `poll` until it returns a value. Fails on timeout, or if a node exits.
pub(super) async fn poll_until<T>(
    cluster: &mut Cluster,
    message: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Failure> {
    poll_with_progress(cluster, message, async |_| poll().await).await
}

/// Like [`poll_until`], but `poll` gains time by recording its progress.
pub(super) async fn poll_with_progress<T>(
    cluster: &mut Cluster,
    message: &str,
    mut poll: impl AsyncFnMut(&mut StallTimer) -> Option<T>,
) -> Result<T, Failure> {
    let mut timer = StallTimer::new(Instant::now());
    loop {
        cluster.check_alive()?;
        if let Some(value) = poll(&mut timer).await {
            return Ok(value);
        }
        if timer.has_expired(Instant::now()) {
            let waited = STALL_TIMEOUT.as_secs();
            return Err(Failure::new(format!("{message}, after {waited} s without progress")));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_progress_extends_the_wait() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timer = StallTimer::new(start);
        for (seconds, left) in [(50, 9), (100, 8), (150, 8), (155, 9), (159, 8)] {
            assert!(!timer.has_expired(at(seconds)));
            timer.record_progress(left, at(seconds));
        }
        assert!(timer.has_expired(at(160)));
    }
}
