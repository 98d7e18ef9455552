//! A queue for each key that a client is updating, so that its updates don't become each other's siblings.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::timer;

/// If no update of a key succeeds for this long, the waiting ones go ahead together. Otherwise, each would
/// wait out the timeouts of all before it during an outage.
const MAX_STALL: Duration = Duration::from_secs(10);

/// A bucket and a key.
type Name = (Bytes, Bytes);

#[derive(Default)]
pub(crate) struct Queues(Mutex<HashMap<Name, Queue>>);

#[derive(Default)]
struct Queue {
    length: usize,
    lock: Arc<AsyncMutex<()>>,
    successes: Arc<AtomicU64>,
}

/// A place in a queue. Dropping it leaves the queue.
pub(crate) struct Turn<'a> {
    queues: &'a Queues,
    name: Name,
    successes: Arc<AtomicU64>,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Queues {
    /// Waits for the earlier updates of a key.
    pub(crate) async fn wait(&self, name: Name) -> Turn<'_> {
        let (lock, successes) = {
            let mut queues = self.0.lock();
            let queue = queues.entry(name.clone()).or_default();
            queue.length += 1;
            (Arc::clone(&queue.lock), Arc::clone(&queue.successes))
        };
        let mut turn = Turn { queues: self, name, successes, guard: None };
        let mut lock = pin!(lock.lock_owned());
        loop {
            let before = turn.successes.load(Ordering::Relaxed);
            turn.guard = timer::timeout(MAX_STALL, &mut lock).await.ok();
            if turn.guard.is_some() || turn.successes.load(Ordering::Relaxed) == before {
                return turn;
            }
        }
    }
}

impl Turn<'_> {
    pub(crate) fn record_success(&self) {
        self.successes.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut queues = self.queues.0.lock();
        let queue = queues.get_mut(&self.name).expect("a queue remains until it is empty");
        queue.length -= 1;
        if queue.length == 0 {
            queues.remove(&self.name);
        }
    }
}

#[cfg(test)]
mod tests;
