//! Inputs from a thread's socket tasks for its next turn. Only that thread uses an inbox, so the lock is
//! always free; it is there because the runtime requires tasks that could move to another thread.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Waker};

use tokio::sync::Notify;

use crate::lock::lock;

/// Inputs that wait for the next turn. Tasks that read sockets wait for [`Self::room`] first, so that a
/// node which can't keep up slows its peers down instead of filling its memory.
#[derive(Debug)]
pub(crate) struct Inbox<T> {
    queue: Mutex<Queue<T>>,
    room: Notify,
    /// With this many inputs waiting, nothing more is read.
    limit: usize,
    /// Whether the disk is too far behind to read more.
    disk_behind: AtomicBool,
}

#[derive(Debug)]
struct Queue<T> {
    inputs: VecDeque<T>,
    /// The thread's task, while it waits for an input.
    waiting: Option<Waker>,
}

impl<T> Inbox<T> {
    /// An empty inbox that is full at `limit` inputs.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            queue: Mutex::new(Queue { inputs: VecDeque::new(), waiting: None }),
            room: Notify::new(),
            limit,
            disk_behind: AtomicBool::new(false),
        }
    }

    /// Adds an input and wakes the thread. Never refuses, since reading tasks wait for room first.
    pub(crate) fn push(&self, input: T) {
        self.add(|inputs| inputs.push_back(input));
    }

    /// Adds all inputs of a queue, and leaves it empty.
    pub(crate) fn append(&self, more: &mut VecDeque<T>) {
        if more.is_empty() {
            return;
        }
        self.add(|inputs| {
            if inputs.is_empty() {
                std::mem::swap(inputs, more);
            } else {
                inputs.append(more);
            }
        });
    }

    fn add(&self, add: impl FnOnce(&mut VecDeque<T>)) {
        let mut queue = lock(&self.queue);
        add(&mut queue.inputs);
        if let Some(waiting) = queue.waiting.take() {
            waiting.wake();
        }
    }

    /// Takes all inputs, and continues with the memory of an empty queue.
    pub(crate) fn replace(&self, empty: VecDeque<T>) -> VecDeque<T> {
        std::mem::replace(&mut lock(&self.queue).inputs, empty)
    }

    pub(crate) fn pop(&self) -> Option<T> {
        lock(&self.queue).inputs.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.queue).inputs.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        lock(&self.queue).inputs.len()
    }

    /// Waits until there is an input.
    pub(crate) fn pushed(&self) -> impl Future<Output = ()> {
        poll_fn(|context| {
            let mut queue = lock(&self.queue);
            if !queue.inputs.is_empty() {
                return Poll::Ready(());
            }
            queue.waiting = Some(context.waker().clone());
            Poll::Pending
        })
    }

    /// Waits until more may be read.
    pub(crate) async fn room(&self) {
        while self.is_full() {
            self.room.notified().await;
        }
    }

    /// Ends a turn: notes whether the disk is behind, and lets tasks read again if it is not.
    pub(crate) fn turned(&self, disk_behind: bool) {
        self.disk_behind.store(disk_behind, Ordering::Relaxed);
        if !self.is_full() {
            self.room.notify_waiters();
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
    async fn readers_wait_for_room() {
        let inbox = Inbox::new(1);
        inbox.room().await;
        inbox.push("input");
        let moment = Duration::from_millis(20);
        assert!(timeout(moment, inbox.room()).await.is_err(), "full");
        assert!(inbox.pop().is_some());
        let (waited, ()) = tokio::join!(timeout(Duration::from_secs(5), inbox.room()), async {
            inbox.turned(false);
        });
        assert!(waited.is_ok(), "has room");
        inbox.turned(true);
        assert!(timeout(moment, inbox.room()).await.is_err(), "the disk is behind");
    }
}
