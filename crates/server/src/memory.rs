//! The memory shared by all of a node's requests: for incoming data, intermediate results and unsent
//! responses. When it is exhausted, requests wait or are refused, so the process never runs out.
//!
//! A slow or greedy client must not affect other clients. Small requests and responses therefore have a
//! separate pool, a quarter of the budget is off limits to responses, and no user can take more than seven
//! eighths. If a large reservation fails, the client that has been stalled longest while holding memory is
//! disconnected.

mod stall;
mod workspace;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(crate) use stall::{Progress, StallTracker};
pub(crate) use workspace::{IsNext, Workspace};

use crate::budget::OTHER_USERS_DIVISOR;

/// The default memory budget for all requests.
const DEFAULT_BUDGET_BYTES: usize = 512 * 1024 * 1024;
/// Requests and responses up to this size use the small pool.
const MAX_SMALL_BYTES: usize = 16 * 1024;
/// The small pool's size is `budget / SMALL_POOL_DIVISOR`.
const SMALL_POOL_DIVISOR: usize = 8;
/// How long a client may stall before it can be evicted to free its memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a response or a body chunk waits for memory.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a waiting reservation is retried.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Limits data awaiting a reservation to `budget / WAITING_DIVISOR`, since it already occupies memory.
const WAITING_DIVISOR: usize = 2;
/// Sets aside `budget / REQUEST_RESERVE_DIVISOR` for requests; responses can't use it.
const REQUEST_RESERVE_DIVISOR: usize = 4;
/// Large requests share `budget / LARGE_REQUESTS_DIVISOR` ([`workspace`]), of which one user may take half.
const LARGE_REQUESTS_DIVISOR: usize = 4;

/// A client that holds memory until a transfer completes.
pub(crate) trait Holder: Send + Sync {
    /// The time of the last [`Progress`], or `None` if the client holds no memory.
    fn stalled_since(&self) -> Option<Instant>;

    /// Disconnects the client, which then no longer counts as holding memory.
    fn evict(&self);
}

/// A response extension that keeps the response's memory reserved.
#[derive(Clone, Debug)]
pub(crate) struct ResponseMemory {
    pub(crate) _workspace: Arc<Workspace>,
}

/// A handle to the shared request memory, optionally limited to one user's share. Clones use the same pools.
#[derive(Clone)]
pub struct Memory {
    shared: Arc<Shared>,
    user: Option<Arc<Pools>>,
}

struct Shared {
    bytes: usize,
    node: Pools,
    users: Mutex<HashMap<String, Arc<Pools>>>,
    /// Limits buffered data that is waiting for a reservation.
    waiting: Semaphore,
    holders: Mutex<Vec<Weak<dyn Holder>>>,
}

/// The free memory of the node or of one user, with one permit per KiB.
#[derive(Debug)]
struct Pools {
    large: Arc<Semaphore>,
    small: Arc<Semaphore>,
    /// The part of `large` that responses and intermediate results may take.
    responses: Arc<Semaphore>,
    /// The part of `responses` that large requests share.
    shared: Arc<Semaphore>,
    /// Lets one request grow beyond `shared`.
    overflow: Arc<Semaphore>,
}

impl Pools {
    fn new(budget: usize, is_per_user: bool) -> Self {
        let (bytes, shared) = (budget, budget / LARGE_REQUESTS_DIVISOR);
        let (bytes, shared) = if is_per_user {
            (bytes - bytes / OTHER_USERS_DIVISOR, shared / 2)
        } else {
            (bytes, shared)
        };
        Self {
            large: Arc::new(pool(bytes)),
            small: Arc::new(pool((bytes / SMALL_POOL_DIVISOR).max(MAX_SMALL_BYTES))),
            responses: Arc::new(pool(bytes - bytes / REQUEST_RESERVE_DIVISOR)),
            shared: Arc::new(pool(shared)),
            overflow: Arc::new(Semaphore::new(1)),
        }
    }
}

fn pool(bytes: usize) -> Semaphore {
    Semaphore::new((bytes / 1024).min(Semaphore::MAX_PERMITS))
}

/// Permits from up to two node pools and the corresponding user pools, with the same count from each.
#[derive(Debug, Default)]
struct Permits([Option<OwnedSemaphorePermit>; 4]);

impl Permits {
    fn count(&self) -> u32 {
        self.0[0].as_ref().map_or(0, |permit| permit.num_permits() as u32)
    }

    /// Adds permits from the same pools.
    fn merge(&mut self, other: Self) {
        for (permit, other) in self.0.iter_mut().flatten().zip(other.0.into_iter().flatten()) {
            permit.merge(other);
        }
    }

    fn shrink_to(&mut self, count: u32) {
        let excess = self.count().saturating_sub(count) as usize;
        self.0.iter_mut().flatten().for_each(|permit| drop(permit.split(excess)));
    }
}

impl std::fmt::Debug for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let free = self.shared.node.large.available_permits();
        f.debug_struct("Memory").field("free_kib", &free).finish_non_exhaustive()
    }
}

impl Default for Memory {
    fn default() -> Self {
        Self::new(DEFAULT_BUDGET_BYTES)
    }
}

impl Memory {
    /// Creates a budget of `bytes`, rounded down to whole KiB.
    pub fn new(bytes: usize) -> Self {
        let (node, waiting) = (Pools::new(bytes, false), pool(bytes / WAITING_DIVISOR));
        let shared =
            Shared { bytes, node, users: Mutex::default(), waiting, holders: Mutex::default() };
        Self { shared: Arc::new(shared), user: None }
    }

    /// Returns a handle that is limited to the user's share.
    pub(crate) fn for_user(&self, name: Option<&str>) -> Self {
        let user = name.map(|name| {
            let mut users = self.shared.users.lock();
            users.get(name).cloned().unwrap_or_else(|| {
                let pools = Arc::new(Pools::new(self.shared.bytes, true));
                users.insert(name.to_owned(), Arc::clone(&pools));
                pools
            })
        });
        Self { shared: Arc::clone(&self.shared), user }
    }

    /// Registers a client, so that it can be evicted if it stalls while holding memory.
    pub(crate) fn register(&self, holder: &Arc<impl Holder + 'static>) {
        let mut holders = self.shared.holders.lock();
        if holders.len() == holders.capacity() {
            holders.retain(|holder| holder.strong_count() > 0);
        }
        let holder: Weak<dyn Holder> = Arc::downgrade(holder) as Weak<dyn Holder>;
        holders.push(holder);
    }

    /// Reserves `bytes`, or returns `None` if not enough memory is free.
    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        self.try_reserve_inner(bytes, false)
    }

    fn try_reserve_response(&self, bytes: usize) -> Option<Reservation> {
        self.try_reserve_inner(bytes, true)
    }

    fn try_reserve_inner(&self, bytes: usize, is_response: bool) -> Option<Reservation> {
        let from_pool = |is_small| {
            let permits = self.permits(bytes, is_small, is_response)?;
            Some(Reservation { permits, is_small, is_response, memory: self.clone() })
        };
        (bytes <= MAX_SMALL_BYTES).then(|| from_pool(true)).flatten().or_else(|| from_pool(false))
    }

    fn permits(&self, bytes: usize, is_small: bool, is_response: bool) -> Option<Permits> {
        match (is_small, is_response) {
            (true, _) => self.try_acquire(kib(bytes), |pools| [&pools.small]),
            (false, false) => self.try_acquire(kib(bytes), |pools| [&pools.large]),
            (false, true) => self.try_acquire(kib(bytes), |pools| [&pools.responses, &pools.large]),
        }
    }

    fn try_acquire<const N: usize>(
        &self,
        count: u32,
        choose: impl Fn(&Pools) -> [&Arc<Semaphore>; N],
    ) -> Option<Permits> {
        let owners = self.user.as_deref().into_iter().chain([&self.shared.node]);
        let mut permits = Permits::default();
        for (permit, pool) in permits.0.iter_mut().zip(owners.flat_map(choose)) {
            *permit = Some(Arc::clone(pool).try_acquire_many_owned(count).ok()?);
        }
        Some(permits)
    }

    /// Acquires the overflow permit. Queues per user first, so that each user has at most one entry in the
    /// node's queue.
    async fn acquire_overflow(&self) -> Permits {
        let owners = [self.user.as_deref(), Some(&self.shared.node)];
        let mut permits = Permits::default();
        for (permit, pools) in permits.0.iter_mut().zip(owners) {
            if let Some(pools) = pools {
                *permit = Arc::clone(&pools.overflow).acquire_owned().await.ok();
            }
        }
        permits
    }

    /// Like [`Self::try_reserve`], but waits for memory, evicting stalled clients. `buffered` is the number
    /// of bytes already in memory. Returns `None` if too much buffered data is already waiting.
    pub(crate) async fn reserve(&self, buffered: usize, bytes: usize) -> Option<Reservation> {
        if let Some(reservation) = self.try_reserve(bytes) {
            return Some(reservation);
        }
        let _waiting = self.shared.waiting.try_acquire_many(kib(buffered)).ok()?;
        Some(self.wait_for(bytes).await)
    }

    /// Reserves memory for a response, waiting for at most a few seconds.
    pub(crate) async fn reserve_response(&self, bytes: usize) -> Option<Reservation> {
        self.retry(bytes, || self.try_reserve_response(bytes)).await
    }

    /// Reserves memory for data that isn't buffered yet, waiting without a timeout.
    pub(crate) async fn wait_for(&self, bytes: usize) -> Reservation {
        loop {
            if let Some(reservation) = self.try_reserve(bytes) {
                return reservation;
            }
            self.evict_slowest();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries `attempt` until the timeout, evicting stalled clients. `buffered` is the size of the waiting
    /// data.
    async fn retry<T>(&self, buffered: usize, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        if let Some(value) = attempt() {
            return Some(value);
        }
        // Evict before checking the waiting limit, so that the next request benefits even if this one is
        // refused.
        self.evict_slowest();
        let _waiting = self.shared.waiting.try_acquire_many(kib(buffered)).ok()?;
        let deadline = Instant::now() + RESERVE_TIMEOUT;
        while Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(value) = attempt() {
                return Some(value);
            }
            self.evict_slowest();
        }
        None
    }

    fn evict_slowest(&self) {
        let holders = self.shared.holders.lock();
        let holders = holders.iter().filter_map(Weak::upgrade);
        let stalled = holders.filter_map(|holder| Some((holder.stalled_since()?, holder)));
        let slowest = stalled.min_by_key(|(since, _)| *since);
        if let Some((since, holder)) = slowest
            && since.elapsed() >= STALL_TIMEOUT
        {
            tracing::debug!("disconnecting a stalled client: others need the memory");
            holder.evict();
        }
    }
}

fn kib(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

/// A reservation of memory, held until it is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    permits: Permits,
    is_small: bool,
    is_response: bool,
    memory: Memory,
}

impl Reservation {
    fn bytes(&self) -> usize {
        self.permits.count() as usize * 1024
    }

    /// Grows the reservation to at least `bytes`. Returns `false` if not enough memory is free.
    #[must_use]
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let Some(missing) = bytes.checked_sub(self.bytes()).filter(|&missing| missing > 0) else {
            return true;
        };
        let permits = |bytes, is_small| self.memory.permits(bytes, is_small, self.is_response);
        let same_pool = !self.is_small || bytes <= MAX_SMALL_BYTES;
        if let Some(extra) = same_pool.then(|| permits(missing, self.is_small)).flatten() {
            self.permits.merge(extra);
            return true;
        }
        // A reservation that outgrows the small pool moves entirely to the large pool.
        let large = self.is_small.then(|| permits(bytes, false)).flatten();
        large.map(|large| (self.permits, self.is_small) = (large, false)).is_some()
    }

    /// Like [`Self::grow_to`], but waits for memory, evicting stalled clients.
    pub(crate) async fn grow_or_wait(&mut self, bytes: usize) -> bool {
        let memory = self.memory.clone();
        memory.retry(bytes, || self.grow_to(bytes).then_some(())).await.is_some()
    }

    /// Ties the reservation to `bytes`, releasing it when the last clone of the buffer is dropped.
    pub(crate) fn attach_to(self, bytes: Bytes) -> Bytes {
        with_guard(bytes, self)
    }
}

/// Wraps `bytes` so that they keep `memory` alive.
pub(crate) fn with_guard<T: Send + 'static>(bytes: Bytes, memory: T) -> Bytes {
    struct Owner<T> {
        bytes: Bytes,
        _memory: T,
    }

    impl<T> AsRef<[u8]> for Owner<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Owner { bytes, _memory: memory })
}

#[cfg(test)]
mod tests;
