//! Restores a backup's objects into a cluster, which may be empty or in use.
//!
//! Objects are restored as new writes. Keys deleted before the backup stay deleted, and values written since
//! count as newer. Strong keys get versions above the backup's highest, with a margin for versions issued
//! after the backup.

mod buckets;
mod horizon;
mod newer;
mod object;
mod store;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;
use stator_client::ClientError;
use stator_client::human::counted;
use stator_core::lifecycle::Databases;
use stator_core::object::{BucketName, ObjectKey};

use self::newer::BackupKeys;
use self::object::Object;
use self::store::{RestoreError, RestoreOutcome};
use crate::backup::format::{Backup, PackedObject};
use crate::backup::{Archive, PackIndex, ReadError};
use crate::bucket::SavedBucket;
use crate::failure::Failure;
use crate::keys::{format_key, from_percent};
use crate::progress::Progress;

pub use self::buckets::{Differences, prepare, strong_replacements};
pub use self::newer::check_listable;
pub use self::store::{Action, Restore};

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
    /// The error for a file that could not be fetched but may be intact.
    #[serde(skip)]
    pub unreadable: Option<Failure>,
    pub seconds: f64,
    /// The keys that have a value in the backup. Only tracked if other keys are to be deleted.
    #[serde(skip)]
    contained: Option<BackupKeys>,
}

/// Selects a bucket, or its keys with a given prefix.
pub struct Selector {
    bucket: Bytes,
    prefix: Bytes,
    /// Whether anything in the backup has matched.
    has_matched: AtomicBool,
}

impl Selector {
    /// Parses `BUCKET` or `BUCKET/PREFIX`.
    pub fn parse(text: &OsStr) -> Self {
        let text = text.as_bytes();
        let slash = text.iter().position(|&byte| byte == b'/');
        let (bucket, prefix) = slash.map_or((text, &b""[..]), |i| (&text[..i], &text[i + 1..]));
        Self {
            // The bucket is percent-encoded as in listings, since its name may contain a slash.
            bucket: from_percent(OsStr::from_bytes(bucket))
                .unwrap_or_else(|_| Bytes::copy_from_slice(bucket)),
            prefix: Bytes::copy_from_slice(prefix),
            has_matched: AtomicBool::new(false),
        }
    }

    /// Whether anything in the backup has matched so far.
    pub fn has_matched(&self) -> bool {
        self.has_matched.load(Ordering::Relaxed)
    }

    pub const fn bucket(&self) -> &Bytes {
        &self.bucket
    }

    fn matches(&self, name: &ObjectKey) -> bool {
        *name.bucket().as_bytes() == self.bucket && name.key().as_bytes().starts_with(&self.prefix)
    }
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

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format_key(&self.bucket))?;
        if self.prefix.is_empty() { Ok(()) } else { write!(f, "/{}", format_key(&self.prefix)) }
    }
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
    restore: &Arc<Restore>,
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
    restore: &Arc<Restore>,
    totals: &mut Totals,
    failures: &mut Vec<(String, String)>,
    progress: impl FnOnce(u64) -> P,
) -> Result<(), Failure> {
    let cluster = restore.writer.cluster();
    let packs = PackIndex::for_backup(backup)?;
    let horizon = horizon::find(cluster, backup).await;
    let drops: BTreeMap<&Bytes, u64> =
        backup.drops.iter().map(|drops| (&drops.bucket, drops.count)).collect();
    let progress = progress(packs.iter().map(PackIndex::object_count).sum());
    for pack in packs {
        let rows = match pack.read(target).await {
            Ok((rows, None)) => rows,
            // The pack's other objects are intact.
            Ok((rows, Some(mismatch))) => {
                totals.damaged += mismatch.objects;
                failures.push((format!("packs/{}", pack.name), mismatch.failure.to_string()));
                rows
            }
            Err(error) => {
                totals.damaged += pack.object_count();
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
                && !Object::decode(&state, members.remove(&name).unwrap_or_default(), cluster.now())
                    .is_ok_and(|object| object.values.is_empty())
            {
                backup_keys.insert(bucket, name.key().as_bytes());
            }
        }
        let (mut heads, mut fatal_error) = (heads.into_iter(), None);
        let mut tasks = FuturesUnordered::new();
        loop {
            while fatal_error.is_none()
                && tasks.len() < restore.jobs
                && let Some((name, state)) = heads.next()
            {
                let (bucket, key) = (
                    restore.target_bucket(name.bucket().as_bytes()).clone(),
                    name.key().as_bytes().clone(),
                );
                let object = PackedObject { bucket: bucket.clone(), key: key.clone(), state };
                let (restore, members) = (Arc::clone(restore), members.remove(&name));
                let store = async move {
                    restore.store(object, members.unwrap_or_default(), horizon).await
                };
                let task = cluster.spawn(store);
                tasks.push(async move { (task.await, bucket, key) });
            }
            let Some((joined, bucket, key)) = tasks.next().await else { break };
            let result = joined.unwrap_or_else(|_| {
                Err("it triggers a bug in Stator: please report it".to_owned().into())
            });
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
                Err(RestoreError::Fatal(error)) => fatal_error = fatal_error.or(Some(error)),
                Err(RestoreError::Failed(reason)) => {
                    totals.failed += 1;
                    failures
                        .push((format!("{}/{}", format_key(&bucket), format_key(&key)), reason));
                }
            }
        }
        if let Some(error) = fatal_error {
            return Err(stopped_error(totals, &error));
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
