//! Whether a connection that holds memory makes progress.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::{Holder, Memory};

/// Fewer bytes are no progress: a client that takes a byte now and then counts as stalled.
const PROGRESS_BYTES: usize = 1024 * 1024;

const HOLDS_NOTHING: u8 = 0;
const HOLDS_SOME: u8 = 1;
const CUT_OFF: u8 = 2;

/// Both directions of one connection. While it holds no memory, it costs almost nothing.
#[derive(Debug)]
pub(crate) struct Standing {
    holds: AtomicU8,
    /// Whether the node waits for the client. Otherwise the client can't make progress, nor stall.
    is_awaited: AtomicBool,
    progress: Mutex<Progress>,
    cut: Notify,
}

/// The time of the last progress, and the bytes moved since.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    at: Instant,
    moved: usize,
}

impl Progress {
    /// Starts with progress made now.
    pub(crate) fn now() -> Self {
        Self { at: Instant::now(), moved: 0 }
    }

    /// Records bytes that were sent or received.
    pub(crate) fn moved(&mut self, bytes: usize) {
        self.moved += bytes;
        if self.moved >= PROGRESS_BYTES {
            *self = Self::now();
        }
    }

    pub(crate) const fn at(&self) -> Instant {
        self.at
    }

    /// Excuses a time in which no progress was possible.
    pub(crate) fn excuse(&mut self, time: Duration) {
        self.at = (self.at + time).min(Instant::now());
    }
}

impl Standing {
    /// Registers a connection that holds nothing yet.
    pub(crate) fn known_to(memory: &Memory) -> Arc<Self> {
        let standing = Arc::new(Self {
            holds: AtomicU8::new(HOLDS_NOTHING),
            is_awaited: AtomicBool::new(true),
            progress: Mutex::new(Progress::now()),
            cut: Notify::new(),
        });
        memory.knows(&standing);
        standing
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.holds.compare_exchange(from, to, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    /// Sets whether the connection holds memory.
    pub(crate) fn holds(&self, holds: bool) {
        if !holds {
            self.change(HOLDS_SOME, HOLDS_NOTHING);
        } else if self.holds.load(Ordering::SeqCst) == HOLDS_NOTHING {
            *self.progress() = Progress::now();
            self.change(HOLDS_NOTHING, HOLDS_SOME);
        }
    }

    /// Records bytes that were sent or received.
    pub(crate) fn moved(&self, bytes: usize) {
        if self.holds.load(Ordering::SeqCst) == HOLDS_NOTHING {
            return;
        }
        self.progress().moved(bytes);
    }

    /// Records that the node no longer waits for the client: it is busy with a request, or has no
    /// memory for more.
    pub(crate) fn is_kept_waiting(&self) {
        self.is_awaited.store(false, Ordering::SeqCst);
    }

    /// Records that the node waits for the client again. The node was busy from `since` until now,
    /// which doesn't count against the client.
    pub(crate) fn is_awaited_again(&self, since: Instant) {
        if self.holds.load(Ordering::SeqCst) != HOLDS_NOTHING {
            self.progress().excuse(since.elapsed());
        }
        self.is_awaited.store(true, Ordering::SeqCst);
    }

    /// Waits until the connection must end because others need its memory.
    pub(crate) async fn is_cut_off(&self) {
        if self.holds.load(Ordering::SeqCst) == HOLDS_NOTHING {
            return std::future::pending().await;
        }
        self.cut.notified().await;
    }
}

impl Holder for Standing {
    fn stands_still_since(&self) -> Option<Instant> {
        let is_awaited = self.is_awaited.load(Ordering::SeqCst);
        let holds_some = self.holds.load(Ordering::SeqCst) == HOLDS_SOME;
        (is_awaited && holds_some).then(|| self.progress().at())
    }

    fn cut_off(&self) {
        if self.change(HOLDS_SOME, CUT_OFF) {
            self.cut.notify_one();
        }
    }
}
