//! Internal limits of listings, indexes, counts and collection. They bound work and memory, and must never change an answer. The
//! simulator draws small ones, since its runs have too little data to reach the defaults.

use super::Replica;
use crate::protocol::collect::MAX_CANDIDATES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// How many buckets a shard counts, apart from those whose size is limited. With 256 partitions, the counts of each
    /// take up to 8 KiB.
    pub counted_buckets: usize,
    /// The most rows that a page in token order reads. So a page may have no key, and still name where to continue.
    pub page_rows: usize,
    /// The most keys in a shard's page in key order.
    pub page_keys: usize,
    /// The most rows that are read to find a member of a collection.
    pub member_rows: usize,
    /// How many rows one step adds to an index.
    pub index_rows: usize,
    /// How many row names one step of the search before `make-strong` reads.
    pub inspected_rows: usize,
    /// A listing in token order uses an index only if that skips more than this many bytes.
    pub sparse_bytes: u64,
    /// The most marked rows that one step of a pass reads.
    pub marked_rows: usize,
    /// The most candidates of a collection round.
    pub candidates: usize,
}

impl ReplicaLimits {
    pub const DEFAULT: Self = Self {
        counted_buckets: 1000,
        page_rows: 1024,
        page_keys: 2048,
        member_rows: 256,
        index_rows: 2048,
        inspected_rows: 16_384,
        sparse_bytes: 16 << 10,
        marked_rows: 2048,
        candidates: MAX_CANDIDATES,
    };
}

impl Default for ReplicaLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl Replica {
    pub const fn limits(&self) -> ReplicaLimits {
        self.limits
    }

    pub const fn set_limits(&mut self, limits: ReplicaLimits) {
        self.limits = limits;
        self.trees.buckets.max = limits.counted_buckets;
    }
}
