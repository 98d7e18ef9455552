//! Deletes the keys that were created since a backup.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use stator_client::{KeysQuery, ObjectName};

use super::{Action, Restore, Selector, Totals, bucket_names, selected_prefixes, stopped_error};
use crate::backup::format::Backup;
use crate::failure::Failure;
use crate::keys::format_key;
use crate::writer::compare::hash;

/// Hashes of the keys that have a value in a backup.
#[derive(Default)]
pub(super) struct BackupKeys(BTreeSet<u128>);

impl BackupKeys {
    pub(super) fn insert(&mut self, bucket: &[u8], key: &[u8]) {
        self.0.insert(hash(&[bucket, key]));
    }
}

/// Fails unless the user may list every key that the restore may have to delete.
pub async fn check_listable(
    backup: &Backup,
    selectors: &[Selector],
    restore: &Restore,
) -> Result<(), Failure> {
    let cluster = restore.writer.cluster();
    for source in bucket_names(backup) {
        let bucket = restore.target_bucket(&source);
        for prefix in selected_prefixes(selectors, &source) {
            if cluster.retry(|| cluster.is_listing_filtered(bucket, &prefix)).await? {
                let message = format!(
                    "this user may list only some keys of {}, so nothing was restored",
                    format_key(bucket)
                );
                return Err(Failure::new(message).with_advice("--delete needs the list permission on all restored keys: grant it, or name a prefix"));
            }
        }
    }
    Ok(())
}

/// Deletes the keys that match `selectors` but aren't in the backup. Without selectors, this covers all of
/// the backup's buckets.
pub(super) async fn delete_newer(
    backup: &Backup,
    selectors: &[Selector],
    restore: &Restore,
    totals: &mut Totals,
) -> Result<(), Failure> {
    let Some(BackupKeys(backup_keys)) = totals.contained.take() else { return Ok(()) };
    let cluster = restore.writer.cluster();
    for source in bucket_names(backup) {
        let prefixes = selected_prefixes(selectors, &source);
        if prefixes.is_empty() {
            continue;
        }
        let bucket = restore.target_bucket(&source);
        let is_newer = |key: &Bytes| {
            prefixes.iter().any(|prefix| key.starts_with(prefix))
                && !backup_keys.contains(&hash(&[bucket, key]))
        };
        let listing = cluster.listing(cluster.keys(bucket, KeysQuery::default()));
        let delete = async |key: Bytes| {
            let name = ObjectName { bucket, key: &key };
            if restore.report_if_dry_run(Action::Delete, name) {
                return Ok(());
            }
            restore.writer.request(|| cluster.delete(name, None)).await
        };
        let deletes = listing
            .try_filter(|key| std::future::ready(is_newer(key)))
            .map_ok(delete)
            .try_buffer_unordered(restore.writer.jobs);
        let mut deletes = std::pin::pin!(deletes);
        while let Some(result) = deletes.next().await {
            result.map_err(|error| stopped_error(totals, &error))?;
            totals.deleted += 1;
        }
    }
    Ok(())
}
