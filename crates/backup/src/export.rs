//! Writes a bucket's objects as files, with the key as path; [`lines`] writes them as JSON Lines.
//!
//! Works in parallel and can be resumed: what is the same as in the last export, by the manifest, is
//! skipped. Keys that are no valid path below the folder are listed and skipped, and so are objects with
//! several values, since only the application can choose between those. What a file can't say about its
//! object goes into the folder's manifest, and the bucket's properties into a file of their own. A signal ends
//! an export early, with the manifest of what is there.

mod folder;
pub mod lines;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use stator_client::{
    BucketDocument, Client, ClientError, Expiry, Fetched, Head, KeyStream, KeysQuery, Object,
    ObjectName, RequestOptions, human,
};
use stator_tool::failure::Failure;
use stator_tool::keys::show;
use stator_tool::owners::Owners;
use tokio::sync::oneshot;

use self::folder::Folder;
use crate::files;
use crate::manifest::{self, Entry, Manifest};
use crate::progress::Progress;
use crate::properties;

/// What became of the keys that were listed.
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
    /// Files of the last export whose objects no longer exist.
    pub deleted: u64,
    /// Exported objects that may expire, though the manifest doesn't say so.
    pub unknown_expiry: u64,
    /// Files of another bucket in the same folder that now have other contents.
    pub overwritten: u64,
    pub seconds: f64,
}

impl Totals {
    /// Whether not even a key was listed.
    pub const fn is_empty(&self) -> bool {
        self.objects + self.skipped + self.gone + self.siblings + self.failed == 0
    }
}

enum Written {
    Object {
        /// The size of the file; none if it was there already.
        bytes: Option<u64>,
        entry: Entry,
        knows_expiry: bool,
    },
    Gone,
}

enum NotWritten {
    Siblings(usize),
    Failed(String),
}

/// What is needed to write the objects of one bucket.
struct Source {
    client: Client,
    owners: Arc<Owners>,
    bucket: Bytes,
    folder: Folder,
    /// The manifest of the last export.
    last: Manifest,
}

/// An export of buckets into folders.
pub struct Export {
    pub client: Client,
    pub owners: Arc<Owners>,
    /// The properties of a bucket that nobody has configured.
    pub defaults: BucketDocument,
    pub jobs: usize,
    /// The name of the first signal.
    pub stop: oneshot::Receiver<&'static str>,
    pub progress: Box<dyn Progress>,
    pub totals: Totals,
    pub failures: Vec<(String, String)>,
    /// Remarks for the user.
    pub notes: Vec<String>,
    pub is_interrupted: bool,
}

/// The folder for a bucket: its name, with characters that folders can't have percent-encoded.
pub fn folder_of(bucket: &[u8]) -> String {
    let name = show(bucket).replace('/', "%2F");
    if name.starts_with('.') { name.replacen('.', "%2E", 1) } else { name }
}

impl Export {
    /// Writes every object of a bucket below a folder. `before` is put before the names of failed keys.
    pub async fn bucket(
        &mut self,
        bucket: &Bytes,
        properties: &BucketDocument,
        dir: &Path,
        before: &str,
    ) -> Result<(), Failure> {
        let other_bucket = properties::other_bucket(dir, properties)?;
        let own_bucket = other_bucket.is_some().then(|| show(bucket));
        // Files of earlier exports may remain, and what is known of their objects with them.
        let last = Manifest::read(dir)?;
        let mut manifest = last.clone();
        let mut unseen: BTreeSet<Vec<u8>> =
            last.keys(own_bucket.as_deref()).map(<[u8]>::to_vec).collect();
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
        let source = Arc::new(Source {
            client: client.clone(),
            owners: Arc::clone(owners),
            bucket: bucket.clone(),
            folder: Folder::open(dir)?,
            last,
        });
        if let Some(other) = other_bucket {
            notes.push(format!(
                "{} also has the export of the bucket {other}: an import stores all its files in one \
                 bucket, with the properties of {other}. To keep buckets apart, give each its own folder",
                dir.display()
            ));
        } else {
            let properties = properties::text(properties, defaults);
            source.folder.note(manifest::PROPERTIES, properties).await?;
        }
        let keys = listed(client.keys(bucket, KeysQuery::default()));
        let mut written = std::pin::pin!(
            keys.map(|key| {
                let source = Arc::clone(&source);
                async move {
                    let key = key?;
                    let name = key.clone();
                    let result = tokio::spawn(async move { source.write(&name).await }).await;
                    let result = result.unwrap_or_else(|error| Err(failed(&error)));
                    Ok::<_, Failure>((key, result))
                }
            })
            .buffer_unordered(*jobs)
        );
        let mut ended = Ok(());
        loop {
            let item = tokio::select! {
                item = written.next() => item,
                Ok(signal) = &mut *stop => {
                    *is_interrupted = true;
                    Some(Err(interrupted(signal)))
                }
            };
            let (key, result) = match item {
                None => break,
                Some(Ok(done)) => done,
                Some(Err(failure)) => {
                    ended = Err(failure);
                    break;
                }
            };
            progress.advance(1);
            unseen.remove(&key[..]);
            match result {
                Ok(Written::Object { bytes, entry, knows_expiry }) => {
                    totals.objects += u64::from(bytes.is_some());
                    totals.skipped += u64::from(bytes.is_none());
                    totals.bytes += bytes.unwrap_or_default();
                    totals.unknown_expiry += u64::from(!knows_expiry);
                    let is_overwritten =
                        |last: &Entry| last.bucket != own_bucket && last.blake3 != entry.blake3;
                    totals.overwritten += u64::from(manifest.get(&key).is_some_and(is_overwritten));
                    manifest.set(&key, Entry { bucket: own_bucket.clone(), ..entry });
                }
                Ok(Written::Gone) => totals.gone += 1,
                Err(NotWritten::Siblings(count)) => {
                    totals.siblings += 1;
                    let key = format!("{before}{}", show(&key));
                    failures.push((key, format!("it has {count} values: merge them first")));
                }
                Err(NotWritten::Failed(why)) => {
                    totals.failed += 1;
                    failures.push((format!("{before}{}", show(&key)), why));
                }
            }
        }
        if ended.is_ok() {
            for key in unseen {
                let file = files::path_of(&key).map(|below| dir.join(below));
                if file.is_ok_and(|file| file.is_file()) {
                    totals.deleted += 1;
                } else {
                    manifest.set(&key, Entry::default());
                }
            }
        }
        // The files that were written before a failure need it too.
        source.folder.note(manifest::NAME, manifest.text()).await?;
        source.folder.close(ended.is_ok()).await?;
        ended
    }
}

fn listed(keys: KeyStream) -> impl futures_util::Stream<Item = Result<Bytes, Failure>> {
    stream::try_unfold(keys, async |mut keys| {
        let next = files::next_key(&mut keys).await?;
        Ok(next.map(|entry| (entry.key, keys)))
    })
}

fn failed(error: &impl ToString) -> NotWritten {
    NotWritten::Failed(error.to_string())
}

fn interrupted(signal: &str) -> Failure {
    Failure::new(format!("{signal}: the export is not complete"))
        .try_next("run it again: files already written are skipped")
}

impl Source {
    async fn write(&self, key: &[u8]) -> Result<Written, NotWritten> {
        let below = files::path_of(key).map_err(|why| failed(&why))?;
        if below.iter().next().is_some_and(manifest::is_of_export) {
            let why =
                "exports use this name for files of their own: delete it if an import stored it";
            return Err(failed(&why));
        }
        let path = self.folder.path.join(below);
        let name = ObjectName { bucket: &self.bucket, key };
        let (object, bytes) = if let Some(object) = self.unchanged(name, &path).await? {
            (object, None)
        } else {
            let options = RequestOptions::default();
            let found = files::retried(|| self.client.get(name, &options)).await;
            let object = match found.map_err(|error| failed(&error))? {
                Fetched::Object(object) => object,
                Fetched::Siblings(held) => return Err(NotWritten::Siblings(held.siblings.len())),
                Fetched::NotFound { .. } => return Ok(Written::Gone),
            };
            self.folder.place(&path, &object.value).await.map_err(NotWritten::Failed)?;
            let bytes = object.value.len() as u64;
            (object, Some(bytes))
        };
        let expiry = self.expiry(name, &object.head).await;
        let knows_expiry = expiry.is_ok();
        let named = files::content_type(&path, &object.value);
        let entry = Entry {
            blake3: Some(files::digest(&object.value)),
            ..Entry::of(&object.head, named.as_deref(), expiry.unwrap_or_default())
        };
        Ok(Written::Object { bytes, entry, knows_expiry })
    }

    /// When an object expires, in RFC 3339. Replicas say that without sending the value again, but this machine may
    /// reach none of them.
    async fn expiry(
        &self,
        name: ObjectName<'_>,
        head: &Head,
    ) -> Result<Option<String>, ClientError> {
        if let Ok(expiry) = self.owners.expiry(name, head).await {
            return Ok(expiry);
        }
        let object = files::retried(|| self.client.get_stored(name)).await?;
        Ok(match object.values.first().map(|value| value.expiry) {
            Some(Expiry::At(at)) => Some(human::rfc3339(at)),
            Some(_) => None,
            // It has expired or was deleted since its value was read.
            None => Some(human::rfc3339(SystemTime::now())),
        })
    }

    /// The object, if neither it nor its file has changed since the last export. Asks the cluster only if
    /// there is a file.
    async fn unchanged(
        &self,
        name: ObjectName<'_>,
        path: &Path,
    ) -> Result<Option<Object>, NotWritten> {
        if name.bucket.starts_with(b"strong.") {
            // Entity tags of strong keys are small numbers, which another cluster has too.
            return Ok(None);
        }
        let Some(last) = self.last.get(name.key) else { return Ok(None) };
        let Ok(metadata) = tokio::fs::symlink_metadata(path).await else { return Ok(None) };
        if !metadata.is_file() {
            return Ok(None);
        }
        let Ok(content) = tokio::fs::read(path).await else { return Ok(None) };
        let found = files::retried(|| files::head(&self.client, name)).await;
        let Fetched::Object(object) = found.map_err(|error| failed(&error))? else {
            return Ok(None);
        };
        let is_same = last.is_of(&object.head, &files::digest(&content));
        Ok(is_same.then(|| Object { value: content.into(), ..object }))
    }
}

#[cfg(test)]
mod tests;
