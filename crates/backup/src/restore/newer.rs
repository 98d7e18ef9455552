//! Deletes the keys that were created since a backup.

use std::collections::HashSet;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use stator_client::{KeysQuery, ObjectName, RequestOptions};
use stator_tool::failure::Failure;

use super::{Action, Part, Restore, Totals, bucket_names, stopped};
use crate::files;
use crate::format::Backup;

/// The keys that have a value in a backup, as hashes.
#[derive(Default)]
pub struct Contained(HashSet<[u8; 16]>);

impl Contained {
    pub(super) fn insert(&mut self, bucket: &[u8], key: &[u8]) {
        self.0.insert(hash(bucket, key));
    }
}

fn hash(bucket: &[u8], key: &[u8]) -> [u8; 16] {
    let mut hash = [0; 16];
    blake3::Hasher::new()
        .update(&bucket.len().to_le_bytes())
        .update(bucket)
        .update(key)
        .finalize_xof()
        .fill(&mut hash);
    hash
}

/// Deletes the keys that the restore has not met, in these parts or else in all buckets of the backup.
pub async fn delete_newer(
    backup: &Backup,
    parts: &[Part],
    (restore, jobs): (&Restore, usize),
    totals: &mut Totals,
) -> Result<(), Failure> {
    let Some(Contained(contained)) = totals.contained.take() else { return Ok(()) };
    for source in bucket_names(backup) {
        let prefixes: Vec<&Bytes> =
            parts.iter().filter(|part| part.bucket == source).map(|part| &part.prefix).collect();
        if prefixes.is_empty() && !parts.is_empty() {
            continue;
        }
        let bucket = restore.target(&source);
        let is_newer = |key: &Bytes| {
            (parts.is_empty() || prefixes.iter().any(|prefix| key.starts_with(prefix)))
                && !contained.contains(&hash(bucket, key))
        };
        let listed = stream::try_unfold(
            restore.client.keys(bucket, KeysQuery::default()),
            async |mut keys| Ok(files::next_key(&mut keys).await?.map(|entry| (entry.key, keys))),
        );
        let delete = async |key: Bytes| {
            let (name, options) = (ObjectName { bucket, key: &key }, RequestOptions::default());
            if restore.only_reports(Action::Delete, name) {
                return Ok(());
            }
            files::retried(|| restore.client.delete(name, None, &options)).await.map(drop)
        };
        let deleted = listed
            .try_filter(|key| std::future::ready(is_newer(key)))
            .map_ok(delete)
            .try_buffer_unordered(jobs);
        let mut deleted = std::pin::pin!(deleted);
        while let Some(result) = deleted.next().await {
            result.map_err(|error| stopped(totals, &error))?;
            totals.deleted += 1;
        }
    }
    Ok(())
}
