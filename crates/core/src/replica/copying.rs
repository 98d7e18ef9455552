//! Reads the objects of some leaves for a backup, a page at a time.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Replica, StoreKey, Unreadable};
use crate::encoded::EncodedState;
use crate::merkle::LeafIndex;
use crate::object::ObjectKey;
use crate::protocol::copy::{CopyAsk, CopyRequest};
use crate::protocol::store::{KeyRange, Keyspace, ReadStore, ScanItem, scan_within};
use crate::token::{Partition, PartitionCount};

/// The most objects in a page.
const MOST_OBJECTS: usize = 256;

/// Some of the requested objects.
#[derive(Debug, Default)]
pub struct CopiedPage {
    pub objects: Vec<(ObjectKey, EncodedState)>,
    pub bytes: usize,
    /// Where the next page begins.
    pub next: Option<Bytes>,
}

impl Replica {
    /// The objects of these leaves from a position on. A damaged object is an error: the copy would lack it.
    pub fn copy(
        &self,
        place: (PartitionCount, Partition),
        leaves: &BTreeSet<LeafIndex>,
        from: Option<&Bytes>,
        page_bytes: usize,
        store: &dyn ReadStore,
    ) -> Result<CopiedPage, Unreadable> {
        let mut page = CopiedPage::default();
        for range in ranges(place, leaves, from) {
            let room = MOST_OBJECTS.saturating_sub(page.objects.len());
            if room == 0 || page.bytes >= page_bytes {
                page.next = Some(range.from);
                return Ok(page);
            }
            let found = self.page_within(&range, (room, page_bytes - page.bytes), store)?;
            for row in found.rows {
                let (key, state) = row.object.map_err(|damaged| Unreadable(damaged.0))?;
                page.bytes += state.as_bytes().len();
                page.objects.push((key, state));
            }
            if let Some(last) = found.more_after {
                page.next = Some([last.as_bytes(), &[0][..]].concat().into());
                return Ok(page);
            }
        }
        Ok(page)
    }
}

/// Reads what the page for a request will have, and drops it. Done on another thread, this spares the shard the wait
/// for the disk.
pub fn read_ahead(partitions: PartitionCount, asked: &CopyRequest, store: &dyn ReadStore) {
    let CopyAsk::Objects { leaves, from } = &asked.ask else { return };
    if asked.partition.get() >= partitions.get() {
        return;
    }
    let (mut objects, mut bytes) = (MOST_OBJECTS, asked.page_bytes);
    for range in ranges((partitions, asked.partition), leaves, from.as_ref()) {
        // The shard meets the same error, and reports it.
        let found = scan_within(store, Keyspace::Objects, &range, (objects, bytes));
        let Ok((found, has_more)) = found else { return };
        objects -= found.len();
        bytes = bytes.saturating_sub(found.iter().map(ScanItem::bytes).sum());
        if has_more || objects == 0 || bytes == 0 {
            return;
        }
    }
}

/// The keys of these leaves from a position on.
fn ranges(
    (partitions, partition): (PartitionCount, Partition),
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

/// The first and the last of each run of consecutive leaves.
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
