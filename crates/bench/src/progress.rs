//! Reports the progress of a load.
//!
//! A separate task reads the progress a few times a second, so that the threads that send the load lose
//! no time with it.

use std::time::Duration;

/// How often the progress is updated.
const EVERY: Duration = Duration::from_millis(200);

/// How far a load has got.
#[derive(Clone, Copy, Debug)]
pub struct Reached {
    pub done: u64,
    pub of: u64,
    pub stage: &'static str,
}

/// Reports the progress while waiting for the work.
pub(crate) async fn during<T>(
    progress: impl Fn(Reached),
    reached: impl Fn() -> Reached,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        progress(reached());
        if let Ok(done) = tokio::time::timeout(EVERY, &mut work).await {
            return done;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn it_is_looked_at_until_the_work_is_done() {
        let looks = Cell::new(0);
        let reached = || {
            looks.set(looks.get() + 1);
            Reached { done: looks.get(), of: 5, stage: "measuring" }
        };
        let shown = Cell::new(0);
        let progress = |reached: Reached| shown.set(reached.done);
        let done = during(progress, reached, async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            7
        });
        assert_eq!(done.await, 7);
        assert_eq!((looks.get(), shown.get()), (5, 5));
    }
}
