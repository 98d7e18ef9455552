//! How many operations of one connection are under way at the node at a time.
//!
//! The rule: a connection has about one large value on its way. The size of an answer is known only
//! when it arrives. So a connection starts with one operation, gets one more for each small answer,
//! and is back at one after the first large answer. Pipelined small commands reach the full width
//! after a few replies. A client that requests large values faster than it accepts them slows down
//! only itself: while it has to accept a reply, no operation begins, and those under way end.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::Notify;

use super::semaphore::{Permit, Semaphore};

const WIDEST: usize = 32;
/// Answers up to this size are small.
const SMALL_BYTES: usize = 16 * 1024;

#[derive(Debug)]
pub(super) struct Window {
    room: Semaphore,
    width: AtomicUsize,
    /// The size of the last answer; [`UNKNOWN`] before the first one.
    last: AtomicUsize,
    /// Whether the client has to accept a reply before more operations begin.
    is_closed: AtomicBool,
    opens: Notify,
}

/// The size before the first answer.
const UNKNOWN: usize = usize::MAX;

/// The likely size of the next answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// There was no answer yet.
    Unknown,
    Small,
    /// About this many bytes.
    Large(usize),
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            room: Semaphore::new(1),
            width: AtomicUsize::new(1),
            last: AtomicUsize::new(UNKNOWN),
            is_closed: AtomicBool::new(false),
            opens: Notify::new(),
        }
    }

    /// Waits for a place, which is free again once the result is dropped.
    pub(super) async fn enter(&self) -> Permit<'_> {
        let place = self.room.acquire().await;
        while self.is_closed.load(Ordering::Relaxed) {
            Box::pin(self.opens.notified()).await;
        }
        place
    }

    /// Lets no operation begin until `done` ends. One task serves a connection and all its operations,
    /// so nobody misses that the window opens.
    pub(super) async fn close_until<T>(&self, done: impl Future<Output = T>) -> T {
        self.is_closed.store(true, Ordering::Relaxed);
        let done = done.await;
        self.is_closed.store(false, Ordering::Relaxed);
        self.opens.notify_waiters();
        done
    }

    /// The likely size of the next answer, which is that of the last one.
    pub(super) fn expects(&self) -> Expected {
        match self.last.load(Ordering::Relaxed) {
            UNKNOWN => Expected::Unknown,
            bytes if bytes > SMALL_BYTES => Expected::Large(bytes),
            _ => Expected::Small,
        }
    }

    /// Adapts the number of places to the size of an answer, whose operation had this place.
    pub(super) fn answered(&self, place: Option<Permit<'_>>, bytes: usize) {
        let width = self.width.load(Ordering::Relaxed);
        self.last.store(bytes, Ordering::Relaxed);
        if bytes > SMALL_BYTES {
            // Other places in use can't be removed here; their own large answers remove them.
            let mut lost = self.room.forget_permits(width.saturating_sub(1));
            if lost + 1 < width
                && let Some(place) = place
            {
                // If it were freed, an operation that waits would get it.
                place.forget();
                lost += 1;
            }
            self.width.fetch_sub(lost, Ordering::Relaxed);
        } else if width < WIDEST {
            self.width.fetch_add(1, Ordering::Relaxed);
            self.room.add_permit();
        }
    }
}

#[cfg(test)]
mod tests;
