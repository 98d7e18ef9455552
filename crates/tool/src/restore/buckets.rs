//! Prepares a cluster for a backup's objects: bucket properties, strong databases and strong keys' versions.
//!
//! Nothing here drops a bucket. Whatever can't be restored is reported in [`Differences`].

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use stator_client::{BucketSettings, ClientError, ClusterOverview, RegionDocument};
use stator_core::lifecycle::Databases;
use stator_core::object::BucketName;

use super::{Restore, Selector, bucket_names, generations, is_own, selected_prefixes};
use crate::backup::format::Backup;
use crate::bucket::{Bucket, Differences, Reach, RestorePlan, SavedBucket, redis_database};
use crate::cluster::Remote;
use crate::cluster::is_unauthorized;
use crate::failure::Failure;
use crate::keys::{format_key, from_percent};
use crate::survey::is_away;
use crate::versions;

/// Finds the Redis databases that are strong here but weren't in the backup, and maps their old bucket names to the
/// current ones.
pub async fn strong_replacements(
    client: &Remote,
    backup: &Backup,
    selectors: &[Selector],
) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
    let mut renamed = BTreeMap::new();
    let strong_databases = match client.retry(|| client.strong_databases()).await {
        Err(error) if is_unauthorized(&error) => None,
        list => list?,
    };
    for name in bucket_names(backup) {
        let Some(database) = redis_database(&name) else { continue };
        let is_selected = !selected_prefixes(selectors, &name).is_empty();
        // The name also matters if only the strong bucket is restored, which then holds both databases' keys.
        let strong = BucketName::for_strong_redis_database(database);
        if !is_selected && selected_prefixes(selectors, strong.as_bytes()).is_empty() {
            continue;
        }
        let current = match Bucket::fetch(client, &name).await {
            Err(error) if is_unauthorized(&error) && !is_selected => continue,
            current => current?,
        };
        if current.replacement().is_some()
            || strong_databases.iter().flatten().any(|&number| number == database)
        {
            renamed.insert(name, strong.as_bytes().clone());
        }
    }
    Ok(renamed)
}

/// Creates buckets with their properties, makes databases strong, and raises the versions of strong keys.
pub async fn prepare(
    restore: &Restore,
    backup: &Backup,
    selectors: &[Selector],
) -> Result<Differences, Failure> {
    let mut differences = Differences::default();
    for bucket in &backup.missing_buckets {
        if !selected_prefixes(selectors, bucket).is_empty() {
            differences.errors.push(format!(
                "{} was dropped while this backup ran: restore it from an earlier one, with --at",
                format_key(bucket)
            ));
        }
    }
    let client = restore.writer.cluster();
    let defaults = Bucket::defaults(client).await?;
    // A user who may not see the regions gets the node's error instead.
    let overview = client.overview().await.ok();
    let regions =
        overview.as_ref().map_or(u64::MAX, |overview| overview.regions.len().max(1) as u64);
    for region in overview.iter().flat_map(regions_away) {
        differences.errors.push(format!(
            "region {} can't be reached, so the restore doesn't see its latest writes: it may replace some, and \
             its deletes may undo the restore. Unless that region is lost for good, restore once it is back",
            region.name
        ));
    }
    let is_own = is_own(client, backup).await?;
    let generations = generations(backup);
    let mut has_strong = false;
    for text in backup.buckets.iter().filter(|text| !text.is_empty()) {
        let saved: SavedBucket = serde_json::from_str(text)
            .map_err(|error| Failure::new(format!("the backup has a damaged bucket: {error}")))?;
        let name: Bytes = from_percent(saved.name.unwrap_or_default().as_ref())?;
        let prefixes = selected_prefixes(selectors, &name);
        if prefixes.is_empty() {
            continue;
        }
        for selector in selectors
            .iter()
            .filter(|selector| selector.bucket == name && selector.prefix.is_empty())
        {
            selector.has_matched.store(true, Ordering::Relaxed);
        }
        let target = restore.target_bucket(&name);
        has_strong |= BucketName::is_strong_name(target);
        let current = Bucket::fetch(client, target).await?;
        let generation = generations.get(&name).copied().unwrap_or(0);
        let reach = if restore.deletes && prefixes.contains(&Bytes::new()) {
            Reach::All
        } else if is_own && *target == name && current.generation() == generation {
            Reach::Nothing
        } else {
            Reach::Unset
        };
        let plan =
            RestorePlan { name: target, current: &current, defaults: &defaults, regions, reach };
        let settings = plan.settings(saved.settings, &mut differences);
        if restore.dry_run.is_some() {
            if current.exists() && !settings.is_empty() {
                differences
                    .warnings
                    .push(format!("the restore would set {}", plan.describe(&settings)));
            }
        } else if !settings.is_empty() {
            plan.apply(client, &settings, &mut differences).await?;
        } else if !current.exists() {
            differences.errors.extend(create_with_defaults(client, target).await);
        }
    }
    restore_databases(restore, backup, selectors, &mut differences).await?;
    if has_strong && restore.dry_run.is_none() {
        let max_version = backup.contents().unwrap_or_default().max_version();
        differences.errors.extend(versions::raise_with_margin(client, max_version).await?);
    }
    Ok(differences)
}

fn regions_away(overview: &ClusterOverview) -> impl Iterator<Item = &RegionDocument> {
    overview.regions.iter().filter(|region| is_away(region, &overview.cluster.members))
}

/// Creates a bucket that may have no objects. Returns the reason if that fails.
async fn create_with_defaults(client: &Remote, name: &[u8]) -> Option<String> {
    let settings = BucketSettings::new();
    match client.retry(|| client.set_bucket(name, &settings)).await {
        // Such a restore needs no `admin` permission, since the first write creates the bucket.
        Err(ClientError::Problem(problem)) if problem.status == 403 => None,
        Err(error) => {
            Some(format!("{} is only created if it has objects: {error}", format_key(name)))
        }
        Ok(()) => None,
    }
}

/// Makes the Redis databases strong that were strong in the backup. Their keys are in `strong.redis.N`, where
/// an ordinary database N doesn't look.
async fn restore_databases(
    restore: &Restore,
    backup: &Backup,
    selectors: &[Selector],
    differences: &mut Differences,
) -> Result<(), Failure> {
    let client = restore.writer.cluster();
    let buckets = bucket_names(backup);
    for database in 0..Databases::COUNT {
        let plain = BucketName::for_redis_database(database).as_bytes().clone();
        let strong = BucketName::for_strong_redis_database(database).as_bytes().clone();
        let was_strong = backup.strong_databases.as_ref().map(|list| list.contains(&database));
        let has_keys = buckets.contains(&strong);
        if !was_strong.unwrap_or(has_keys && !buckets.contains(&plain))
            || selected_prefixes(selectors, &strong).is_empty()
            || *restore.target_bucket(&strong) != strong
            || client
                .retry(|| client.strong_databases())
                .await?
                .is_some_and(|list| list.contains(&database))
        {
            continue;
        }
        let command = format!("`stator bucket make-strong redis.{database}`");
        if was_strong.is_none() {
            differences.warnings.push(format!("this backup doesn't record whether Redis database {database} was strong. If it was, run {command}; until then, its keys are only in database {}", database + Databases::COUNT));
            continue;
        }
        crate::bucket::convert_database(client, database, restore.dry_run.is_some(), differences)
            .await?;
    }
    Ok(())
}
