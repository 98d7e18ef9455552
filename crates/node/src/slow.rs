//! The slow log: one line for each request that exceeds a latency threshold, with the time spent in each
//! stage. Lines are rate-limited, and long keys are truncated.

use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_core::time::Instant;

use crate::calls::StageTimes;
use crate::log_limit::LogLimit;
use crate::request_tag::RequestTag;
use crate::stats::{Api, OperationKind, RequestOutcome};

/// The rate limit of the slow log.
const MAX_LINES_PER_SECOND: u32 = 10;

#[derive(Debug)]
pub(crate) struct SlowLog {
    threshold: Option<Duration>,
    rate_limit: LogLimit,
}

/// A completed client request.
#[derive(Debug)]
pub(crate) struct FinishedRequest {
    pub(crate) api: Api,
    pub(crate) kind: OperationKind,
    pub(crate) outcome: RequestOutcome,
    pub(crate) started_at: Instant,
    pub(crate) finished_at: Instant,
    /// `None` if no shard responded.
    pub(crate) stages: Option<StageTimes>,
}

impl SlowLog {
    /// Creates a log of requests that take at least `threshold`. `None` disables the log.
    pub(crate) fn new(threshold: Option<Duration>) -> Self {
        Self { threshold, rate_limit: LogLimit::new(MAX_LINES_PER_SECOND) }
    }

    /// Whether a request that took this long belongs in the log.
    pub(crate) fn is_slow(&self, elapsed: Duration) -> bool {
        self.threshold.is_some_and(|threshold| elapsed >= threshold)
    }

    /// Logs a request, subject to the rate limit.
    pub(crate) fn log(&self, request: &FinishedRequest, key: Option<&ObjectKey>) {
        let Some(suppressed) = self.rate_limit.try_acquire(std::time::Instant::now()) else {
            return;
        };
        let tag = RequestTag::current();
        let [queued, at_shard, returning] = request.stage_durations().map(|time| time.map(millis));
        tracing::warn!(
            request_id = tag.as_ref().map(RequestTag::as_str),
            door = request.api.name(),
            operation = request.kind.name(),
            key = key.map(ObjectKey::for_logs),
            outcome = request.outcome.name(),
            took_ms = millis(request.finished_at.since(request.started_at)),
            queued_ms = queued,
            at_shard_ms = at_shard,
            back_ms = returning,
            left_out = suppressed,
            "a slow request"
        );
    }
}

impl FinishedRequest {
    /// How long the request waited for its shard, was processed there, and took to return.
    fn stage_durations(&self) -> [Option<Duration>; 3] {
        let Some(StageTimes { dequeued_at, completed_at, .. }) = self.stages else {
            return [None; 3];
        };
        [
            dequeued_at.since(self.started_at),
            completed_at.since(dequeued_at),
            self.finished_at.since(completed_at),
        ]
        .map(Some)
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis() as u64
}

#[cfg(test)]
mod tests {
    use stator_core::time::WallTime;

    use super::*;

    #[test]
    fn is_slow_follows_threshold() {
        let log = SlowLog::new(Some(Duration::from_millis(500)));
        assert!(
            log.is_slow(Duration::from_millis(500)) && !log.is_slow(Duration::from_millis(499))
        );
        let disabled = SlowLog::new(None);
        assert!(!disabled.is_slow(Duration::MAX));
    }

    #[test]
    fn stage_durations_sum_to_total() {
        let at = |millis| Instant::default().after(Duration::from_millis(millis));
        let request = FinishedRequest {
            api: Api::Http,
            kind: OperationKind::Get,
            outcome: RequestOutcome::Done,
            started_at: at(10),
            finished_at: at(1_000),
            stages: Some(StageTimes {
                dequeued_at: at(15),
                completed_at: at(990),
                wall: WallTime::default(),
                trace: None,
            }),
        };
        assert_eq!(
            request.stage_durations().map(|time| time.map(millis)),
            [Some(5), Some(975), Some(10)]
        );
        assert_eq!(FinishedRequest { stages: None, ..request }.stage_durations(), [None; 3]);
    }
}
