//! Notices that a client has left while it waits for a slow command, so that the node stops working for it.
//!
//! A closed connection looks like one whose client has only finished sending, as `nc -N` does. Such a client
//! closes right after its last command, whereas one that gives up has waited first.

use std::time::Duration;

use tokio::time::sleep;

use super::stream::Stream;

pub(super) const STOPPED: &str = "the command stopped because the client closed its connection: send it again, and wait for the reply";

/// A client that closes its side within this time of its last command may still read.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(100);
/// Reads get this long in any case, since a stalled node may notice a half-close late.
const MIN_READ_TIME: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

#[derive(Debug, Default)]
pub(super) struct Departure {
    has_writes: bool,
    is_half_closed: bool,
    /// Whether the client closed its side before any timeout could have passed, as one does that wants no replies.
    is_closed_early: bool,
}

impl Departure {
    pub(super) const fn on_write(&mut self) {
        self.has_writes = true;
    }

    /// Records that no command is in flight.
    pub(super) const fn on_drained(&mut self) {
        self.has_writes = false;
    }

    /// Call this as soon as the client's side may have closed.
    pub(super) fn observe(&mut self, stream: &Stream) {
        if stream.is_closed_by_client() {
            self.is_half_closed |= stream.last_activity().elapsed() < HALF_CLOSE_TIME;
            self.is_closed_early |= !stream.is_long_busy();
            stream.on_close(self.is_half_closed);
        }
    }

    /// Whether a client that no longer accepts replies has waited for them first.
    pub(super) fn has_given_up(&mut self, stream: &Stream) -> bool {
        self.is_closed_early |= !stream.is_long_busy();
        !self.is_closed_early
    }

    /// Resolves once the client has closed its side after waiting in vain, even if commands are still buffered.
    pub(super) async fn wait_for_give_up(&mut self, stream: &mut Stream) {
        self.observe(stream);
        while !stream.is_closed_by_client() {
            sleep(POLL_INTERVAL).await;
            self.observe(stream);
        }
        if self.is_half_closed || !self.has_given_up(stream) {
            std::future::pending::<()>().await;
        }
    }

    /// Resolves once the commands in flight should stop. Writes still get their `timeout`, as they would if the
    /// client had stayed.
    pub(super) async fn wait(&mut self, stream: &mut Stream, timeout: Duration) {
        let min_time = if self.has_writes { timeout } else { MIN_READ_TIME };
        self.observe(stream);
        while !self.is_half_closed {
            sleep(POLL_INTERVAL).await;
            self.observe(stream);
            if stream.last_activity().elapsed() >= min_time.max(HALF_CLOSE_TIME)
                && stream.has_ended()
                && !self.is_half_closed
            {
                return;
            }
        }
        std::future::pending::<()>().await;
    }
}
