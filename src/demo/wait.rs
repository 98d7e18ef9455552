//! Polling with a timeout, so that the tour waits for conditions instead of sleeping.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::demo::processes::Cluster;
use crate::failure::Failure;

pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `poll` until it returns a value. Fails on timeout, or if a node exits.
pub(super) async fn poll_until<T>(
    cluster: &mut Cluster,
    message: &str,
    poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Failure> {
    poll_with_timeout(DEFAULT_TIMEOUT, cluster, message, poll).await
}

/// Like [`poll_until`], but with a custom timeout.
pub(super) async fn poll_with_timeout<T>(
    timeout: Duration,
    cluster: &mut Cluster,
    message: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + timeout;
    loop {
        cluster.check_alive()?;
        if let Some(value) = poll().await {
            return Ok(value);
        }
        if Instant::now() > deadline {
            let waited = timeout.as_secs();
            return Err(Failure::new(format!("{message} within {waited} s")));
        }
        sleep(POLL_INTERVAL).await;
    }
}
