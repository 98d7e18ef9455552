//! A fair semaphore that is just an atomic counter while uncontended. Tokio's takes a lock on every release,
//! and each operation acquires three semaphores.

use std::sync::atomic::AtomicIsize;
use std::sync::atomic::Ordering::{AcqRel, Acquire};

#[derive(Debug)]
pub(super) struct Semaphore {
    /// The number of free permits or, if negative, the number of waiters.
    balance: AtomicIsize,
    /// Permits that were released to waiters.
    handoff: tokio::sync::Semaphore,
}

/// Releases a permit when it is dropped.
#[derive(Debug)]
pub(super) struct Permit<'a>(&'a Semaphore);

/// Withdraws from the queue if a wait is cancelled.
struct Waiter<'a>(&'a Semaphore);

impl Semaphore {
    pub(super) fn new(permits: usize) -> Self {
        let balance = isize::try_from(permits).unwrap_or(isize::MAX).into();
        Self { balance, handoff: tokio::sync::Semaphore::new(0) }
    }

    pub(super) async fn acquire(&self) -> Permit<'_> {
        if self.balance.fetch_sub(1, AcqRel) <= 0 {
            Box::pin(self.wait()).await;
        }
        Permit(self)
    }

    async fn wait(&self) {
        let waiter = Waiter(self);
        if let Ok(permit) = self.handoff.acquire().await {
            permit.forget();
        }
        std::mem::forget(waiter);
    }

    pub(super) fn add_permit(&self) {
        if self.balance.fetch_add(1, AcqRel) < 0 {
            self.handoff.add_permits(1);
        }
    }

    /// Removes up to `max` free permits, and returns how many.
    pub(super) fn forget_permits(&self, max: usize) -> usize {
        let count = |balance: isize| balance.max(0).cast_unsigned().min(max);
        let lower = |balance: isize| Some(balance - count(balance).cast_signed());
        self.balance.fetch_update(AcqRel, Acquire, lower).map_or(0, count)
    }

    #[cfg(test)]
    pub(super) fn available_permits(&self) -> usize {
        self.balance.load(Acquire).max(0).cast_unsigned()
    }
}

impl Permit<'_> {
    /// Drops the permit without returning it to the semaphore.
    pub(super) const fn forget(self) {
        std::mem::forget(self);
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.0.add_permit();
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Semaphore { balance, handoff } = self.0;
        let withdrawn = balance.fetch_update(AcqRel, Acquire, |n| (n < 0).then_some(n + 1));
        // If withdrawing failed, a permit was already released to this waiter, so give it back. If it hasn't
        // reached `handoff` yet, the next waiter gets it.
        if withdrawn.is_err()
            && let Ok(permit) = handoff.try_acquire()
        {
            permit.forget();
            self.0.add_permit();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn permits_are_fifo_and_never_lost(
            steps in prop::collection::vec((0..4_u8, any::<prop::sample::Index>()), 0..60),
        ) {
            const PERMITS: usize = 2;
            let semaphore = Semaphore::new(PERMITS);
            let (mut held, mut waiting) = (Vec::new(), VecDeque::new());
            for (step, index) in steps {
                match step {
                    0 => {
                        let mut acquire = Box::pin(semaphore.acquire());
                        match acquire.as_mut().now_or_never() {
                            Some(permit) => held.push(permit),
                            None => waiting.push_back(acquire),
                        }
                    }
                    1 => drop(held.pop()),
                    2 if !waiting.is_empty() => drop(waiting.remove(index.index(waiting.len()))),
                    _ => {
                        let next = waiting.front_mut().and_then(|waiter| waiter.as_mut().now_or_never());
                        prop_assert!(next.is_some() || waiting.is_empty() || held.len() == PERMITS);
                        if let Some(permit) = next {
                            waiting.pop_front();
                            held.push(permit);
                        }
                    }
                }
                prop_assert!(held.len() <= PERMITS);
            }
            drop((held, waiting));
            prop_assert_eq!(semaphore.available_permits(), PERMITS);
        }
    }
}
