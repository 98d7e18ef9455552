//! How large the buckets are whose size is limited.
//!
//! A node measures its own part and takes the rest to be alike ([`BucketPart::estimate`]). So the figure is exact where
//! every node has every object, and elsewhere as even as the keys are.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::object::BucketName;
use stator_core::protocol::stored::BucketPart;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::backend::Backend;

/// How long sizes are used before the shards are asked again.
const FRESH: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Sizes(Mutex<Option<(Instant, BTreeMap<BucketName, BucketPart>)>>);

impl Sizes {
    /// The size of a bucket; none while it is being measured.
    pub(super) async fn of(&self, node: &dyn Backend, bucket: &BucketName) -> Option<u64> {
        let partitions = node.view().ring.as_ref()?.partitions.get();
        let mut last = self.0.lock().await;
        if last.as_ref().is_none_or(|(at, _)| at.elapsed() > FRESH) {
            let status = node.inspect().await;
            *last = Some((Instant::now(), status.total.stored));
        }
        let (_, parts) = last.as_ref()?;
        Some(parts.get(bucket)?.estimate(u64::from(partitions))?.bytes)
    }
}
