//! An adaptive limit on one connection's in-flight operations.
//!
//! The goal is about one large value in flight per connection, but a reply's size is known only when it
//! arrives. So the window starts at one, grows by one per small reply, and drops back to one after a large
//! reply. Small pipelined commands reach the full width after a few replies. A client that requests large
//! values faster than it reads them slows only itself: while a reply is blocked on the client, in-flight
//! operations finish and no new ones start.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use tokio::sync::Notify;

use super::semaphore::{Permit, Semaphore};

const MAX_WIDTH: usize = 32;
/// Replies up to this size widen the window.
const MAX_SMALL_BYTES: usize = 16 * 1024;

#[derive(Debug)]
pub(super) struct Window {
    permits: Semaphore,
    width: AtomicUsize,
    /// The size of the last reply; [`UNKNOWN`] before the first.
    last_size: AtomicUsize,
    /// Set while new operations must wait for the client to read a reply.
    is_closed: AtomicBool,
    reopened: Notify,
}

/// The sentinel size before the first reply.
const UNKNOWN: usize = usize::MAX;

/// The predicted size of the next reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedSize {
    /// There has been no reply yet.
    Unknown,
    Small,
    /// About this many bytes.
    Large(usize),
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            permits: Semaphore::new(1),
            width: AtomicUsize::new(1),
            last_size: AtomicUsize::new(UNKNOWN),
            is_closed: AtomicBool::new(false),
            reopened: Notify::new(),
        }
    }

    /// Waits for a permit and for the window to be open.
    pub(super) async fn acquire(&self) -> Permit<'_> {
        let permit = self.permits.acquire().await;
        while self.is_closed.load(Ordering::Relaxed) {
            Box::pin(self.reopened.notified()).await;
        }
        permit
    }

    /// Blocks new operations until `future` completes. A connection and its operations run on one task, so no
    /// waiter can miss the wake-up.
    pub(super) async fn close_until<T>(&self, future: impl Future<Output = T>) -> T {
        self.is_closed.store(true, Ordering::Relaxed);
        let output = future.await;
        self.is_closed.store(false, Ordering::Relaxed);
        self.reopened.notify_waiters();
        output
    }

    /// Predicts the size of the next reply from the last one.
    pub(super) fn expected_size(&self) -> ExpectedSize {
        match self.last_size.load(Ordering::Relaxed) {
            UNKNOWN => ExpectedSize::Unknown,
            bytes if bytes > MAX_SMALL_BYTES => ExpectedSize::Large(bytes),
            _ => ExpectedSize::Small,
        }
    }

    /// Adapts the width to the size of a reply. `permit` belongs to that reply's operation.
    pub(super) fn on_reply(&self, permit: Option<Permit<'_>>, bytes: usize) {
        let width = self.width.load(Ordering::Relaxed);
        self.last_size.store(bytes, Ordering::Relaxed);
        if bytes > MAX_SMALL_BYTES {
            // Only free permits can be removed here. Permits in use are removed when their operations get
            // large replies.
            let mut removed = self.permits.forget_permits(width.saturating_sub(1));
            if removed + 1 < width
                && let Some(permit) = permit
            {
                // Forget the permit, since releasing it would hand it to a waiting operation.
                permit.forget();
                removed += 1;
            }
            self.width.fetch_sub(removed, Ordering::Relaxed);
        } else if width < MAX_WIDTH {
            self.width.fetch_add(1, Ordering::Relaxed);
            self.permits.add_permit();
        }
    }
}

#[cfg(test)]
mod tests;
