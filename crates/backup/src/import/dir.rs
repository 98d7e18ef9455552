//! Stores a directory's files as objects, keyed by their relative paths.
//!
//! A file that can't be stored never prevents the others from being stored.
//!
//! An import is parallel and resumable: a file is skipped if its object has the same content. A changed file
//! is put with the context that was read, so that it replaces the old version.
//!
//! Metadata from an export's manifest is stored with each object. Objects that have expired since the export
//! are skipped.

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
use stator_core::quote::shell_path;
use stator_tool::failure::Failure;
use stator_tool::import::{fatal_import_error, is_denied};
use stator_tool::keys::format_key;
use stator_tool::progress::Progress;
use stator_tool::text;
use tokio::sync::Semaphore;
use walkdir::{DirEntry, WalkDir};

use crate::files;
use crate::manifest::{self, Entry, Manifest};

/// The limit on the total size of files in memory. A single larger file may exceed it.
const MAX_BUFFERED_KIB: u32 = 256 << 10;
/// Larger files are rejected without being read, since no node would accept them.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// Counts of a directory's entries, by outcome.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    pub skipped: u64,
    pub symlinks: u64,
    pub other_files: u64,
    /// Files and directories that match an `--exclude`.
    pub excluded: u64,
    /// Files whose objects have expired since the export.
    pub expired: u64,
    pub failed: u64,
    /// Files that failed because they exceed the maximum object size.
    pub too_large: u64,
    /// Files that failed because the user lacks permission.
    pub denied: u64,
    /// Failed puts that may still take effect.
    pub indeterminate: u64,
    pub seconds: f64,
}

#[derive(Default)]
struct Scan {
    files: Vec<PathBuf>,
    symlinks: u64,
    other: u64,
    excluded: u64,
    failures: Vec<(String, String)>,
}

struct Import {
    client: Client,
    bucket: Bytes,
    dir: PathBuf,
    manifest: Manifest,
    /// Limits the total size of files in memory, with one permit per KiB.
    memory: Semaphore,
}

enum FileOutcome {
    Put(u64),
    Skipped,
    Expired,
}

struct FileError {
    reason: String,
    outcome: Outcome,
    is_too_large: bool,
    is_denied: bool,
    /// An error that affects all files and aborts the import.
    fatal: Option<Box<Failure>>,
}

/// The result of an import.
pub struct ImportResult {
    pub totals: Totals,
    /// The name and error of each file that failed individually.
    pub failures: Vec<(String, String)>,
    /// The error that ended the import early. The remaining files count as failed.
    pub stopped_by: Option<Failure>,
}

/// A directory that has been scanned but not yet imported.
pub struct SourceDir {
    path: PathBuf,
    scan: Scan,
    manifest: Manifest,
}

impl SourceDir {
    /// Finds every regular file under `path` that matches none of the `.gitignore` patterns in `exclude`.
    pub fn scan(path: &Path, exclude: &[String]) -> Result<Self, Failure> {
        check_export(path)?;
        let scan = walk(path, &compile_excludes(path, exclude)?)?;
        Ok(Self { path: path.to_owned(), scan, manifest: Manifest::read(path)? })
    }

    /// The number of files to store.
    pub fn file_count(&self) -> u64 {
        self.scan.files.len() as u64
    }

    /// Stores the files, `jobs` at a time.
    pub async fn store(
        self,
        client: Client,
        bucket: Bytes,
        jobs: usize,
        progress: impl Progress,
    ) -> ImportResult {
        let Self { path: dir, mut scan, manifest } = self;
        let mut totals = Totals {
            symlinks: scan.symlinks,
            other_files: scan.other,
            excluded: scan.excluded,
            ..Totals::default()
        };
        let import = Arc::new(Import {
            client: client.with_confirmed_reads(),
            bucket,
            dir,
            manifest,
            memory: Semaphore::new(MAX_BUFFERED_KIB as usize),
        });
        let entries = (scan.files.len() + scan.failures.len()) as u64;
        let (is_stopped, mut stopped_by) = (AtomicBool::new(false), None);
        let mut results = stream::iter(std::mem::take(&mut scan.files))
            .take_while(|_| std::future::ready(!is_stopped.load(Ordering::Relaxed)))
            .map(|file| {
                let (import, path) = (Arc::clone(&import), file.clone());
                async move {
                    let result = tokio::spawn(async move { import.store(&path).await }).await;
                    (file, result)
                }
            })
            .buffer_unordered(jobs);
        while let Some((file, result)) = results.next().await {
            progress.advance(1);
            let result = result.unwrap_or_else(|error| Err(FileError::refused(error.to_string())));
            match result {
                Ok(FileOutcome::Put(bytes)) => {
                    totals.objects += 1;
                    totals.bytes += bytes;
                }
                Ok(FileOutcome::Skipped) => totals.skipped += 1,
                Ok(FileOutcome::Expired) => totals.expired += 1,
                Err(FileError { fatal: Some(failure), .. }) => {
                    is_stopped.store(true, Ordering::Relaxed);
                    stopped_by.get_or_insert(*failure);
                }
                Err(failure) => {
                    totals.indeterminate += u64::from(failure.outcome == Outcome::Indeterminate);
                    totals.denied += u64::from(failure.is_denied);
                    totals.too_large += u64::from(failure.is_too_large);
                    scan.failures.push((format_key(file.as_os_str().as_bytes()), failure.reason));
                }
            }
        }
        totals.failed = entries - (totals.objects + totals.skipped + totals.expired);
        ImportResult { totals, failures: scan.failures, stopped_by }
    }
}

/// Refuses an incomplete export, whose objects would lose their expiry, and an export of several buckets,
/// whose objects would get the wrong keys.
fn check_export(dir: &Path) -> Result<(), Failure> {
    let dir_name = dir.display();
    let partial = dir.join(manifest::PARTIAL_DIR);
    if partial.exists() {
        let failure = Failure::new(format!("{dir_name} is an export that is not complete"));
        return Err(failure.with_advice(format!(
            "export again into this folder; or delete {} to import what is there, where some objects may lack \
             their expiry",
            partial.display()
        )));
    }
    let is_export = |dir: &PathBuf| {
        [manifest::MANIFEST_FILE, manifest::PROPERTIES_FILE]
            .iter()
            .any(|name| dir.join(name).exists())
    };
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut subdirs: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    subdirs.sort();
    let Some(first) = subdirs.first().filter(|_| subdirs.iter().all(is_export)) else {
        return Ok(());
    };
    let bucket = shell_path(first.file_name().unwrap_or_default());
    let advice =
        format!("import one after the other: `stator import {bucket} {}`", shell_path(first));
    Err(Failure::usage(format!("{dir_name} has the exports of several buckets"))
        .with_advice(advice))
}

/// Compiles the patterns of `--exclude`.
fn compile_excludes(dir: &Path, patterns: &[String]) -> Result<Gitignore, Failure> {
    let mut builder = GitignoreBuilder::new(dir);
    for raw in patterns {
        let invalid = |error: ignore::Error| {
            Failure::usage(format!("--exclude {raw:?} is not a valid pattern: {error}"))
                .with_advice("write it as in .gitignore, such as '*.tmp', node_modules or /build")
        };
        // A path completed by the shell is relative to the current directory, not to `dir`.
        let stripped = Path::new(raw).strip_prefix(dir).ok().and_then(Path::to_str);
        let relative =
            stripped.filter(|relative| !relative.is_empty()).map(|relative| format!("/{relative}"));
        let pattern =
            relative.unwrap_or_else(|| raw.replacen("./", "/", usize::from(raw.starts_with("./"))));
        // Escape a leading `#`, which would start a comment in `.gitignore`.
        let pattern = if pattern.starts_with('#') { format!("\\{pattern}") } else { pattern };
        builder.add_line(None, &pattern).map_err(invalid)?;
    }
    builder.build().map_err(|error| Failure::usage(format!("--exclude: {error}")))
}

fn walk(dir: &Path, excludes: &Gitignore) -> Result<Scan, Failure> {
    if dir.is_file() {
        let (path, argument) = (dir.display(), shell_path(dir));
        let description =
            "neither a folder nor an RDB file, and its name does not end in .jsonl, .json or .csv";
        return Err(Failure::usage(format!("{path} is {description}")).with_advice(format!(
            "store one file with `stator put BUCKET KEY @{argument}`; for JSON Lines, add --format jsonl; \
             for CSV or JSON records, add --key-field NAME"
        )));
    }
    if !dir.is_dir() {
        return Err(Failure::usage(format!("the folder {} does not exist", dir.display()))
            .with_advice("name an existing folder"));
    }
    let mut scan = Scan::default();
    let mut excluded = 0;
    let is_included = |entry: &DirEntry| {
        if entry.depth() == 1 && manifest::is_reserved(entry.file_name()) {
            return false;
        }
        let is_excluded = entry.depth() > 0
            && excludes.matched(entry.path(), entry.file_type().is_dir()).is_ignore();
        excluded += u64::from(is_excluded);
        !is_excluded
    };
    // The directory itself may be a symbolic link, but links under it are not followed.
    for entry in WalkDir::new(dir).min_depth(1).into_iter().filter_entry(is_included) {
        match entry {
            Ok(entry) if entry.file_type().is_file() => scan.files.push(entry.into_path()),
            Ok(entry) if entry.file_type().is_symlink() => scan.symlinks += 1,
            Ok(entry) if entry.file_type().is_dir() => {}
            Ok(_) => scan.other += 1,
            Err(error) => {
                let path = error.path().unwrap_or(dir).as_os_str().as_bytes();
                scan.failures.push((format_key(path), error.to_string()));
            }
        }
    }
    scan.excluded = excluded;
    Ok(scan)
}

impl Import {
    async fn store(&self, file: &Path) -> Result<FileOutcome, FileError> {
        let unreadable =
            |error: std::io::Error| FileError::refused(format!("can't be read: {error}"));
        let size = tokio::fs::metadata(file).await.map_err(unreadable)?.len();
        if size > MAX_FILE_BYTES {
            let reason = format!("{} is more than an object can have", text::size(size));
            return Err(FileError { is_too_large: true, ..FileError::refused(reason) });
        }
        let kib = ((size >> 10) as u32 + 1).min(MAX_BUFFERED_KIB);
        let _permit = self.memory.acquire_many(kib).await.expect("the semaphore is never closed");
        let content = tokio::fs::read(file).await.map_err(unreadable)?;
        let key = files::path_to_key(&self.dir, file)
            .ok_or_else(|| FileError::refused("is outside the folder".to_owned()))?;
        let Entry { content_type, meta, .. } = self.manifest.get(&key).cloned().unwrap_or_default();
        let ttl = self.manifest.get(&key).and_then(Entry::remaining_ttl);
        if ttl.is_some_and(|remaining| remaining.is_zero()) {
            return Ok(FileOutcome::Expired);
        }
        let name = ObjectName { bucket: &self.bucket, key: &key };
        let bytes = content.len() as u64;
        let object = NewObject {
            content_type: content_type.or_else(|| files::content_type(file, &content)),
            value: content.into(),
            meta: meta.into_iter().collect(),
            // Round up, since TTLs are stored in whole seconds.
            ttl: ttl.map(|remaining| Duration::from_secs(remaining.as_secs() + 1)),
        };
        let to_error = |error| FileError::from_client_error(&error, &self.bucket);
        let context = context_if_changed(&self.client, name, &object).await.map_err(to_error)?;
        let Some(context) = context else { return Ok(FileOutcome::Skipped) };
        let options = RequestOptions::default();
        stator_remote::retry(|| self.client.put(name, object.clone(), context.as_ref(), &options))
            .await
            .map_err(to_error)?;
        Ok(FileOutcome::Put(bytes))
    }
}

/// Returns the context for a put, or `None` if the object already has the same content and metadata.
async fn context_if_changed(
    client: &Client,
    name: ObjectName<'_>,
    new: &NewObject,
) -> Result<Option<Option<Context>>, ClientError> {
    let options = RequestOptions::default();
    match stator_remote::retry(|| client.get(name, &options)).await? {
        Fetched::Object(object) => {
            // Keep an explicitly set content type, but add a missing one.
            let is_untyped = object
                .head
                .content_type
                .as_deref()
                .is_none_or(|stored| stored == files::DEFAULT_CONTENT_TYPE);
            let new_type = new.content_type.as_deref();
            let needs_type = is_untyped
                && new_type.is_some_and(|new_type| new_type != files::DEFAULT_CONTENT_TYPE);
            let has_meta = new.meta.iter().all(|entry| object.head.meta.contains(entry));
            let is_unchanged = object.value == new.value && has_meta && !needs_type;
            Ok((!is_unchanged).then_some(object.head.context))
        }
        Fetched::Siblings(siblings) => Ok(Some(siblings.context)),
        Fetched::NotFound { context } => Ok(Some(context)),
    }
}

impl FileError {
    fn refused(reason: String) -> Self {
        Self {
            reason,
            outcome: Outcome::Refused,
            is_too_large: false,
            is_denied: false,
            fatal: None,
        }
    }

    fn from_client_error(error: &ClientError, bucket: &[u8]) -> Self {
        let is_too_large =
            matches!(error, ClientError::Problem(problem) if problem.slug == "object-too-large");
        let fatal = fatal_import_error(error, bucket).map(Box::new);
        Self {
            reason: error.to_string(),
            outcome: error.outcome(),
            is_too_large,
            is_denied: is_denied(error),
            fatal,
        }
    }
}

#[cfg(test)]
mod tests;
