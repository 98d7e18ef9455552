//! Measures the time that a shard's thread has to spare, which refills, backups and collection may use.

use std::time::Duration;

use stator_core::protocol::effect::Headroom;
use stator_core::time::Instant;
use tokio::runtime::Handle;

#[derive(Debug, Default)]
pub(super) struct HeadroomGauge {
    /// The last measurement, and how long the thread had been busy until then.
    last: Option<(Instant, Duration)>,
}

impl HeadroomGauge {
    /// The headroom since the last call. Sockets and HTTP requests count too, since they run on the same thread.
    pub(super) fn measure(&mut self, now: Instant) -> Option<Headroom> {
        let busy = Handle::current().metrics().worker_total_busy_duration(0);
        let (then, busy_then) = self.last.replace((now, busy))?;
        Some(Headroom::from_busy_time(busy.saturating_sub(busy_then), now.since(then)))
    }
}
