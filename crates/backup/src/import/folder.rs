//! Stores a folder's files as objects, with the relative path as key.
//!
//! A file that can't be stored never prevents the others from being stored.
//!
//! Works in parallel and can be resumed: a file is skipped if its object has the same content. A changed file is put
//! with the context that was read, so that it replaces the old version.
//!
//! What the manifest of an export says about an object is stored with it, and objects that have expired
//! since are left out.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use serde::Serialize;
use stator_client::{
    Client, ClientError, Context, Fetched, NewObject, ObjectName, Outcome, RequestOptions,
};
use stator_tool::failure::Failure;
use stator_tool::keys::show;
use stator_tool::text;
use tokio::sync::Semaphore;
use walkdir::{DirEntry, WalkDir};

use super::store::{fatal, is_denied};
use crate::files;
use crate::manifest::{self, Entry, Manifest};
use crate::progress::Progress;

/// How much of all files together is in memory at a time. A single larger file may exceed this.
const IN_MEMORY_KIB: u32 = 256 << 10;
/// No node accepts objects of this size, so such files need not be read.
const NEVER_TAKEN: u64 = 1 << 30;

/// What became of the entries of a folder.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    pub symlinks: u64,
    pub other_files: u64,
    /// Files and folders that match an `--exclude`.
    pub excluded: u64,
    /// Files whose objects have expired since the export.
    pub expired: u64,
    pub failed: u64,
    /// Failed files that are larger than an object may be.
    pub too_large: u64,
    /// Failed files for which the user lacks a permission.
    pub denied: u64,
    /// Failed puts that may appear later.
    pub indeterminate: u64,
    pub seconds: f64,
}

#[derive(Default)]
struct Found {
    files: Vec<PathBuf>,
    symlinks: u64,
    other: u64,
    excluded: u64,
    failures: Vec<(String, String)>,
}

struct Import {
    client: Client,
    bucket: Bytes,
    folder: PathBuf,
    manifest: Manifest,
    /// Limits the files in memory, in KiB.
    room: Semaphore,
}

enum Stored {
    Put(u64),
    Skipped,
    Expired,
}

struct NotStored {
    why: String,
    outcome: Outcome,
    is_too_large: bool,
    is_denied: bool,
    /// The end of the import, if no other file can be stored either.
    fatal: Option<Box<Failure>>,
}

/// The result of an import.
pub struct Imported {
    pub totals: Totals,
    /// The name and the reason of each file that failed by itself.
    pub failures: Vec<(String, String)>,
    /// The error that ended the import early. The remaining files count as failed.
    pub stopped_by: Option<Failure>,
}

/// A folder whose files are known, and not stored yet.
pub struct Folder {
    path: PathBuf,
    found: Found,
    manifest: Manifest,
}

impl Folder {
    /// Finds every regular file below a folder that matches none of these `.gitignore` patterns.
    pub fn scan(path: &Path, exclude: &[String]) -> Result<Self, Failure> {
        check_export(path)?;
        let found = walk(path, &excluded(path, exclude)?)?;
        Ok(Self { path: path.to_owned(), found, manifest: Manifest::read(path)? })
    }

    /// The number of files to store.
    pub fn files(&self) -> u64 {
        self.found.files.len() as u64
    }

    /// Stores the files, `jobs` at a time.
    pub async fn store(
        self,
        client: Client,
        bucket: Bytes,
        jobs: usize,
        progress: impl Progress,
    ) -> Imported {
        let Self { path: folder, mut found, manifest } = self;
        let mut totals = Totals {
            symlinks: found.symlinks,
            other_files: found.other,
            excluded: found.excluded,
            ..Totals::default()
        };
        let import = Arc::new(Import {
            client,
            bucket,
            folder,
            manifest,
            room: Semaphore::new(IN_MEMORY_KIB as usize),
        });
        let entries = (found.files.len() + found.failures.len()) as u64;
        let (is_stopped, mut stopped_by) = (AtomicBool::new(false), None);
        let mut stored = stream::iter(std::mem::take(&mut found.files))
            .take_while(|_| std::future::ready(!is_stopped.load(Ordering::Relaxed)))
            .map(|file| {
                let (import, path) = (Arc::clone(&import), file.clone());
                async move {
                    let result = tokio::spawn(async move { import.store(&path).await }).await;
                    (file, result)
                }
            })
            .buffer_unordered(jobs);
        while let Some((file, result)) = stored.next().await {
            progress.advance(1);
            let result = result.unwrap_or_else(|error| Err(NotStored::refused(error.to_string())));
            match result {
                Ok(Stored::Put(bytes)) => {
                    totals.objects += 1;
                    totals.bytes += bytes;
                }
                Ok(Stored::Skipped) => totals.skipped += 1,
                Ok(Stored::Expired) => totals.expired += 1,
                Err(NotStored { fatal: Some(failure), .. }) => {
                    is_stopped.store(true, Ordering::Relaxed);
                    stopped_by.get_or_insert(*failure);
                }
                Err(failure) => {
                    totals.indeterminate += u64::from(failure.outcome == Outcome::Indeterminate);
                    totals.denied += u64::from(failure.is_denied);
                    totals.too_large += u64::from(failure.is_too_large);
                    found.failures.push((show(file.as_os_str().as_bytes()), failure.why));
                }
            }
        }
        totals.failed = entries - (totals.objects + totals.skipped + totals.expired);
        Imported { totals, failures: found.failures, stopped_by }
    }
}

/// Refuses folders that are no complete export of one bucket: objects would lose their expiry, or get other names.
fn check_export(folder: &Path) -> Result<(), Failure> {
    let shown = folder.display();
    let partial = folder.join(manifest::PARTIAL);
    if partial.exists() {
        let failure = Failure::new(format!("{shown} is an export that is not complete"));
        return Err(failure.try_next(format!(
            "export again into this folder; or delete {} to import what is there, where some objects may lack \
             their expiry",
            partial.display()
        )));
    }
    let is_export = |folder: &PathBuf| {
        [manifest::NAME, manifest::PROPERTIES].iter().any(|name| folder.join(name).exists())
    };
    let below = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut below: Vec<PathBuf> =
        below.map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    below.sort();
    let Some(first) = below.first().filter(|_| below.iter().all(is_export)) else { return Ok(()) };
    let bucket = first.file_name().unwrap_or_default().to_string_lossy();
    let way = format!("import one after the other: `stator import {bucket} {}`", first.display());
    Err(Failure::usage(format!("{shown} has the exports of several buckets")).try_next(way))
}

/// Compiles the patterns of `--exclude`.
fn excluded(folder: &Path, patterns: &[String]) -> Result<Gitignore, Failure> {
    let mut builder = GitignoreBuilder::new(folder);
    for given in patterns {
        let wrong = |error: ignore::Error| {
            Failure::usage(format!("--exclude {given:?} is not a valid pattern: {error}"))
                .try_next("write it as in .gitignore, such as '*.tmp', node_modules or /build")
        };
        // A path completed by the shell is relative to the current directory, not to the folder.
        let from_here = Path::new(given).strip_prefix(folder).ok().and_then(Path::to_str);
        let below = from_here.filter(|below| !below.is_empty()).map(|below| format!("/{below}"));
        let pattern = below
            .unwrap_or_else(|| given.replacen("./", "/", usize::from(given.starts_with("./"))));
        // Patterns have no comments here.
        let pattern = if pattern.starts_with('#') { format!("\\{pattern}") } else { pattern };
        builder.add_line(None, &pattern).map_err(wrong)?;
    }
    builder.build().map_err(|error| Failure::usage(format!("--exclude: {error}")))
}

fn walk(folder: &Path, excluded: &Gitignore) -> Result<Found, Failure> {
    if folder.is_file() {
        let path = folder.display();
        let what =
            "neither a folder nor an RDB file, and its name does not end in .jsonl, .json or .csv";
        return Err(Failure::usage(format!("{path} is {what}")).try_next(format!(
            "store one file with `stator put BUCKET KEY @{path}`; for JSON Lines, add --format jsonl; \
             for CSV or JSON records, add --key-field NAME"
        )));
    }
    if !folder.is_dir() {
        return Err(Failure::usage(format!("the folder {} does not exist", folder.display()))
            .try_next("name an existing folder"));
    }
    let mut found = Found::default();
    let mut left_out = 0;
    let is_wanted = |entry: &DirEntry| {
        if entry.depth() == 1 && manifest::is_of_export(entry.file_name()) {
            return false;
        }
        let is_excluded = entry.depth() > 0
            && excluded.matched(entry.path(), entry.file_type().is_dir()).is_ignore();
        left_out += u64::from(is_excluded);
        !is_excluded
    };
    // The folder itself may be a symbolic link; links below it are not followed.
    for entry in WalkDir::new(folder).min_depth(1).into_iter().filter_entry(is_wanted) {
        match entry {
            Ok(entry) if entry.file_type().is_file() => found.files.push(entry.into_path()),
            Ok(entry) if entry.file_type().is_symlink() => found.symlinks += 1,
            Ok(entry) if entry.file_type().is_dir() => {}
            Ok(_) => found.other += 1,
            Err(error) => {
                let path = error.path().unwrap_or(folder).as_os_str().as_bytes();
                found.failures.push((show(path), error.to_string()));
            }
        }
    }
    found.excluded = left_out;
    Ok(found)
}

impl Import {
    async fn store(&self, file: &Path) -> Result<Stored, NotStored> {
        let unreadable =
            |error: std::io::Error| NotStored::refused(format!("can't be read: {error}"));
        let size = tokio::fs::metadata(file).await.map_err(unreadable)?.len();
        if size > NEVER_TAKEN {
            let why = format!("{} is more than an object can have", text::size(size));
            return Err(NotStored { is_too_large: true, ..NotStored::refused(why) });
        }
        let room = ((size >> 10) as u32 + 1).min(IN_MEMORY_KIB);
        let _room = self.room.acquire_many(room).await.expect("nobody closes it");
        let content = tokio::fs::read(file).await.map_err(unreadable)?;
        let key = files::key_of(&self.folder, file)
            .ok_or_else(|| NotStored::refused("is outside the folder".to_owned()))?;
        let Entry { content_type, meta, .. } = self.manifest.get(&key).cloned().unwrap_or_default();
        let ttl = self.manifest.get(&key).and_then(Entry::time_left);
        if ttl.is_some_and(|left| left.is_zero()) {
            return Ok(Stored::Expired);
        }
        let name = ObjectName { bucket: &self.bucket, key: &key };
        let bytes = content.len() as u64;
        let object = NewObject {
            content_type: content_type.or_else(|| files::content_type(file, &content)),
            value: content.into(),
            meta: meta.into_iter().collect(),
            // Only whole seconds can be stored.
            ttl: ttl.map(|left| Duration::from_secs(left.as_secs() + 1)),
        };
        let failed = |error| NotStored::of(&error, &self.bucket);
        let stored = covered(&self.client, name, &object).await.map_err(failed)?;
        let Some(context) = stored else { return Ok(Stored::Skipped) };
        let options = RequestOptions::default();
        files::retried(|| self.client.put(name, object.clone(), context.as_ref(), &options))
            .await
            .map_err(failed)?;
        Ok(Stored::Put(bytes))
    }
}

/// The context for a put; none if the object exists with the right content and metadata.
async fn covered(
    client: &Client,
    name: ObjectName<'_>,
    new: &NewObject,
) -> Result<Option<Option<Context>>, ClientError> {
    let options = RequestOptions::default();
    match files::retried(|| client.get(name, &options)).await? {
        Fetched::Object(object) => {
            // Keep a type that somebody has chosen, but add a missing one.
            let untyped =
                object.head.content_type.as_deref().is_none_or(|held| held == files::UNTYPED);
            let known = new.content_type.as_deref();
            let lacks_type = untyped && known.is_some_and(|known| known != files::UNTYPED);
            let has_meta = new.meta.iter().all(|given| object.head.meta.contains(given));
            let is_there = object.value == new.value && has_meta && !lacks_type;
            Ok((!is_there).then_some(object.head.context))
        }
        Fetched::Siblings(siblings) => Ok(Some(siblings.context)),
        Fetched::NotFound { context } => Ok(Some(context)),
    }
}

impl NotStored {
    fn refused(why: String) -> Self {
        Self { why, outcome: Outcome::Refused, is_too_large: false, is_denied: false, fatal: None }
    }

    fn of(error: &ClientError, bucket: &[u8]) -> Self {
        let is_too_large =
            matches!(error, ClientError::Problem(problem) if problem.slug == "object-too-large");
        let fatal = fatal(error, bucket).map(Box::new);
        Self {
            why: error.to_string(),
            outcome: error.outcome(),
            is_too_large,
            is_denied: is_denied(error),
            fatal,
        }
    }
}

#[cfg(test)]
mod tests;
