//! What the nodes have last counted of everything that is stored. [`crate::http::stored`] asks them.

use stator_core::object::BucketName;
use stator_core::protocol::stored::{PartialUsage, StorageUsage};
use tokio::time::Instant;

pub(super) struct Counted {
    pub(super) at: Instant,
    pub(super) part: PartialUsage,
    /// The number of the ring's partitions.
    pub(super) partitions: u64,
    /// Whether a node of an earlier release has left keys and names of members out of its sizes.
    pub(super) lacks_names: bool,
    /// Names of the members that did not answer.
    pub(super) not_asked: Vec<String>,
}

impl Counted {
    /// What a bucket has, and whether all of it was counted; none if nothing was.
    pub(super) fn stored(&self, bucket: &BucketName) -> Option<(StorageUsage, bool)> {
        let part = self.part.get(bucket);
        let is_exact = part.partitions == self.partitions && !self.lacks_names;
        Some((part.estimate(self.partitions)?, is_exact))
    }
}
