//! Detects that the process has stood still (rule 2, a write is minted once).
//!
//! The kernel keeps accepting connections and bytes for a stopped process. By the time it resumes, those clients may
//! have given up and stored newer values through other nodes. So after each freeze, every socket and listener is
//! woken to check its kernel queue: input counts as old until that is found empty. The shards refuse the writes that
//! peers have forwarded meanwhile.
//!
//! The same thread records *outages*, in which the process runs but requests may not reach it.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustix::time::{ClockId, clock_gettime};
use stator_core::time::{self, MIN_FREEZE};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(25);
/// A freeze from this length on is logged, and makes the peers seem silent.
const LONG_FREEZE: Duration = Duration::from_millis(500);
/// Signs of an outage that are this far apart belong to different ones.
const OUTAGE_GAP: Duration = Duration::from_millis(500);
/// After a long freeze, peers seem silent until their next heartbeats.
const THAW_TIME: Duration = Duration::from_secs(2);

/// Unlike [`Instant`], this clock keeps running while the machine is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// Tracks when this process was frozen, and is the clock by which input ages. Until [`Self::start`], it detects nothing,
/// and its clock stands still: it knows only of [`Self::record`] and [`Self::advance`].
#[derive(Clone, Debug, Default)]
pub struct FreezeDetector(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// When the process was last seen running, once detection has started.
    heartbeat_ms: OnceLock<AtomicU64>,
    /// The clock's reading until then.
    manual_ms: AtomicU64,
    count: AtomicU64,
    outage_count: AtomicU64,
    next_watcher_id: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Past freezes, oldest first. A new freeze replaces all shorter ones, since any request still pending
    /// from before those has also waited through the new one.
    history: Vec<Freeze>,
    /// When the latest outage was last seen to go on.
    outage_at: time::Instant,
    watchers: HashMap<u64, Waker>,
}

#[derive(Debug)]
struct Freeze {
    /// A sequence number, starting at 0.
    number: u64,
    started_at: time::Instant,
    duration: Duration,
    detected_at: Instant,
}

impl FreezeDetector {
    /// Switches to the real clock, and starts the detection thread, which exits when the last clone is dropped.
    pub fn start(&self, is_outage: impl Fn() -> bool + Send + 'static) -> io::Result<()> {
        self.0.heartbeat_ms.set(now_ms().into()).expect("a detector starts once");
        let weak = Arc::downgrade(&self.0);
        std::thread::Builder::new().name("stator-freezes".to_owned()).spawn(move || {
            while let Some(shared) = weak.upgrade() {
                let detector = Self(shared);
                detector.now();
                if is_outage() && !detector.has_just_thawed() {
                    detector.record_outage();
                }
                drop(detector);
                std::thread::sleep(HEARTBEAT_INTERVAL);
            }
        })?;
        Ok(())
    }

    /// Records a freeze that has just ended.
    pub fn record(&self, duration: Duration) {
        self.advance(duration);
        let ended_ms = self.now().as_micros() / 1000;
        self.push(&mut self.state(), ended_ms, duration);
    }

    fn has_just_thawed(&self) -> bool {
        let state = self.state();
        let mut long = state.history.iter().filter(|freeze| freeze.duration >= LONG_FREEZE);
        long.any(|freeze| freeze.detected_at.elapsed() < THAW_TIME)
    }

    /// Records that an outage has begun, or goes on.
    pub fn record_outage(&self) {
        let now = self.now();
        if now.since(std::mem::replace(&mut self.state().outage_at, now)) >= OUTAGE_GAP {
            self.0.outage_count.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// The number of outages so far.
    #[inline]
    pub fn outage_count(&self) -> u64 {
        self.0.outage_count.load(Ordering::Acquire)
    }

    pub fn last_outage_at(&self) -> time::Instant {
        self.state().outage_at
    }

    /// Moves the clock forward, unless detection has started.
    pub fn advance(&self, duration: Duration) {
        self.0.manual_ms.fetch_add(duration.as_millis() as u64, Ordering::Relaxed);
    }

    /// Reads the clock. After the process resumes, any thread may be the first to do so, and detects the freeze.
    #[inline]
    pub fn now(&self) -> time::Instant {
        let Some(heartbeat_ms) = self.0.heartbeat_ms.get() else {
            return instant(self.0.manual_ms.load(Ordering::Relaxed));
        };
        let now_ms = now_ms();
        if gap(heartbeat_ms, now_ms) >= HEARTBEAT_INTERVAL {
            self.heartbeat(heartbeat_ms, now_ms);
        }
        instant(now_ms)
    }

    #[cold]
    fn heartbeat(&self, heartbeat_ms: &AtomicU64, now_ms: u64) {
        let mut state = self.state();
        let duration = gap(heartbeat_ms, now_ms);
        if duration >= MIN_FREEZE {
            self.push(&mut state, now_ms, duration);
        }
        // Update the heartbeat last, so that a thread that sees it also sees the freeze.
        heartbeat_ms.fetch_max(now_ms, Ordering::Release);
        drop(state);
        if duration >= LONG_FREEZE {
            tracing::info!(
                ?duration,
                "the process was frozen: refusing waiting writes whose timeout is shorter, or whose client has left"
            );
        }
    }

    fn push(&self, state: &mut State, ended_ms: u64, duration: Duration) {
        let number = self.0.count.fetch_add(1, Ordering::AcqRel);
        let started_at = instant(ended_ms.saturating_sub(duration.as_millis() as u64));
        state.history.retain(|freeze| freeze.duration > duration);
        state.history.push(Freeze { number, started_at, duration, detected_at: Instant::now() });
        state.watchers.values().for_each(Waker::wake_by_ref);
    }

    /// The number of the first freeze that input may have waited through if it was sent after `instant`.
    pub fn first_after(&self, instant: Instant) -> u64 {
        let state = self.state();
        let next = state.history.iter().find(|freeze| freeze.detected_at >= instant);
        next.map_or_else(|| self.count(), |freeze| freeze.number)
    }

    /// Passes the start and the length of each freeze from the number `next` on, and advances that number.
    #[cold]
    pub fn report(&self, next: &mut u64, mut on_freeze: impl FnMut(time::Instant, Duration)) {
        let state = self.state();
        for freeze in state.history.iter().filter(|freeze| freeze.number >= *next) {
            on_freeze(freeze.started_at, freeze.duration);
        }
        *next = self.count();
    }

    /// The number of freezes so far.
    #[inline]
    pub fn count(&self) -> u64 {
        self.0.count.load(Ordering::Acquire)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

const fn instant(millis: u64) -> time::Instant {
    time::Instant::from_micros(millis * 1000)
}

fn gap(heartbeat_ms: &AtomicU64, now_ms: u64) -> Duration {
    Duration::from_millis(now_ms.saturating_sub(heartbeat_ms.load(Ordering::Acquire)))
}

fn now_ms() -> u64 {
    let now = clock_gettime(CLOCK);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// Wakes the task of a socket or a listener after every freeze, so that it checks its kernel queue.
#[derive(Debug)]
pub struct FreezeWatcher {
    freezes: FreezeDetector,
    id: u64,
    /// A copy of the registered waker, which avoids taking the lock on most reads.
    waker: Option<Waker>,
}

impl FreezeWatcher {
    pub fn new(freezes: &FreezeDetector) -> Self {
        let id = freezes.0.next_watcher_id.fetch_add(1, Ordering::Relaxed);
        Self { freezes: freezes.clone(), id, waker: None }
    }

    pub fn register(&mut self, context: &Context<'_>) {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            let waker = self.waker.insert(context.waker().clone());
            self.freezes.state().watchers.insert(self.id, waker.clone());
        }
    }
}

impl Drop for FreezeWatcher {
    fn drop(&mut self) {
        self.freezes.state().watchers.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_the_clock_detects_a_freeze_before_the_thread_does() {
        let heartbeat_ms = AtomicU64::new(now_ms() - MIN_FREEZE.as_millis() as u64).into();
        let freezes = FreezeDetector(Arc::new(Shared { heartbeat_ms, ..Shared::default() }));
        freezes.now();
        assert_eq!(freezes.count(), 1);
    }
}
