//! Carries fences and versions from one strong bucket to another.

use stator_client::{ClientError, Detail, ObjectName};
use stator_core::object::BucketName;

use crate::cluster::Remote;
use crate::failure::Failure;
use crate::progress::Progress;
use crate::survey::query_status;
use crate::versions;

#[derive(Default)]
pub(super) struct TokenCopy {
    /// The highest version that was seen in the source.
    pub(super) max_version: u64,
    /// The version above which the nodes continue.
    floor: u64,
    is_denied: bool,
}

impl TokenCopy {
    /// Returns `None` unless both buckets are strong, and the nodes report fences.
    pub(super) async fn start(
        client: &Remote,
        [source, target]: [&[u8]; 2],
        progress: &impl Progress,
    ) -> Result<Option<Self>, ClientError> {
        if !BucketName::is_strong_name(source) {
            return Ok(None);
        }
        let reason = match client
            .retry(|| client.tokens(ObjectName { bucket: source, key: b"probe" }))
            .await
        {
            Ok(_) if BucketName::is_strong_name(target) => return Ok(Some(Self::default())),
            Ok(_) => "the target is not strong",
            Err(ClientError::Problem(problem)) if problem.status == 400 => {
                "the nodes must be upgraded for that"
            }
            Err(error) => return Err(error),
        };
        progress.warn(&format!("fences and versions are not copied: {reason}"));
        Ok(None)
    }

    /// Makes new versions exceed those seen in the source. A failure is left to [`Self::raise_above_all`].
    pub(super) async fn raise_above_seen(&mut self, client: &Remote) {
        if self.max_version > self.floor && !self.is_denied {
            _ = self.raise(client).await;
        }
    }

    /// Makes new versions also exceed those of collected tombstones, which the collection rounds cover.
    pub(super) async fn raise_above_all(
        &mut self,
        client: &Remote,
        progress: &impl Progress,
    ) -> Result<(), Failure> {
        let raise = async {
            let survey = query_status(client, Detail::Partitions).await?;
            let rounds = survey
                .responses()
                .flat_map(|node| &node.partitions)
                .map(|partition| partition.round);
            self.max_version = rounds.fold(self.max_version, u64::max);
            self.raise(client).await
        };
        match raise.await {
            Err(ClientError::Problem(problem)) if matches!(problem.status, 401 | 403) => {
                if !std::mem::replace(&mut self.is_denied, true) {
                    progress.warn("the target may repeat the source's fencing tokens: to prevent that, copy again with the cluster permission");
                }
                Ok(())
            }
            result => result.map_err(|error| {
                Failure::new(format!("the target may repeat the source's fencing tokens: {error}"))
                    .with_advice("start all nodes, and run the copy again")
            }),
        }
    }

    async fn raise(&mut self, client: &Remote) -> Result<(), ClientError> {
        versions::raise(client, self.max_version).await.map_err(|error| error.cause)?;
        self.floor = self.max_version;
        Ok(())
    }
}
