//! Stores a directory's files as objects, keyed by their relative paths.
//!
//! Metadata from an export's manifest is stored with each object, and the bucket gets the export's properties.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use serde::Serialize;
use stator_client::StoredValue;
use stator_client::human::counted;
use stator_core::quote::shell_path;
use stator_tool::bucket::SavedBucket;
use stator_tool::failure::Failure;
use stator_tool::import::Object;
use stator_tool::keys::format_key;
use stator_tool::text;
use walkdir::{DirEntry, WalkDir};

use super::intake::{BlockingIntake, Record};
use crate::manifest::{self, Manifest};
use crate::{files, properties};

/// Larger files are rejected without being read, since no node would accept them.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// Counts of the entries that are not imported.
#[derive(Clone, Copy, Default, Serialize)]
pub struct LeftOut {
    pub symlinks: u64,
    pub other_files: u64,
    /// Files and directories that match an `--exclude`.
    pub excluded: u64,
}

#[derive(Default)]
struct Scan {
    files: Vec<PathBuf>,
    left_out: LeftOut,
    /// The first entry that is neither a file nor a directory.
    first_special: Option<PathBuf>,
    failures: Vec<(String, String)>,
}

/// A directory that has been scanned but not yet imported.
pub struct SourceDir {
    path: PathBuf,
    scan: Scan,
    manifest: Manifest,
    properties: Option<SavedBucket>,
}

impl SourceDir {
    /// Finds every regular file under `path` that matches none of the `.gitignore` patterns in `exclude`.
    pub fn scan(path: &Path, exclude: &[String]) -> Result<Self, Failure> {
        check_export(path)?;
        let scan = walk(path, &compile_excludes(path, exclude)?)?;
        Ok(Self {
            path: path.to_owned(),
            scan,
            manifest: Manifest::read(path)?,
            properties: properties::read(path)?,
        })
    }

    pub const fn left_out(&self) -> LeftOut {
        self.scan.left_out
    }

    /// Submits the files.
    pub(super) fn read(mut self, bucket: &Bytes, intake: &BlockingIntake) -> Result<(), Failure> {
        if let Some(saved) = self.properties.take() {
            intake.prepare(bucket.clone(), saved)?;
        }
        intake.expect(self.scan.files.len() as u64)?;
        for (location, reason) in std::mem::take(&mut self.scan.failures) {
            intake.submit(Record::Invalid { location, reason })?;
        }
        for file in &self.scan.files {
            intake.submit(self.record(bucket, file))?;
        }
        let Some(first) = &self.scan.first_special else { return Ok(()) };
        let LeftOut { symlinks, other_files, .. } = self.scan.left_out;
        let text = format!(
            "{} and {} not imported, such as {}",
            counted(symlinks, "symbolic link"),
            counted(other_files, "special file"),
            format_key(first.as_os_str().as_bytes())
        );
        intake.gap(text, "leave them out with --exclude or --partial; all other files are imported")
    }

    fn record(&self, bucket: &Bytes, file: &Path) -> Record {
        let location = format_key(file.as_os_str().as_bytes());
        let size = file.metadata().map_or(0, |metadata| metadata.len());
        if size > MAX_FILE_BYTES {
            let reason = format!("{} is more than an object can have", text::size(size));
            return Record::TooLarge { location, reason };
        }
        let content = match std::fs::read(file) {
            Ok(content) => content,
            Err(error) => {
                return Record::Invalid { location, reason: format!("can't be read: {error}") };
            }
        };
        let key = files::path_to_key(&self.path, file).expect("the walk stays in its folder");
        let entry = self.manifest.get(&key).cloned().unwrap_or_default();
        let version = entry.version();
        let value = StoredValue {
            expiry: entry.expiry(),
            content_type: entry.content_type.or_else(|| files::content_type(file, &content)),
            value: content.into(),
            meta: entry.meta,
            written_at: None,
        };
        let object =
            Object { bucket: bucket.clone(), key: key.into(), values: vec![value], version };
        Record::Object { location, object }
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
            Ok(entry) if entry.file_type().is_dir() => {}
            Ok(entry) => {
                let LeftOut { symlinks, other_files, .. } = &mut scan.left_out;
                *(if entry.file_type().is_symlink() { symlinks } else { other_files }) += 1;
                scan.first_special.get_or_insert_with(|| entry.into_path());
            }
            Err(error) => {
                let path = error.path().unwrap_or(dir).as_os_str().as_bytes();
                scan.failures.push((format_key(path), error.to_string()));
            }
        }
    }
    scan.left_out.excluded = excluded;
    Ok(scan)
}

#[cfg(test)]
mod tests;
