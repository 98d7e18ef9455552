//! Detects connections that stall while holding memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Holder, Memory};

/// The minimum transfer that counts as progress, so that a client trickling bytes counts as stalled.
const MIN_PROGRESS_BYTES: usize = 1024 * 1024;

const IDLE: u8 = 0;
const HOLDING: u8 = 1;
const EVICTED: u8 = 2;

/// Tracks a connection's progress in both directions. Nearly free while the connection holds no memory.
#[derive(Debug)]
pub(crate) struct StallTracker {
    state: AtomicU8,
    /// Whether the node is waiting on the client. Only then can the client count as stalled.
    waits_on_client: AtomicBool,
    progress: Mutex<Progress>,
    eviction: Notify,
}

/// When a client last made progress, and the number of bytes transferred since then.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    at: Instant,
    bytes: usize,
}

impl Progress {
    /// Starts measuring from now.
    pub(crate) fn now() -> Self {
        Self { at: Instant::now(), bytes: 0 }
    }

    /// Records bytes that were sent or received.
    pub(crate) fn record(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= MIN_PROGRESS_BYTES {
            *self = Self::now();
        }
    }

    pub(crate) const fn at(&self) -> Instant {
        self.at
    }

    /// Discounts a period in which the client could not make progress.
    pub(crate) fn discount(&mut self, duration: Duration) {
        self.at = (self.at + duration).min(Instant::now());
    }
}

impl StallTracker {
    /// Registers a connection that doesn't hold any memory yet.
    pub(crate) fn register(memory: &Memory) -> Arc<Self> {
        let tracker = Arc::new(Self {
            state: AtomicU8::new(IDLE),
            waits_on_client: AtomicBool::new(true),
            progress: Mutex::new(Progress::now()),
            eviction: Notify::new(),
        });
        memory.register(&tracker);
        tracker
    }

    fn transition(&self, from: u8, to: u8) -> bool {
        self.state.compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Sets whether the connection holds memory.
    pub(crate) fn set_holding(&self, is_holding: bool) {
        if !is_holding {
            self.transition(HOLDING, IDLE);
        } else if self.state.load(Ordering::SeqCst) == IDLE {
            *self.progress.lock() = Progress::now();
            self.transition(IDLE, HOLDING);
        }
    }

    /// Records bytes that were sent or received.
    pub(crate) fn record(&self, bytes: usize) {
        if self.state.load(Ordering::SeqCst) == IDLE {
            return;
        }
        self.progress.lock().record(bytes);
    }

    /// Pauses stall detection while the node is busy with a request or has no memory to read more.
    pub(crate) fn pause(&self) {
        self.waits_on_client.store(false, Ordering::SeqCst);
    }

    /// Resumes stall detection after a pause that began at `since`. The pause doesn't count against the
    /// client.
    pub(crate) fn resume(&self, since: Instant) {
        if self.state.load(Ordering::SeqCst) != IDLE {
            self.progress.lock().discount(since.elapsed());
        }
        self.waits_on_client.store(true, Ordering::SeqCst);
    }

    /// Resolves when the connection is evicted to free its memory.
    pub(crate) async fn evicted(&self) {
        if self.state.load(Ordering::SeqCst) == IDLE {
            return std::future::pending().await;
        }
        self.eviction.notified().await;
    }
}

impl Holder for StallTracker {
    fn stalled_since(&self) -> Option<Instant> {
        let waits_on_client = self.waits_on_client.load(Ordering::SeqCst);
        let is_holding = self.state.load(Ordering::SeqCst) == HOLDING;
        (waits_on_client && is_holding).then(|| self.progress.lock().at())
    }

    fn evict(&self) {
        if self.transition(HOLDING, EVICTED) {
            self.eviction.notify_one();
        }
    }
}
