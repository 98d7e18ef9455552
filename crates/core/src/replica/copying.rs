//! Paged reads of the objects in selected Merkle leaves, for backups.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::rows::Rows;
use super::{StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::ObjectKey;
use crate::protocol::copy::{CopyAsk, CopyRequest};
use crate::protocol::store::{KeyRange, ReadPriority, Warmup};
use crate::token::{Partition, PartitionCount};

/// Maximum number of objects per page.
const MAX_PAGE_OBJECTS: usize = 256;

/// One page of the requested objects.
#[derive(Debug, Default)]
pub struct CopyPage {
    pub objects: Vec<(ObjectKey, EncodedState)>,
    pub bytes: usize,
    /// Where the next page begins.
    pub next: Option<Bytes>,
}

impl Rows<'_> {
    /// Reads the objects in `leaves`, starting at `from`. Fails on a damaged object, since the copy would be
    /// incomplete.
    pub(crate) fn copy(
        &self,
        partitions: PartitionCount,
        partition: Partition,
        leaves: &BTreeSet<LeafIndex>,
        from: Option<&Bytes>,
        page_bytes: usize,
    ) -> Result<CopyPage, Unreadable> {
        let mut page = CopyPage::default();
        for range in ranges(partitions, partition, leaves, from) {
            let remaining = MAX_PAGE_OBJECTS.saturating_sub(page.objects.len());
            if remaining == 0 || page.bytes >= page_bytes {
                page.next = Some(range.from);
                return Ok(page);
            }
            let chunk = self.read_page_bounded(&range, remaining, page_bytes - page.bytes)?;
            for row in chunk.rows {
                let (key, state) = row.object.map_err(|damaged| Unreadable(damaged.0))?;
                page.bytes += state.as_bytes().len();
                page.objects.push((key, state));
            }
            if let Some(last) = chunk.resume_after {
                page.next = Some([last.as_bytes(), &[0][..]].concat().into());
                return Ok(page);
            }
        }
        Ok(page)
    }
}

/// The reads that a request for objects will make.
pub fn warm_copy(partitions: PartitionCount, request: CopyRequest) -> Option<Warmup> {
    let CopyRequest { ask: CopyAsk::Objects { leaves, from }, partition, page_bytes, .. } = request
    else {
        return None;
    };
    let read =
        move |rows: &Rows<'_>| rows.copy(partitions, partition, &leaves, from.as_ref(), page_bytes);
    (partition.get() < partitions.get()).then(|| Rows::warmup(ReadPriority::Backup, read))
}

/// The key ranges of `leaves`, starting at `from`.
fn ranges(
    partitions: PartitionCount,
    partition: Partition,
    leaves: &BTreeSet<LeafIndex>,
    from: Option<&Bytes>,
) -> impl Iterator<Item = KeyRange> {
    let start = partitions.range_of(partition).0;
    runs(leaves).into_iter().filter_map(move |(first, last)| {
        let (first, last) = (first.range(partitions, start).0, last.range(partitions, start).1);
        let range = StoreKey::range(first, last);
        let Some(from) = from else { return Some(range) };
        let is_past = *from > range.to && !from.starts_with(&range.to);
        (!is_past).then(|| KeyRange { from: range.from.max(from.clone()), to: range.to })
    })
}

/// Groups consecutive leaves into inclusive `(first, last)` ranges.
fn runs(leaves: &BTreeSet<LeafIndex>) -> Vec<(LeafIndex, LeafIndex)> {
    let mut runs: Vec<(LeafIndex, LeafIndex)> = Vec::new();
    for &leaf in leaves {
        match runs.last_mut() {
            Some((_, last)) if last.get() + 1 == leaf.get() => *last = leaf,
            _ => runs.push((leaf, leaf)),
        }
    }
    runs
}
