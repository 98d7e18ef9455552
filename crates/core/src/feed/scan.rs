//! Scans the partitions in which any key may have changed. If they have few keys, one page spans several of them.

use std::time::Duration;

use bytes::Bytes;

use super::gets::Claim;
use super::position::ScanPosition;
use super::{FeedSpec, OperationTag};
use crate::object::ObjectKey;
use crate::protocol::changes::{Fingerprint, Offset};
use crate::protocol::request::{ListEntry, ListPage, ListPosition, ListRequest, Operation};
use crate::quorum::QuorumSettings;
use crate::time::{Instant, WallTime};
use crate::token::{Partition, PartitionCount};

const PAGE_SIZE: u32 = 256;
/// A page that spans partitions aims at this many keys. The client's position advances only after all of them.
const SPANNING_PAGE_SIZE: usize = 128;
const MAX_LISTINGS: usize = 64;
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// The position sent to the client, without the later partitions of the current page. It never reveals an unwatched key.
    position: ScanPosition,
    /// The last row scanned in the current partition, whether watched or not.
    cursor: Option<ListPosition>,
    /// The listings of the current page, beginning with that of the current partition. Empty between pages.
    listings: Vec<Listing>,
    /// The keys of the current page. The offsets of their claims index into this list.
    rows: Vec<Row>,
    /// How many partitions the next page spans after the current one.
    lookahead: usize,
    retry_at: Instant,
    /// Whether the last page made no progress.
    pub(super) is_stuck: bool,
}

/// One partition's part of a page.
#[derive(Debug)]
struct Listing {
    partition: Partition,
    start: ListPosition,
    state: ListingState,
}

#[derive(Debug)]
enum ListingState {
    Requested,
    Failed,
    Received(ListPage),
    /// Its keys are in the page. It ends at this position, or else with its partition.
    Taken(Option<ListPosition>),
}

#[derive(Debug)]
struct Row {
    listing: usize,
    position: ListPosition,
    is_watched: bool,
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
        let mut position = self.position.clone();
        position.pending.extend(self.listings.iter().skip(1).map(|listing| listing.partition));
        position
    }

    pub(super) fn is_done(&self) -> bool {
        self.position.current.is_none() && self.position.pending.is_empty()
    }

    pub(super) fn add(&mut self, partitions: Vec<Partition>) {
        self.position.skips_deleted &= partitions.is_empty();
        self.position.pending.extend(partitions);
    }

    /// Requests the next page, unless one is under way.
    pub(super) fn request_page(
        &mut self,
        now: Instant,
        spec: &FeedSpec,
        partitions: PartitionCount,
        operations: &mut Vec<(OperationTag, Operation)>,
    ) {
        if !self.listings.is_empty() || now < self.retry_at {
            return;
        }
        // Skip out-of-range partitions, since positions come from the client.
        let end = Partition::new(partitions.get());
        let ScanPosition { current, pending, .. } = &mut self.position;
        pending.split_off(&end);
        current.take_if(|(partition, _)| *partition >= end);
        let mut next = || Some((pending.pop_first()?, ListPosition(Bytes::new())));
        *current = current.take().or_else(&mut next);
        let Some((partition, after)) = current.clone() else { return };
        let first = (partition, self.cursor.clone().unwrap_or(after));
        let later = std::iter::from_fn(next).take(self.lookahead);
        for (index, (partition, after)) in std::iter::once(first).chain(later).enumerate() {
            let start = ListPosition::before(partitions.range_of(partition).0).max(after.clone());
            self.listings.push(Listing { partition, start, state: ListingState::Requested });
            let request = ListRequest {
                bucket: spec.bucket.clone(),
                partition,
                after: Some(after).filter(|after| !after.0.is_empty()),
                members: None,
                limit: PAGE_SIZE,
                quorum: QuorumSettings::default(),
            };
            operations.push((OperationTag::Listing(index), Operation::List(Box::new(request))));
        }
    }

    /// Takes a listing's result. After the last one, it returns the keys to deliver to the client.
    pub(super) fn on_listing(
        &mut self,
        now: Instant,
        index: usize,
        page: Option<ListPage>,
        spec: &FeedSpec,
    ) -> Option<Vec<(ObjectKey, Claim)>> {
        self.listings[index].state = page.map_or(ListingState::Failed, ListingState::Received);
        if self.listings.iter().any(|listing| matches!(listing.state, ListingState::Requested)) {
            return None;
        }
        let mut claims = Vec::new();
        let mut taken = 0;
        while let Some(page) = self.take_listing(taken) {
            let is_cut = page.next.is_some();
            self.claim_keys(taken, page, spec, &mut claims);
            taken += 1;
            if is_cut {
                break;
            }
        }
        if taken == 0 {
            self.fail(now);
            return None;
        }
        let wanted = taken * SPANNING_PAGE_SIZE / self.rows.len().max(1);
        self.lookahead = wanted.clamp(1, MAX_LISTINGS.min(2 * taken)) - 1;
        self.keep_listings(taken);
        Some(claims)
    }

    /// Returns `None` if the page ends before this listing.
    fn take_listing(&mut self, index: usize) -> Option<ListPage> {
        let state = &mut self.listings.get_mut(index)?.state;
        let ListingState::Received(page) = state else { return None };
        if index > 0 && self.rows.len() + page.entries.len() > PAGE_SIZE as usize {
            return None;
        }
        let page = std::mem::take(page);
        *state = ListingState::Taken(page.next.clone());
        Some(page)
    }

    fn claim_keys(
        &mut self,
        listing: usize,
        mut page: ListPage,
        spec: &FeedSpec,
        claims: &mut Vec<(ObjectKey, Claim)>,
    ) {
        let disputed = page.take_disputed();
        for ListEntry { key, outline, position, .. } in page.entries {
            let offset = Offset { boot: 0, micros: self.rows.len() as u64 };
            let is_watched = key.key().as_bytes().starts_with(&spec.prefix);
            self.rows.push(Row { listing, position, is_watched });
            let has_members = outline.may_have_members();
            let fingerprint =
                if has_members { Fingerprint::MEMBER } else { Fingerprint::from_state(&outline) };
            let is_skipped = outline.newest_stamp().wall() < self.position.written_since
                || self.position.skips_deleted && fingerprint.is_deleted();
            // If the replicas of a strong key differ, the merged outline may come from the lower ballot.
            let is_unknown = spec.bucket.is_strong() && disputed.contains(key.key());
            if is_watched && (is_unknown || !is_skipped) {
                // An outline does not include the version of a strong key.
                let fingerprint = (!spec.bucket.is_strong()).then_some(fingerprint);
                let claim =
                    Claim { offset, fingerprint, is_exact: false, reads_all: false, members: None };
                claims.push((key, claim));
            }
        }
    }

    /// Leaves the partitions of all other listings to later pages.
    fn keep_listings(&mut self, count: usize) {
        self.position.pending.extend(self.listings.drain(count..).map(|listing| listing.partition));
    }

    /// Advances past the current page, or up to its first key that could not be read.
    pub(super) fn finish_page(&mut self, now: Instant, unread: Option<Offset>) {
        let (index, after) = match (unread.map(|offset| offset.micros as usize), &self.listings[..])
        {
            (None, [earlier @ .., Listing { state: ListingState::Taken(end), .. }]) => {
                (earlier.len(), end.clone())
            }
            (None, _) => unreachable!("a page has only the listings that it has taken"),
            (Some(0), _) => return self.fail(now),
            (Some(row), _) => {
                (self.rows[row - 1].listing, Some(self.rows[row - 1].position.clone()))
            }
        };
        self.keep_listings(index + 1);
        let Listing { partition, start, .. } = &self.listings[index];
        self.position.current = after.as_ref().map(|after| {
            let watched = self.rows.iter().filter(|row| row.listing == index && row.is_watched);
            let mut visible = std::iter::once(start).chain(watched.map(|row| &row.position));
            (
                *partition,
                after.concealed(visible.rfind(|visible| *visible <= after).unwrap_or(after)),
            )
        });
        self.cursor = after;
        self.is_stuck = false;
        self.listings.clear();
        self.rows.clear();
    }

    fn fail(&mut self, now: Instant) {
        self.keep_listings(1);
        self.listings.clear();
        self.rows.clear();
        self.lookahead = 0;
        self.is_stuck = true;
        self.retry_at = now.after(RETRY_DELAY);
    }
}
