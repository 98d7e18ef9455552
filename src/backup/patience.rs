//! How long a backup waits for nodes that it needs.

use std::time::Duration;

use tokio::time::Instant;

/// One wait for all partitions, since the same nodes are missing in many. It begins when nodes are missed, not with the
/// backup, which may take hours.
pub(super) struct Patience {
    longest: Duration,
    since: Option<Instant>,
}

impl Patience {
    pub(super) const fn new(longest: Duration) -> Self {
        Self { longest, since: None }
    }

    /// A partition can't be read. Returns whether to try again.
    pub(super) fn lasts(&mut self, now: Instant) -> bool {
        now - *self.since.get_or_insert(now) < self.longest
    }

    /// A partition that has waited can be read again.
    pub(super) const fn renew(&mut self) {
        self.since = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_outage_gets_the_whole_wait() {
        let (mut patience, began) = (Patience::new(Duration::from_mins(5)), Instant::now());
        let at = |minutes| began + Duration::from_mins(minutes);
        assert_eq!([60, 64, 65].map(|minute| patience.lasts(at(minute))), [true, true, false]);
        patience.renew();
        assert_eq!([90, 94, 95].map(|minute| patience.lasts(at(minute))), [true, true, false]);
    }
}
