//! Internal limits for listings, indexes, counts and collection. They bound work and memory, and must never
//! affect results. The simulator uses small random limits, since its runs have too little data to reach the
//! defaults.

use crate::protocol::collect::MAX_CANDIDATES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaLimits {
    /// Maximum number of buckets whose usage a shard tracks, excluding those with a size limit. Each bucket
    /// takes up to 8 KiB on a shard with 256 partitions.
    pub counted_buckets: usize,
    /// Maximum number of rows read for a token-order page. A page may therefore be empty and still have a
    /// next position.
    pub page_rows: usize,
    /// Maximum number of keys in a shard's key-order page.
    pub page_keys: usize,
    /// Maximum number of rows read to find a member of a collection.
    pub member_rows: usize,
    /// Number of rows added to an index per step.
    pub index_rows: usize,
    /// Number of row keys read per step while `make-strong` checks that a database is empty.
    pub inspected_rows: usize,
    /// A token-order listing uses an index only if doing so skips more than this many bytes.
    pub sparse_bytes: u64,
    /// Maximum number of marked rows read per step of a pass.
    pub marked_rows: usize,
    /// Maximum number of candidates per collection round.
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
