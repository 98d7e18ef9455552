//! Writes objects as JSON Lines, to a file or to stdout.
//!
//! The file atomically replaces any older one once it is complete. Objects are written in listing order.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;
use std::pin::pin;

use futures_util::StreamExt;
use serde::Serialize;
use stator_client::ObjectName;
use stator_tool::bucket::SavedBucket;
use stator_tool::cluster::Remote;
use stator_tool::export::Source;
use stator_tool::failure::Failure;
use stator_tool::progress::Progress;
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use super::interrupted;
use crate::line;

const FILE_BUFFER_BYTES: usize = 64 << 10;

/// Counts of the listed keys, by outcome.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    /// Keys that were listed but whose object was gone when it was read.
    pub gone: u64,
    pub seconds: f64,
}

/// The export's destination.
pub enum Target {
    Stdout(BufWriter<io::Stdout>),
    /// A device or a pipe, which is written directly instead of being replaced.
    Pipe(BufWriter<std::fs::File>),
    File(BufWriter<NamedTempFile>),
}

/// An export of buckets as JSON Lines.
pub struct Export<'a> {
    pub cluster: Remote,
    pub target: Target,
    /// Receives the name of the signal that interrupts the export.
    pub stop: oneshot::Receiver<&'static str>,
    pub progress: &'a dyn Progress,
    pub totals: Totals,
}

impl Export<'_> {
    /// Writes every object of a source.
    pub async fn export_bucket(&mut self, source: &Source) -> Result<(), Failure> {
        let saved = SavedBucket { name: None, ..source.saved.clone() };
        let mut properties = (saved != SavedBucket::default()).then_some(saved);
        let mut objects = pin!(source.objects(&self.cluster));
        loop {
            let next = tokio::select! {
                biased;
                Ok(signal) = &mut self.stop => {
                    return Err(interrupted(signal).with_advice("run it again: it starts over, and an earlier file stays until it has ended"));
                }
                next = objects.next() => next,
            };
            let Some((key, object)) = next.transpose()? else { break };
            self.progress.advance(1);
            if object.values.is_empty() {
                self.totals.gone += 1;
                continue;
            }
            let name = ObjectName { bucket: &source.bucket, key: &key };
            let line = line::write(name, &object, source.has_ttl, properties.take());
            self.target.write(&line)?;
            self.totals.objects += 1;
            self.totals.bytes += line.len() as u64;
        }
        properties
            .map_or(Ok(()), |saved| self.target.write(&line::write_bucket(&source.bucket, &saved)))
    }
}

impl Target {
    /// Opens a file, a pipe or a device; `-` is stdout.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        if path == Path::new("-") {
            return Ok(Self::Stdout(BufWriter::new(io::stdout())));
        }
        if path.exists() && !path.is_file() {
            let file = std::fs::File::options().write(true).open(path);
            return Ok(Self::Pipe(BufWriter::new(file.map_err(|error| path_error(path, &error))?)));
        }
        let dir = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let mut builder = tempfile::Builder::new();
        // Use the usual permissions for a new file, subject to the umask.
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o666));
        let file = builder.tempfile_in(dir.unwrap_or(Path::new(".")));
        let file = file.map_err(|error| path_error(path, &error))?;
        Ok(Self::File(BufWriter::with_capacity(FILE_BUFFER_BYTES, file)))
    }

    fn write(&mut self, line: &[u8]) -> Result<(), Failure> {
        let result = match self {
            Self::Stdout(out) => return out.write_all(line).map_err(|error| stdout_error(&error)),
            Self::Pipe(out) => out.write_all(line),
            Self::File(out) => out.write_all(line),
        };
        result.map_err(|error| write_error(&error))
    }

    /// Flushes the output. A file is synced and then renamed to `path`.
    pub fn close(self, path: &Path) -> Result<(), Failure> {
        let result = match self {
            Self::Stdout(mut out) => return out.flush().map_err(|error| stdout_error(&error)),
            Self::Pipe(mut out) => out.flush(),
            Self::File(out) => {
                let file = out.into_inner().map_err(|error| write_error(error.error()))?;
                file.as_file().sync_all().map_err(|error| write_error(&error))?;
                // Resolve symbolic links, so that the link is kept and points to the new file.
                let destination = path.canonicalize().unwrap_or_else(|_| path.to_owned());
                file.persist(destination).map_err(|error| path_error(path, &error.error))?;
                Ok(())
            }
        };
        result.map_err(|error| write_error(&error))
    }
}

fn path_error(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("can't write {}: {error}", path.display()))
}

fn write_error(error: &io::Error) -> Failure {
    Failure::new(format!("the export can't be written: {error}"))
}

/// Treats a broken pipe on stdout as success, because a reader such as `head` may stop early and the shell
/// reports the reader's exit status. This doesn't apply to named pipes.
fn stdout_error(error: &io::Error) -> Failure {
    if error.kind() == ErrorKind::BrokenPipe { Failure::broken_pipe() } else { write_error(error) }
}
