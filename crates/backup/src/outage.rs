//! How long a backup waits for nodes that it needs, and what it reports meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

/// News of a delay.
pub enum Outage<'a> {
    /// The backup waits, for this reason.
    Cause(&'a str),
    Over,
    /// The backup begins again because of another backup or a prune, for this reason.
    Conflict(&'a str),
}

/// One wait for all partitions, since the same nodes are missing in many. It begins when nodes are missed, not with the
/// backup, which may take hours.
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

    /// A reader has failed. Returns whether it should try again.
    pub(crate) fn may_retry(&mut self, reader: Reader, cause: &str, now: Instant) -> bool {
        let may_retry = now - *self.since.get_or_insert(now) < self.timeout;
        // The first cause may come from a look at the cluster that is older than the outage.
        if self.waiting.contains(&reader) && self.causes.insert(cause.to_owned()) {
            (self.report)(Outage::Cause(cause));
        }
        if may_retry {
            self.waiting.insert(reader);
        }
        may_retry
    }

    /// A reader has made progress. If it has waited, the others get the whole wait again.
    pub(crate) fn renew(&mut self, reader: Reader) {
        if !self.waiting.remove(&reader) {
            return;
        }
        self.since = None;
        if self.waiting.is_empty() && !std::mem::take(&mut self.causes).is_empty() {
            (self.report)(Outage::Over);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    const WAIT: Duration = Duration::from_mins(5);
    const READERS: [Reader; 2] = [Reader::Partition(1), Reader::Partition(2)];

    #[test]
    fn each_outage_gets_the_whole_wait() {
        let (mut timer, began) = (OutageTimer::new(WAIT, |_| {}), Instant::now());
        for outage in [[60, 64, 65], [90, 94, 95]] {
            let times = outage.map(|minute| began + Duration::from_mins(minute));
            assert_eq!(times.map(|now| timer.may_retry(READERS[0], "", now)), [true, true, false]);
            timer.renew(READERS[0]);
        }
    }

    #[test]
    fn each_cause_is_reported_once_and_the_end_when_no_reader_waits() {
        let (sender, reports) = channel();
        let mut timer = OutageTimer::new(WAIT, move |outage| {
            let text = if let Outage::Cause(cause) = outage { cause } else { "over" };
            sender.send(text.to_owned()).expect("the test listens");
        });
        for cause in ["out of date", "down", "down", "behind"] {
            assert!(READERS.iter().all(|reader| timer.may_retry(*reader, cause, Instant::now())));
        }
        timer.renew(READERS[0]);
        assert_eq!(reports.try_iter().collect::<Vec<_>>(), ["down", "behind"]);
        timer.renew(READERS[1]);
        assert_eq!(reports.try_iter().collect::<Vec<_>>(), ["over"]);
    }
}
