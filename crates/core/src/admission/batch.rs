//! Limits the operations that a shard starts in one iteration of its loop.
//!
//! The shard shares its thread with the sockets of clients and peers. The more it starts, the longer it takes to
//! get its next turn, and a request needs several turns on several nodes. So a slow or overloaded shard starts
//! fewer at a time. Its throughput stays the same, but the excess waits in the admission queue, where it is
//! measured, instead of in sockets.

use std::time::Duration;

const MIN_BATCH: usize = 16;
const MAX_BATCH: usize = 64;
/// How long a ready operation may wait for the shard's next turn.
const MAX_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug)]
pub(super) struct BatchLimit(usize);

impl BatchLimit {
    pub(super) const fn new() -> Self {
        Self(MAX_BATCH)
    }

    /// Returns the limit for a turn that has come after `delay`.
    #[inline]
    pub(super) fn adjust(&mut self, delay: Duration) -> usize {
        let limit = if delay > MAX_DELAY { self.0 / 2 } else { self.0 + 1 };
        self.0 = limit.clamp(MIN_BATCH, MAX_BATCH);
        self.0
    }
}
