//! Scans, one at a time, the partitions in which any key may have changed.

use std::time::Duration;

use bytes::Bytes;

use super::gets::Claim;
use super::position::ScanPosition;
use super::{FeedSpec, OperationTag, Source};
use crate::object::ObjectKey;
use crate::protocol::changes::{Fingerprint, Offset};
use crate::protocol::request::{ListEntry, ListPage, ListPosition, ListRequest, Operation};
use crate::quorum::QuorumSettings;
use crate::time::{Instant, WallTime};
use crate::token::{Partition, PartitionCount};

const PAGE_SIZE: u32 = 256;
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The position sent to the client. It never reveals an unwatched key.
    position: ScanPosition,
    /// The last row scanned in the current partition, whether watched or not.
    cursor: Option<ListPosition>,
    is_busy: bool,
    /// Where the current page ends, or `None` at the end of its partition.
    page_end: Option<ListPosition>,
    retry_at: Instant,
    /// The positions of the current page's keys. The offsets of their claims index into this list.
    page: Vec<ListPosition>,
    /// The start of the current page, followed by the positions of its watched keys.
    watched_positions: Vec<ListPosition>,
    /// Whether the last page made no progress.
    pub(super) is_stuck: bool,
}

impl Scan {
    /// Scans all partitions, for a client that has no data yet.
    pub(super) fn full(partitions: PartitionCount) -> Self {
        let pending = partitions.all().collect();
        Self::resume(ScanPosition { pending, skips_deleted: true, ..ScanPosition::default() })
    }

    /// Skips objects that were last written before `written_since`.
    pub(super) fn written_since(written_since: WallTime) -> Self {
        Self::resume(ScanPosition { written_since, ..ScanPosition::default() })
    }

    pub(super) fn resume(position: ScanPosition) -> Self {
        Self { position, ..Self::default() }
    }

    pub(super) fn position(&self) -> ScanPosition {
        self.position.clone()
    }

    pub(super) fn is_done(&self) -> bool {
        self.position.current.is_none() && self.position.pending.is_empty()
    }

    pub(super) fn add(&mut self, partitions: Vec<Partition>) {
        self.position.skips_deleted &= partitions.is_empty();
        self.position.pending.extend(partitions);
    }

    pub(super) fn next_request(
        &mut self,
        now: Instant,
        spec: &FeedSpec,
        partitions: PartitionCount,
    ) -> Option<(OperationTag, Operation)> {
        if self.is_busy || now < self.retry_at {
            return None;
        }
        // Skip out-of-range partitions, since positions come from the client.
        while self
            .position
            .current
            .as_ref()
            .is_none_or(|(partition, _)| partition.get() >= partitions.get())
        {
            self.position.current = None;
            self.position.current =
                Some((self.position.pending.pop_first()?, ListPosition(Bytes::new())));
        }
        let (partition, after) = self.position.current.clone()?;
        let after = self.cursor.clone().unwrap_or(after);
        let first = ListPosition::before(partitions.range_of(partition).0);
        (self.is_busy, self.watched_positions) = (true, vec![first.max(after.clone())]);
        let request = ListRequest {
            bucket: spec.bucket.clone(),
            partition,
            after: Some(after).filter(|after| !after.0.is_empty()),
            members: None,
            limit: PAGE_SIZE,
            quorum: QuorumSettings::default(),
        };
        Some((OperationTag::Page(Source::Scan), Operation::List(Box::new(request))))
    }

    /// Returns the keys of `page` to deliver to the client.
    pub(super) fn on_page(
        &mut self,
        mut page: ListPage,
        spec: &FeedSpec,
    ) -> Vec<(ObjectKey, Claim)> {
        let disputed = page.take_disputed();
        self.page_end = page.next;
        self.page = page.entries.iter().map(|entry| entry.position.clone()).collect();
        let is_watched = |key: &ObjectKey| key.key().as_bytes().starts_with(&spec.prefix);
        let entries = page.entries.iter().filter(|entry| is_watched(&entry.key));
        self.watched_positions.extend(entries.map(|entry| entry.position.clone()));
        let claim = |(micros, ListEntry { key, outline, .. }): (_, ListEntry)| {
            let has_members = outline.may_have_members();
            let fingerprint =
                if has_members { Fingerprint::MEMBER } else { Fingerprint::from_state(&outline) };
            let is_skipped = outline.newest_stamp().wall() < self.position.written_since
                || self.position.skips_deleted && fingerprint.is_deleted();
            // If the replicas of a strong key differ, the merged outline may come from the lower ballot.
            let is_unknown = spec.bucket.is_strong() && disputed.contains(key.key());
            let is_wanted = is_watched(&key) && (is_unknown || !is_skipped);
            // An outline does not include the version of a strong key.
            let fingerprint = (!spec.bucket.is_strong()).then_some(fingerprint);
            let offset = Offset { boot: 0, micros };
            is_wanted.then_some((
                key,
                Claim { offset, fingerprint, is_exact: false, reads_all: false, members: None },
            ))
        };
        (0..).zip(page.entries).filter_map(claim).collect()
    }

    /// Advances past the current page, or up to its first key that could not be read.
    pub(super) fn finish_page(&mut self, now: Instant, unread: Option<Offset>) {
        let after = match unread.map(|offset| offset.micros as usize) {
            None => self.page_end.take(),
            Some(0) => return self.on_failure(now),
            Some(index) => Some(self.page[index - 1].clone()),
        };
        (self.is_busy, self.is_stuck) = (false, false);
        let concealed = after.as_ref().map(|after| {
            let visible = self.watched_positions.iter().rfind(|visible| *visible <= after);
            after.concealed(visible.unwrap_or(after))
        });
        self.position.current =
            self.position.current.take().map(|(partition, _)| partition).zip(concealed);
        self.cursor = after;
    }

    pub(super) fn on_failure(&mut self, now: Instant) {
        (self.is_busy, self.is_stuck, self.retry_at) = (false, true, now.after(RETRY_DELAY));
    }
}
