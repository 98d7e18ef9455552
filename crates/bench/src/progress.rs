//! Reports the progress of a load.
//!
//! A separate task polls the progress a few times a second, so that reporting doesn't slow the load threads.

use std::time::Duration;

/// How often the progress is updated.
const UPDATE_INTERVAL: Duration = Duration::from_millis(200);

/// The progress of a load's current stage.
#[derive(Clone, Copy, Debug)]
pub struct LoadProgress {
    pub done: u64,
    pub total: u64,
    pub stage: &'static str,
}

/// Runs `work` to completion, reporting progress periodically.
pub(crate) async fn with_progress<T>(
    report: impl Fn(LoadProgress),
    poll: impl Fn() -> LoadProgress,
    work: impl Future<Output = T>,
) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        report(poll());
        if let Ok(output) = tokio::time::timeout(UPDATE_INTERVAL, &mut work).await {
            return output;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn polls_progress_until_work_completes() {
        let polls = Cell::new(0);
        let poll = || {
            polls.set(polls.get() + 1);
            LoadProgress { done: polls.get(), total: 5, stage: "measuring" }
        };
        let last_reported = Cell::new(0);
        let report = |progress: LoadProgress| last_reported.set(progress.done);
        let future = with_progress(report, poll, async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            7
        });
        assert_eq!(future.await, 7);
        assert_eq!((polls.get(), last_reported.get()), (5, 5));
    }
}
