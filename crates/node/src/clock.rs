//! Reads the clocks for the core, which may read none itself.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use stator_core::time::{ClockOrigin, ClusterClock, Instant, Now, WallTime};

/// The system's clock belongs to the process, and so does its correction: the cluster's time at the start of
/// [`PROCESS`], or [`UNCORRECTED`].
static CLUSTER_ORIGIN: AtomicI64 = AtomicI64::new(UNCORRECTED);
static PROCESS: LazyLock<Clock> = LazyLock::new(|| Clock { base: std::time::Instant::now() });
const UNCORRECTED: i64 = i64::MIN;

/// The time for APIs to act on: the system's, unless a majority of the members disagrees with it (rule 7).
pub fn cluster_time() -> WallTime {
    let origin = Some(CLUSTER_ORIGIN.load(Ordering::Relaxed)).filter(|&it| it != UNCORRECTED);
    ClusterClock { origin: origin.map(ClockOrigin), ..ClusterClock::SYSTEM }
        .correct(PROCESS.now())
        .wall
}

/// The node's clocks. Monotonic time counts from the creation of this value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    base: std::time::Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        LazyLock::force(&PROCESS);
        Self { base: std::time::Instant::now() }
    }

    /// Makes [`cluster_time`] follow the clock of this node's view.
    pub(crate) fn share(&self, cluster: ClusterClock) {
        let started = self.base.duration_since(PROCESS.base).as_millis() as u64;
        let origin = cluster.origin.map(|origin| origin.0.saturating_sub_unsigned(started));
        CLUSTER_ORIGIN.store(origin.unwrap_or(UNCORRECTED), Ordering::Relaxed);
    }

    pub(crate) fn now(&self) -> Now {
        Now { instant: self.instant(), wall: system_time() }
    }

    pub(crate) fn instant(&self) -> Instant {
        Instant::default().after(self.base.elapsed())
    }

    /// When the runtime must wake a task that waits for `at`.
    pub(crate) fn wake_at(&self, at: Instant) -> tokio::time::Instant {
        // No node runs for a century: the cap keeps a distant timer from overflowing the platform's clock.
        const FAR: Duration = Duration::from_hours(100 * 365 * 24);
        let since_base = at.since(Instant::default()).min(FAR);
        tokio::time::Instant::from_std(self.base + since_base)
    }

    /// The wall clock's reading at a past moment, according to its present setting.
    #[cfg(feature = "otlp")]
    pub(crate) fn wall_of(&self, at: Instant) -> SystemTime {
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
