//! Carries fences and versions from one strong bucket to another.

use stator_client::{ClientError, ObjectName};
use stator_core::object::BucketName;

use crate::cluster::{Remote, is_unauthorized};
use crate::failure::Failure;
use crate::progress::Progress;
use crate::versions;

#[derive(Default)]
pub(super) struct TokenCopy {
    /// The highest version that was seen in the source.
    pub(super) max_version: u64,
    /// The version above which the nodes continue.
    floor: u64,
}

impl TokenCopy {
    /// Returns `None` unless both buckets are strong. Fails if the target's tokens could not be kept rising.
    pub(super) async fn start(
        client: &Remote,
        [source, target]: [&[u8]; 2],
        progress: &impl Progress,
    ) -> Result<Option<Self>, Failure> {
        if !BucketName::is_strong_name(source) {
            return Ok(None);
        }
        if !BucketName::is_strong_name(target) {
            progress.note("fences and versions are not copied: the target is not strong");
            return Ok(None);
        }
        let refusal = |advice| {
            Failure::new(
                "nothing was copied, since the target could repeat the source's fencing tokens",
            )
            .with_advice(advice)
        };
        match client.retry(|| client.tokens(ObjectName { bucket: source, key: b"probe" })).await {
            Err(ClientError::Problem(problem)) if problem.status == 400 => {
                return Err(refusal("upgrade the nodes first"));
            }
            result => result?,
        };
        // Every version is above zero already, so this only checks the permission.
        match client.retry(|| client.raise_versions(0)).await {
            Err(error) if is_unauthorized(&error) => {
                Err(refusal("copy it with the cluster permission"))
            }
            result => Ok(result.map(|()| Some(Self::default()))?),
        }
    }

    /// Makes new versions exceed those seen in the source. A failure is left to [`Self::raise_above_all`].
    pub(super) async fn raise_above_seen(&mut self, client: &Remote) {
        if self.max_version > self.floor {
            _ = self.raise(client).await;
        }
    }

    /// Makes new versions also exceed those of collected tombstones, which the collection rounds cover.
    pub(super) async fn raise_above_all(&mut self, client: &Remote) -> Result<(), Failure> {
        let raise = async {
            self.max_version = self.max_version.max(versions::highest_round(client).await?);
            self.raise(client).await
        };
        raise.await.map_err(|error| {
            Failure::new(format!("the target may repeat the source's fencing tokens: {error}"))
                .with_advice("start all nodes, and run the copy again")
        })
    }

    async fn raise(&mut self, client: &Remote) -> Result<(), ClientError> {
        versions::raise(client, self.max_version).await.map_err(|error| error.cause)?;
        self.floor = self.max_version;
        Ok(())
    }
}
