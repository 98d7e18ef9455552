//! Restores a backup's objects into a cluster, which may be empty or in use.
//!
//! Objects are restored as new writes. Keys deleted before the backup stay deleted, and values written since
//! count as newer. A value that the backup's version supersedes, as after a lost disk, is replaced. Strong keys get versions above the backup's highest, with a margin for versions issued
//! after the backup.

mod age;
mod buckets;
mod horizon;
mod newer;
mod object;
mod store;

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use serde::Serialize;
use stator_client::ClientError;
use stator_client::human::counted;
use stator_core::lifecycle::Databases;
use stator_core::object::{BucketName, ObjectKey};

use self::newer::BackupKeys;
use self::object::Object;
use self::store::{RestoreError, RestoreOutcome, SavedRows};
use crate::backup::format::{Backup, PackedObject};
use crate::backup::{Archive, PackIndex, ReadError, parse_id};
use crate::bucket::SavedBucket;
use crate::cluster::{Horizon, Remote, Reply};
use crate::failure::Failure;
use crate::keys::format_key;
use crate::pipeline;
use crate::progress::Progress;
use crate::selector::Selector;

pub use self::buckets::{prepare, strong_replacements};
pub use self::newer::check_listable;
pub use self::store::{Action, Restore};

pub const RETRY_ADVICE: &str = "run it again: what was restored is kept";

/// Counts of a backup's objects, by outcome.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    /// Objects that were written after the backup and left unchanged.
    pub kept: u64,
    pub expired: u64,
    /// Keys that were deleted because they aren't in the backup.
    pub deleted: u64,
    /// Objects reduced to their newest value, because their bucket keeps only one.
    pub newest_only: u64,
    pub failed: u64,
    /// Objects in unreadable packs, whether or not they were selected for the restore.
    pub damaged: u64,
    #[serde(skip)]
    has_damaged_pack: bool,
    /// The error for a file that could not be fetched but may be intact.
    #[serde(skip)]
    pub unreadable: Option<Failure>,
    pub seconds: f64,
    /// The keys that have a value in the backup. Only tracked if other keys are to be deleted.
    #[serde(skip)]
    contained: Option<BackupKeys>,
}

impl Totals {
    /// Fails unless every selected object is in the cluster, or something newer.
    pub fn check(&self, selectors: &[Selector]) -> Result<(), Failure> {
        let count = counted(self.failed + self.damaged, "object");
        // An unreadable pack's buckets are unknown, so for a partial restore the count is an upper bound.
        let qualifier = if selectors.is_empty() { "" } else { "up to " };
        if let Some(failure) = &self.unreadable {
            let advice = failure.advice().unwrap_or("fix the errors above");
            return Err(Failure::new(format!(
                "{qualifier}{count} could not be restored: packs can't be read"
            ))
            .with_advice(format!("{advice}; then {RETRY_ADVICE}")));
        }
        if self.has_damaged_pack {
            return Err(Failure::new(format!(
                "{qualifier}{count} could not be restored: the backup is damaged"
            ))
            .with_advice(
                "find an intact one with `stator backup verify`, and restore the rest with --at",
            ));
        }
        if self.failed > 0 {
            return Err(Failure::new(format!("{count} could not be restored"))
                .with_advice(format!("fix the errors above, and {RETRY_ADVICE}")));
        }
        Ok(())
    }
}

/// Whether the backup is one of this cluster.
async fn is_own(cluster: &Remote, backup: &Backup) -> Reply<bool> {
    let id = cluster.retry(|| cluster.cluster_id()).await?.unwrap_or_default();
    let members = cluster.retry(|| cluster.all_members()).await?;
    let members: Vec<u64> =
        members.iter().filter_map(|member| Some(parse_id(&member.id)?.get())).collect();
    Ok(!backup.members.is_empty() && backup.is_of_cluster(&id, &members))
}

/// The generation of each bucket in the backup that had ever been dropped.
fn generations(backup: &Backup) -> BTreeMap<&Bytes, u64> {
    backup.drops.iter().map(|drops| (&drops.bucket, drops.count)).collect()
}

/// Returns whether to restore an object. Marks every matching selector, since selectors may overlap.
fn select(selectors: &[Selector], name: &ObjectKey) -> bool {
    let mut is_selected = selectors.is_empty();
    for selector in selectors.iter().filter(|selector| selector.matches(name)) {
        selector.has_matched.store(true, Ordering::Relaxed);
        is_selected = true;
    }
    is_selected
}

/// The prefixes to restore in a bucket. An empty prefix stands for the whole bucket.
fn selected_prefixes(selectors: &[Selector], bucket: &[u8]) -> Vec<Bytes> {
    let matching = selectors.iter().filter(|selector| selector.bucket == bucket);
    matching
        .map(|selector| selector.prefix.clone())
        .chain(selectors.is_empty().then(Bytes::new))
        .collect()
}

fn saved_buckets(backup: &Backup) -> impl Iterator<Item = SavedBucket> {
    backup.buckets.iter().filter_map(|text| serde_json::from_str(text).ok())
}

fn bucket_names(backup: &Backup) -> Vec<Bytes> {
    saved_buckets(backup).filter_map(|saved| saved.decoded_name()).collect()
}

/// Fails if any selector but the first names a bucket that isn't in the backup. For example, `carts eu/`
/// probably means `carts/eu/`, and would otherwise restore all of `carts`.
pub fn check_buckets(backup: &Backup, selectors: &[Selector]) -> Result<(), Failure> {
    let buckets = [bucket_names(backup), backup.missing_buckets.clone()].concat();
    let Some(selector) =
        selectors.iter().skip(1).find(|selector| !buckets.contains(&selector.bucket))
    else {
        return Ok(());
    };
    let message = format!("the backup has nothing of {selector}, so nothing was restored");
    Err(Failure::usage(message).with_advice(format!(
        "write a prefix as BUCKET/PREFIX; it has {}",
        describe_buckets(backup)
    )))
}

/// The backup's first gap that may affect the selected objects.
fn first_gap<'a>(backup: &'a Backup, selectors: &[Selector]) -> Option<&'a String> {
    // The gaps of dropped buckets come last.
    let (general, drops) =
        backup.gaps.split_at(backup.gaps.len().saturating_sub(backup.missing_buckets.len()));
    let is_selected = |bucket: &Bytes| !selected_prefixes(selectors, bucket).is_empty();
    general.first().or_else(|| drops.get(backup.missing_buckets.iter().position(is_selected)?))
}

/// Lists a backup's buckets for use in a message.
pub fn describe_buckets(backup: &Backup) -> String {
    let names: Vec<String> = saved_buckets(backup).filter_map(|saved| saved.name).collect();
    match names.len() {
        0 => "no buckets".to_owned(),
        1 => format!("the bucket {}", names[0]),
        _ => format!("the buckets {}", names.join(", ")),
    }
}

/// Fails if the backup or the selectors rule out `--delete` or `--into`.
pub fn check_options(
    backup: &Backup,
    parts: &[Selector],
    into: Option<&Bytes>,
    delete: bool,
) -> Result<(), Failure> {
    if let (true, Some(gap)) = (delete, first_gap(backup, parts)) {
        return Err(Failure::usage(format!(
            "--delete needs a complete backup, but in that of {}, {gap}",
            backup.started_at()
        ))
        .with_advice("choose another one with --at, or use --replace"));
    }
    let (Some(into), Some(source)) = (into, parts.first().map(Selector::bucket)) else {
        return Ok(());
    };
    if parts.iter().any(|part| part.bucket() != source) {
        return Err(Failure::usage("--into takes the objects of one bucket")
            .with_advice("restore each bucket by itself"));
    }
    if BucketName::is_strong_name(source) && !BucketName::is_strong_name(into) {
        return Err(Failure::usage(format!(
            "{} is a strong bucket, and {} is not",
            format_key(source),
            format_key(into)
        ))
        .with_advice("restore into a strong bucket, then use `stator bucket copy`"));
    }
    Ok(())
}

/// Restores all objects that match `selectors`, and deletes the others if the restore is to do that. `progress` is
/// called with the backup's total object count. Returns a warning, if there is one.
pub async fn run<P: Progress>(
    archive: &dyn Archive,
    backup: &Backup,
    selectors: &[Selector],
    restore: &Restore,
    totals: &mut Totals,
    failures: &mut Vec<(String, String)>,
    progress: impl FnOnce(u64) -> P,
) -> Result<Option<&'static str>, Failure> {
    if restore.dry_run.is_none() {
        let cluster = restore.writer.cluster();
        cluster.retry(|| cluster.record_restore()).await?;
    }
    totals.contained = restore.deletes.then(BackupKeys::default);
    restore_objects(archive, backup, selectors, restore, totals, failures, progress).await?;
    // Keys in a damaged pack, or under a misspelt prefix, would be mistaken for keys created after the backup.
    if restore.deletes && (totals.damaged > 0 || !selectors.iter().all(Selector::has_matched)) {
        return Ok(Some("no key was deleted, since not all of the backup was found"));
    }
    newer::delete_newer(backup, selectors, restore, totals).await.map(|()| None)
}

async fn restore_objects<P: Progress>(
    target: &dyn Archive,
    backup: &Backup,
    selectors: &[Selector],
    restore: &Restore,
    totals: &mut Totals,
    failures: &mut Vec<(String, String)>,
    progress: impl FnOnce(u64) -> P,
) -> Result<(), Failure> {
    let cluster = restore.writer.cluster();
    let packs = PackIndex::for_backup(backup)?;
    let horizon = horizon::find(cluster, backup).await;
    let drops = generations(backup);
    let is_own = is_own(cluster, backup).await?;
    let progress = progress(packs.iter().map(PackIndex::object_count).sum());
    for pack in packs {
        let rows = match pack.read(target).await {
            Ok((rows, None)) => rows,
            // The pack's other objects are intact.
            Ok((rows, Some(mismatch))) => {
                totals.damaged += mismatch.objects;
                totals.has_damaged_pack = true;
                failures.push((format!("packs/{}", pack.name), mismatch.failure.to_string()));
                rows
            }
            Err(error) => {
                totals.damaged += pack.object_count();
                totals.has_damaged_pack = true;
                progress.advance(pack.object_count());
                let (ReadError::Damaged(failure) | ReadError::Unreadable(failure)) = &error;
                failures.push((format!("packs/{}", pack.name), failure.to_string()));
                if let ReadError::Unreadable(failure) = error {
                    totals.unreadable = Some(failure);
                }
                continue;
            }
        };
        // A head and its members share a Merkle leaf, so they are always in the same pack.
        let (mut members, mut heads) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for row in rows {
            match row.name() {
                Ok(name)
                    if name.generation().0
                        != drops.get(name.bucket().as_bytes()).copied().unwrap_or(0) => {}
                Ok(name) if name.is_member() => {
                    members.entry(name.head()).or_default().push((name, row.state));
                }
                Ok(name) => heads.push((name, row.state)),
                Err(error) => {
                    totals.failed += 1;
                    failures.push((
                        format!("{}/{}", format_key(&row.bucket), format_key(&row.key)),
                        error.to_string(),
                    ));
                }
            }
        }
        for (name, state) in heads.extract_if(.., |(name, _)| !select(selectors, name)) {
            // After `make-strong 0`, databases 0 and 16 share a bucket. Restoring one must not delete the other's keys.
            let bucket = restore.target_bucket(name.bucket().as_bytes());
            if let Some(backup_keys) =
                totals.contained.as_mut().filter(|_| is_strong_database(bucket))
                && !Object::decode(
                    &state,
                    &members.remove(&name).unwrap_or_default(),
                    cluster.now(),
                )
                .is_ok_and(|object| object.values.is_empty())
            {
                backup_keys.insert(bucket, name.key().as_bytes());
            }
        }
        let objects = heads.into_iter().map(|(name, state)| {
            let bucket = restore.target_bucket(name.bucket().as_bytes()).clone();
            let is_in_place = is_own && bucket == name.bucket().as_bytes();
            SavedRows {
                generation: is_in_place.then_some(name.generation().0),
                members: members.remove(&name).unwrap_or_default(),
                head: PackedObject { bucket, key: name.key().as_bytes().clone(), state },
            }
        });
        store_all(restore, objects, horizon, totals, failures, &progress).await?;
    }
    Ok(())
}

async fn store_all(
    restore: &Restore,
    objects: impl Iterator<Item = SavedRows>,
    horizon: Horizon,
    totals: &mut Totals,
    failures: &mut Vec<(String, String)>,
    progress: &impl Progress,
) -> Result<(), Failure> {
    let store = async |rows: SavedRows| {
        let result = AssertUnwindSafe(restore.store(&rows, horizon)).catch_unwind().await;
        let bug = |_| Err("it triggers a bug in Stator: please report it".to_owned().into());
        (result.unwrap_or_else(bug), rows.head)
    };
    let mut results = pin!(pipeline::run(stream::iter(objects).map(store), restore.writer.jobs));
    while let Some((result, PackedObject { bucket, key, .. })) = results.next().await {
        progress.advance(1);
        if let Some(backup_keys) = &mut totals.contained
            && !matches!(result, Ok(RestoreOutcome::Expired | RestoreOutcome::Deleted))
        {
            backup_keys.insert(&bucket, &key);
        }
        match result {
            Ok(RestoreOutcome::Stored { bytes, newest_only }) => {
                totals.objects += 1;
                totals.newest_only += u64::from(newest_only);
                totals.bytes += bytes;
            }
            Ok(RestoreOutcome::Kept) => totals.kept += 1,
            Ok(RestoreOutcome::Expired) => totals.expired += 1,
            Ok(RestoreOutcome::Deleted) => {}
            Err(RestoreError::Fatal(error)) => return Err(stopped_error(totals, &error)),
            Err(RestoreError::Failed(reason)) => {
                totals.failed += 1;
                failures.push((format!("{}/{}", format_key(&bucket), format_key(&key)), reason));
            }
        }
    }
    Ok(())
}

fn is_strong_database(bucket: &Bytes) -> bool {
    BucketName::is_strong_name(bucket)
        && (0..Databases::COUNT)
            .any(|number| BucketName::for_strong_redis_database(number).as_bytes() == bucket)
}

fn stopped_error(totals: &Totals, error: &ClientError) -> Failure {
    let stored = counted(totals.objects, "object");
    let remedy = match error {
        ClientError::Unreachable { .. } => "the --endpoint of a node that runs",
        _ => {
            "the token of a user who has the cluster permission, and may read and write these buckets"
        }
    };
    Failure::new(format!("the restore has stopped after {stored}: {error}"))
        .with_advice(format!("run it again with {remedy}: what was restored is kept"))
}

#[cfg(test)]
mod tests;
