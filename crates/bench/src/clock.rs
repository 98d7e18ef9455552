//! A clock for scheduling requests, precise to a tenth of a millisecond.
//!
//! Tokio rounds sleeps up to a whole millisecond, which would be counted as server latency. So each thread
//! uses one kernel timer (`timerfd`) for all its workers: the busier the thread, the more workers each expiry
//! wakes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

#[cfg(target_os = "linux")]
use std::os::fd::OwnedFd;

#[cfg(target_os = "linux")]
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
#[cfg(target_os = "linux")]
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

pub(crate) trait Clock {
    fn now(&self) -> Instant;
    async fn sleep_until(&mut self, deadline: Instant);
}

/// The system clock, for the workers of one thread. Clones share one timer, which a task must drive with
/// [`Self::run`].
#[derive(Clone, Debug, Default)]
pub(crate) struct SystemClock(Rc<Alarms>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Alarm {
    deadline: Instant,
    /// Distinguishes alarms with the same deadline.
    id: u64,
}

/// Sleeping workers, ordered by deadline.
#[derive(Debug, Default)]
struct Alarms {
    waiters: RefCell<BTreeMap<Alarm, Waker>>,
    next_id: Cell<u64>,
    /// Notified when a worker registers a new earliest deadline.
    deadline_changed: Notify,
}

impl SystemClock {
    /// Wakes the waiting workers for as long as this future is polled. Needs a tokio runtime.
    pub(crate) async fn run(&self) -> Infallible {
        let timer = Timer::new();
        loop {
            let Some(next) = self.wake_due(Instant::now()) else {
                self.0.deadline_changed.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.0.deadline_changed.notified() => {}
                () = timer.sleep_until(next) => {}
            }
        }
    }

    /// Wakes all workers that are due, and returns the next deadline.
    fn wake_due(&self, now: Instant) -> Option<Instant> {
        let mut waiters = self.0.waiters.borrow_mut();
        while let Some(first) = waiters.first_entry() {
            if first.key().deadline > now {
                return Some(first.key().deadline);
            }
            first.remove().wake();
        }
        None
    }

    fn wake_at(&self, key: Alarm, waker: Waker) {
        let mut waiters = self.0.waiters.borrow_mut();
        if waiters.first_key_value().is_none_or(|(first, _)| key < *first) {
            self.0.deadline_changed.notify_one();
        }
        waiters.insert(key, waker);
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    async fn sleep_until(&mut self, deadline: Instant) {
        let key = Alarm { deadline, id: self.0.next_id.replace(self.0.next_id.get() + 1) };
        poll_fn(|cx| {
            if Instant::now() >= deadline {
                self.0.waiters.borrow_mut().remove(&key);
                return Poll::Ready(());
            }
            self.wake_at(key, cx.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

/// A kernel timer, with the runtime's timer as a fallback.
#[derive(Debug)]
struct Timer {
    #[cfg(target_os = "linux")]
    timerfd: Option<AsyncFd<OwnedFd>>,
}

impl Timer {
    #[cfg(target_os = "linux")]
    fn new() -> Self {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags).ok();
        #[expect(deprecated, reason = "an owned descriptor stays the same one: this is sound")]
        let timerfd = timer.and_then(|timer| AsyncFd::new(timer).ok());
        Self { timerfd }
    }

    #[cfg(not(target_os = "linux"))]
    fn new() -> Self {
        Self {}
    }

    async fn sleep_until(&self, deadline: Instant) {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if !remaining.is_zero() && self.sleep_on_timerfd(remaining).await.is_none() {
            tokio::time::sleep_until(deadline.into()).await;
        }
    }

    #[cfg(target_os = "linux")]
    async fn sleep_on_timerfd(&self, remaining: Duration) -> Option<()> {
        let timer = self.timerfd.as_ref()?;
        let it_value = Timespec::try_from(remaining).ok()?;
        let spec = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(timer, TimerfdTimerFlags::empty(), &spec).ok()?;
        loop {
            let mut readable = timer.readable().await.ok()?;
            let mut expirations = [0; 8];
            let result = readable.try_io(|timer| Ok(rustix::io::read(timer, &mut expirations)?));
            if let Ok(result) = result {
                return result.ok().map(|_| ());
            }
        }
    }

    #[cfg(not(target_os = "linux"))]
    async fn sleep_on_timerfd(&self, _: Duration) -> Option<()> {
        None
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn wakes_all_workers_and_none_early() {
        let clock = SystemClock::default();
        let start = clock.now();
        let wait = |micros: u64| {
            let mut clock = clock.clone();
            async move {
                // When a worker sleeps for the second time, the others are already waiting.
                for deadline in
                    [micros, 2 * micros].map(|micros| start + Duration::from_micros(micros))
                {
                    clock.sleep_until(deadline).await;
                    assert!(clock.now() >= deadline, "{micros} µs");
                }
            }
        };
        let sleepers = join_all([9_000, 0, 1, 150, 3_000, 700, 700, 40].map(wait));
        tokio::select! {
            biased;
            _ = sleepers => {}
            never = clock.run() => match never {},
        }
        assert!(clock.0.waiters.borrow().is_empty());
    }
}
