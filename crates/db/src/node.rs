//! Everything that [`Db`](crate::Db) needs from outside.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_core::access::Denied;
use stator_core::membership::admin::AdminResult;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::ring::view::View;
use stator_core::time::{Instant, WallTime};

/// Releases a key when it is dropped.
pub type KeyLock = Box<dyn Send + Sync>;

/// A node as one client may use it: a real one, a simulated one, or a [`Draft`](crate::Draft).
pub trait Node: Sync {
    /// Sends an operation to the shard of its key, which answers within `timeout`.
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult>;

    /// The same node without the client's permissions and limits; none if it applies none. A listing reads its disputed keys
    /// there, since a client may list keys that it may not read.
    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        None
    }

    /// Refuses a value that is too large for this client or this bucket, so that a call can fail before its first write.
    fn check_value(&self, _bucket: &BucketName, _bytes: usize) -> Result<(), Denied> {
        Ok(())
    }

    /// Asks the cluster to allow typed objects, which requires that all members support them.
    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult>;

    /// Waits until no other client of this node modifies the key; none after `timeout`. The lock only saves retries.
    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>>;

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()>;

    fn view(&self) -> Arc<View>;

    /// The cluster's time.
    fn wall(&self) -> WallTime;

    /// The monotonic time.
    fn instant(&self) -> Instant;
}
