//! Gives each busy bucket a share of the cache, so that a bulk load doesn't evict its neighbours' objects.
//!
//! Shares go by bucket, because a replica doesn't know which user a peer's request is for. Half of the cache is
//! divided among the active buckets, and a bucket's rows aren't evicted while they take less than its share. The
//! other half, and any share that isn't used, goes to whichever rows were used last.

use xxhash_rust::xxh3::xxh3_64;

use crate::object::BucketName;

pub(super) const GROUP_COUNT: usize = 64;
/// A group is inactive after one or two periods without a use. In a period, the cache is filled this many times.
const FILLS_PER_PERIOD: u64 = 4;

/// The buckets that have one share together, below [`GROUP_COUNT`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Group(pub(super) u8);

impl Group {
    pub(super) fn of(bucket: &BucketName) -> Self {
        Self((xxh3_64(bucket.as_bytes()) % GROUP_COUNT as u64) as u8)
    }
}

/// The groups that have used the cache recently, with a bit for each.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ActiveGroups {
    current: u64,
    previous: u64,
    /// The bytes written in the current period.
    written_bytes: u64,
}

impl ActiveGroups {
    pub(super) const fn record_use(&mut self, group: Group) {
        self.current |= 1 << group.0;
    }

    pub(super) const fn record_write(&mut self, group: Group, bytes: usize, cache_bytes: u64) {
        self.written_bytes += bytes as u64;
        if self.written_bytes / FILLS_PER_PERIOD >= cache_bytes {
            *self = Self { current: 0, previous: self.current, written_bytes: 0 };
        }
        self.record_use(group);
    }

    /// The bytes that `group` may keep out of `capacity`.
    pub(super) const fn share(&self, group: Group, capacity: usize) -> usize {
        let active = self.current | self.previous;
        if active & 1 << group.0 == 0 { 0 } else { capacity / 2 / active.count_ones() as usize }
    }
}
