//! Detects machine stalls and retries whatever failed during one, since a stall of several seconds causes
//! legitimate timeouts.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

const TICK_INTERVAL: Duration = Duration::from_millis(20);
/// A tick that takes this long indicates that the machine stalled.
const STALL_THRESHOLD: Duration = Duration::from_millis(500);
const MAX_ATTEMPTS: usize = 10;
/// For this long after a stall, nodes may still consider each other dead.
const RECOVERY_PERIOD: Duration = Duration::from_secs(5);
/// The delay before a request is retried.
const RETRY_DELAY: Duration = Duration::from_millis(500);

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
            let mut monitor = monitor();
            monitor.ticks += 1;
            if before.elapsed() > STALL_THRESHOLD {
                monitor.resumed_at = Some(Instant::now());
            }
        }
    });
    Mutex::default()
});

fn monitor() -> MutexGuard<'static, Monitor> {
    MONITOR.lock()
}

/// Detects machine stalls from a given time on.
pub(crate) struct StallWatch(pub(crate) Instant);

impl StallWatch {
    pub(crate) fn start() -> Self {
        LazyLock::force(&MONITOR);
        Self(Instant::now())
    }

    /// Whether the machine has stalled since the watch started.
    pub(crate) fn has_stalled(&self) -> bool {
        // The monitor thread may be the last to resume, so wait until it has finished its current tick.
        let ticks = monitor().ticks;
        while monitor().ticks < ticks + 2 {
            std::thread::sleep(TICK_INTERVAL);
        }
        monitor().resumed_at.is_some_and(|resumed_at| resumed_at >= self.0)
    }
}

/// Runs a test, or a self-contained part of one, and reruns it if it fails during a stall.
pub(crate) fn rerun_on_stall(test: impl Fn()) {
    for _ in 1..MAX_ATTEMPTS {
        let watch = StallWatch::start();
        match catch_unwind(AssertUnwindSafe(&test)) {
            Ok(()) => return,
            Err(_) if watch.has_stalled() => {
                eprintln!("the machine stalled: rerunning the test");
            }
            Err(payload) => resume_unwind(payload),
        }
    }
    test();
}

/// Retries a request that failed during or shortly after a stall. `has_failed` must only match
/// unavailability, never the property under test, such as lost data.
pub(crate) fn retry_on_stall<T>(attempt: impl FnMut() -> T, has_failed: impl Fn(&T) -> bool) -> T {
    let mut attempt = attempt;
    for _ in 1..MAX_ATTEMPTS {
        let started_at = StallWatch::start().0;
        let result = attempt();
        let watch = StallWatch(started_at.checked_sub(RECOVERY_PERIOD).unwrap_or(started_at));
        if !has_failed(&result) || !watch.has_stalled() {
            return result;
        }
        std::thread::sleep(RETRY_DELAY);
    }
    attempt()
}
