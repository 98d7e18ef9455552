//! Queues inputs from a thread's socket tasks for its next loop iteration.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Inputs waiting for the next iteration. Socket readers await [`Self::wait_for_capacity`] first, so that an
/// overloaded node applies backpressure to its peers instead of filling its memory.
#[derive(Debug)]
pub(crate) struct Inbox<T> {
    queue: Mutex<Queue<T>>,
    capacity_available: Notify,
    /// The queue length at which reading stops.
    limit: usize,
    /// Whether reading has stopped because disk writes are backlogged.
    disk_behind: AtomicBool,
}

#[derive(Debug)]
struct Queue<T> {
    inputs: VecDeque<T>,
    /// The consumer's waker, set while it is waiting for input.
    waker: Option<Waker>,
}

impl<T> Inbox<T> {
    /// Creates an empty inbox that counts as full at `limit` inputs.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            queue: Mutex::new(Queue { inputs: VecDeque::new(), waker: None }),
            capacity_available: Notify::new(),
            limit,
            disk_behind: AtomicBool::new(false),
        }
    }

    /// Adds an input and wakes the thread. Never fails, since readers wait for capacity first.
    pub(crate) fn push(&self, input: T) {
        self.add(|inputs| inputs.push_back(input));
    }

    /// Moves all inputs from `batch` to the inbox.
    pub(crate) fn append(&self, batch: &mut VecDeque<T>) {
        if batch.is_empty() {
            return;
        }
        self.add(|inputs| {
            if inputs.is_empty() {
                std::mem::swap(inputs, batch);
            } else {
                inputs.append(batch);
            }
        });
    }

    fn add(&self, add: impl FnOnce(&mut VecDeque<T>)) {
        let mut queue = self.queue.lock();
        add(&mut queue.inputs);
        if let Some(waker) = queue.waker.take() {
            waker.wake();
        }
    }

    /// Takes all inputs, and reuses the allocation of `empty` for new ones.
    pub(crate) fn replace(&self, empty: VecDeque<T>) -> VecDeque<T> {
        std::mem::replace(&mut self.queue.lock().inputs, empty)
    }

    pub(crate) fn pop(&self) -> Option<T> {
        self.queue.lock().inputs.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.lock().inputs.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.queue.lock().inputs.len()
    }

    /// Waits until there is an input.
    pub(crate) fn wait_for_input(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            let mut queue = self.queue.lock();
            if !queue.inputs.is_empty() {
                return Poll::Ready(());
            }
            queue.waker = Some(context.waker().clone());
            Poll::Pending
        })
    }

    /// Waits until the inbox has room and the disk has caught up.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.is_full() {
            self.capacity_available.notified().await;
        }
    }

    /// Ends an iteration: records whether the disk is behind, and resumes the readers if there is capacity.
    pub(crate) fn end_iteration(&self, disk_behind: bool) {
        self.disk_behind.store(disk_behind, Ordering::Relaxed);
        if !self.is_full() {
            self.capacity_available.notify_waiters();
        }
    }

    fn is_full(&self) -> bool {
        self.disk_behind.load(Ordering::Relaxed) || self.len() >= self.limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Duration, timeout};

    #[tokio::test]
    async fn readers_wait_for_capacity() {
        let inbox = Inbox::new(1);
        inbox.wait_for_capacity().await;
        inbox.push("input");
        let short_wait = Duration::from_millis(20);
        assert!(timeout(short_wait, inbox.wait_for_capacity()).await.is_err(), "full");
        assert!(inbox.pop().is_some());
        let (result, ()) =
            tokio::join!(timeout(Duration::from_secs(5), inbox.wait_for_capacity()), async {
                inbox.end_iteration(false);
            });
        assert!(result.is_ok(), "has room");
        inbox.end_iteration(true);
        assert!(
            timeout(short_wait, inbox.wait_for_capacity()).await.is_err(),
            "the disk is behind"
        );
    }
}
