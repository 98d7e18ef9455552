//! Measures how much idle time a shard's thread has available for refills, backups and collection.

use std::time::Duration;

use stator_core::protocol::effect::Headroom;
use stator_core::time::Instant;
use tokio::runtime::Handle;

#[derive(Debug, Default)]
pub(super) struct HeadroomGauge {
    /// The time of the last measurement, and the thread's total busy time at that point.
    last: Option<(Instant, Duration)>,
}

impl HeadroomGauge {
    /// Measures the headroom since the previous call. Time spent on sockets and HTTP requests counts as busy,
    /// since they run on the same thread.
    pub(super) fn measure(&mut self, now: Instant) -> Option<Headroom> {
        let busy = Handle::current().metrics().worker_total_busy_duration(0);
        let (last_at, last_busy) = self.last.replace((now, busy))?;
        Some(Headroom::from_busy_time(busy.saturating_sub(last_busy), now.since(last_at)))
    }
}
