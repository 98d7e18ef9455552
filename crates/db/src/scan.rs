//! A scan of a bucket's keys: all partitions in token order, one page at a time. Where partitions have few keys, a page
//! asks several of them at once, so that a small bucket takes a few round trips.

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

/// The most partitions that one page asks, and by how much that grows from one page to the next.
const MAX_WIDTH: u32 = 32;
const GROWTH: u32 = 4;

#[derive(Clone, Debug)]
pub struct Scan {
    bucket: BucketName,
    partition: u32,
    after: Option<ListPosition>,
    partitions: PartitionCount,
    /// How many partitions the next page asks.
    width: u32,
}

impl Scan {
    /// Starts at the first key, or after a position, whose token determines the partition.
    pub fn new(ring: &Ring, bucket: BucketName, from: Option<(Token, ListPosition)>) -> Self {
        let partition = from.as_ref().map_or(0, |(token, _)| ring.partition_of(*token).get());
        let after = from.map(|(_, position)| position);
        Self { bucket, partition, after, partitions: ring.partitions, width: 1 }
    }

    pub fn is_done(&self) -> bool {
        self.partition >= self.partitions.get()
    }

    pub fn partition(&self) -> Partition {
        Partition::new(self.partition)
    }

    /// Whether it has read nothing of its present partition.
    pub const fn is_between_partitions(&self) -> bool {
        self.after.is_none()
    }

    /// How far it has come around the ring, of [`u64::MAX`]. Keys are spread evenly, so that is also how much of the
    /// bucket it has read.
    pub fn reached(&self) -> u64 {
        let position = self.position();
        let token = position.as_ref().and_then(|position| position.0.first_chunk::<8>());
        token.map_or(u64::MAX, |token| u64::from_be_bytes(*token))
    }

    /// The position from which another scan could continue; none at the end.
    pub fn position(&self) -> Option<ListPosition> {
        if self.is_done() {
            return None;
        }
        let first = || {
            let (first, _) = self.partitions.range_of(self.partition());
            ListPosition(Bytes::copy_from_slice(&first.to_be_bytes()))
        };
        Some(self.after.clone().unwrap_or_else(first))
    }

    /// Requests the next page, of at most `limit` keys, and moves past it unless it fails.
    pub async fn page(&mut self, db: &Db<'_>, limit: u32) -> Result<ListPage, Error> {
        // The caller drops each page before it asks for the next.
        let scope = db.budget.scope();
        let (db, mut advanced) = (db.with_budget(&scope), self.clone());
        let (mut page, disputed) = advanced.merged_page(&db, limit).await?;
        resolve(&db, &mut page.entries, &disputed).await?;
        *self = advanced;
        Ok(page)
    }

    /// The next page, and its disputed keys.
    async fn merged_page(
        &mut self,
        db: &Db<'_>,
        limit: u32,
    ) -> Result<(ListPage, BTreeSet<Key>), Error> {
        let first = self.partition;
        let ask = |partition| {
            db.list(ListRequest {
                bucket: self.bucket.clone(),
                partition: Partition::new(partition),
                after: self.after.clone().filter(|_| partition == first),
                limit,
                quorum: db.quorum,
                members: None,
            })
        };
        let end = (first + self.width).min(self.partitions.get()).max(first + 1);
        let (mut page, mut disputed) = (ListPage::default(), BTreeSet::new());
        for part in join_all((first..end).map(ask)).await {
            let mut part = match part {
                Err(error) if self.partition == first => return Err(error),
                Ok(part)
                    if self.partition == first
                        || page.entries.len() + part.entries.len() <= limit as usize =>
                {
                    part
                }
                // The next page asks this partition again.
                _ => break,
            };
            disputed.extend(part.take_disputed());
            page.entries.extend(part.entries);
            page.next = part.next;
            self.after.clone_from(&page.next);
            if page.next.is_some() {
                break;
            }
            self.partition += 1;
        }
        let fitting = (self.partition - first).saturating_mul(limit)
            / (page.entries.len() as u32 * 4 / 3).max(1);
        self.width = fitting.clamp(1, (GROWTH * self.width).min(MAX_WIDTH));
        Ok((page, disputed))
    }
}

/// Lets a scan work at most half of the time, so that requests for single keys hardly notice it.
#[derive(Clone, Debug, Default)]
pub struct Throttle {
    /// How long it has waited for pages since its last rest.
    worked: Duration,
}

impl Throttle {
    /// Keys requested from a partition at a time. A replica does nothing else while it reads them.
    pub const PAGE: u32 = 256;
    /// It rests for this long after it has worked for this long. It never rests longer: if a page took more time, its
    /// own work was not the reason.
    const REST: Duration = Duration::from_millis(5);

    /// Waits for a page, perhaps after a rest.
    pub async fn run<T>(&mut self, db: &Db<'_>, page: impl Future<Output = T>) -> T {
        if self.worked >= Self::REST {
            db.node.sleep(Self::REST).await;
            self.worked = Duration::ZERO;
        }
        let began = db.node.instant();
        let page = page.await;
        self.worked += db.node.instant().since(began);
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
    pub const PAGE: u32 = Throttle::PAGE;

    pub fn new(scan: Scan) -> Self {
        Self { scan, throttle: Throttle::default() }
    }

    pub async fn page(&mut self, db: &Db<'_>, limit: u32) -> Result<ListPage, Error> {
        self.throttle.run(db, self.scan.page(db, limit)).await
    }
}
