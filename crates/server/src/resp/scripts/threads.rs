//! Runs scripts on separate threads, so that they can't block a shard. No single owner can occupy all
//! threads.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use stator_redis::Failure;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

const MAX_THREADS: usize = 4;
const MAX_THREADS_PER_OWNER: usize = MAX_THREADS - 1;
/// How long a script waits for a thread.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The unit of fairness: scripts with the same owner share a queue.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) enum Owner {
    User(String),
    /// Used if the cluster has no users. The id is unique among open connections.
    Connection(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Priority {
    Normal,
    /// Bypasses the owner's queue, because the script holds memory that others may be waiting for.
    High,
}

pub(super) struct Threads {
    permits: Arc<Semaphore>,
    shares: Arc<Shares>,
}

/// Per-owner shares, only for owners with running or queued scripts.
#[derive(Default)]
struct Shares(Mutex<HashMap<Owner, Share>>);

#[derive(Clone)]
struct Share {
    /// Allows only one normal-priority script at a time to wait for `permits`.
    queue: Arc<Semaphore>,
    permits: Arc<Semaphore>,
    in_flight: usize,
}

/// Keeps an owner's share alive while one of its scripts is running or queued.
struct Lease {
    shares: Arc<Shares>,
    owner: Owner,
}

impl Threads {
    pub(super) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(MAX_THREADS)), shares: Arc::default() }
    }

    /// Waits for a thread, and runs `work` on it.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        owner: Owner,
        priority: Priority,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (share, lease) = self.shares.lease(owner);
        // `acquire` fails only if a semaphore is closed, and these never are.
        let acquire = async {
            let _head = match priority {
                Priority::Normal => share.queue.acquire().await.ok(),
                Priority::High => None,
            };
            let owner_permit = Arc::clone(&share.permits).acquire_owned().await.ok();
            (owner_permit, Arc::clone(&self.permits).acquire_owned().await.ok())
        };
        let permits = timeout(QUEUE_TIMEOUT, acquire).await.map_err(|_| {
            Failure::refused(format!(
                "the script waited {QUEUE_TIMEOUT:?} behind other scripts, so nothing was written: \
                 try again, and send fewer or shorter scripts at a time"
            ))
        })?;
        let thread = spawn_blocking(move || {
            // The thread keeps running if the request is cancelled, so it owns the permits.
            let _guards = (permits, lease);
            work()
        });
        thread.await.map_err(|_| stator_db::Error::UnexpectedResponse.into())
    }
}

impl Shares {
    fn lock(&self) -> MutexGuard<'_, HashMap<Owner, Share>> {
        self.0.lock()
    }

    fn lease(self: &Arc<Self>, owner: Owner) -> (Share, Lease) {
        let mut shares = self.lock();
        let share = shares.entry(owner.clone()).or_insert_with(|| Share {
            queue: Arc::new(Semaphore::new(1)),
            permits: Arc::new(Semaphore::new(MAX_THREADS_PER_OWNER)),
            in_flight: 0,
        });
        share.in_flight += 1;
        (share.clone(), Lease { shares: Arc::clone(self), owner })
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut shares = self.shares.lock();
        if let Some(share) = shares.get_mut(&self.owner) {
            share.in_flight -= 1;
            if share.in_flight == 0 {
                shares.remove(&self.owner);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;

    use super::*;

    /// A running or queued script that blocks until `finish` is dropped.
    struct BlockedScript<'a> {
        request: BoxFuture<'a, Result<(), Failure>>,
        finish: Sender<()>,
    }

    fn start<'a>(threads: &'a Threads, user: &str, priority: Priority) -> BlockedScript<'a> {
        let (finish, finished) = channel();
        let work = move || finished.recv().unwrap_or_default();
        let mut request = threads.run(Owner::User(user.into()), priority, work).boxed();
        assert_eq!((&mut request).now_or_never(), None);
        BlockedScript { request, finish }
    }

    fn start_many<'a>(threads: &'a Threads, user: &str, count: usize) -> Vec<BlockedScript<'a>> {
        (0..count).map(|_| start(threads, user, Priority::Normal)).collect()
    }

    async fn finish(BlockedScript { request, finish }: BlockedScript<'_>) {
        drop(finish);
        assert_eq!(request.await, Ok(()));
    }

    #[tokio::test]
    async fn one_user_cannot_occupy_all_threads() {
        let threads = Threads::new();
        let greedy = start_many(&threads, "ann", 8);
        assert_eq!(threads.permits.available_permits(), 1);
        finish(start(&threads, "bob", Priority::Normal)).await;
        for script in greedy {
            finish(script).await;
        }
        assert!(threads.shares.lock().is_empty());
    }

    #[tokio::test]
    async fn high_priority_script_skips_queue() {
        let threads = Threads::new();
        let mut scripts = start_many(&threads, "ann", 8);
        let large = start(&threads, "ann", Priority::High);
        // The fourth script is already at the head of the queue, so it runs before the high-priority script.
        finish(scripts.remove(0)).await;
        finish(scripts.remove(2)).await;
        finish(large).await;
    }

    #[tokio::test]
    async fn cancelled_request_keeps_its_thread() {
        let threads = Threads::new();
        let BlockedScript { request, finish: _running } = start(&threads, "ann", Priority::Normal);
        drop(request);
        assert_eq!(threads.permits.available_permits(), 3);
        let _others = start_many(&threads, "ann", 3);
        assert_eq!(threads.permits.available_permits(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn queued_script_times_out() {
        let threads = Threads::new();
        let mut scripts = start_many(&threads, "ann", 4);
        tokio::time::advance(Duration::from_secs(9)).await;
        assert_eq!((&mut scripts[3].request).now_or_never(), None);
        tokio::time::advance(Duration::from_secs(2)).await;
        let result = (&mut scripts[3].request).now_or_never();
        assert!(matches!(result, Some(Err(Failure::Refused(_)))), "{result:?}");
    }
}
