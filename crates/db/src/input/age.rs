//! What a connection's input has waited through.
//!
//! ```text
//! the kernel's queue --read--> the protocol's buffer --> the requests that run
//! ```
//!
//! A node can't tell when the bytes in the kernel's queue arrived. So a timeout, a freeze or a long silence applies to
//! all of them, until the queue has been seen empty. For an idle connection, that is at once.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::protocol::request::RequestError;
use stator_core::time::{Instant, Stamp};
use stator_core::token::Token;

/// Bounds the memory of a connection whose client hears nothing.
const MAX_OWN_WRITES: usize = 1 << 18;

/// The state of the protocol that reads the socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reading {
    /// It is executing requests, or waits for something other than its client.
    #[default]
    Paused,
    /// It waits for the rest of a request.
    MidRequest,
    /// It has started all the requests that it has read, and waits for the next.
    BetweenRequests,
}

/// The events that some input may have waited through.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Delay {
    /// The start of the first freeze or long silence.
    since: Option<Instant>,
    longest_freeze: Duration,
    /// When the first request timed out.
    timed_out_at: Option<Instant>,
}

/// How long a client has waited for the requests that now run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    /// The client was still there at this time. The requests may be that old.
    pub(super) since: Instant,
    /// The requests had arrived by this time.
    pub(super) read_at: Instant,
}

/// The age of one connection's input, or of one request's.
#[derive(Debug, Default)]
pub struct InputAge {
    reading: Reading,
    /// Applies to the kernel's queue.
    unread: Delay,
    /// Applies to the last read that the protocol waited for.
    last_read: Delay,
    /// Applies to the oldest buffered bytes, and so to the requests that run.
    buffered: Delay,
    /// The unread bytes that had arrived when a long silence ended.
    silenced_bytes: Option<usize>,
    /// When the client last got a reply, or the node last waited for it.
    contact_at: Instant,
    read_at: Instant,
    /// Whether the client is known to have closed the connection.
    is_closed: bool,
    pub(super) own_writes: OwnWrites,
}

impl InputAge {
    pub fn new(now: Instant) -> Self {
        Self { contact_at: now, read_at: now, ..Self::default() }
    }

    fn with_delay(now: Instant, delay: Delay) -> Self {
        Self { unread: delay, last_read: delay, buffered: delay, ..Self::new(now) }
    }

    /// The age of a buffered request that runs independently of the connection's others.
    pub fn for_request(&self, now: Instant) -> Self {
        Self::with_delay(now, self.buffered)
    }

    /// The age of a connection that has waited in this listener's queue.
    pub fn for_connection(&self, now: Instant) -> Self {
        Self::with_delay(now, self.unread)
    }

    fn delays(&mut self) -> [&mut Delay; 3] {
        [&mut self.unread, &mut self.last_read, &mut self.buffered]
    }

    /// Records that all input so far may have waited since this time.
    pub fn on_delay(&mut self, since: Instant) {
        for delay in self.delays() {
            delay.since = Some(delay.since.map_or(since, |earlier| earlier.min(since)));
        }
        self.silenced_bytes = None;
    }

    /// Records that the process stood still.
    pub fn on_freeze(&mut self, started_at: Instant, duration: Duration) {
        self.on_delay(started_at);
        for delay in self.delays() {
            delay.longest_freeze = delay.longest_freeze.max(duration);
        }
    }

    /// Records that the client has closed the connection before its reply. If it did so right after the node had read
    /// its request, it may only have finished sending, unless that request had waited through a freeze.
    pub fn on_close(&mut self, is_right_after_read: bool) {
        self.is_closed |= !is_right_after_read;
        self.check_close(|| true);
    }

    pub(super) const fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Records that a request has timed out. Returns when the first one before the running requests did.
    pub fn on_timeout(&mut self, now: Instant) -> Instant {
        for delay in self.delays() {
            delay.timed_out_at.get_or_insert(now);
        }
        self.buffered.timed_out_at.unwrap_or(now)
    }

    /// Treats the input as timed out if it has waited through a freeze, and its client has closed the connection. That
    /// client has given up, however short the freeze was: its timeout may be shorter than the node's.
    #[inline]
    pub fn check_close(&mut self, is_closed: impl FnOnce() -> bool) {
        let is_waiting =
            |delay: &Delay| !delay.longest_freeze.is_zero() && delay.timed_out_at.is_none();
        let has_buffered_input = self.reading != Reading::BetweenRequests;
        if (is_waiting(&self.unread) || has_buffered_input && is_waiting(&self.buffered))
            && is_closed()
        {
            self.on_timeout(self.read_at);
        }
    }

    /// Ends the delay of unread input if the kernel's queue is empty. Call this before each reply, so that a request
    /// that is sent after it counts as new.
    #[inline]
    pub fn check_queue(&mut self, is_empty: impl FnOnce() -> bool) {
        if self.unread != Delay::default() && is_empty() {
            self.unread = Delay::default();
            self.silenced_bytes = None;
        }
    }

    pub const fn reading(&self) -> Reading {
        self.reading
    }

    pub const fn set_reading(&mut self, reading: Reading) {
        self.reading = reading;
    }

    /// Records that the protocol has stopped waiting for its client, which has sent nothing.
    pub const fn pause(&mut self, now: Instant) {
        self.reading = Reading::Paused;
        self.contact_at = now;
    }

    #[inline]
    pub fn on_read(&mut self, now: Instant, bytes: usize) {
        self.read_at = now;
        if self.reading != Reading::Paused {
            self.last_read = self.unread;
            if self.reading == Reading::BetweenRequests {
                self.renew();
            }
            self.pause(now);
        }
        // A client that had left would have answered the reply with a reset, and not with more bytes.
        if let Some(silenced_bytes) = self.silenced_bytes {
            self.silenced_bytes = silenced_bytes.checked_sub(bytes);
            self.unread.since = self.unread.since.filter(|_| self.silenced_bytes.is_some());
        }
    }

    /// Call this once the last awaited read has completed a request, so that no older bytes remain buffered. A
    /// streaming client may never pause between requests.
    #[inline]
    pub const fn renew(&mut self) {
        self.buffered = self.last_read;
    }

    /// Records that the client got a reply, or that it is its turn to send. That comes too late for a client that has
    /// waited for longer than `timeout`, so the input that has arrived by now stays late.
    #[inline]
    pub fn on_contact(
        &mut self,
        now: Instant,
        timeout: Duration,
        unread_bytes: impl FnOnce() -> usize,
    ) {
        let silent_since = std::mem::replace(&mut self.contact_at, now);
        if self.reading == Reading::Paused && now.since(silent_since) > timeout {
            self.on_delay(silent_since);
        }
        for delay in self.delays() {
            delay.since = delay.since.filter(|&since| now.since(since) > timeout);
        }
        if self.unread.since.is_some() {
            self.silenced_bytes.get_or_insert_with(unread_bytes);
        } else if self.buffered.since.is_none() {
            self.own_writes.clear();
        }
    }

    /// Refuses a write that has waited through a timeout, or through a freeze longer than its own `timeout`.
    #[inline]
    pub fn check(&self, timeout: Duration) -> Result<(), RequestError> {
        if self.buffered.timed_out_at.is_some() {
            return Err(RequestError::Expired);
        }
        self.check_freezes(timeout)
    }

    #[inline]
    pub(super) fn check_freezes(&self, timeout: Duration) -> Result<(), RequestError> {
        if self.buffered.longest_freeze > timeout { Err(RequestError::Expired) } else { Ok(()) }
    }

    /// How long the client of the running requests may have waited for a reply.
    pub fn waited(&self, now: Instant) -> Duration {
        now.since(self.wait().since)
    }

    #[inline]
    pub(super) fn wait(&self) -> Wait {
        let since = self.buffered.since.map_or(self.contact_at, |since| since.min(self.contact_at));
        Wait { since, read_at: self.read_at }
    }
}

/// The stamps of the rows that a connection has written while its client was waiting. Without them, the second of
/// two late writes to a key would yield to the first.
#[derive(Debug, Default)]
pub(super) struct OwnWrites {
    stamps: BTreeMap<Token, Stamp>,
    /// Every write up to this stamp counts as the connection's own.
    floor: Stamp,
    /// So does every delete up to this stamp.
    bulk_delete: Stamp,
}

impl OwnWrites {
    pub(super) fn newest(&self, row: Token) -> Stamp {
        self.stamps.get(&row).map_or(self.floor, |&stamp| stamp.max(self.floor))
    }

    pub(super) fn record(&mut self, row: Token, stamp: Stamp) {
        let newest = self.stamps.entry(row).or_default();
        *newest = stamp.max(*newest);
        if self.stamps.len() > MAX_OWN_WRITES {
            let newest = std::mem::take(&mut self.stamps).into_values().max();
            self.floor = self.floor.max(newest.unwrap_or(stamp));
        }
    }

    /// Records a delete of a flush, which has more rows than can be remembered.
    pub(super) fn record_bulk_delete(&mut self, stamp: Stamp) {
        self.bulk_delete = self.bulk_delete.max(stamp);
    }

    pub(super) const fn newest_bulk_delete(&self) -> Stamp {
        self.bulk_delete
    }

    #[inline]
    fn clear(&mut self) {
        if !self.stamps.is_empty() {
            self.stamps.clear();
        }
        self.floor = Stamp::default();
        self.bulk_delete = Stamp::default();
    }
}

#[cfg(test)]
mod tests;
