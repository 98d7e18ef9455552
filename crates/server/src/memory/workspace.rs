//! Supplies a request with memory and a worker thread on demand, through its [`RequestBudget`].
//!
//! A request's memory needs grow as it runs, and it holds on to its memory while waiting for more. Left
//! unchecked, this would deadlock: forty reads of one large hash would each get some memory, and none would
//! finish. Large requests are therefore limited to a shared part of the memory. Once that is exhausted, an
//! overflow permit, which rotates between users, lets one request at a time exceed the limit.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use stator_db::{RequestBudget, Resources};
use tokio::time::{Instant, sleep, timeout};

use super::{Memory, POLL_INTERVAL, Permits, RESERVE_TIMEOUT, Reservation, kib};
use crate::workers::Placement;

/// Requests up to this size never wait for larger ones.
const MEDIUM_BYTES: usize = 1 << 20;
/// How long a large request waits for the overflow permit.
const OVERFLOW_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns whether a request may queue for the overflow permit now.
pub(crate) type IsNext = Box<dyn Fn() -> bool + Send + Sync>;

pub(crate) struct Workspace {
    memory: Memory,
    placement: Placement,
    is_next: Option<IsNext>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reservation: Option<Reservation>,
    /// Permits from the pool that large requests share.
    shared: Option<Permits>,
    overflow: Option<Permits>,
    /// Set while the response is being sent. The request must not take the overflow permit during this time,
    /// because a slow client could hold on to it.
    is_sending: bool,
}

impl Workspace {
    pub(crate) fn new(memory: Memory, placement: Placement, is_next: Option<IsNext>) -> Arc<Self> {
        Arc::new(Self { memory, placement, is_next, state: Mutex::default() })
    }

    pub(crate) fn budget(self: &Arc<Self>) -> RequestBudget {
        RequestBudget::new(Arc::<Self>::clone(self))
    }

    /// Runs a request that may move to a worker.
    pub(crate) async fn run<T: Send + 'static>(&self, request: BoxFuture<'static, T>) -> T {
        self.placement.run(request).await
    }

    /// Releases the overflow permit and shrinks the reservation to `bytes`, which the response keeps until
    /// the workspace is dropped.
    pub(crate) fn finish(&self, bytes: usize) {
        let mut state = self.state.lock();
        (state.overflow, state.is_sending) = (None, true);
        if let Some(reservation) = &mut state.reservation {
            reservation.permits.shrink_to(kib(bytes));
        }
        if let Some(shared) = &mut state.shared {
            shared.shrink_to(kib(bytes));
        }
    }

    pub(crate) fn holds_memory(&self) -> bool {
        self.state.lock().reservation.is_some()
    }

    /// Tries to admit the request at size `total` alongside other large requests.
    fn admit(&self, state: &mut State, total: usize) -> bool {
        if total <= MEDIUM_BYTES || state.overflow.is_some() {
            return true;
        }
        let missing = kib(total).saturating_sub(state.shared.as_ref().map_or(0, Permits::count));
        let Some(extra) = self.memory.try_acquire(missing, |pools| [&pools.shared]) else {
            return false;
        };
        match &mut state.shared {
            Some(shared) => shared.merge(extra),
            None => state.shared = Some(extra),
        }
        true
    }

    async fn wait_for_admission(&self, total: usize) -> bool {
        let (deadline, mut overflow) =
            (Instant::now() + OVERFLOW_TIMEOUT, Box::pin(self.memory.acquire_overflow()));
        while !self.admit(&mut self.state.lock(), total) {
            if Instant::now() >= deadline {
                return false;
            }
            if self.state.lock().is_sending
                || self.is_next.as_ref().is_some_and(|is_next| !is_next())
            {
                self.memory.evict_slowest();
                sleep(POLL_INTERVAL).await;
            } else if let Ok(permit) = timeout(POLL_INTERVAL, &mut overflow).await {
                let mut state = self.state.lock();
                (state.overflow, state.shared) = (Some(permit), None);
            }
        }
        true
    }
}

impl Resources for Workspace {
    fn try_grow(&self, total: usize) -> bool {
        let mut state = self.state.lock();
        if state.reservation.as_ref().is_some_and(|reservation| reservation.bytes() >= total) {
            return true;
        }
        if !self.admit(&mut state, total) {
            return false;
        }
        if let Some(reservation) = &mut state.reservation {
            return reservation.grow_to(total);
        }
        state.reservation = self.memory.try_reserve_response(total);
        state.reservation.is_some()
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let deadline = async {
                self.wait_for_admission(total).await.then(|| Instant::now() + RESERVE_TIMEOUT)
            };
            let Some(deadline) = deadline.await else { return false };
            while !self.try_grow(total) {
                self.memory.evict_slowest();
                if Instant::now() >= deadline {
                    return false;
                }
                sleep(POLL_INTERVAL).await;
            }
            true
        })
    }

    fn yield_now(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.placement.move_to_worker())
    }
}

impl std::fmt::Debug for Workspace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workspace")
            .field("reservation", &self.state.lock().reservation)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    const MIB: usize = 1 << 20;

    fn workspace(memory: &Memory) -> Arc<Workspace> {
        Workspace::new(memory.clone(), Placement::default(), None)
    }

    #[tokio::test(start_paused = true)]
    async fn concurrently_growing_requests_all_finish() {
        let memory = Memory::default();
        let read = async |_| {
            let budget = workspace(&memory).budget();
            for _ in 0..20 {
                budget.hold(4 * MIB).await?;
                sleep(Duration::from_millis(1)).await;
            }
            Ok::<_, stator_db::Error>(())
        };
        assert_eq!(join_all((0..40).map(read)).await, vec![Ok(()); 40]);
    }

    #[tokio::test(start_paused = true)]
    async fn greedy_user_leaves_memory_for_others() {
        let memory = Memory::default();
        let (greedy, mut workspaces) = (memory.for_user(Some("ann")), Vec::new());
        for bytes in [256 * MIB, 8 * MIB, MIB, 16 << 10] {
            loop {
                workspaces.push(workspace(&greedy));
                if !workspaces[workspaces.len() - 1].grow(bytes).await {
                    break;
                }
            }
        }
        let bodies: Vec<_> = std::iter::from_fn(|| greedy.try_reserve(MIB)).collect();
        assert!(!bodies.is_empty() && workspaces.len() > 1000);
        let other = memory.for_user(Some("bob"));
        assert!(workspace(&other).try_grow(32 * MIB) && workspace(&other).try_grow(5000));
        assert!(other.try_reserve(32 * MIB).is_some());
    }
}
