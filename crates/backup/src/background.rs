//! Runs long CPU work at idle priority, so that it doesn't delay a node on the same machine.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// The amount of work between yields. Takes well under a millisecond to compress, hash or write.
pub(crate) const CHUNK_BYTES: usize = 128 << 10;
/// The smallest job that runs at idle priority. Smaller jobs are too short to delay other threads.
const MIN_IDLE_JOB_BYTES: usize = 1 << 20;
/// A job that runs longer than this is considered starved, meaning that the machine has no idle time.
const STARVATION_THRESHOLD: Duration = Duration::from_secs(10);

/// How long a job keeps yielding between chunks. This is limited because each yield is slow on a busy
/// machine.
const YIELD_PERIOD: Duration = Duration::from_secs(1);

/// Runs jobs at idle priority until one of them is starved.
#[derive(Debug, Default)]
pub(crate) struct Background {
    is_starved: AtomicBool,
}

impl Background {
    /// Runs a job that processes `bytes` bytes. Each job gets a new thread, since only root can restore a
    /// thread's priority.
    ///
    /// The job should call the given yield function between chunks, because Linux may keep running an idle
    /// thread until the next tick while another thread waits.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce(&dyn Fn()) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let should_yield = bytes >= MIN_IDLE_JOB_BYTES && !self.is_starved.load(Ordering::Relaxed);
        let (started_at, (tx, rx)) = (Instant::now(), oneshot::channel());
        std::thread::Builder::new().spawn(move || {
            if should_yield {
                set_idle_priority();
            }
            // The receiver is gone if the backup was interrupted.
            let _ = tx.send(work(&|| {
                if should_yield && started_at.elapsed() < YIELD_PERIOD {
                    std::thread::yield_now();
                }
            }));
        })?;
        let result = rx.await.map_err(io::Error::other)?;
        self.is_starved.fetch_or(started_at.elapsed() > STARVATION_THRESHOLD, Ordering::Relaxed);
        result
    }
}

/// Lets any other thread preempt this one at once. A merely niced thread would finish its time slice, which
/// takes milliseconds.
fn set_idle_priority() {
    #[cfg(target_os = "linux")]
    {
        use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy};
        let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
        let thread = thread_priority::thread_native_id();
        // Best effort: on failure, the job runs at normal priority.
        let _ = thread_priority::set_thread_priority_and_policy(thread, ThreadPriority::Min, idle);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_jobs_run_at_idle_priority_unless_starved() {
        use thread_priority::{
            NormalThreadSchedulePolicy, ThreadSchedulePolicy, thread_schedule_policy,
        };
        let policy = |_: &dyn Fn()| thread_schedule_policy().map_err(io::Error::other);
        let (default, idle) =
            (policy(&|| ()).ok(), ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle));
        assert_eq!(Background::default().run(MIN_IDLE_JOB_BYTES, policy).await.ok(), Some(idle));
        assert_eq!(Background::default().run(MIN_IDLE_JOB_BYTES - 1, policy).await.ok(), default);
        let starved = Background { is_starved: true.into() };
        assert_eq!(starved.run(MIN_IDLE_JOB_BYTES, policy).await.ok(), default);
    }
}
