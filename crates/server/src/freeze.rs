//! Refuses writes that waited while the process was frozen (rule 2, a write is minted once).
//!
//! A deadline starts when the node reads a request, but the kernel keeps accepting connections and bytes for
//! a stopped process. By the time it resumes, those clients may have given up and stored newer values through
//! other nodes.
//!
//! Freezes are numbered. After each one, every socket and listener is woken to check its kernel queue. Input
//! is assumed to predate the freeze until the queue is found empty, which happens immediately for idle
//! connections.

mod socket;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustix::time::{ClockId, clock_gettime};
use stator_core::protocol::request::RequestError;

pub(crate) use self::socket::{InputAge, TrackedSocket};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Shorter gaps between heartbeats are common on a busy machine, and not worth waking all connections.
const MIN_FREEZE: Duration = Duration::from_millis(500);

/// Unlike [`Instant`], this clock keeps running while the machine is suspended.
#[cfg(target_os = "linux")]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const CLOCK: ClockId = ClockId::Monotonic;

/// Tracks when this process was frozen. The default instance detects nothing, and knows only of freezes
/// passed to `Self::record`.
#[derive(Clone, Debug, Default)]
pub struct FreezeDetector(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// When the process was last seen running, or `None` if detection is disabled.
    heartbeat_ms: Option<AtomicU64>,
    count: AtomicU64,
    next_watcher_id: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Past freezes, oldest first. A new freeze replaces all shorter ones, since any request still pending
    /// from before those has also waited through the new one.
    history: Vec<Freeze>,
    watchers: HashMap<u64, Waker>,
}

#[derive(Debug)]
struct Freeze {
    /// A sequence number, starting at 0.
    number: u64,
    duration: Duration,
    detected_at: Instant,
}

impl FreezeDetector {
    /// Starts the detection thread, which exits when the last clone is dropped.
    pub fn start() -> io::Result<Self> {
        let shared = Arc::new(Shared { heartbeat_ms: Some(now_ms().into()), ..Shared::default() });
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new().name("stator-freezes".to_owned()).spawn(move || {
            while let Some(shared) = weak.upgrade() {
                Self(shared).heartbeat();
                std::thread::sleep(HEARTBEAT_INTERVAL);
            }
        })?;
        Ok(Self(shared))
    }

    /// Records a freeze that has just ended.
    pub fn record(&self, duration: Duration) {
        self.push(&mut self.state(), duration);
    }

    /// The arrival time for input that can't have been sent before `instant`.
    pub(crate) fn arrival_after(&self, instant: Instant) -> Arrival {
        let state = self.state();
        let next = state.history.iter().find(|freeze| freeze.detected_at >= instant);
        self.arrival(next.map_or_else(|| self.count(), |freeze| freeze.number))
    }

    pub(crate) fn earliest_arrival(&self) -> Arrival {
        self.arrival(0)
    }

    pub(crate) fn arrival_now(&self) -> Arrival {
        self.arrival(self.count())
    }

    fn arrival(&self, next_freeze: u64) -> Arrival {
        Arrival { freezes: self.clone(), next_freeze, deadline: None }
    }

    fn heartbeat(&self) {
        let Some(last_ms) = &self.0.heartbeat_ms else { return };
        let now_ms = now_ms();
        let gap = || Duration::from_millis(now_ms.saturating_sub(last_ms.load(Ordering::Acquire)));
        if gap() < HEARTBEAT_INTERVAL {
            return;
        }
        let mut state = self.state();
        let duration = gap();
        let was_frozen = duration >= MIN_FREEZE;
        if was_frozen {
            self.push(&mut state, duration);
        }
        // Update the heartbeat last, so that a thread that sees it also sees the freeze.
        last_ms.fetch_max(now_ms, Ordering::Release);
        drop(state);
        if was_frozen {
            tracing::info!(
                ?duration,
                "the process was frozen: refusing waiting writes with a shorter timeout"
            );
        }
    }

    fn push(&self, state: &mut State, duration: Duration) {
        let number = self.0.count.fetch_add(1, Ordering::AcqRel);
        state.history.retain(|freeze| freeze.duration > duration);
        state.history.push(Freeze { number, duration, detected_at: Instant::now() });
        state.watchers.values().for_each(Waker::wake_by_ref);
    }

    fn count(&self) -> u64 {
        self.0.count.load(Ordering::Acquire)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

fn now_ms() -> u64 {
    let now = clock_gettime(CLOCK);
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// The earliest time at which a request may have reached this machine.
#[derive(Clone, Debug)]
pub(crate) struct Arrival {
    freezes: FreezeDetector,
    /// The number of the first freeze that the request may have waited through.
    next_freeze: u64,
    /// When the client abandons the request, if it has said so.
    deadline: Option<Instant>,
}

impl Arrival {
    pub(crate) fn with_deadline(self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self }
    }

    /// Like [`Self::check`], but returns the timeout, shortened so that no replica mints the write after the deadline.
    pub(crate) fn write_timeout(&self, timeout: Duration) -> Result<Duration, RequestError> {
        self.check(timeout)?;
        Ok(self
            .deadline
            .map_or(timeout, |at| timeout.min(at.saturating_duration_since(Instant::now()))))
    }

    /// Refuses a request that is past its deadline, or may have waited through a freeze longer than its timeout.
    pub(crate) fn check(&self, timeout: Duration) -> Result<(), RequestError> {
        if self.deadline.is_some_and(|at| at <= Instant::now()) {
            return Err(RequestError::Expired);
        }
        // After the process resumes, this thread may run before the detector does.
        self.freezes.heartbeat();
        let is_too_long =
            |freeze: &Freeze| freeze.number >= self.next_freeze && freeze.duration > timeout;
        if self.precedes_freeze() && self.freezes.state().history.iter().any(is_too_long) {
            return Err(RequestError::Expired);
        }
        Ok(())
    }

    fn precedes_freeze(&self) -> bool {
        self.next_freeze < self.freezes.count()
    }
}

/// The age of a kernel queue's contents: the bytes of a socket, or the connections of a listener.
#[derive(Debug)]
pub(crate) struct Backlog {
    arrival: Arrival,
    watcher_id: u64,
    /// A copy of the registered waker, which avoids taking the lock on most reads.
    waker: Option<Waker>,
}

impl Backlog {
    pub(crate) fn new(arrival: Arrival) -> Self {
        let watcher_id = arrival.freezes.0.next_watcher_id.fetch_add(1, Ordering::Relaxed);
        Self { arrival, watcher_id, waker: None }
    }

    pub(crate) fn arrival(&self) -> Arrival {
        self.arrival.clone()
    }

    /// Registers the task to be woken after every freeze, so that it can call [`Self::refresh`].
    pub(crate) fn watch(&mut self, context: &Context<'_>) {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
            let waker = self.waker.insert(context.waker().clone());
            self.arrival.freezes.state().watchers.insert(self.watcher_id, waker.clone());
        }
    }

    /// Checks the queue after a freeze. Once the queue is empty, all further input is known to have arrived
    /// after the freeze.
    pub(crate) fn refresh(&mut self, is_empty: impl FnOnce() -> bool) {
        // Read the count first, since another freeze may follow the check.
        let count = self.arrival.freezes.count();
        if self.arrival.next_freeze < count && is_empty() {
            self.arrival.next_freeze = count;
        }
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.arrival.freezes.state().watchers.remove(&self.watcher_id);
    }
}

#[cfg(test)]
mod tests;
