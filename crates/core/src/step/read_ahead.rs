//! Keeps background scans from blocking their shard, by having another thread read each page first.

use std::collections::BTreeSet;

use crate::protocol::effect::{Effect, Effects, Scan, WarmupId};
use crate::protocol::store::{ReadStore, Warmup};

/// The scans whose next page is being read, or has been.
#[derive(Clone, Debug)]
pub struct ReadAhead {
    is_enabled: bool,
    pending: BTreeSet<Scan>,
    warm: BTreeSet<Scan>,
}

impl ReadAhead {
    pub(crate) const fn new(is_enabled: bool) -> Self {
        Self { is_enabled, pending: BTreeSet::new(), warm: BTreeSet::new() }
    }

    pub(crate) const fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether the scan may read its next page now. If not, it must try again after [`Self::complete`].
    pub(crate) fn is_warm(
        &mut self,
        scan: Scan,
        warmup: impl FnOnce() -> Warmup,
        out: &mut Effects,
    ) -> bool {
        if !self.is_enabled || self.warm.remove(&scan) {
            return true;
        }
        if self.pending.insert(scan) {
            out.push(Effect::Warm { id: WarmupId::Scan(scan), warmup: warmup() });
        }
        false
    }

    /// Like [`Self::is_warm`], but first checks whether the page is in memory. That reads it twice, which suits small pages.
    pub(crate) fn is_cached(
        &mut self,
        scan: Scan,
        warmup: impl FnOnce() -> Warmup,
        store: &dyn ReadStore,
        out: &mut Effects,
    ) -> bool {
        if !self.is_enabled || self.is_pending(scan) || self.is_complete(scan) {
            return self.is_warm(scan, warmup, out);
        }
        let warmup = warmup();
        warmup.is_cached(store) || self.is_warm(scan, || warmup, out)
    }

    pub(crate) fn is_pending(&self, scan: Scan) -> bool {
        self.pending.contains(&scan)
    }

    pub(crate) fn is_complete(&self, scan: Scan) -> bool {
        self.warm.contains(&scan)
    }

    pub(crate) fn complete(&mut self, scan: Scan) {
        if self.pending.remove(&scan) {
            self.warm.insert(scan);
        }
    }

    /// Forgets a completed page that its scan didn't take, perhaps because it has ended.
    pub(crate) fn forget(&mut self, scan: Scan) {
        self.warm.remove(&scan);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::store::ReadPriority;

    #[test]
    fn scan_prefetches_one_page_at_a_time() {
        let (mut read_ahead, mut out) = (ReadAhead::new(true), Effects::new());
        let mut ask = |read_ahead: &mut ReadAhead| {
            let warmup = || Warmup::new(ReadPriority::Scrub, |_| ());
            (read_ahead.is_warm(Scan::Scrub, warmup, &mut out), out.drain().count())
        };
        assert_eq!([ask(&mut read_ahead), ask(&mut read_ahead)], [(false, 1), (false, 0)]);
        read_ahead.complete(Scan::Scrub);
        assert_eq!([ask(&mut read_ahead), ask(&mut read_ahead)], [(true, 0), (false, 1)]);
    }
}
