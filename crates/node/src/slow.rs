//! The slow log: one line for each request that took longer than a threshold, with the time spent in
//! each stage. Lines per second are limited, and so is the length of a key in a line.

use std::time::Duration;

use stator_core::object::ObjectKey;
use stator_core::time::Instant;

use crate::calls::Stages;
use crate::log_limit::LogLimit;
use crate::request_tag::RequestTag;
use crate::stats::{Api, OperationKind, RequestOutcome};

/// The most lines per second.
const LINES: u32 = 10;

#[derive(Debug)]
pub(crate) struct SlowLog {
    after: Option<Duration>,
    lines: LogLimit,
}

/// A client's request that has been answered.
#[derive(Debug)]
pub(crate) struct Finished {
    pub(crate) api: Api,
    pub(crate) asked: OperationKind,
    pub(crate) outcome: RequestOutcome,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
    /// None if no shard has answered.
    pub(crate) stages: Option<Stages>,
}

impl SlowLog {
    /// A log of requests that take at least this long; without a threshold, nothing is logged.
    pub(crate) fn new(after: Option<Duration>) -> Self {
        Self { after, lines: LogLimit::new(LINES) }
    }

    /// Whether a request that took this long belongs in the log.
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        self.after.is_some_and(|after| took >= after)
    }

    /// Writes a line unless there were too many within this second.
    pub(crate) fn log(&self, slow: &Finished, subject: Option<&ObjectKey>) {
        let Some(left_out) = self.lines.may_write(std::time::Instant::now()) else { return };
        let tag = RequestTag::current();
        let [queued, at_shard, back] = slow.times().map(|time| time.map(millis));
        tracing::warn!(
            request_id = tag.as_ref().map(RequestTag::as_str),
            door = slow.api.name(),
            operation = slow.asked.name(),
            key = subject.map(ObjectKey::for_logs),
            outcome = slow.outcome.name(),
            took_ms = millis(slow.ended.since(slow.began)),
            queued_ms = queued,
            at_shard_ms = at_shard,
            back_ms = back,
            left_out,
            "a slow request"
        );
    }
}

impl Finished {
    /// How long the request waited for its shard, was processed there, and took to return.
    fn times(&self) -> [Option<Duration>; 3] {
        let Some(Stages { taken, answered, .. }) = self.stages else { return [None; 3] };
        [taken.since(self.began), answered.since(taken), self.ended.since(answered)].map(Some)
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
    fn the_threshold_decides_and_without_one_nothing_is_slow() {
        let log = SlowLog::new(Some(Duration::from_millis(500)));
        assert!(
            log.is_slow(Duration::from_millis(500)) && !log.is_slow(Duration::from_millis(499))
        );
        let off = SlowLog::new(None);
        assert!(!off.is_slow(Duration::MAX));
    }

    #[test]
    fn the_stages_add_up_to_the_whole() {
        let at = |millis| Instant::default().after(Duration::from_millis(millis));
        let slow = Finished {
            api: Api::Http,
            asked: OperationKind::Get,
            outcome: RequestOutcome::Done,
            began: at(10),
            ended: at(1_000),
            stages: Some(Stages {
                taken: at(15),
                answered: at(990),
                wall: WallTime::default(),
                trace: None,
            }),
        };
        assert_eq!(slow.times().map(|time| time.map(millis)), [Some(5), Some(975), Some(10)]);
        assert_eq!(Finished { stages: None, ..slow }.times(), [None; 3]);
    }
}
