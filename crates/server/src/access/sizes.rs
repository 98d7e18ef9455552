//! Size estimates for buckets that have a size limit.
//!
//! A node measures its own partitions and extrapolates ([`BucketPart::estimate`]). The result is exact if
//! every node has every object, and otherwise depends on how evenly the keys are spread.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::object::BucketName;
use stator_core::protocol::stored::BucketPart;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::backend::Backend;

/// How long sizes are cached before the shards are queried again.
const CACHE_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct BucketSizeCache(Mutex<Option<(Instant, BTreeMap<BucketName, BucketPart>)>>);

impl BucketSizeCache {
    /// Returns a bucket's estimated size, or `None` while it is still being measured.
    pub(super) async fn get(&self, node: &dyn Backend, bucket: &BucketName) -> Option<u64> {
        let partitions = node.view().ring.as_ref()?.partitions.get();
        let mut cache = self.0.lock().await;
        if cache.as_ref().is_none_or(|(fetched_at, _)| fetched_at.elapsed() > CACHE_TTL) {
            let status = node.inspect().await;
            *cache = Some((Instant::now(), status.total.stored));
        }
        let (_, parts) = cache.as_ref()?;
        Some(parts.get(bucket)?.estimate(u64::from(partitions))?.bytes)
    }
}
