//! A node's clock, for the deadlines of writes.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;

/// The last time that the node has reported, and when that arrived. The estimate errs on the early side, which is
/// safe. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct NodeClock(Arc<Mutex<Option<(Duration, Instant)>>>);

impl NodeClock {
    pub(super) fn record(&self, headers: &HeaderMap) {
        if let Some(millis) =
            headers.get("stator-time").and_then(|time| time.to_str().ok()?.parse().ok())
        {
            *self.0.lock() = Some((Duration::from_millis(millis), Instant::now()));
        }
    }

    /// The value of `Stator-Deadline` for an attempt with this timeout.
    pub(crate) fn deadline(&self, timeout: Duration) -> HeaderValue {
        let now = match *self.0.lock() {
            Some((time, received_at)) => time + received_at.elapsed(),
            None => SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        };
        u64::try_from(now.saturating_add(timeout).as_millis()).unwrap_or(u64::MAX).into()
    }
}
