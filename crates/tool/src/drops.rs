//! Notices that a bucket was dropped during a restore or an import, with the objects stored until then.

use std::collections::BTreeMap;

use bytes::Bytes;
use stator_client::ClientError;
use tokio::sync::Mutex;

use crate::bucket::Bucket;
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::keys::format_key;

/// Each bucket's number of drops before its first write.
#[derive(Default)]
pub struct DropWatch(Mutex<BTreeMap<Bytes, u64>>);

impl DropWatch {
    /// Must precede the first write to a bucket.
    pub async fn watch(&self, client: &Remote, bucket: &Bytes) -> Result<(), ClientError> {
        let mut counts = self.0.lock().await;
        if !counts.contains_key(bucket) {
            counts.insert(bucket.clone(), count_drops(client, bucket).await?);
        }
        Ok(())
    }

    /// Fails if a watched bucket has been dropped.
    pub async fn check(&self, client: &Remote) -> Result<(), Failure> {
        for (bucket, before) in self.0.lock().await.iter() {
            if count_drops(client, bucket).await? > *before {
                let message =
                    format!("{} was dropped meanwhile, so it lacks objects", format_key(bucket));
                return Err(Failure::new(message)
                    .with_advice("run the command again, or drop the rest too"));
            }
        }
        Ok(())
    }
}

async fn count_drops(client: &Remote, bucket: &[u8]) -> Result<u64, ClientError> {
    match Bucket::fetch(client, bucket).await {
        // The writes report an invalid name or a missing permission.
        Err(ClientError::Problem(problem)) if matches!(problem.status, 400 | 403) => Ok(0),
        result => Ok(result?.drops()),
    }
}
