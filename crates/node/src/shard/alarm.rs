//! A shard's wake-up timer: a single runtime timer, reused across loop iterations.
//!
//! Invariant: the alarm may fire early, but never late.
//!
//! If each wait created and dropped its own timer, the runtime would have no timer between waits. Any timer
//! that a request set would then become the runtime's earliest, which costs a system call to wake the thread.

use std::future::pending;
use std::pin::Pin;

use tokio::time::{Instant, Sleep, sleep_until};

#[derive(Debug)]
pub(super) struct Alarm(Pin<Box<Sleep>>);

impl Alarm {
    /// Creates an alarm that first fires immediately. Must be called inside a runtime.
    pub(super) fn new() -> Self {
        Self(Box::pin(sleep_until(Instant::now())))
    }

    /// Waits until `deadline`, or forever if it is `None`. May return early if a previous call set an earlier
    /// time, so the caller must recheck its timers.
    pub(super) async fn wait_until(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else { return pending().await };
        if self.0.is_elapsed() || deadline < self.0.deadline() {
            self.0.as_mut().reset(deadline);
        }
        self.0.as_mut().await;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Waits for the alarm and returns how long that took.
    async fn measure_wait(alarm: &mut Alarm, delay: Duration) -> Duration {
        let start = Instant::now();
        alarm.wait_until(Some(start + delay)).await;
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn fires_at_or_before_deadline() {
        const SHORT: Duration = Duration::from_millis(10);
        const LONG: Duration = Duration::from_mins(1);
        let mut alarm = Alarm::new();
        // The first wait may end at once, since a new alarm is already due.
        assert!(measure_wait(&mut alarm, SHORT).await <= SHORT);
        assert_eq!(measure_wait(&mut alarm, LONG).await, LONG);
        assert!(tokio::time::timeout(SHORT, measure_wait(&mut alarm, LONG)).await.is_err());
        assert_eq!(
            measure_wait(&mut alarm, SHORT).await,
            SHORT,
            "an earlier deadline resets the alarm"
        );
        assert!(tokio::time::timeout(SHORT / 2, measure_wait(&mut alarm, SHORT)).await.is_err());
        assert_eq!(
            measure_wait(&mut alarm, LONG).await,
            SHORT / 2,
            "the previous deadline still fires"
        );
        assert_eq!(measure_wait(&mut alarm, LONG).await, LONG, "the next wait is exact again");
        assert!(tokio::time::timeout(LONG, alarm.wait_until(None)).await.is_err());
    }
}
