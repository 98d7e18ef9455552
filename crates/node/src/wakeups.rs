//! Batches the wake-ups between shards' threads, since each one takes a system call.
//!
//! Each thread has a task that wakes whatever it is handed. Another shard hands it the callers of all its results,
//! which wakes the thread once. The thread's own connections hand it the shards that they have requests for, so those
//! are woken after all ready connections have run.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use crate::inbox::Inbox;
use crate::store_writer::ShardIndex;

thread_local! {
    static THREAD: Cell<Option<ShardIndex>> = const { Cell::new(None) };
}

/// The shard whose thread this is, if any.
#[inline]
pub(crate) fn current_thread() -> Option<ShardIndex> {
    THREAD.get()
}

/// The wakers that each shard's thread has yet to wake.
#[derive(Clone, Debug)]
pub(crate) struct Wakeups(Arc<[Inbox<Waker>]>);

impl Wakeups {
    pub(crate) fn new(shards: u8) -> Self {
        Self((0..shards).map(|_| Inbox::new(usize::MAX)).collect())
    }

    /// The task of a shard's thread. It needs no orderly end: the thread's other tasks end with it.
    pub(crate) async fn run(self, thread: ShardIndex) {
        THREAD.set(Some(thread));
        let inbox = &self.0[usize::from(thread.0)];
        let mut wakers = VecDeque::new();
        loop {
            inbox.wait_for_input().await;
            wakers = inbox.replace(wakers);
            wakers.drain(..).for_each(Waker::wake);
        }
    }

    /// Wakes `waker` after the tasks that are ready on this thread, which is `thread`.
    pub(crate) fn defer(&self, thread: ShardIndex, waker: Waker) {
        match self.0.get(usize::from(thread.0)) {
            Some(inbox) => inbox.push(waker),
            None => waker.wake(),
        }
    }

    pub(crate) fn batch(&self) -> WakeupBatch {
        let remote = self.0.iter().map(|_| VecDeque::new()).collect();
        WakeupBatch { wakeups: self.clone(), local: Vec::new(), remote }
    }
}

/// Collects wakers, to wake each of their threads once.
#[derive(Debug)]
pub(crate) struct WakeupBatch {
    wakeups: Wakeups,
    /// The wakers of this thread, and of threads without a shard.
    local: Vec<Waker>,
    /// Indexed by shard.
    remote: Box<[VecDeque<Waker>]>,
}

impl WakeupBatch {
    /// Adds the waker of a task that was last polled on `thread`.
    #[inline]
    pub(crate) fn push(&mut self, waker: Waker, thread: Option<ShardIndex>) {
        let remote = thread.filter(|_| thread != current_thread());
        match remote.and_then(|thread| self.remote.get_mut(usize::from(thread.0))) {
            Some(wakers) => wakers.push_back(waker),
            None => self.local.push(waker),
        }
    }

    pub(crate) fn wake(&mut self) {
        for (inbox, wakers) in self.wakeups.0.iter().zip(&mut self.remote) {
            inbox.append(wakers);
        }
        self.local.drain(..).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    impl Counter {
        fn get(&self) -> usize {
            self.0.load(Ordering::Relaxed)
        }
    }

    #[test]
    fn other_thread_is_woken_once_for_all_its_tasks() {
        let wakeups = Wakeups::new(2);
        let [thread, remote_tasks, local_tasks] = [(); 3].map(|()| Arc::new(Counter::default()));
        let thread_waker = Waker::from(Arc::clone(&thread));
        let mut run = pin!(wakeups.clone().run(ShardIndex(1)));
        assert!(run.as_mut().poll(&mut Context::from_waker(&thread_waker)).is_pending());

        THREAD.set(Some(ShardIndex(0)));
        let mut batch = wakeups.batch();
        for _ in 0..10 {
            batch.push(Arc::clone(&remote_tasks).into(), Some(ShardIndex(1)));
        }
        for home in [None, Some(ShardIndex(0))] {
            batch.push(Arc::clone(&local_tasks).into(), home);
        }
        batch.wake();
        assert_eq!([thread.get(), remote_tasks.get(), local_tasks.get()], [1, 0, 2]);

        assert!(run.as_mut().poll(&mut Context::from_waker(&thread_waker)).is_pending());
        assert_eq!(remote_tasks.get(), 10);
    }
}
