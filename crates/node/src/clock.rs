//! Reads the clocks on behalf of the core, which must not read them itself.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stator_core::time::{ClockOrigin, ClusterClock, Instant, Now, WallTime};

/// The cluster time at which [`PROCESS_CLOCK`] started, or [`UNCORRECTED`]. Process-wide, like the system
/// clock that it corrects.
static CLUSTER_ORIGIN: AtomicI64 = AtomicI64::new(UNCORRECTED);
static PROCESS_CLOCK: LazyLock<Clock> = LazyLock::new(|| Clock { base: std::time::Instant::now() });
const UNCORRECTED: i64 = i64::MIN;

/// The wall time that APIs should use: the system time, corrected if a majority of members disagree with it
/// (safety rule 7).
pub fn cluster_time() -> WallTime {
    let origin = CLUSTER_ORIGIN.load(Ordering::Relaxed);
    if origin == UNCORRECTED {
        return system_time();
    }
    ClusterClock { origin: Some(ClockOrigin(origin)), ..ClusterClock::SYSTEM }
        .correct(PROCESS_CLOCK.now())
        .wall
}

/// The node's clocks. Monotonic time counts from the creation of this value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    base: std::time::Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        LazyLock::force(&PROCESS_CLOCK);
        Self { base: std::time::Instant::now() }
    }

    /// Publishes the cluster clock from this node's view, for use by [`cluster_time`].
    pub(crate) fn publish(&self, cluster: ClusterClock) {
        let start_offset_millis = self.base.duration_since(PROCESS_CLOCK.base).as_millis() as u64;
        let origin =
            cluster.origin.map(|origin| origin.0.saturating_sub_unsigned(start_offset_millis));
        CLUSTER_ORIGIN.store(origin.unwrap_or(UNCORRECTED), Ordering::Relaxed);
    }

    pub(crate) fn now(&self) -> Now {
        Now { instant: self.instant(), wall: system_time() }
    }

    pub(crate) fn instant(&self) -> Instant {
        Instant::default().after(self.base.elapsed())
    }

    /// Converts `at` to a Tokio instant that a task can sleep until.
    pub(crate) fn wake_at(&self, at: Instant) -> tokio::time::Instant {
        // No node runs for a century: the cap keeps a distant timer from overflowing the platform's clock.
        const MAX_SLEEP: Duration = Duration::from_hours(100 * 365 * 24);
        let since_base = at.since(Instant::default()).min(MAX_SLEEP);
        tokio::time::Instant::from_std(self.base + since_base)
    }

    /// Converts a past instant to wall time, using the wall clock's current setting.
    #[cfg(feature = "otlp")]
    pub(crate) fn to_system_time(self, at: Instant) -> SystemTime {
        SystemTime::now() - self.instant().since(at)
    }

    /// How long the node has been running.
    pub(crate) fn uptime(&self) -> Duration {
        self.base.elapsed()
    }
}

/// The system's wall clock. A clock that is set before 1970 reads as 1970.
pub(crate) fn system_time() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime::from_millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
