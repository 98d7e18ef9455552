//! Lists the partitions in which any key may have changed, one after the other.

use std::time::Duration;

use bytes::Bytes;

use super::gets::Claim;
use super::position::ScanPosition;
use super::{Asked, Source, Watched};
use crate::object::{Cell, ObjectKey};
use crate::protocol::changes::{Fingerprint, Offset};
use crate::protocol::request::{ListEntry, ListPage, ListPosition, ListRequest, Operation};
use crate::quorum::QuorumOptions;
use crate::time::{Instant, WallTime};
use crate::token::{Partition, PartitionCount};

const PAGE: u32 = 256;
const RETRY_AFTER: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// As the client gets it, so it names no key that is not watched.
    at: ScanPosition,
    /// The last row that was passed in the present partition, of whatever key.
    passed: Option<ListPosition>,
    is_busy: bool,
    /// Where the present page ends; none at the end of its partition.
    page_end: Option<ListPosition>,
    retry_at: Instant,
    /// The positions of the present page's keys. The offsets of their claims count them.
    page: Vec<ListPosition>,
    /// Where the present page begins, and the positions of its watched keys.
    watched: Vec<ListPosition>,
    /// Whether the last page has brought the scan no further.
    pub(super) is_stuck: bool,
}

impl Scan {
    /// For a client that has nothing yet.
    pub(super) fn of_all(partitions: PartitionCount) -> Self {
        let due = partitions.all().collect();
        Self::resume(ScanPosition { due, skips_deleted: true, ..ScanPosition::default() })
    }

    /// For a client that is not interested in what was written before this time.
    pub(super) fn written_since(written_since: WallTime) -> Self {
        Self::resume(ScanPosition { written_since, ..ScanPosition::default() })
    }

    pub(super) fn resume(at: ScanPosition) -> Self {
        Self { at, ..Self::default() }
    }

    pub(super) fn position(&self) -> ScanPosition {
        self.at.clone()
    }

    pub(super) fn is_done(&self) -> bool {
        self.at.current.is_none() && self.at.due.is_empty()
    }

    pub(super) fn add(&mut self, partitions: Vec<Partition>) {
        self.at.skips_deleted &= partitions.is_empty();
        self.at.due.extend(partitions);
    }

    pub(super) fn ask(
        &mut self,
        now: Instant,
        watched: &Watched,
        partitions: PartitionCount,
    ) -> Option<(Asked, Operation)> {
        if self.is_busy || now < self.retry_at {
            return None;
        }
        // A position comes from a client, and may name any partition.
        while self.at.current.as_ref().is_none_or(|(it, _)| it.get() >= partitions.get()) {
            self.at.current = None;
            self.at.current = Some((self.at.due.pop_first()?, ListPosition(Bytes::new())));
        }
        let (partition, after) = self.at.current.clone()?;
        let after = self.passed.clone().unwrap_or(after);
        let first = ListPosition::before(partitions.range_of(partition).0);
        (self.is_busy, self.watched) = (true, vec![first.max(after.clone())]);
        let request = ListRequest {
            bucket: watched.bucket.clone(),
            partition,
            after: Some(after).filter(|after| !after.0.is_empty()),
            members: None,
            limit: PAGE,
            quorum: QuorumOptions::default(),
        };
        Some((Asked::Page(Source::Scan), Operation::List(Box::new(request))))
    }

    /// The keys of a page that the client is to get.
    pub(super) fn answered(
        &mut self,
        mut page: ListPage,
        watched: &Watched,
    ) -> Vec<(ObjectKey, Claim)> {
        let disputed = page.take_disputed();
        self.page_end = page.next;
        self.page = page.entries.iter().map(|entry| entry.position.clone()).collect();
        let is_watched = |key: &ObjectKey| key.key().as_bytes().starts_with(&watched.prefix);
        let entries = page.entries.iter().filter(|entry| is_watched(&entry.key));
        self.watched.extend(entries.map(|entry| entry.position.clone()));
        let claim = |(micros, ListEntry { key, outline, .. })| {
            let has_members = outline.entries().iter().any(|it| matches!(it.cell, Cell::Head(_)));
            let fingerprint =
                if has_members { Fingerprint::MEMBER } else { Fingerprint::of(&outline) };
            let is_skipped = outline.newest_stamp().wall() < self.at.written_since
                || self.at.skips_deleted && fingerprint.is_deleted();
            // The merged outline may be that of the lower ballot.
            let is_unknown = watched.bucket.is_strong() && disputed.contains(key.key());
            let is_wanted = is_watched(&key) && (is_unknown || !is_skipped);
            // An outline lacks the version of a strong key.
            let fingerprint = (!watched.bucket.is_strong()).then_some(fingerprint);
            let offset = Offset { boot: 0, micros };
            is_wanted.then_some((
                key,
                Claim { offset, fingerprint, is_exact: false, asks_all: false, members: None },
            ))
        };
        (0..).zip(page.entries).filter_map(claim).collect()
    }

    /// Goes past the present page, or up to its first key that could not be read.
    pub(super) fn finished(&mut self, now: Instant, unread: Option<Offset>) {
        let after = match unread.map(|offset| offset.micros as usize) {
            None => self.page_end.take(),
            Some(0) => return self.failed(now),
            Some(place) => Some(self.page[place - 1].clone()),
        };
        (self.is_busy, self.is_stuck) = (false, false);
        let concealed = after.as_ref().map(|after| {
            let known = self.watched.iter().rfind(|known| *known <= after);
            after.concealed(known.unwrap_or(after))
        });
        self.at.current = self.at.current.take().map(|(partition, _)| partition).zip(concealed);
        self.passed = after;
    }

    pub(super) fn failed(&mut self, now: Instant) {
        (self.is_busy, self.is_stuck, self.retry_at) = (false, true, now.after(RETRY_AFTER));
    }
}
