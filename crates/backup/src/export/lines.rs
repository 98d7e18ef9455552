//! Writes objects as JSON Lines, to a file or to stdout.
//!
//! The file atomically replaces any older one once it is complete. Objects are written in listing order.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;
use serde::Serialize;
use stator_client::{Client, ObjectName};
use stator_tool::bucket::Bucket;
use stator_tool::failure::Failure;
use stator_tool::keys::format_key;
use stator_tool::progress::Progress;
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use super::{check_not_dropped, interrupted, key_stream};
use crate::line;

/// Counts of the listed keys, by outcome.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    /// Keys that were listed but whose object was gone when it was read.
    pub gone: u64,
    pub failed: u64,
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
pub struct Export {
    pub client: Client,
    pub jobs: usize,
    pub target: Target,
    /// Receives the name of the signal that interrupts the export.
    pub stop: oneshot::Receiver<&'static str>,
    pub progress: Box<dyn Progress>,
    pub totals: Totals,
}

impl Export {
    /// Writes every object of a bucket.
    pub async fn export_bucket(
        &mut self,
        bucket: &Bytes,
        properties: &Bucket,
    ) -> Result<(), Failure> {
        let has_ttl = properties.has_ttl();
        let Self { client, jobs, target, stop, progress, totals } = self;
        let keys = key_stream(client, bucket);
        let reads = keys.map(|key| {
            let (client, bucket) = (client.clone(), bucket.clone());
            async move {
                let key = key?;
                let task = tokio::spawn(async move {
                    let name = ObjectName { bucket: &bucket, key: &key };
                    let result = stator_remote::retry(|| client.get_stored(name)).await;
                    let line = result.map(|object| {
                        (!object.values.is_empty()).then(|| line::write(name, &object, has_ttl))
                    });
                    (key, line)
                });
                task.await.map_err(|error| Failure::new(format!("a read has stopped: {error}")))
            }
        });
        let mut reads = std::pin::pin!(reads.buffered(*jobs));
        loop {
            let next = tokio::select! {
                next = reads.next() => next,
                Ok(signal) = &mut *stop => return Err(interrupted(signal)),
            };
            let Some(next) = next else {
                return check_not_dropped(client, bucket, properties).await;
            };
            progress.advance(1);
            match next? {
                (_, Ok(Some(line))) => {
                    target.write(&line)?;
                    totals.objects += 1;
                    totals.bytes += line.len() as u64;
                }
                (_, Ok(None)) => totals.gone += 1,
                (key, Err(error)) => {
                    let name = format!("{}/{}", format_key(bucket), format_key(&key));
                    progress.failed(&name, &error.to_string());
                    totals.failed += 1;
                }
            }
        }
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
        Ok(Self::File(BufWriter::new(file.map_err(|error| path_error(path, &error))?)))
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
