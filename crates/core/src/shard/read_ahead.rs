//! Prevents scans from blocking requests on disk I/O, by prefetching each page on another thread.

use crate::protocol::effect::{Effect, Effects, Scan};
use crate::protocol::store::NextPage;

/// The page that a scan has requested, and whether it has been prefetched.
#[derive(Clone, Debug)]
pub(super) struct ReadAhead {
    scan: Scan,
    is_enabled: bool,
    page: Option<(NextPage, bool)>,
}

impl ReadAhead {
    pub(super) const fn new(scan: Scan, is_enabled: bool) -> Self {
        Self { scan, is_enabled, page: None }
    }

    /// Returns the page once it has been prefetched, or `None` while the scan must wait. The page keeps its
    /// originally requested size.
    pub(super) fn take(&mut self, page: NextPage, out: &mut Effects) -> Option<NextPage> {
        match &self.page {
            _ if !self.is_enabled => Some(page),
            Some((_, false)) => None,
            Some((prefetched, true)) if prefetched.range == page.range => {
                self.page.take().map(|(prefetched, _)| prefetched)
            }
            _ => {
                self.page = Some((page.clone(), false));
                out.push(Effect::ReadAhead { scan: self.scan, page: Box::new(page) });
                None
            }
        }
    }

    pub(super) fn is_pending(&self) -> bool {
        self.page.as_ref().is_some_and(|(_, is_read)| !is_read)
    }

    pub(super) fn complete(&mut self) {
        if let Some((_, is_read)) = &mut self.page {
            *is_read = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::store::KeyRange;

    fn page(prefix: &'static [u8], limit: usize) -> NextPage {
        NextPage { range: KeyRange::for_prefix(prefix), extra_ranges: Vec::new(), limit }
    }

    #[test]
    fn scan_prefetches_one_page_at_a_time() {
        let (mut read_ahead, mut out) = (ReadAhead::new(Scan::Scrub, true), Effects::new());
        let mut take = |read_ahead: &mut ReadAhead, page| {
            (read_ahead.take(page, &mut out), out.drain().count())
        };
        assert_eq!(take(&mut read_ahead, page(b"a", 1)), (None, 1));
        assert_eq!(take(&mut read_ahead, page(b"b", 1)), (None, 0));
        read_ahead.complete();
        assert_eq!(take(&mut read_ahead, page(b"b", 2)), (None, 1), "another page was read");
        read_ahead.complete();
        assert_eq!(take(&mut read_ahead, page(b"b", 9)), (Some(page(b"b", 2)), 0));
        assert_eq!(
            take(&mut read_ahead, page(b"b", 2)),
            (None, 1),
            "the page may have been evicted since"
        );
    }
}
