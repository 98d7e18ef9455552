//! A scan of a bucket's keys: all partitions in token order, one page at a time. It holds one page
//! of one partition in memory, however large the bucket is.

use std::time::Duration;

use bytes::Bytes;
use stator_core::object::BucketName;
use stator_core::protocol::request::{ListPage, ListPosition, ListRequest};
use stator_core::ring::Ring;
use stator_core::token::{Partition, PartitionCount, Token};

use crate::{Db, Error, outline};

#[derive(Clone, Debug)]
pub struct Scan {
    bucket: BucketName,
    partition: u32,
    after: Option<ListPosition>,
    partitions: PartitionCount,
}

impl Scan {
    /// Starts at the first key, or after a position, whose token determines the partition.
    pub fn new(ring: &Ring, bucket: BucketName, from: Option<(Token, ListPosition)>) -> Self {
        let partition = from.as_ref().map_or(0, |(token, _)| ring.partition_of(*token).get());
        let after = from.map(|(_, position)| position);
        Self { bucket, partition, after, partitions: ring.partitions }
    }

    pub fn is_done(&self) -> bool {
        self.partition >= self.partitions.get()
    }

    pub fn partition(&self) -> Partition {
        Partition::new(self.partition)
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

    /// Requests the next page, of at most `limit` keys, and moves past it.
    pub async fn page(&mut self, db: &Db<'_>, limit: u32) -> Result<ListPage, Error> {
        let request = ListRequest {
            bucket: self.bucket.clone(),
            partition: self.partition(),
            after: self.after.clone(),
            limit,
            quorum: db.quorum,
            members: None,
        };
        // The caller drops each page before it asks for the next.
        let scope = db.budget.scope();
        let mut page = db.with_budget(&scope).list(request).await?;
        for entry in &mut page.entries {
            entry.outline = outline(std::mem::take(&mut entry.outline), entry.is_emptied);
        }
        self.after.clone_from(&page.next);
        self.partition += u32::from(page.next.is_none());
        Ok(page)
    }
}

/// A scan that works at most half of the time, so that requests for single keys hardly notice it.
#[derive(Clone, Debug)]
pub struct ThrottledScan {
    pub scan: Scan,
    /// How long it has waited for pages since its last rest.
    worked: Duration,
}

impl ThrottledScan {
    /// Keys requested from a partition at a time. A replica does nothing else while it reads them.
    pub const PAGE: u32 = 256;
    /// It rests for this long after it has worked for this long. It never rests longer: if a page took more time, its
    /// own work was not the reason.
    const REST: Duration = Duration::from_millis(5);

    pub const fn new(scan: Scan) -> Self {
        Self { scan, worked: Duration::ZERO }
    }

    /// As [`Scan::page`], perhaps after a rest.
    pub async fn page(&mut self, db: &Db<'_>, limit: u32) -> Result<ListPage, Error> {
        if self.worked >= Self::REST {
            db.node.sleep(Self::REST).await;
            self.worked = Duration::ZERO;
        }
        let began = db.node.instant();
        let page = self.scan.page(db, limit).await;
        self.worked += db.node.instant().since(began);
        page
    }
}
