//! Scans a bucket's keys in token order, one page at a time. If partitions have few keys, a page queries
//! several of them concurrently, so that a small bucket takes only a few round trips.

mod resolve;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use stator_core::object::{BucketName, Key};
use stator_core::protocol::request::{ListPage, ListPosition, ListRequest};
use stator_core::ring::Ring;
use stator_core::token::{Partition, PartitionCount, Token};

pub(crate) use self::resolve::resolve;
use crate::{Db, Error};

/// The maximum number of partitions queried for one page.
const MAX_FANOUT: u32 = 64;
/// The maximum factor by which the fanout grows from one page to the next.
const FANOUT_GROWTH: u32 = 4;

#[derive(Clone, Debug)]
pub struct Scan {
    bucket: BucketName,
    partition: u32,
    after: Option<ListPosition>,
    partitions: PartitionCount,
    /// The number of partitions to query for the next page.
    fanout: u32,
}

impl Scan {
    /// Creates a scan that starts after `from`, or at the first key. The token in `from` selects the
    /// partition.
    pub fn new(ring: &Ring, bucket: BucketName, from: Option<(Token, ListPosition)>) -> Self {
        let partition = from.as_ref().map_or(0, |(token, _)| ring.partition_of(*token).get());
        let after = from.map(|(_, position)| position);
        Self { bucket, partition, after, partitions: ring.partitions, fanout: 1 }
    }

    pub fn is_done(&self) -> bool {
        self.partition >= self.partitions.get()
    }

    pub fn partition(&self) -> Partition {
        Partition::new(self.partition)
    }

    /// Whether the scan is at the start of a partition.
    pub const fn is_between_partitions(&self) -> bool {
        self.after.is_none()
    }

    /// The scan's progress around the ring, as a fraction of [`u64::MAX`]. Keys are spread evenly, so this is
    /// also the fraction of the bucket that was read.
    pub fn progress(&self) -> u64 {
        let position = self.position();
        let token = position.as_ref().and_then(|position| position.0.first_chunk::<8>());
        token.map_or(u64::MAX, |token| u64::from_be_bytes(*token))
    }

    /// The position from which a new scan could resume, or `None` at the end.
    pub fn position(&self) -> Option<ListPosition> {
        if self.is_done() {
            return None;
        }
        let partition_start = || {
            let (first_token, _) = self.partitions.range_of(self.partition());
            ListPosition(Bytes::copy_from_slice(&first_token.to_be_bytes()))
        };
        Some(self.after.clone().unwrap_or_else(partition_start))
    }

    /// Fetches the next page of at most `limit` keys. The scan advances only on success.
    pub async fn next_page(&mut self, db: &Db<'_>, limit: u32) -> Result<ListPage, Error> {
        // Use a scoped budget, since the caller drops each page before requesting the next.
        let scope = db.budget.scope();
        let (db, mut next_scan) = (db.with_budget(&scope), self.clone());
        let (mut page, disputed) = next_scan.merged_page(&db, limit).await?;
        resolve(&db, &mut page.entries, &disputed).await?;
        *self = next_scan;
        Ok(page)
    }

    /// Fetches the next page, and returns it with the keys on which the replicas disagree.
    async fn merged_page(
        &mut self,
        db: &Db<'_>,
        limit: u32,
    ) -> Result<(ListPage, BTreeSet<Key>), Error> {
        let first = self.partition;
        let list_partition = |partition| {
            db.list(ListRequest {
                bucket: self.bucket.clone(),
                partition: Partition::new(partition),
                after: self.after.clone().filter(|_| partition == first),
                limit,
                quorum: db.quorum,
                members: None,
            })
        };
        let end = (first + self.fanout).min(self.partitions.get()).max(first + 1);
        let (mut page, mut disputed) = (ListPage::default(), BTreeSet::new());
        for result in join_all((first..end).map(list_partition)).await {
            let mut partition_page = match result {
                Err(error) if self.partition == first => return Err(error),
                Ok(partition_page)
                    if self.partition == first
                        || page.entries.len() + partition_page.entries.len() <= limit as usize =>
                {
                    partition_page
                }
                // The next page queries this partition again.
                _ => break,
            };
            disputed.extend(partition_page.take_disputed());
            page.entries.extend(partition_page.entries);
            page.next = partition_page.next;
            self.after.clone_from(&page.next);
            if page.next.is_some() {
                break;
            }
            self.partition += 1;
        }
        let target_fanout = (self.partition - first).saturating_mul(limit)
            / (page.entries.len() as u32 * 4 / 3).max(1);
        self.fanout = target_fanout.clamp(1, (FANOUT_GROWTH * self.fanout).min(MAX_FANOUT));
        Ok((page, disputed))
    }
}

/// Limits a scan to a 50% duty cycle, so that it barely affects single-key requests.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    /// The time spent waiting for pages since the last sleep.
    busy_time: Duration,
}

impl Throttle {
    /// The number of keys requested from a partition at a time. Reading them blocks the replica's other work.
    pub const PAGE_SIZE: u32 = 256;
    /// How long the scan works between sleeps, and how long it sleeps. A slow page doesn't lengthen the
    /// sleep, since its delay has some cause other than the scan.
    const TIME_SLICE: Duration = Duration::from_millis(5);

    /// Awaits `page`, sleeping first if the time slice is used up.
    pub async fn run<T>(&mut self, db: &Db<'_>, page: impl Future<Output = T>) -> T {
        if self.busy_time >= Self::TIME_SLICE {
            db.node.sleep(Self::TIME_SLICE).await;
            self.busy_time = Duration::ZERO;
        }
        let start = db.node.instant();
        let page = page.await;
        self.busy_time += db.node.instant().since(start);
        page
    }
}

/// A [`Scan`] with a [`Throttle`].
#[derive(Clone, Debug)]
pub struct ThrottledScan {
    pub scan: Scan,
    throttle: Throttle,
}

impl ThrottledScan {
    pub const PAGE_SIZE: u32 = Throttle::PAGE_SIZE;

    pub fn new(scan: Scan) -> Self {
        Self { scan, throttle: Throttle::default() }
    }

    pub async fn next_page(&mut self, db: &Db<'_>, limit: u32) -> Result<ListPage, Error> {
        self.throttle.run(db, self.scan.next_page(db, limit)).await
    }
}
