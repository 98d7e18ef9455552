//! The most recent storage usage reported by the nodes. [`crate::http::stored`] collects it.

use stator_core::object::BucketName;
use stator_core::protocol::stored::{PartialUsage, StorageUsage};
use tokio::time::Instant;

pub(super) struct UsageSnapshot {
    pub(super) fetched_at: Instant,
    pub(super) part: PartialUsage,
    /// The number of partitions in the ring.
    pub(super) partitions: u64,
    /// Whether any node runs an older version whose reported sizes exclude keys and member names.
    pub(super) omits_names: bool,
    /// Names of the members that did not respond.
    pub(super) unreachable: Vec<String>,
}

impl UsageSnapshot {
    /// Returns a bucket's usage and whether it is exact, or `None` if no partition was counted.
    pub(super) fn bucket_usage(&self, bucket: &BucketName) -> Option<(StorageUsage, bool)> {
        let part = self.part.get(bucket);
        let is_exact = part.partitions == self.partitions && !self.omits_names;
        Some((part.estimate(self.partitions)?, is_exact))
    }
}
