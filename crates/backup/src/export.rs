//! Exports a bucket's objects as files, using each key as a path. See [`lines`] for JSON Lines exports.
//!
//! An export is parallel and resumable: objects that match the last export's manifest are skipped. Keys that
//! aren't valid paths under the directory are reported and skipped, as are objects with siblings, which only
//! the application can merge. Metadata that a file can't hold goes into the manifest, and the bucket's
//! properties into a separate file. A signal stops the export early, with a manifest of the files written so
//! far.

mod dir;
pub mod lines;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_client::{
    Client, ClientError, Expiry, Fetched, Head, KeysQuery, Object, ObjectName, RequestOptions,
    human,
};
use stator_core::object::BucketName;
use stator_remote::{Machine, remote};
use stator_tool::bucket::Bucket;
use stator_tool::cluster::retry;
use stator_tool::failure::Failure;
use stator_tool::keys::format_key;
use stator_tool::owners::Owners;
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
    /// Files from the previous export whose objects no longer exist.
    pub deleted: u64,
    /// Exported objects whose expiry could not be determined and is therefore missing from the manifest.
    pub unknown_expiry: u64,
    /// Overwritten files that belonged to another bucket's export in the same directory.
    pub overwritten: u64,
    pub seconds: f64,
}

impl Totals {
    /// Whether the listing had no keys at all.
    pub const fn is_empty(&self) -> bool {
        self.objects + self.skipped + self.gone + self.siblings + self.failed == 0
    }
}

enum WriteOutcome {
    Object {
        /// The file's size, or `None` if it was already up to date.
        bytes: Option<u64>,
        entry: Entry,
        knows_expiry: bool,
    },
    Gone,
}

enum WriteError {
    Siblings(usize),
    Failed(String),
}

/// Writes the objects of one bucket.
struct BucketWriter {
    client: Client,
    owners: Arc<Owners>,
    bucket: Bytes,
    dir: ExportDir,
    /// The previous export's manifest.
    previous: Manifest,
}

/// An export of buckets into directories.
pub struct Export {
    pub client: Client,
    pub owners: Arc<Owners>,
    /// The default bucket properties.
    pub defaults: Bucket,
    pub jobs: usize,
    /// Receives the name of the signal that interrupts the export.
    pub stop: oneshot::Receiver<&'static str>,
    pub progress: Box<dyn Progress>,
    pub totals: Totals,
    pub failures: Vec<(String, String)>,
    /// Notes to show to the user.
    pub notes: Vec<String>,
    pub is_interrupted: bool,
}

/// The directory name for a bucket, with unsafe characters percent-encoded.
pub fn bucket_dir_name(bucket: &[u8]) -> String {
    let name = format_key(bucket).replace('/', "%2F");
    if name.starts_with('.') { name.replacen('.', "%2E", 1) } else { name }
}

impl Export {
    /// Exports all of a bucket's objects into `dir`. `key_prefix` is prepended to the keys in failure
    /// reports.
    pub async fn export_bucket(
        &mut self,
        bucket: &Bytes,
        properties: &Bucket,
        dir: &Path,
        key_prefix: &str,
    ) -> Result<(), Failure> {
        let other_bucket = properties::other_bucket(dir, properties)?;
        let own_bucket = other_bucket.is_some().then(|| format_key(bucket));
        // Files from earlier exports may remain, so keep their manifest entries.
        let previous = Manifest::read(dir)?;
        let mut manifest = previous.clone();
        let mut unseen: BTreeSet<Vec<u8>> =
            previous.keys(own_bucket.as_deref()).map(<[u8]>::to_vec).collect();
        let Self {
            client,
            owners,
            defaults,
            jobs,
            stop,
            progress,
            totals,
            failures,
            notes,
            is_interrupted,
        } = self;
        let writer = Arc::new(BucketWriter {
            client: client.clone(),
            owners: Arc::clone(owners),
            bucket: bucket.clone(),
            dir: ExportDir::open(dir)?,
            previous,
        });
        if let Some(other) = other_bucket {
            notes.push(format!(
                "{} also has the export of the bucket {other}: an import stores all its files in one \
                 bucket, with the properties of {other}. To keep buckets apart, give each its own folder",
                dir.display()
            ));
        } else {
            let properties = properties.encode(defaults);
            writer.dir.write_metadata(manifest::PROPERTIES_FILE, properties).await?;
        }
        let keys = key_stream(client, bucket);
        let mut writes = std::pin::pin!(
            keys.map(|key| {
                let writer = Arc::clone(&writer);
                async move {
                    let key = key?;
                    let name = key.clone();
                    let result = tokio::spawn(async move { writer.write(&name).await }).await;
                    let result = result.unwrap_or_else(|error| Err(write_error(&error)));
                    Ok::<_, Failure>((key, result))
                }
            })
            .buffer_unordered(*jobs)
        );
        let mut outcome = Ok(());
        loop {
            let item = tokio::select! {
                item = writes.next() => item,
                Ok(signal) = &mut *stop => {
                    *is_interrupted = true;
                    Some(Err(interrupted(signal)))
                }
            };
            let (key, result) = match item {
                None => break,
                Some(Ok(item)) => item,
                Some(Err(failure)) => {
                    outcome = Err(failure);
                    break;
                }
            };
            progress.advance(1);
            unseen.remove(&key[..]);
            match result {
                Ok(WriteOutcome::Object { bytes, entry, knows_expiry }) => {
                    totals.objects += u64::from(bytes.is_some());
                    totals.skipped += u64::from(bytes.is_none());
                    totals.bytes += bytes.unwrap_or_default();
                    totals.unknown_expiry += u64::from(!knows_expiry);
                    let is_overwritten = |previous: &Entry| {
                        previous.bucket != own_bucket && previous.blake3 != entry.blake3
                    };
                    totals.overwritten += u64::from(manifest.get(&key).is_some_and(is_overwritten));
                    manifest.set(&key, Entry { bucket: own_bucket.clone(), ..entry });
                }
                Ok(WriteOutcome::Gone) => totals.gone += 1,
                Err(WriteError::Siblings(count)) => {
                    totals.siblings += 1;
                    let key = format!("{key_prefix}{}", format_key(&key));
                    failures.push((key, format!("it has {count} values: merge them first")));
                }
                Err(WriteError::Failed(reason)) => {
                    totals.failed += 1;
                    failures.push((format!("{key_prefix}{}", format_key(&key)), reason));
                }
            }
        }
        if outcome.is_ok() {
            outcome = check_not_dropped(client, bucket, properties).await;
        }
        if outcome.is_ok() {
            for key in unseen {
                let file = files::key_to_path(&key).map(|relative| dir.join(relative));
                if file.is_ok_and(|file| file.is_file()) {
                    totals.deleted += 1;
                } else {
                    manifest.set(&key, Entry::default());
                }
            }
        }
        // Write the manifest even after a failure, for the files written so far.
        writer.dir.write_metadata(manifest::MANIFEST_FILE, manifest.encode()).await?;
        writer.dir.close(outcome.is_ok()).await?;
        outcome
    }
}

/// Fails if the bucket was dropped since its properties were read, which makes a listing end early.
async fn check_not_dropped(client: &Client, bucket: &[u8], before: &Bucket) -> Result<(), Failure> {
    if Bucket::fetch(&remote(client), bucket).await?.drops() <= before.drops() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "the export is incomplete, since {} was dropped meanwhile",
        format_key(bucket)
    ))
    .with_advice("only a backup can bring its objects back"))
}

fn key_stream(
    client: &Client,
    bucket: &[u8],
) -> impl Stream<Item = Result<Bytes, Failure>> + use<> {
    stream::try_unfold(remote(client).keys(bucket, KeysQuery::default()), async |mut keys| {
        Ok(retry::next(&Machine, &mut keys).await?.map(|key| (key, keys)))
    })
}

fn write_error(error: &impl ToString) -> WriteError {
    WriteError::Failed(error.to_string())
}

fn interrupted(signal: &str) -> Failure {
    Failure::new(format!("{signal}: the export is not complete"))
        .with_advice("run it again: files already written are skipped")
}

impl BucketWriter {
    async fn write(&self, key: &[u8]) -> Result<WriteOutcome, WriteError> {
        let relative = files::key_to_path(key).map_err(|reason| write_error(&reason))?;
        if relative.iter().next().is_some_and(manifest::is_reserved) {
            let reason =
                "exports use this name for files of their own: delete it if an import stored it";
            return Err(write_error(&reason));
        }
        let path = self.dir.path.join(relative);
        let name = ObjectName { bucket: &self.bucket, key };
        let (object, bytes) = if let Some(object) = self.get_if_unchanged(name, &path).await? {
            (object, None)
        } else {
            let options = RequestOptions::default();
            let fetched = stator_remote::retry(|| self.client.get(name, &options)).await;
            let object = match fetched.map_err(|error| write_error(&error))? {
                Fetched::Object(object) => object,
                Fetched::Siblings(conflict) => {
                    return Err(WriteError::Siblings(conflict.siblings.len()));
                }
                Fetched::NotFound { .. } => return Ok(WriteOutcome::Gone),
            };
            self.dir.write(&path, &object.value).await.map_err(WriteError::Failed)?;
            let bytes = object.value.len() as u64;
            (object, Some(bytes))
        };
        let expiry = self.expiry(name, &object.head).await;
        let knows_expiry = expiry.is_ok();
        let guessed_type = files::content_type(&path, &object.value);
        let entry = Entry {
            blake3: Some(files::digest(&object.value)),
            ..Entry::new(&object.head, guessed_type.as_deref(), expiry.unwrap_or_default())
        };
        Ok(WriteOutcome::Object { bytes, entry, knows_expiry })
    }

    /// Fetches an object's expiry in RFC 3339 format. Prefers the replicas, which report it without resending
    /// the value, and falls back to a full read because they may be unreachable from this machine.
    async fn expiry(
        &self,
        name: ObjectName<'_>,
        head: &Head,
    ) -> Result<Option<String>, ClientError> {
        if let Ok(expiry) = self.owners.expiry(name, head).await {
            return Ok(expiry);
        }
        let object = stator_remote::retry(|| self.client.get_stored(name)).await?;
        Ok(match object.values.first().map(|value| value.expiry) {
            Some(Expiry::At(at)) => Some(human::rfc3339(at)),
            Some(_) => None,
            // The object expired or was deleted after its value was read.
            None => Some(human::rfc3339(SystemTime::now())),
        })
    }

    /// Returns the object if neither it nor its file has changed since the last export. Queries the cluster
    /// only if the file exists.
    async fn get_if_unchanged(
        &self,
        name: ObjectName<'_>,
        path: &Path,
    ) -> Result<Option<Object>, WriteError> {
        if BucketName::is_strong_name(name.bucket) {
            // ETags of strong keys are small numbers, so they could match those from another cluster.
            return Ok(None);
        }
        let Some(previous) = self.previous.get(name.key) else { return Ok(None) };
        let Ok(metadata) = tokio::fs::symlink_metadata(path).await else { return Ok(None) };
        if !metadata.is_file() {
            return Ok(None);
        }
        let Ok(content) = tokio::fs::read(path).await else { return Ok(None) };
        let fetched = stator_remote::retry(|| files::head(&self.client, name)).await;
        let Fetched::Object(object) = fetched.map_err(|error| write_error(&error))? else {
            return Ok(None);
        };
        let is_same = previous.matches(&object.head, &files::digest(&content));
        Ok(is_same.then(|| Object { value: content.into(), ..object }))
    }
}

#[cfg(test)]
mod tests;
