//! Limits the work that one user has in flight at the shards.
//!
//! A shard serves operations in arrival order, so a hundred 8 MiB writes would make other users' operations
//! time out. Large operations queue here instead, where they delay only their own user.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use stator_core::protocol::request::{NewValue, Operation, RequestError, Response};
use stator_core::strong::Work;
use stator_db::response_bytes;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::timeout;

/// The throttle's capacity. A small operation costs one unit.
const MAX_UNITS: u32 = 1024;
/// The number of in-flight bytes that saturates a user's throttle.
const USER_BYTES: usize = 8 << 20;
/// The number of in-flight bytes that saturates the throttle in a cluster without users. It is higher because
/// it only has to bound memory use.
const NODE_BYTES: usize = 64 << 20;
/// The cost of updating a row is quadratic in the number of edits. About a thousand edits saturate the
/// throttle.
const SQUARED_EDITS_PER_UNIT: usize = 1024;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(crate) struct Throttle {
    units: Semaphore,
    /// The predicted cost of a read, based on the last large response, since the actual cost is only known
    /// afterwards.
    read_units: AtomicU32,
    /// The minimum cost of an operation. Zero for clients without a user: they can't be told apart, so only
    /// their large operations are limited.
    base_units: u32,
    unit_bytes: usize,
}

impl Throttle {
    pub(super) fn new(is_per_user: bool) -> Self {
        let units = Semaphore::new(MAX_UNITS as usize);
        let unit_bytes = if is_per_user { USER_BYTES } else { NODE_BYTES } / MAX_UNITS as usize;
        Self { units, read_units: AtomicU32::new(0), base_units: is_per_user.into(), unit_bytes }
    }

    pub(crate) fn cost(&self, operation: &Operation) -> u32 {
        let large = match operation {
            Operation::Put(put) => {
                let edits =
                    if let NewValue::Typed(change) = &put.value { change.edits.len() } else { 0 };
                units(
                    put.value.bytes() / self.unit_bytes
                        + edits.saturating_mul(edits) / SQUARED_EDITS_PER_UNIT,
                )
            }
            Operation::Strong(request) if let Work::Write(write) = &request.work => {
                units(write.change.bytes() as usize / self.unit_bytes)
            }
            Operation::Delete { .. } | Operation::Changes(_) => 0,
            _ => self.read_units.load(Ordering::Relaxed),
        };
        large.max(self.base_units)
    }

    pub(crate) async fn acquire(
        &self,
        cost: u32,
    ) -> Result<Option<SemaphorePermit<'_>>, RequestError> {
        if let Ok(permit) = self.units.try_acquire_many(cost) {
            return Ok(Some(permit));
        }
        let permit = Box::pin(timeout(TIMEOUT, self.units.acquire_many(cost))).await;
        permit.map(Result::ok).map_err(|_| RequestError::Overloaded)
    }

    /// Updates the predicted read cost, which decays by an eighth with each smaller response.
    pub(crate) fn record(&self, response: &Response) {
        let (old, new) = (
            self.read_units.load(Ordering::Relaxed),
            units(response_bytes(response) / self.unit_bytes),
        );
        if old > 0 || new > 0 {
            self.read_units.store(new.max(old - old.div_ceil(8)), Ordering::Relaxed);
        }
    }
}

fn units(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(MAX_UNITS).min(MAX_UNITS)
}

#[cfg(test)]
mod tests {
    use stator_core::object::{BucketName, Key, Metadata, ObjectKey, Value};
    use stator_core::protocol::request::{Precedence, PutRequest};
    use stator_core::quorum::QuorumOptions;

    use super::*;

    fn put(bytes: usize) -> Operation {
        let bucket = BucketName::new("carts".into()).expect("a name");
        Operation::Put(Box::new(PutRequest {
            key: ObjectKey::new(bucket, Key::new("7".into()).expect("a key")),
            context: None,
            value: NewValue::Value(Value {
                bytes: vec![0; bytes].into(),
                metadata: Metadata::default(),
            }),
            quorum: QuorumOptions::default(),
            precedence: Precedence::Newest,
        }))
    }

    #[tokio::test(start_paused = true)]
    async fn large_operations_throttle_their_user() {
        let throttle = Throttle::new(true);
        let (half, small) = (throttle.cost(&put(USER_BYTES / 2)), throttle.cost(&put(10)));
        let in_flight = [throttle.acquire(half).await, throttle.acquire(half).await];
        assert!(in_flight.iter().all(Result::is_ok));
        assert_eq!(throttle.acquire(small).await.err(), Some(RequestError::Overloaded));
        drop(in_flight);
        assert!(throttle.acquire(small).await.is_ok());
    }
}
