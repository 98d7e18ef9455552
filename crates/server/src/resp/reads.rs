//! Limits the reads in flight across all connections.
//!
//! A value's size is unknown until it is read, so the number of concurrent reads is limited to the number of
//! maximum-size values that fit in memory. A read is assumed to be large if the connection's last reply was
//! large, or if there has been no reply yet. Large reads get only a quarter of the permits, so that small
//! reads always make progress.

use super::RespConfig;
use super::semaphore::{Permit, Semaphore};
use super::window::ExpectedSize;

/// The upper limit on concurrent reads, regardless of value size.
const MAX_READS: usize = 64;
/// Large reads may hold at most `total / LARGE_READ_DIVISOR` permits.
const LARGE_READ_DIVISOR: usize = 4;

#[derive(Debug)]
pub(super) struct ReadLimiter {
    total: Semaphore,
    large: Semaphore,
}

/// The permits that a read holds until it completes.
pub(super) struct ReadPermit<'a> {
    _large: Option<Permit<'a>>,
    _total: Permit<'a>,
}

impl ReadLimiter {
    pub(super) fn new(config: &RespConfig) -> Self {
        let total = (config.memory.bytes() / config.max_object_bytes.max(1)).clamp(1, MAX_READS);
        let large = (total / LARGE_READ_DIVISOR).max(1);
        Self { total: Semaphore::new(total), large: Semaphore::new(large) }
    }

    /// Waits for a permit.
    pub(super) async fn acquire(&self, expected: ExpectedSize) -> ReadPermit<'_> {
        let large = match expected {
            ExpectedSize::Small => None,
            ExpectedSize::Unknown | ExpectedSize::Large(_) => Some(self.large.acquire().await),
        };
        ReadPermit { _large: large, _total: self.total.acquire().await }
    }
}
