//! The memory that all requests of a node share: for requests as they are read, for their intermediate results, and for
//! responses on their way to clients. When it is used up, requests wait or are refused, so that the node never runs out.
//!
//! The rule: a slow or greedy client harms only itself. Small requests and responses have a share of their own, which large
//! ones never take. Responses leave a quarter to requests, and each user leaves an eighth to the others. If a large request or
//! response finds no room, the client that holds memory and has stalled for longest is disconnected.

mod standing;
mod throttle;
mod workspace;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

pub(crate) use standing::{Progress, Standing};
use throttle::Throttle;
pub(crate) use workspace::{IsNext, Workspace};

/// The memory that all requests may take together, in bytes.
const BUDGET_BYTES: usize = 512 * 1024 * 1024;
/// Requests and answers up to this size are small, in bytes.
const SMALL_BYTES: usize = 16 * 1024;
/// Small requests have a budget of their own: the large one divided by this.
const SMALL_SHARE: usize = 8;
/// How long a client may stall before others may get its memory.
const STANDS_STILL: Duration = Duration::from_secs(2);
/// How long an answer, or a piece of a body, waits for memory.
const WAITS: Duration = Duration::from_secs(4);
/// How often it checks whether there is enough.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Data that waits for memory is in memory already. It may take the budget divided by this.
const WAITING_SHARE: usize = 2;
/// Answers leave the budget divided by this to requests.
const REQUESTS_SHARE: usize = 4;
/// Large requests share the budget divided by this ([`workspace`]). One user gets half of that.
const LARGE_REQUESTS_SHARE: usize = 4;
/// A user leaves the budget divided by this to others.
const OTHERS_SHARE: usize = 8;

/// A client that holds memory until it has sent or received something completely.
pub(crate) trait Holder: Send + Sync {
    /// When it made its last [`Progress`]; none if it holds no memory.
    fn stands_still_since(&self) -> Option<Instant>;

    /// Disconnects the client. From now on it counts as holding nothing.
    fn cut_off(&self);
}

/// The memory of a response. A route hands it over with the response.
#[derive(Clone, Debug)]
pub(crate) struct Charged {
    pub(crate) _workspace: Arc<Workspace>,
}

/// The memory that requests share, as one user may use it. Clones share it too.
#[derive(Clone)]
pub struct Memory {
    shared: Arc<Shared>,
    user: Option<Arc<Pools>>,
}

struct Shared {
    bytes: usize,
    node: Pools,
    users: Mutex<HashMap<String, Arc<Pools>>>,
    /// Limits the data that waits for memory, since it is in memory already.
    waiting: Semaphore,
    holders: Mutex<Vec<Weak<dyn Holder>>>,
}

/// What is free for the node or for one user, in KiB.
#[derive(Debug)]
struct Pools {
    large: Arc<Semaphore>,
    small: Arc<Semaphore>,
    /// The part of `large` that responses and intermediate results may take.
    responses: Arc<Semaphore>,
    /// The part of `responses` that large requests share.
    shared: Arc<Semaphore>,
    /// Lets one request grow beyond `shared`.
    turn: Arc<Semaphore>,
    throttle: Throttle,
}

impl Pools {
    fn new(budget: usize, is_of_user: bool) -> Self {
        let (bytes, shared) = (budget, budget / LARGE_REQUESTS_SHARE);
        let (bytes, shared) =
            if is_of_user { (bytes - bytes / OTHERS_SHARE, shared / 2) } else { (bytes, shared) };
        Self {
            large: Arc::new(pool(bytes)),
            small: Arc::new(pool((bytes / SMALL_SHARE).max(SMALL_BYTES))),
            responses: Arc::new(pool(bytes - bytes / REQUESTS_SHARE)),
            shared: Arc::new(pool(shared)),
            turn: Arc::new(Semaphore::new(1)),
            throttle: Throttle::new(is_of_user),
        }
    }
}

fn pool(bytes: usize) -> Semaphore {
    Semaphore::new((bytes / 1024).min(Semaphore::MAX_PERMITS))
}

/// The same number of permits from up to two pools of the node, and from those of a user.
#[derive(Debug, Default)]
struct Permits([Option<OwnedSemaphorePermit>; 4]);

impl Permits {
    fn count(&self) -> u32 {
        self.0[0].as_ref().map_or(0, |permit| permit.num_permits() as u32)
    }

    /// Adds permits from the same pools.
    fn merge(&mut self, more: Self) {
        for (permit, more) in self.0.iter_mut().flatten().zip(more.0.into_iter().flatten()) {
            permit.merge(more);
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
        Self::of(BUDGET_BYTES)
    }
}

impl Memory {
    /// A budget of this many bytes, in whole KiB.
    pub fn of(bytes: usize) -> Self {
        let (node, waiting) = (Pools::new(bytes, false), pool(bytes / WAITING_SHARE));
        let shared =
            Shared { bytes, node, users: Mutex::default(), waiting, holders: Mutex::default() };
        Self { shared: Arc::new(shared), user: None }
    }

    /// The same memory within the share of a user.
    pub(crate) fn of_user(&self, name: Option<&str>) -> Self {
        let user = name.map(|name| {
            let mut users = self.shared.users.lock().unwrap_or_else(PoisonError::into_inner);
            users.get(name).cloned().unwrap_or_else(|| {
                let pools = Arc::new(Pools::new(self.shared.bytes, true));
                users.insert(name.to_owned(), Arc::clone(&pools));
                pools
            })
        });
        Self { shared: Arc::clone(&self.shared), user }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.shared.bytes
    }

    pub(crate) fn throttle(&self) -> &Throttle {
        &self.user.as_deref().unwrap_or(&self.shared.node).throttle
    }

    /// Registers a client, which may be disconnected from now on for the memory that it holds.
    pub(crate) fn knows(&self, holder: &Arc<impl Holder + 'static>) {
        let mut holders = self.shared.holders.lock().unwrap_or_else(PoisonError::into_inner);
        if holders.len() == holders.capacity() {
            holders.retain(|holder| holder.strong_count() > 0);
        }
        let holder: Weak<dyn Holder> = Arc::downgrade(holder) as Weak<dyn Holder>;
        holders.push(holder);
    }

    /// Reserves this many bytes; none if there are not enough left.
    pub(crate) fn take(&self, bytes: usize) -> Option<Reservation> {
        self.reserve(bytes, false)
    }

    fn take_for_response(&self, bytes: usize) -> Option<Reservation> {
        self.reserve(bytes, true)
    }

    fn reserve(&self, bytes: usize, is_response: bool) -> Option<Reservation> {
        let take = |is_small| {
            let permits = self.permits(bytes, is_small, is_response)?;
            Some(Reservation { permits, is_small, is_response, memory: self.clone() })
        };
        (bytes <= SMALL_BYTES).then(|| take(true)).flatten().or_else(|| take(false))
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

    /// Waits behind the user's own requests first, so that each user has one place in the node's queue.
    async fn turn(&self) -> Permits {
        let owners = [self.user.as_deref(), Some(&self.shared.node)];
        let mut permits = Permits::default();
        for (permit, pools) in permits.0.iter_mut().zip(owners) {
            if let Some(pools) = pools {
                *permit = Arc::clone(&pools.turn).acquire_owned().await.ok();
            }
        }
        permits
    }

    /// As [`Self::take`], but waits for memory if necessary. Stalled clients are disconnected to free some. None
    /// if too much waits already; `arrived` is how much of these bytes is in memory.
    pub(crate) async fn make_room(&self, arrived: usize, bytes: usize) -> Option<Reservation> {
        if let Some(part) = self.take(bytes) {
            return Some(part);
        }
        let _waiting = self.shared.waiting.try_acquire_many(kib(arrived)).ok()?;
        Some(self.wait_for(bytes).await)
    }

    /// The same for an answer, which waits only for a few seconds.
    pub(crate) async fn make_room_for_answer(&self, bytes: usize) -> Option<Reservation> {
        self.patiently(bytes, || self.take_for_response(bytes)).await
    }

    /// The same for data that is not in memory yet, which may wait for as long as its client does.
    pub(crate) async fn wait_for(&self, bytes: usize) -> Reservation {
        loop {
            if let Some(part) = self.take(bytes) {
                return part;
            }
            self.cut_off_the_slowest();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats an attempt to get memory, within limits. `wanted` is the size of the data that waits.
    async fn patiently<T>(
        &self,
        wanted: usize,
        mut attempt: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        if let Some(done) = attempt() {
            return Some(done);
        }
        // This helps the next request, even if this one may not wait.
        self.cut_off_the_slowest();
        let _waiting = self.shared.waiting.try_acquire_many(kib(wanted)).ok()?;
        let until = Instant::now() + WAITS;
        while Instant::now() < until {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Some(done) = attempt() {
                return Some(done);
            }
            self.cut_off_the_slowest();
        }
        None
    }

    fn cut_off_the_slowest(&self) {
        let holders = self.shared.holders.lock().unwrap_or_else(PoisonError::into_inner);
        let holders = holders.iter().filter_map(Weak::upgrade);
        let standing = holders.filter_map(|it| Some((it.stands_still_since()?, it)));
        let slowest = standing.min_by_key(|(since, _)| *since);
        if let Some((since, holder)) = slowest
            && since.elapsed() >= STANDS_STILL
        {
            tracing::debug!("disconnecting a stalled client: others need the memory");
            holder.cut_off();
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

    /// Makes the reservation large enough for this many bytes. Returns whether there is enough memory.
    #[must_use]
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let Some(missing) = bytes.checked_sub(self.bytes()).filter(|&missing| missing > 0) else {
            return true;
        };
        let permits = |bytes, is_small| self.memory.permits(bytes, is_small, self.is_response);
        let stays = !self.is_small || bytes <= SMALL_BYTES;
        if let Some(more) = stays.then(|| permits(missing, self.is_small)).flatten() {
            self.permits.merge(more);
            return true;
        }
        // A reservation that is no longer small is moved to the large budget as a whole.
        let whole = self.is_small.then(|| permits(bytes, false)).flatten();
        whole.map(|whole| (self.permits, self.is_small) = (whole, false)).is_some()
    }

    /// The same, but waits for memory if necessary. Stalled clients are disconnected to free some.
    pub(crate) async fn make_room_to(&mut self, bytes: usize) -> bool {
        let memory = self.memory.clone();
        memory.patiently(bytes, || self.grow_to(bytes).then_some(())).await.is_some()
    }

    /// Binds the reservation to these bytes. It ends when the last handle to them is dropped.
    pub(crate) fn until_gone(self, bytes: Bytes) -> Bytes {
        keep_with(bytes, self)
    }
}

/// The same bytes, which keep `memory` as long as they live.
pub(crate) fn keep_with<T: Send + 'static>(bytes: Bytes, memory: T) -> Bytes {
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
