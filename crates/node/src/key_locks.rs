//! Serializes read-modify-write per key, so that the clients of one node don't abort each other.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use stator_core::object::ObjectKey;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Per-key locks. The map has entries only for keys that are locked or being waited for.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyLocks(Arc<Mutex<HashMap<ObjectKey, Arc<AsyncMutex<()>>>>>);

/// A lock on a key, released on drop.
#[derive(Debug)]
pub struct KeyGuard {
    // Dropped first, so that `_ticket` counts only other tasks' references.
    _guard: OwnedMutexGuard<()>,
    _ticket: QueueTicket,
}

/// A reference to a key's wait queue. Dropping the last one removes the queue.
#[derive(Debug)]
struct QueueTicket {
    locks: KeyLocks,
    key: ObjectKey,
    queue: Option<Arc<AsyncMutex<()>>>,
}

impl KeyLocks {
    /// Locks a key. Waiters are served in FIFO order.
    pub(crate) async fn lock(&self, key: ObjectKey) -> KeyGuard {
        let queue = Arc::clone(self.queues().entry(key.clone()).or_default());
        let ticket = QueueTicket { locks: self.clone(), key, queue: Some(Arc::clone(&queue)) };
        KeyGuard { _guard: queue.lock_owned().await, _ticket: ticket }
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<ObjectKey, Arc<AsyncMutex<()>>>> {
        self.0.lock()
    }
}

impl Drop for QueueTicket {
    fn drop(&mut self) {
        let mut queues = self.locks.queues();
        self.queue = None;
        if queues.get(&self.key).is_some_and(|queue| Arc::strong_count(queue) == 1) {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn locks_are_per_key_and_leave_no_entries() {
        let (locks, mut context) = (KeyLocks::default(), Context::from_waker(Waker::noop()));
        let lock = |name| locks.lock(ObjectKey::from_names("strong.a", name).expect("a name"));
        {
            let first = pin!(lock("a")).poll(&mut context);
            let mut second = pin!(lock("a"));
            assert!(first.is_ready() && second.as_mut().poll(&mut context).is_pending());
            assert!(pin!(lock("a")).poll(&mut context).is_pending(), "this one gives up");
            assert!(pin!(lock("b")).poll(&mut context).is_ready());
            drop(first);
            assert!(matches!(second.poll(&mut context), Poll::Ready(_)));
        }
        assert!(locks.queues().is_empty());
    }
}
