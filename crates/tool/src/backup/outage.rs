//! Limits and reports the time that a backup waits for unavailable nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::time::Instant;

/// A notification that a backup is delayed or has resumed.
pub enum Outage<'a> {
    /// The backup is waiting for the given reason.
    Waiting(&'a str),
    Resolved,
    /// The backup is restarting because of the given conflict with another backup or a prune.
    Conflict(&'a str),
}

/// Times out an outage. All partitions share one timer, since a missing node affects many of them. It starts
/// when the outage does, because the backup as a whole may take hours.
pub(crate) struct OutageTimer {
    timeout: Duration,
    since: Option<Instant>,
    /// The causes that were reported in this outage.
    causes: BTreeSet<String>,
    waiting: BTreeSet<Reader>,
    report: Box<dyn Fn(Outage<'_>) + Send>,
}

/// A part of a backup that may have to wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    Partition(u32),
    Settings,
}

impl OutageTimer {
    pub(crate) fn new(timeout: Duration, report: impl Fn(Outage<'_>) + Send + 'static) -> Self {
        let (causes, waiting) = Default::default();
        Self { timeout, since: None, causes, waiting, report: Box::new(report) }
    }

    pub(crate) fn report(&self, outage: Outage<'_>) {
        (self.report)(outage);
    }

    /// Records a reader's failure, and returns whether it should retry.
    pub(crate) fn may_retry(&mut self, reader: Reader, cause: &str, now: Instant) -> bool {
        let may_retry = now.since(*self.since.get_or_insert(now)) < self.timeout;
        // Skip a reader's first cause, which may come from a cluster view that predates the outage.
        if self.waiting.contains(&reader) && self.causes.insert(cause.to_owned()) {
            (self.report)(Outage::Waiting(cause));
        }
        if may_retry {
            self.waiting.insert(reader);
        }
        may_retry
    }

    /// Records a reader's progress. If it was waiting, the timeout restarts for the others.
    pub(crate) fn record_progress(&mut self, reader: Reader) {
        if !self.waiting.remove(&reader) {
            return;
        }
        self.since = None;
        if self.waiting.is_empty() && !std::mem::take(&mut self.causes).is_empty() {
            (self.report)(Outage::Resolved);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    const TIMEOUT: Duration = Duration::from_mins(5);
    const READERS: [Reader; 2] = [Reader::Partition(1), Reader::Partition(2)];

    #[test]
    fn each_outage_gets_full_timeout() {
        let (mut timer, started_at) = (OutageTimer::new(TIMEOUT, |_| {}), Instant::default());
        for outage in [[60, 64, 65], [90, 94, 95]] {
            let times = outage.map(|minute| started_at.after(Duration::from_mins(minute)));
            assert_eq!(times.map(|now| timer.may_retry(READERS[0], "", now)), [true, true, false]);
            timer.record_progress(READERS[0]);
        }
    }

    #[test]
    fn reports_each_cause_once_then_recovery() {
        let (sender, reports) = channel();
        let mut timer = OutageTimer::new(TIMEOUT, move |outage| {
            let text = if let Outage::Waiting(cause) = outage { cause } else { "over" };
            sender.send(text.to_owned()).expect("the test listens");
        });
        for cause in ["out of date", "down", "down", "behind"] {
            assert!(READERS.iter().all(|reader| timer.may_retry(
                *reader,
                cause,
                Instant::default()
            )));
        }
        timer.record_progress(READERS[0]);
        assert_eq!(reports.try_iter().collect::<Vec<_>>(), ["down", "behind"]);
        timer.record_progress(READERS[1]);
        assert_eq!(reports.try_iter().collect::<Vec<_>>(), ["over"]);
    }
}
