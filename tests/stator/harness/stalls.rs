//! Detects machine stalls, for the tests that treat an unexplained timeout as a failure.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const TICK_INTERVAL: Duration = Duration::from_millis(20);
/// A tick that takes this long indicates that the machine stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);

/// The state of the thread that detects stalls.
#[derive(Default)]
struct Monitor {
    ticks: u64,
    /// When the last stall ended.
    resumed_at: Option<Instant>,
}

static MONITOR: LazyLock<Mutex<Monitor>> = LazyLock::new(|| {
    std::thread::spawn(|| {
        loop {
            let before = Instant::now();
            std::thread::sleep(TICK_INTERVAL);
            let mut monitor = MONITOR.lock();
            monitor.ticks += 1;
            if before.elapsed() > STALL_THRESHOLD {
                monitor.resumed_at = Some(Instant::now());
            }
        }
    });
    Mutex::default()
});

/// Detects whether the machine has stalled since a given time.
pub(crate) struct StallWatch(pub(crate) Instant);

impl StallWatch {
    pub(crate) fn start() -> Self {
        LazyLock::force(&MONITOR);
        Self(Instant::now())
    }

    /// Whether the machine has stalled since the watch started.
    pub(crate) fn has_stalled(&self) -> bool {
        // The monitor thread may be the last to resume, so wait until it has finished its current tick.
        let ticks = MONITOR.lock().ticks;
        while MONITOR.lock().ticks < ticks + 2 {
            std::thread::sleep(TICK_INTERVAL);
        }
        MONITOR.lock().resumed_at.is_some_and(|resumed_at| resumed_at >= self.0)
    }
}
