//! `stator export`: writes a bucket's objects as files, with the key as path, or as JSON Lines.
//!
//! Works in parallel and can be resumed: what is the same as in the last export, by the manifest, is
//! skipped. Keys that are no valid path below the folder are listed and skipped, and so are objects with
//! several values, since only the application can choose between those. What a file can't say about its
//! object goes into the folder's manifest, and the bucket's properties into a file of their own. A signal ends
//! an export early, with the manifest of what is there.

mod folder;
mod lines;

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::Value;
use stator_client::human::counted;
use stator_client::{
    BucketDocument, Client, Fetched, KeyStream, KeysQuery, Object, ObjectName, RequestOptions,
};
use stator_tool::owners::Owners;
use tokio::sync::oneshot;

use self::folder::Folder;
use crate::cli::ExportArgs;
use crate::commands::bucket::{incomplete, note_empty};
use crate::commands::files;
use crate::commands::manifest::{self, Entry, Manifest};
use crate::commands::properties;
use crate::failure::{Ended, Exit, Failure};
use crate::key_format::{KeyFormat, show};
use crate::output;
use crate::signals::StopSignals;

#[derive(Default, Serialize)]
struct Totals {
    objects: u64,
    bytes: u64,
    skipped: u64,
    /// Keys that were listed but whose object was gone when it was read.
    gone: u64,
    /// Keys with several values.
    siblings: u64,
    failed: u64,
    /// Files of the last export whose objects no longer exist.
    deleted: u64,
    /// Exported objects that may expire, though the manifest doesn't say so.
    unknown_expiry: u64,
    seconds: f64,
}

impl Totals {
    /// Whether not even a key was listed.
    const fn is_empty(&self) -> bool {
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

struct Export {
    client: Client,
    owners: Arc<Owners>,
    /// The properties of a bucket that nobody has configured.
    defaults: BucketDocument,
    jobs: usize,
    /// The name of the first signal.
    stop: oneshot::Receiver<&'static str>,
    bar: ProgressBar,
    totals: Totals,
    failures: Vec<(String, String)>,
    is_interrupted: bool,
}

/// Writes every object of the bucket, or of all buckets, below the folder or to a file.
pub(super) async fn run(args: ExportArgs) -> Ended {
    if lines::are_wanted(&args) {
        return lines::run(args).await;
    }
    note_if_named_like_a_file(&args);
    let started = Instant::now();
    let client = args.connection.client()?;
    let owners = Arc::new(Owners::find(&client).await?);
    let defaults = properties::defaults(&client).await?;
    let list = if args.all { Some(client.buckets().await?) } else { None };
    let mut export = Export {
        client,
        owners,
        defaults,
        jobs: args.jobs.get(),
        // Until now there was nothing to save, and a signal ended the process.
        stop: StopSignals::listen()?.first(),
        bar: files::progress_bar(None),
        totals: Totals::default(),
        failures: Vec::new(),
        is_interrupted: false,
    };
    let mut left_out = Vec::new();
    if let Some(bucket) = &args.bucket {
        let bucket = Bytes::copy_from_slice(bucket.as_bytes());
        let properties = export.client.bucket(&bucket).await?;
        export.bucket(&bucket, &properties, &args.target, "").await?;
    }
    for properties in list.iter().flat_map(|list| &list.buckets) {
        let Some(shown) = properties.get("bucket").and_then(Value::as_str) else { continue };
        let bucket = KeyFormat::Percent.read(OsStr::new(shown))?;
        let dir = args.target.join(folder_of(&bucket));
        let done = export.bucket(&bucket, properties, &dir, &format!("{shown}/")).await;
        match done {
            Err(failure) if !export.is_interrupted => left_out.push((shown.to_owned(), failure)),
            done => done?,
        }
    }
    export.bar.finish_and_clear();
    export.totals.seconds = started.elapsed().as_secs_f64();
    if let Some(bucket) = args.bucket.filter(|_| export.totals.is_empty()) {
        note_empty(&bucket);
    }
    let ended = report(&export.totals, &export.failures, args.connection.json);
    if !left_out.is_empty() {
        return Err(without(&left_out));
    }
    match list.filter(|list| !list.complete) {
        Some(list) if ended.is_ok() => Err(incomplete(&list.not_asked)),
        _ => ended,
    }
}

fn note_if_named_like_a_file(args: &ExportArgs) {
    let extension = args.target.extension().unwrap_or_default();
    let is_file_like = ["json", "csv", "gz", "zst", "zip", "tar"].iter().any(|it| extension == *it);
    if is_file_like && args.format.is_none() && !args.target.exists() {
        let target = args.target.display();
        anstream::eprintln!(
            "note: {target} will be a folder. For one file, export to FILE.jsonl, or to - and into a pipe"
        );
    }
}

/// The failure for buckets that are not exported, or not as a whole.
fn without(buckets: &[(String, Failure)]) -> Failure {
    let reasons = buckets.iter().map(|(bucket, why)| (bucket.clone(), why.cause().to_owned()));
    files::report_failures(&reasons.collect::<Vec<_>>());
    let count = counted(buckets.len() as u64, "bucket");
    Failure::new(format!("{count} could not be exported as a whole"))
        .try_next("see the reasons above; exporting again skips the files already written")
}

/// The folder for a bucket: its name, with characters that folders can't have percent-encoded.
fn folder_of(bucket: &[u8]) -> String {
    let name = show(bucket).replace('/', "%2F");
    if name.starts_with('.') { name.replacen('.', "%2E", 1) } else { name }
}

impl Export {
    /// Writes every object of a bucket below a folder. `before` is put before the names of failed keys.
    async fn bucket(
        &mut self,
        bucket: &Bytes,
        properties: &BucketDocument,
        dir: &Path,
        before: &str,
    ) -> Result<(), Failure> {
        properties::check_bucket(dir, properties)?;
        // Files of earlier exports may remain, and what is known of their objects with them.
        let last = Manifest::read(dir)?;
        let mut manifest = last.clone();
        let mut unseen: BTreeSet<Vec<u8>> = last.keys().map(<[u8]>::to_vec).collect();
        let Self { client, owners, defaults, jobs, stop, bar, totals, failures, is_interrupted } =
            self;
        let source = Arc::new(Source {
            client: client.clone(),
            owners: Arc::clone(owners),
            bucket: bucket.clone(),
            folder: Folder::open(dir)?,
            last,
        });
        let properties = properties::text(properties, defaults);
        source.folder.note(manifest::PROPERTIES, properties).await?;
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
            bar.inc(1);
            unseen.remove(&key[..]);
            match result {
                Ok(Written::Object { bytes, entry, knows_expiry }) => {
                    totals.objects += u64::from(bytes.is_some());
                    totals.skipped += u64::from(bytes.is_none());
                    totals.bytes += bytes.unwrap_or_default();
                    totals.unknown_expiry += u64::from(!knows_expiry);
                    manifest.set(&key, entry);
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
        let expiry = self.owners.expiry(name, &object.head).await;
        let knows_expiry = expiry.is_ok();
        let named = files::content_type(&path, &object.value);
        let entry = Entry {
            blake3: Some(files::digest(&object.value)),
            ..Entry::of(&object.head, named.as_deref(), expiry.unwrap_or_default())
        };
        Ok(Written::Object { bytes, entry, knows_expiry })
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

fn report(totals: &Totals, failures: &[(String, String)], json: bool) -> Ended {
    files::report_failures(failures);
    if json {
        output::json(totals)?;
    } else {
        let Totals { objects, bytes, seconds, skipped, .. } = *totals;
        output::line(&files::copied(objects, bytes, seconds, skipped))?;
    }
    if totals.deleted > 0 {
        anstream::eprintln!(
            "note: {} of earlier exports no longer exist, but their files are still here: delete the \
             folder and export again, or an import brings them back",
            counted(totals.deleted, "object")
        );
    }
    if totals.unknown_expiry > 0 {
        anstream::eprintln!(
            "note: {} exported without an expiry, since none of the nodes that know it could be \
             asked: imported again, they never expire",
            counted(totals.unknown_expiry, "object")
        );
    }
    if failures.is_empty() {
        return Ok(Exit::Done);
    }
    let failure =
        Failure::new(format!("{} could not be exported", counted(failures.len() as u64, "object")));
    if totals.failed == 0 {
        let failure = failure.try_next("merge the siblings of these objects, and export again");
        return Err(failure.exit_with(Exit::Siblings));
    }
    Err(failure.try_next("see the reasons above; exporting again skips the files already written"))
}

#[cfg(test)]
mod tests;
