//! The interface between [`Db`](crate::Db) and its node.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_core::access::Denied;
use stator_core::membership::admin::AdminResult;
use stator_core::object::{BucketName, ObjectKey};
use stator_core::protocol::request::{ClientResult, Operation};
use stator_core::ring::view::View;
use stator_core::time::{Instant, WallTime};

/// A guard that unlocks its key on drop.
pub type KeyLock = Box<dyn Send + Sync>;

/// One client's access to a node, which may be real, simulated, or a [`Draft`](crate::Draft).
pub trait Node: Sync {
    /// Sends an operation to its key's shard, which responds within `timeout`.
    fn request(&self, operation: Operation, timeout: Duration) -> BoxFuture<'_, ClientResult>;

    /// Returns this node without the client's permissions and limits, or `None` if there are none. Listings
    /// use it to read disputed keys, since a client may be allowed to list keys that it can't read.
    fn unrestricted(&self) -> Option<Box<dyn Node + Send>> {
        None
    }

    /// Checks a value's size against the client's and the bucket's limits, so that a call can fail before its
    /// first write.
    fn check_value(&self, _bucket: &BucketName, _bytes: usize) -> Result<(), Denied> {
        Ok(())
    }

    /// Asks the cluster to allow typed objects, which requires that all members support them.
    fn enable_types(&self, timeout: Duration) -> BoxFuture<'_, AdminResult>;

    /// Records that the nodes which were removed so far must not hand over their objects. A node that only wraps
    /// another for one update has nothing to record.
    fn record_bulk_change(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Locks the key against other clients of this node, or returns `None` after `timeout`. The lock is only
    /// an optimisation that avoids retries.
    fn lock(&self, key: &ObjectKey, timeout: Duration) -> BoxFuture<'_, Option<KeyLock>>;

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()>;

    fn view(&self) -> Arc<View>;

    /// The current cluster time.
    fn wall_time(&self) -> WallTime;

    /// The monotonic time.
    fn instant(&self) -> Instant;
}
