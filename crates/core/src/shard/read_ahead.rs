//! Keeps scans from making requests wait for the disk: each page is read on another thread before the shard reads it.

use std::collections::BTreeMap;

use crate::protocol::effect::{Effect, Effects, Scan};
use crate::protocol::store::NextPage;

/// The page that each scan has asked for, and whether it was read.
#[derive(Clone, Debug)]
pub(super) struct ReadAhead {
    is_on: bool,
    pages: BTreeMap<Scan, (NextPage, bool)>,
}

impl ReadAhead {
    pub(super) const fn new(is_on: bool) -> Self {
        Self { is_on, pages: BTreeMap::new() }
    }

    /// The page once it was read ahead; none while the scan has to wait for that. It keeps the size with which it was
    /// first asked for.
    pub(super) fn take(
        &mut self,
        scan: Scan,
        page: NextPage,
        out: &mut Effects,
    ) -> Option<NextPage> {
        match self.pages.get(&scan) {
            _ if !self.is_on => Some(page),
            Some((_, false)) => None,
            Some((read, true)) if read.range == page.range => {
                self.pages.remove(&scan).map(|(read, _)| read)
            }
            _ => {
                self.pages.insert(scan, (page.clone(), false));
                out.push(Effect::ReadAhead { scan, page: Box::new(page) });
                None
            }
        }
    }

    pub(super) fn is_pending(&self, scan: Scan) -> bool {
        self.pages.get(&scan).is_some_and(|(_, is_read)| !is_read)
    }

    pub(super) fn done(&mut self, scan: Scan) {
        self.pages.entry(scan).and_modify(|(_, is_read)| *is_read = true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::store::KeyRange;

    fn page(prefix: &'static [u8], limit: usize) -> NextPage {
        NextPage { range: KeyRange::of_prefix(prefix), following: Vec::new(), limit }
    }

    #[test]
    fn a_scan_gets_only_what_was_read_and_asks_for_one_page_at_a_time() {
        let (mut ahead, mut out) = (ReadAhead::new(true), Effects::new());
        let mut take = |ahead: &mut ReadAhead, page| {
            (ahead.take(Scan::Scrub, page, &mut out), out.drain().count())
        };
        assert_eq!(take(&mut ahead, page(b"a", 1)), (None, 1));
        ahead.done(Scan::Search);
        assert_eq!(take(&mut ahead, page(b"b", 1)), (None, 0));
        ahead.done(Scan::Scrub);
        assert_eq!(take(&mut ahead, page(b"b", 2)), (None, 1), "another page was read");
        ahead.done(Scan::Scrub);
        assert_eq!(take(&mut ahead, page(b"b", 9)), (Some(page(b"b", 2)), 0));
        assert_eq!(take(&mut ahead, page(b"b", 2)), (None, 1), "it may have left memory since");
    }
}
