//! Long work in the background, so that a node on the same machine never waits long for a processor.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// So many bytes take well under a millisecond to compress, hash or write.
pub(crate) const PIECE: usize = 128 << 10;
/// Work on fewer bytes holds up nobody.
const LITTLE: usize = 1 << 20;
/// Work that takes longer shows that the machine has no idle time.
const STARVED: Duration = Duration::from_secs(10);

/// For how long work gives way between its pieces. On a busy machine, each time is a long wait.
const GIVES_WAY: Duration = Duration::from_secs(1);

/// Runs work in the time that processors would be idle, as long as there is such time.
#[derive(Debug, Default)]
pub(crate) struct Background {
    is_starved: AtomicBool,
}

impl Background {
    /// Does work on so many bytes. It gets a new thread, since only root can raise a thread's priority again.
    ///
    /// Between its pieces, the work calls a function that gives way: Linux sometimes runs an idle thread while another
    /// waits, until the next tick.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        work: impl FnOnce(&dyn Fn()) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let yields = bytes >= LITTLE && !self.is_starved.load(Ordering::Relaxed);
        let (began, (done, result)) = (Instant::now(), oneshot::channel());
        std::thread::Builder::new().spawn(move || {
            if yields {
                yield_to_all();
            }
            // Nobody waits if the backup was interrupted.
            let _ = done.send(work(&|| {
                if yields && began.elapsed() < GIVES_WAY {
                    std::thread::yield_now();
                }
            }));
        })?;
        let result = result.await.map_err(io::Error::other)?;
        self.is_starved.fetch_or(began.elapsed() > STARVED, Ordering::Relaxed);
        result
    }
}

/// Lets any other thread interrupt this one at once. A nice thread would finish its time slice, which takes milliseconds.
fn yield_to_all() {
    #[cfg(target_os = "linux")]
    {
        use thread_priority::{NormalThreadSchedulePolicy, ThreadPriority, ThreadSchedulePolicy};
        let idle = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle);
        let thread = thread_priority::thread_native_id();
        // The work is done either way.
        let _ = thread_priority::set_thread_priority_and_policy(thread, ThreadPriority::Min, idle);
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_long_work_gets_idle_time_and_only_while_there_is_some() {
        use thread_priority::{
            NormalThreadSchedulePolicy, ThreadSchedulePolicy, thread_schedule_policy,
        };
        let policy = |_: &dyn Fn()| thread_schedule_policy().map_err(io::Error::other);
        let (default, idle) =
            (policy(&|| ()).ok(), ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Idle));
        assert_eq!(Background::default().run(LITTLE, policy).await.ok(), Some(idle));
        assert_eq!(Background::default().run(LITTLE - 1, policy).await.ok(), default);
        let starved = Background { is_starved: true.into() };
        assert_eq!(starved.run(LITTLE, policy).await.ok(), default);
    }
}
