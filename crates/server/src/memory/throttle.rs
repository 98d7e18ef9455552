//! How much one user has in flight at the shards.
//!
//! A shard serves operations in the order of their arrival. Behind a hundred writes of 8 MiB, everybody else's would time out.
//! So large operations wait here, where they delay only their own user.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use stator_core::protocol::request::{Done, NewValue, Operation, RequestError};
use stator_core::strong::Work;
use stator_db::response_bytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// A small operation costs one unit, and a large one another for each of these.
const UNIT_BYTES: usize = 16 << 10;
/// 16 MiB, or 1,024 small operations.
const UNITS: u32 = 1024;
/// The work for a row grows with the square of its edits. A thousand take all units.
const SQUARED_EDITS_PER_UNIT: usize = 1024;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Throttle {
    units: Semaphore,
    /// The cost of a read is known only afterwards, so the last large response predicts it.
    read_units: AtomicU32,
    /// Clients without a user can't be told apart, so only their large operations are limited.
    base_units: u32,
}

impl Throttle {
    pub(super) fn new(is_of_user: bool) -> Self {
        let units = Semaphore::new(UNITS as usize);
        Self { units, read_units: AtomicU32::new(0), base_units: is_of_user.into() }
    }

    pub(crate) fn cost(&self, operation: &Operation) -> u32 {
        let large = match operation {
            Operation::Put(put) => {
                let edits =
                    if let NewValue::Typed(change) = &put.value { change.edits.len() } else { 0 };
                units(
                    put.value.bytes() / UNIT_BYTES
                        + edits.saturating_mul(edits) / SQUARED_EDITS_PER_UNIT,
                )
            }
            Operation::Strong(request) if let Work::Write(write) = &request.work => {
                units(write.change.bytes() as usize / UNIT_BYTES)
            }
            Operation::Delete { .. } | Operation::Changes(_) => 0,
            _ => self.read_units.load(Ordering::Relaxed),
        };
        large.max(self.base_units)
    }

    pub(crate) async fn enter(
        &self,
        cost: u32,
    ) -> Result<Option<SemaphorePermit<'_>>, RequestError> {
        if cost == 0 {
            return Ok(None);
        }
        if let Ok(permit) = self.units.try_acquire_many(cost) {
            return Ok(Some(permit));
        }
        let permit = Box::pin(timeout(TIMEOUT, self.units.acquire_many(cost))).await;
        permit.map(Result::ok).map_err(|_| RequestError::Overloaded)
    }

    /// Learns from a response. The prediction falls by an eighth with each smaller one.
    pub(crate) fn record(&self, done: &Done) {
        let (old, new) =
            (self.read_units.load(Ordering::Relaxed), units(response_bytes(done) / UNIT_BYTES));
        if old > 0 || new > 0 {
            self.read_units.store(new.max(old - old.div_ceil(8)), Ordering::Relaxed);
        }
    }
}

fn units(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(UNITS).min(UNITS)
}
