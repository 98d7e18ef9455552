//! Chooses what an export writes, and reads those objects from a listing.
//!
//! An export begins only if it will find every earlier write, so that no partial result replaces an earlier one.

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use stator_client::StoredObject;
use stator_client::human::name_list;

use crate::bucket::{Bucket, SavedBucket, settings, strong_database};
use crate::cluster::Remote;
use crate::failure::Failure;
use crate::import::is_denied;
use crate::keys::{format_key, from_percent};
use crate::progress::Progress;
use crate::selector::Selector;
use crate::{repairs, versions};

/// What the user expects of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    Complete,
    /// Whatever can be found now.
    Partial,
}

/// A bucket to export, or its keys with a prefix.
pub struct Source {
    pub bucket: Bytes,
    pub prefix: Bytes,
    /// What an import needs to create the bucket as it is.
    pub saved: SavedBucket,
    pub has_ttl: bool,
    /// Identifies the cluster and the bucket's generation. Only within both does a missing object mean that it was erased.
    pub origin: String,
    /// When the cluster last went back to a copy. An object that was exported before may be lost instead.
    pub last_rollback: Option<u64>,
    drops: u64,
}

/// Returns the sources for a selector, or for all buckets, once they can be read to that extent.
pub async fn prepare(
    cluster: &Remote,
    selector: Option<&Selector>,
    extent: Extent,
    progress: &impl Progress,
) -> Result<Vec<Source>, Failure> {
    let mut buckets = match selector {
        Some(selector) => {
            vec![(selector.bucket.clone(), Bucket::find(cluster, &selector.bucket).await?)]
        }
        None => all_buckets(cluster, extent).await?,
    };
    let mut last_rollback = None;
    if extent == Extent::Complete {
        let is_weak = buckets.iter().any(|(_, bucket)| bucket.is_weak() && !bucket.is_strong());
        last_rollback = repairs::wait_for_export(cluster, is_weak, progress).await?.last_rollback;
        // The writes that have arrived meanwhile may be in new buckets.
        if selector.is_none() {
            buckets = all_buckets(cluster, extent).await?;
        }
    }
    let defaults = Bucket::defaults(cluster).await?;
    let id = cluster.retry(|| cluster.cluster_id()).await?.unwrap_or_default();
    let mut highest_round = 0;
    if buckets.iter().any(|(_, bucket)| bucket.is_strong()) {
        highest_round = match versions::highest_round(cluster).await {
            // An import leaves a margin of 2^40, which only a lost store or a restore uses up.
            Err(error) if is_denied(&error) => 0,
            round => round?,
        };
    }
    let mut strong_databases = Vec::new();
    if buckets.iter().any(|(name, _)| strong_database(name).is_some()) {
        strong_databases = match cluster.retry(|| cluster.strong_databases()).await {
            Err(error) if is_denied(&error) => Vec::new(),
            list => list?.unwrap_or_default(),
        };
    }
    let source = |(name, bucket): (Bytes, Bucket)| {
        let mut saved = bucket.save(&defaults);
        settings::drop_inapplicable(&name, &mut saved.settings);
        saved.versions_above = bucket.is_strong().then_some(highest_round);
        saved.is_database =
            strong_database(&name).is_some_and(|number| strong_databases.contains(&number));
        Source {
            bucket: name,
            prefix: selector.map(|selector| selector.prefix.clone()).unwrap_or_default(),
            saved,
            has_ttl: bucket.has_ttl(),
            origin: format!("{id}/{}", bucket.generation()),
            last_rollback,
            drops: bucket.drops(),
        }
    };
    Ok(buckets.into_iter().map(source).collect())
}

async fn all_buckets(cluster: &Remote, extent: Extent) -> Result<Vec<(Bytes, Bucket)>, Failure> {
    if extent == Extent::Complete && !Bucket::defaults(cluster).await?.is_known() {
        return Err(Failure::new("nothing was exported, since this user may not see every bucket")
            .with_advice("grant it `read,list:*`; --partial exports the buckets that it sees"));
    }
    let list = cluster.retry(|| cluster.buckets()).await?;
    if !list.complete && extent == Extent::Complete {
        let names = name_list(&list.not_asked);
        return Err(Failure::new(format!(
            "nothing was exported, since some buckets may be missing: {names} could not be queried"
        ))
        .with_advice(
            "try again when all members are up; --partial exports the buckets that the others know",
        ));
    }
    let with_name = |bucket: Bucket| Ok((from_percent(bucket.name().as_ref())?, bucket));
    list.buckets.into_iter().map(Bucket::from).map(with_name).collect()
}

impl Source {
    /// Lists the objects. One that was deleted meanwhile has no values. The stream ends in an error unless it is complete.
    pub fn objects(
        &self,
        cluster: &Remote,
    ) -> impl Stream<Item = Result<(Bytes, StoredObject), Failure>> {
        let objects = cluster.listing(cluster.objects(&self.bucket, &self.prefix));
        let end = stream::once(self.check_drops(cluster))
            .filter_map(async |result| result.err().map(Err));
        objects.map_err(Failure::from).chain(end)
    }

    /// A drop makes a listing end early.
    async fn check_drops(&self, cluster: &Remote) -> Result<(), Failure> {
        if Bucket::fetch(cluster, &self.bucket).await?.drops() <= self.drops {
            return Ok(());
        }
        let name = format_key(&self.bucket);
        Err(Failure::new(format!("the export is incomplete, since {name} was dropped meanwhile"))
            .with_advice("only a backup can bring its objects back"))
    }
}
