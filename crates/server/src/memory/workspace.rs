//! The memory and the thread of one request, as its [`RequestBudget`] asks for them.
//!
//! A request learns its size step by step, and holds memory while it waits for more. If all did so without a rule, forty
//! reads of one large hash would each get a part, and none would finish. So large requests share only a part of the memory.
//! When that is used up, one request at a time may grow beyond it, and users take turns.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use stator_db::{RequestBudget, Resources};
use tokio::time::{Instant, sleep, timeout};

use super::{Memory, POLL_INTERVAL, Permits, Reservation, WAITS, kib};
use crate::workers::Placement;

/// Requests up to this size never wait for larger ones.
const MEDIUM_BYTES: usize = 1 << 20;
/// How long a large request waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a request may ask for a turn now.
pub(crate) type IsNext = Box<dyn Fn() -> bool + Send + Sync>;

pub(crate) struct Workspace {
    memory: Memory,
    placement: Placement,
    is_next: Option<IsNext>,
    held: Mutex<Held>,
}

#[derive(Default)]
struct Held {
    reservation: Option<Reservation>,
    /// Its part of what large requests share.
    shared: Option<Permits>,
    turn: Option<Permits>,
    /// The rest is paced by the client, so it must not take a turn.
    is_sending: bool,
}

impl Workspace {
    pub(crate) fn new(memory: Memory, placement: Placement, is_next: Option<IsNext>) -> Arc<Self> {
        Arc::new(Self { memory, placement, is_next, held: Mutex::default() })
    }

    pub(crate) fn budget(self: &Arc<Self>) -> RequestBudget {
        RequestBudget::new(Arc::<Self>::clone(self))
    }

    /// Runs a request that may move to a worker.
    pub(crate) async fn run<T: Send + 'static>(&self, request: BoxFuture<'static, T>) -> T {
        self.placement.run(request).await
    }

    /// Ends the request's turn. Its response keeps at most `bytes`, until the workspace is dropped.
    pub(crate) fn finish(&self, bytes: usize) {
        let mut held = self.held();
        (held.turn, held.is_sending) = (None, true);
        if let Some(reservation) = &mut held.reservation {
            reservation.permits.shrink_to(kib(bytes));
        }
        if let Some(shared) = &mut held.shared {
            shared.shrink_to(kib(bytes));
        }
    }

    pub(crate) fn holds_memory(&self) -> bool {
        self.held().reservation.is_some()
    }

    fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the request may have this size beside other large ones.
    fn admit(&self, held: &mut Held, total: usize) -> bool {
        if total <= MEDIUM_BYTES || held.turn.is_some() {
            return true;
        }
        let missing = kib(total).saturating_sub(held.shared.as_ref().map_or(0, Permits::count));
        let Some(more) = self.memory.try_acquire(missing, |pools| [&pools.shared]) else {
            return false;
        };
        match &mut held.shared {
            Some(shared) => shared.merge(more),
            None => held.shared = Some(more),
        }
        true
    }

    async fn wait_for_admission(&self, total: usize) -> bool {
        let (until, mut turn) = (Instant::now() + TURN_TIMEOUT, Box::pin(self.memory.turn()));
        while !self.admit(&mut self.held(), total) {
            if Instant::now() >= until {
                return false;
            }
            if self.held().is_sending || self.is_next.as_ref().is_some_and(|is_next| !is_next()) {
                self.memory.cut_off_the_slowest();
                sleep(POLL_INTERVAL).await;
            } else if let Ok(turn) = timeout(POLL_INTERVAL, &mut turn).await {
                let mut held = self.held();
                (held.turn, held.shared) = (Some(turn), None);
            }
        }
        true
    }
}

impl Resources for Workspace {
    fn try_grow(&self, total: usize) -> bool {
        let mut held = self.held();
        if held.reservation.as_ref().is_some_and(|reservation| reservation.bytes() >= total) {
            return true;
        }
        if !self.admit(&mut held, total) {
            return false;
        }
        if let Some(reservation) = &mut held.reservation {
            return reservation.grow_to(total);
        }
        held.reservation = self.memory.take_for_response(total);
        held.reservation.is_some()
    }

    fn grow(&self, total: usize) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let until =
                async { self.wait_for_admission(total).await.then(|| Instant::now() + WAITS) };
            let Some(until) = until.await else { return false };
            while !self.try_grow(total) {
                self.memory.cut_off_the_slowest();
                if Instant::now() >= until {
                    return false;
                }
                sleep(POLL_INTERVAL).await;
            }
            true
        })
    }

    fn pause(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.placement.leave())
    }
}

impl std::fmt::Debug for Workspace {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workspace")
            .field("reservation", &self.held().reservation)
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
    async fn requests_that_grow_together_all_finish() {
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
    async fn a_user_who_takes_all_it_can_leaves_memory_to_others() {
        let memory = Memory::default();
        let (greedy, mut held) = (memory.of_user(Some("ann")), Vec::new());
        for bytes in [256 * MIB, 8 * MIB, MIB, 16 << 10] {
            loop {
                held.push(workspace(&greedy));
                if !held[held.len() - 1].grow(bytes).await {
                    break;
                }
            }
        }
        let bodies: Vec<_> = std::iter::from_fn(|| greedy.take(MIB)).collect();
        assert!(!bodies.is_empty() && held.len() > 1000);
        let other = memory.of_user(Some("bob"));
        assert!(workspace(&other).try_grow(32 * MIB) && workspace(&other).try_grow(5000));
        assert!(other.take(32 * MIB).is_some());
    }
}
