//! Detects and refuses Redis append-only files (AOFs). The importer can't replay their commands, and
//! importing only the RDB part would yield stale data.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{BufReader, Read};
use std::path::{Path, PathBuf};

use stator_tool::failure::Failure;

use super::text::display_name;
use crate::rdb::{AofPart, Rdb};

const ADVICE: &str = "import from the running server, or from the RDB file that `redis-cli --rdb dump.rdb` \
                      saves. If it is gone, start one on a copy of these files: `redis-server \
                      --appendonly yes --dir FOLDER`";

/// Fails if `path` is an AOF that contains commands, a part of one, or an AOF directory. Called before any
/// key is stored.
pub fn refuse_aof(path: &Path) -> Result<(), Failure> {
    let is_aof = if path.is_dir() {
        !listed_files(path).is_empty()
    } else {
        path.is_file() && (is_manifest(path) || has_later_files(path) || has_later_commands(path))
    };
    if is_aof { Err(refusal(path)) } else { Ok(()) }
}

/// Fails if the input starts with a Redis command or an AOF timestamp annotation.
pub fn refuse_commands(path: &Path, start: &[u8]) -> Result<(), Failure> {
    let rest = start.strip_prefix(b"*").or_else(|| start.strip_prefix(b"#TS:")).unwrap_or_default();
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    if digits > 0 && rest[digits..].starts_with(b"\r") { Err(refusal(path)) } else { Ok(()) }
}

fn refusal(path: &Path) -> Failure {
    let name = display_name(path);
    Failure::usage(format!(
        "{name} belongs to an append-only file of Redis, whose commands can't be imported"
    ))
    .with_advice(ADVICE)
}

/// The error for a file that turned out to be part of an AOF after its keys were stored.
pub(super) fn partial_import_error(path: &Path) -> Failure {
    let name = display_name(path);
    Failure::new(format!(
        "{name} was imported only in part: it begins an append-only file, or more data follows its \
         RDB part, so later writes are missing"
    ))
    .with_advice(ADVICE)
}

/// Whether a manifest in the same directory lists `path`. If so, [`refuse_aof`] has checked the other parts.
pub(super) fn is_listed_in_manifest(path: &Path) -> bool {
    listed_files(parent_dir(path)).iter().any(|file| file.file_name() == path.file_name())
}

fn has_later_files(path: &Path) -> bool {
    let has_commands = |file: &PathBuf| {
        file.file_name() != path.file_name() && !file.metadata().is_ok_and(|file| file.len() == 0)
    };
    is_listed_in_manifest(path) && listed_files(parent_dir(path)).iter().any(has_commands)
}

/// Whether commands follow the file's RDB part. Only files marked as an AOF preamble are scanned.
fn has_later_commands(path: &Path) -> bool {
    let scan = || {
        let mut file = Rdb::open(BufReader::new(File::open(path).ok()?), false).ok()?;
        while file.next().ok()?.is_some() {
            file.origin().aof.filter(|part| *part == AofPart::Preamble)?;
        }
        file.has_tail().ok()
    };
    scan().unwrap_or(false)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn is_manifest(path: &Path) -> bool {
    !parts(path).is_empty()
}

/// The current parts listed by the manifests in `dir`.
fn listed_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.flat_map(|entry| parts(&entry.path())).collect()
}

/// The base and incremental files that a manifest lists. Empty if the file isn't a manifest.
fn parts(manifest: &Path) -> Vec<PathBuf> {
    let mut text = String::new();
    if manifest.extension() == Some(OsStr::new("manifest")) && manifest.is_file() {
        let _ = File::open(manifest).and_then(|file| file.take(1 << 20).read_to_string(&mut text));
    }
    let part = |line: &str| {
        let (name, rest) = line.strip_prefix("file ")?.rsplit_once(" seq ")?;
        let is_current = rest.contains(" type b") || rest.contains(" type i");
        is_current.then(|| parent_dir(manifest).join(name.trim_matches('"')))
    };
    text.lines().filter_map(part).collect()
}
