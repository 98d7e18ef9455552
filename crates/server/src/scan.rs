//! A scan of a bucket's keys: all partitions in token order, one page at a time. It holds one page
//! of one partition in memory, however large the bucket is.

use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::object::BucketName;
use stator_core::protocol::request::{
    Done, ListPage, ListPosition, ListRequest, Operation, RequestError,
};
use stator_core::quorum::QuorumOptions;
use stator_core::ring::Ring;
use stator_core::token::{Partition, PartitionCount, Token};

use crate::backend::Backend;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ScanError {
    /// The partition could not be listed.
    Request(RequestError),
    /// The node answered a different request.
    Mismatched,
}

#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) bucket: BucketName,
    pub(crate) quorum: QuorumOptions,
    /// How long one page may take.
    pub(crate) timeout: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Scan {
    scanned: Scanned,
    partition: u32,
    after: Option<ListPosition>,
    partitions: PartitionCount,
}

impl Scan {
    /// Starts at the first key, or after a position, whose token determines the partition.
    pub(crate) fn new(ring: &Ring, scanned: Scanned, from: Option<(Token, ListPosition)>) -> Self {
        let partition = from.as_ref().map_or(0, |(token, _)| ring.partition_of(*token).get());
        let after = from.map(|(_, position)| position);
        Self { scanned, partition, after, partitions: ring.partitions }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.partition >= self.partitions.get()
    }

    pub(crate) fn partition(&self) -> Partition {
        Partition::new(self.partition)
    }

    /// How far it has come around the ring, of [`u64::MAX`]. Keys are spread evenly, so that is also how much of the
    /// bucket it has read.
    pub(crate) fn reached(&self) -> u64 {
        let position = self.position();
        let token = position.as_ref().and_then(|position| position.0.first_chunk::<8>());
        token.map_or(u64::MAX, |token| u64::from_be_bytes(*token))
    }

    /// The position from which another scan could continue; none at the end.
    pub(crate) fn position(&self) -> Option<ListPosition> {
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
    pub(crate) async fn page(
        &mut self,
        backend: &dyn Backend,
        limit: u32,
    ) -> Result<ListPage, ScanError> {
        let request = ListRequest {
            bucket: self.scanned.bucket.clone(),
            partition: self.partition(),
            after: self.after.take(),
            limit,
            quorum: self.scanned.quorum,
            members: None,
        };
        let done = backend.request(Operation::List(request), self.scanned.timeout).await;
        let Done::Listed(mut page) = done.map_err(ScanError::Request)? else {
            return Err(ScanError::Mismatched);
        };
        for entry in &mut page.entries {
            entry.outline =
                crate::typed::outline(std::mem::take(&mut entry.outline), entry.is_emptied);
        }
        match &page.next {
            Some(position) => self.after = Some(position.clone()),
            None => self.partition += 1,
        }
        Ok(page)
    }
}

/// A scan that works at most half of the time, so that requests for single keys hardly notice it.
#[derive(Clone, Debug)]
pub(crate) struct Unhurried {
    pub(crate) scan: Scan,
    /// How long it has waited for pages since its last rest.
    owes: Duration,
}

impl Unhurried {
    /// Keys requested from a partition at a time. A replica does nothing else while it reads them.
    pub(crate) const PAGE: u32 = 256;
    /// It rests for this long after it has worked for this long. It never rests longer: if a page took more time, its
    /// own work was not the reason.
    const REST: Duration = Duration::from_millis(5);

    pub(crate) const fn new(scan: Scan) -> Self {
        Self { scan, owes: Duration::ZERO }
    }

    /// As [`Scan::page`], perhaps after a rest.
    pub(crate) async fn page(
        &mut self,
        backend: &dyn Backend,
        limit: u32,
    ) -> Result<ListPage, ScanError> {
        if self.owes >= Self::REST {
            tokio::time::sleep(Self::REST).await;
            self.owes = Duration::ZERO;
        }
        let asked = Instant::now();
        let page = self.scan.page(backend, limit).await;
        self.owes += asked.elapsed();
        page
    }
}
