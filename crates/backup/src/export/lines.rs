//! Writes objects as JSON Lines, to a file or to stdout.
//!
//! The file appears once it is complete, in place of an older one. Objects come in the order of the listing.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;

use bytes::Bytes;
use futures_util::StreamExt;
use serde::Serialize;
use serde_json::Value;
use stator_client::{BucketDocument, Client, KeysQuery, ObjectName};
use stator_tool::failure::Failure;
use stator_tool::keys::show;
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use super::{interrupted, listed};
use crate::progress::Progress;
use crate::{files, line};

/// What became of the keys that were listed.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    /// Keys that were listed but whose object was gone when it was read.
    pub gone: u64,
    pub failed: u64,
    pub seconds: f64,
}

/// Where the lines go.
pub enum Target {
    Stdout(BufWriter<io::Stdout>),
    /// A device or a pipe, which stays what it is.
    Pipe(BufWriter<std::fs::File>),
    File(BufWriter<NamedTempFile>),
}

/// An export of buckets as JSON Lines.
pub struct Export {
    pub client: Client,
    pub jobs: usize,
    pub target: Target,
    /// The name of the first signal.
    pub stop: oneshot::Receiver<&'static str>,
    pub progress: Box<dyn Progress>,
    pub totals: Totals,
}

impl Export {
    /// Writes every object of a bucket.
    pub async fn bucket(
        &mut self,
        bucket: &Bytes,
        properties: &BucketDocument,
    ) -> Result<(), Failure> {
        let has_ttl = properties.get("ttl").is_some_and(|ttl| *ttl != Value::Null);
        let Self { client, jobs, target, stop, progress, totals } = self;
        let keys = listed(client.keys(bucket, KeysQuery::default()));
        let read = keys.map(|key| {
            let (client, bucket) = (client.clone(), bucket.clone());
            async move {
                let key = key?;
                let reading = tokio::spawn(async move {
                    let name = ObjectName { bucket: &bucket, key: &key };
                    let found = files::retried(|| client.get_stored(name)).await;
                    let line = found.map(|object| {
                        (!object.values.is_empty()).then(|| line::write(name, &object, has_ttl))
                    });
                    (key, line)
                });
                reading.await.map_err(|error| Failure::new(format!("a read has stopped: {error}")))
            }
        });
        let mut read = std::pin::pin!(read.buffered(*jobs));
        loop {
            let next = tokio::select! {
                next = read.next() => next,
                Ok(signal) = &mut *stop => return Err(interrupted(signal)),
            };
            let Some(next) = next else { return Ok(()) };
            progress.advance(1);
            match next? {
                (_, Ok(Some(line))) => {
                    target.write(&line)?;
                    totals.objects += 1;
                    totals.bytes += line.len() as u64;
                }
                (_, Ok(None)) => totals.gone += 1,
                (key, Err(error)) => {
                    let name = format!("{}/{}", show(bucket), show(&key));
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
            return Ok(Self::Pipe(BufWriter::new(file.map_err(|error| unwritable(path, &error))?)));
        }
        let folder = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let mut builder = tempfile::Builder::new();
        // The umask applies as for any new file.
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o666));
        let file = builder.tempfile_in(folder.unwrap_or(Path::new(".")));
        Ok(Self::File(BufWriter::new(file.map_err(|error| unwritable(path, &error))?)))
    }

    fn write(&mut self, line: &[u8]) -> Result<(), Failure> {
        let written = match self {
            Self::Stdout(out) => return out.write_all(line).map_err(|error| not_printed(&error)),
            Self::Pipe(out) => out.write_all(line),
            Self::File(out) => out.write_all(line),
        };
        written.map_err(|error| not_written(&error))
    }

    /// Puts a file in its place once it is on disk.
    pub fn close(self, path: &Path) -> Result<(), Failure> {
        let flushed = match self {
            Self::Stdout(mut out) => return out.flush().map_err(|error| not_printed(&error)),
            Self::Pipe(mut out) => out.flush(),
            Self::File(out) => {
                let file = out.into_inner().map_err(|error| not_written(error.error()))?;
                file.as_file().sync_all().map_err(|error| not_written(&error))?;
                // A link stays, and leads to the new file.
                let place = path.canonicalize().unwrap_or_else(|_| path.to_owned());
                file.persist(place).map_err(|error| unwritable(path, &error.error))?;
                Ok(())
            }
        };
        flushed.map_err(|error| not_written(&error))
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("can't write {}: {error}", path.display()))
}

fn not_written(error: &io::Error) -> Failure {
    Failure::new(format!("the export can't be written: {error}"))
}

/// The reader of stdout may stop early, as `head` does, and the shell reports its status. Nobody reports that of the
/// reader of a named pipe.
fn not_printed(error: &io::Error) -> Failure {
    if error.kind() == ErrorKind::BrokenPipe { Failure::reader_gone() } else { not_written(error) }
}
