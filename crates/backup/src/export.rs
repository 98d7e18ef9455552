//! Exports a bucket's objects as files, using each key as a path. See [`lines`] for JSON Lines exports.
//!
//! Files that already have their object's value are left alone, and those of erased objects are deleted. Keys that
//! aren't valid paths under the directory are reported and skipped, as are objects with siblings, which only
//! the application can merge. Metadata that a file can't hold goes into the manifest, and the bucket's
//! properties into a separate file. A signal stops the export early, with a manifest of the files written so
//! far.

mod dir;
pub mod lines;

use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use serde::Serialize;
use stator_client::{StoredObject, StoredValue};
use stator_core::object::BucketName;
use stator_tool::cluster::Remote;
use stator_tool::export::{Extent, Source};
use stator_tool::failure::Failure;
use stator_tool::keys::format_key;
use stator_tool::progress::Progress;
use tokio::sync::oneshot;

use self::dir::ExportDir;
use crate::files;
use crate::manifest::{self, Entry, Manifest};
use crate::properties;

/// Counts of the listed keys, by outcome.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    /// Keys that were listed but whose object was gone when it was read.
    pub gone: u64,
    /// Keys with several values.
    pub siblings: u64,
    pub failed: u64,
    /// Files from the previous export that were deleted, since their objects were.
    pub deleted: u64,
    /// Files from an earlier export that have no object, but aren't this export's to delete.
    pub stale: u64,
    pub seconds: f64,
}

enum WriteOutcome {
    Object {
        /// The file's size, or `None` if it was already up to date.
        bytes: Option<u64>,
        entry: Box<Entry>,
    },
    /// Another bucket's export has the same file.
    Shared,
    Gone,
}

enum WriteError {
    Siblings(usize),
    Failed(String),
}

/// Writes the objects of one bucket.
struct BucketWriter<'a> {
    source: &'a Source,
    dir: ExportDir,
    /// The previous export's manifest.
    previous: Manifest,
    /// See [`Entry::bucket`].
    bucket: Option<String>,
}

/// An export of buckets into directories.
pub struct Export<'a> {
    pub cluster: Remote,
    pub extent: Extent,
    pub jobs: usize,
    /// Receives the name of the signal that interrupts the export.
    pub stop: oneshot::Receiver<&'static str>,
    pub progress: &'a dyn Progress,
    pub totals: Totals,
    pub failures: Vec<(String, String)>,
    pub is_interrupted: bool,
}

/// The directory name for a bucket, with unsafe characters percent-encoded.
pub fn bucket_dir_name(bucket: &[u8]) -> String {
    let name = format_key(bucket).replace('/', "%2F");
    if name.starts_with('.') { name.replacen('.', "%2E", 1) } else { name }
}

/// The folders in `dir` that have the export of a bucket other than these.
pub fn other_exports(dir: &Path, sources: &[Source]) -> Vec<String> {
    let current: BTreeSet<_> =
        sources.iter().map(|source| bucket_dir_name(&source.bucket)).collect();
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let exports = entries.filter(|entry| entry.path().join(manifest::PROPERTIES_FILE).is_file());
    let names = exports.map(|entry| entry.file_name().to_string_lossy().into_owned());
    names.filter(|name| !current.contains(name)).collect()
}

/// What an export has learnt about the keys in a directory.
struct Survey {
    manifest: Manifest,
    /// The keys of earlier exports that the listing hasn't had.
    unseen: BTreeSet<Vec<u8>>,
    failed: Vec<Bytes>,
}

impl Export<'_> {
    /// Exports a source's objects into `dir`. `key_prefix` is prepended to the keys in failure reports.
    pub async fn export_bucket(
        &mut self,
        source: &Source,
        dir: &Path,
        key_prefix: &str,
    ) -> Result<(), Failure> {
        let other_bucket = properties::other_bucket(dir, &source.saved)?;
        let writer = BucketWriter {
            source,
            previous: Manifest::read(dir)?,
            dir: ExportDir::open(dir)?,
            bucket: other_bucket.is_some().then(|| format_key(&source.bucket)),
        };
        if let Some(other) = other_bucket {
            self.progress.note(&format!(
                "{} also has the export of the bucket {other}: an import stores all its files in one \
                 bucket, with the properties of {other}. To keep buckets apart, give each its own folder",
                dir.display()
            ));
        } else {
            writer.dir.write_metadata(manifest::PROPERTIES_FILE, source.saved.encode()).await?;
        }
        let earlier = writer.previous.keys(writer.bucket.as_deref());
        let unseen =
            earlier.filter(|key| key.starts_with(&source.prefix)).map(<[u8]>::to_vec).collect();
        // Files from earlier exports may remain, so keep their manifest entries.
        let mut survey = Survey { manifest: writer.previous.clone(), unseen, failed: Vec::new() };
        let outcome = self.write_objects(&writer, &mut survey, key_prefix).await;
        if outcome.is_ok() && self.extent == Extent::Complete && survey.is_complete() {
            self.remove_erased(&writer, &mut survey, key_prefix);
        }
        // After a failure, only the appended lines have the files that were being written.
        if outcome.is_ok() {
            writer.dir.write_metadata(manifest::MANIFEST_FILE, survey.manifest.encode()).await?;
        }
        writer.dir.close(outcome.is_ok()).await?;
        outcome
    }

    async fn write_objects(
        &mut self,
        writer: &BucketWriter<'_>,
        survey: &mut Survey,
        key_prefix: &str,
    ) -> Result<(), Failure> {
        let write = async |(key, object): (Bytes, StoredObject)| {
            Ok::<_, Failure>((writer.write(&key, object).await, key))
        };
        let writes = writer.source.objects(&self.cluster).map_ok(write);
        let mut writes = pin!(writes.try_buffer_unordered(self.jobs));
        loop {
            let next = tokio::select! {
                next = writes.next() => next,
                Ok(signal) = &mut self.stop => {
                    self.is_interrupted = true;
                    return Err(interrupted(signal).with_advice("run it again: it reads all objects, but skips the files that have their value"));
                }
            };
            let Some((result, key)) = next.transpose()? else { return Ok(()) };
            self.progress.advance(1);
            let reason = match result {
                Ok(WriteOutcome::Gone) => {
                    self.totals.gone += 1;
                    continue;
                }
                Ok(WriteOutcome::Shared) => {
                    self.totals.skipped += 1;
                    None
                }
                Ok(WriteOutcome::Object { bytes, entry }) => {
                    self.totals.objects += u64::from(bytes.is_some());
                    self.totals.skipped += u64::from(bytes.is_none());
                    self.totals.bytes += bytes.unwrap_or_default();
                    survey.manifest.set(&key, *entry);
                    None
                }
                Err(WriteError::Siblings(count)) => {
                    self.totals.siblings += 1;
                    Some(format!("it has {count} values: merge them first"))
                }
                Err(WriteError::Failed(reason)) => {
                    self.totals.failed += 1;
                    Some(reason)
                }
            };
            survey.unseen.remove(&key[..]);
            if let Some(reason) = reason {
                self.failures.push((format!("{key_prefix}{}", format_key(&key)), reason));
                survey.failed.push(key);
            }
        }
    }

    /// Deletes the files of the objects that are gone, or names them.
    fn remove_erased(&mut self, writer: &BucketWriter<'_>, survey: &mut Survey, key_prefix: &str) {
        for key in &survey.unseen {
            match writer.remove(key) {
                Ok(was_there) => {
                    self.totals.deleted += u64::from(was_there);
                    survey.manifest.set(key, Entry::default());
                }
                Err(reason) => {
                    self.totals.stale += 1;
                    let reason = format!(
                        "it has no object, but {reason}: delete the file, or an import brings it back"
                    );
                    self.failures.push((format!("{key_prefix}{}", format_key(key)), reason));
                }
            }
        }
    }
}

impl Survey {
    /// Whether every object has its file, except where that of an erased one is in the way. It would stay so for ever.
    fn is_complete(&self) -> bool {
        let is_blocked = |key: &Bytes| {
            let folder = [key, &b"/"[..]].concat();
            let mut parents = (0..key.len()).filter(|&end| key[end] == b'/').map(|end| &key[..end]);
            parents.any(|parent| self.unseen.contains(parent))
                || self
                    .unseen
                    .range(folder.clone()..)
                    .next()
                    .is_some_and(|erased| erased.starts_with(&folder))
        };
        self.failed.iter().all(is_blocked)
    }
}

fn interrupted(signal: &str) -> Failure {
    Failure::new(format!("{signal}: the export is not complete"))
}

/// An object's value. Siblings that are all the same count as one.
fn single_value(mut values: Vec<StoredValue>) -> Result<Option<StoredValue>, WriteError> {
    let count = values.len();
    values.dedup_by(|a, b| {
        a.value == b.value
            && a.content_type == b.content_type
            && a.meta == b.meta
            && a.expiry == b.expiry
    });
    if values.len() > 1 { Err(WriteError::Siblings(count)) } else { Ok(values.pop()) }
}

impl BucketWriter<'_> {
    async fn write(&self, key: &[u8], object: StoredObject) -> Result<WriteOutcome, WriteError> {
        let failed = |reason: &str| WriteError::Failed(reason.to_owned());
        let relative = files::key_to_path(key).map_err(failed)?;
        if relative.iter().next().is_some_and(manifest::is_reserved) {
            return Err(failed(
                "exports use this name for files of their own: delete it if an import stored it",
            ));
        }
        let Some(value) = single_value(object.values)? else { return Ok(WriteOutcome::Gone) };
        let path = self.dir.path.join(relative);
        let is_file = tokio::fs::symlink_metadata(&path).await.is_ok_and(|found| found.is_file());
        let is_same =
            is_file && tokio::fs::read(&path).await.is_ok_and(|content| content == value.value);
        if is_file && self.previous.get(key).is_some_and(|entry| entry.bucket != self.bucket) {
            let collision =
                || failed("another bucket's export has this file: give each bucket its own folder");
            return is_same.then_some(WriteOutcome::Shared).ok_or_else(collision);
        }
        let guessed_type = files::content_type(&path, &value.value);
        let entry = Entry {
            etag: if BucketName::is_strong_name(&self.source.bucket) { object.etag } else { None },
            blake3: Some(files::digest(&value.value)),
            bucket: self.bucket.clone(),
            origin: Some(self.source.origin.clone()),
            last_rollback: self.source.last_rollback,
            ..Entry::new(&value, guessed_type.as_deref(), self.source.has_ttl)
        };
        if !is_same {
            self.dir.announce(&manifest::encode_line(key, &entry)).map_err(WriteError::Failed)?;
            self.dir.write(&path, &value.value).await.map_err(WriteError::Failed)?;
        }
        let bytes = (!is_same).then_some(value.value.len() as u64);
        Ok(WriteOutcome::Object { bytes, entry: Box::new(entry) })
    }

    /// Deletes the file of an erased object, and the folders that this empties. Returns whether it was there.
    fn remove(&self, key: &[u8]) -> Result<bool, String> {
        let Ok(relative) = files::key_to_path(key) else { return Ok(false) };
        let path = self.dir.path.join(&relative);
        if !path.symlink_metadata().is_ok_and(|found| found.is_file()) {
            return Ok(false);
        }
        let entry = self.previous.get(key).expect("the manifest has listed it");
        if entry.origin.as_ref() != Some(&self.source.origin) {
            return Err(
                "may be from another cluster, or from before a drop of the bucket".to_owned()
            );
        }
        if entry.last_rollback < self.source.last_rollback {
            return Err("may have been lost when the cluster went back to an older copy".to_owned());
        }
        let folders = || {
            relative
                .ancestors()
                .skip(1)
                .filter(|folder| *folder != "")
                .map(|folder| self.dir.path.join(folder))
        };
        let digest = std::fs::read(&path).ok().map(|content| files::digest(&content));
        if digest.is_none() || digest != entry.blake3 || folders().any(|folder| folder.is_symlink())
        {
            return Err("was changed since its export".to_owned());
        }
        std::fs::remove_file(&path).map_err(|error| format!("can't be deleted ({error})"))?;
        // It fails at the first folder that has other files.
        _ = folders().try_for_each(std::fs::remove_dir);
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
