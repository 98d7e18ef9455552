//! Writes objects as JSON Lines, to a file or to stdout.
//!
//! The file appears once it is complete, in place of an older one. Objects come in the order of the listing.

use std::ffi::OsStr;
use std::io::{self, BufWriter, ErrorKind, Write};
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use futures_util::StreamExt;
use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::Value;
use stator_client::human::counted;
use stator_client::{BucketDocument, Client, KeysQuery, ObjectName};
use tempfile::NamedTempFile;
use tokio::sync::oneshot;

use super::{interrupted, listed};
use crate::cli::{ExportArgs, Format};
use crate::commands::bucket::{incomplete, note_empty};
use crate::commands::{files, line, properties};
use crate::failure::{Ended, Exit, Failure};
use crate::key_format::{KeyFormat, show};
use crate::output;
use crate::signals::StopSignals;

#[derive(Default, Serialize)]
struct Totals {
    objects: u64,
    bytes: u64,
    /// Keys that were listed but whose object was gone when it was read.
    gone: u64,
    failed: u64,
    seconds: f64,
}

/// Where the lines go.
enum Target {
    Stdout(BufWriter<io::Stdout>),
    /// A device or a pipe, which stays what it is.
    Pipe(BufWriter<std::fs::File>),
    File(BufWriter<NamedTempFile>),
}

struct Export {
    client: Client,
    jobs: usize,
    target: Target,
    /// The name of the first signal.
    stop: oneshot::Receiver<&'static str>,
    bar: ProgressBar,
    totals: Totals,
}

/// Whether JSON Lines are asked for.
pub(super) fn are_wanted(args: &ExportArgs) -> bool {
    match args.format {
        Some(format) => format == Format::Jsonl,
        None => {
            args.target == Path::new("-") || files::is_lines(&args.target) && !args.target.is_dir()
        }
    }
}

/// Writes every object of the bucket, or of all buckets.
pub(super) async fn run(args: ExportArgs) -> Ended {
    let started = Instant::now();
    let client = args.connection.client()?;
    let defaults = properties::defaults(&client).await?;
    let list = if args.all { Some(client.buckets().await?) } else { None };
    let mut buckets = Vec::new();
    if let Some(bucket) = &args.bucket {
        let bucket = KeyFormat::Raw.read(bucket)?;
        buckets.push((bucket.clone(), client.bucket(&bucket).await?));
    }
    for properties in list.iter().flat_map(|list| &list.buckets) {
        let Some(shown) = properties.get("bucket").and_then(Value::as_str) else { continue };
        buckets.push((KeyFormat::Percent.read(OsStr::new(shown))?, properties.clone()));
    }
    let mut export = Export {
        client,
        jobs: args.jobs.get(),
        target: Target::open(&args.target)?,
        stop: StopSignals::listen()?.first(),
        bar: files::progress_bar(None),
        totals: Totals::default(),
    };
    for (bucket, properties) in &buckets {
        export.bucket(bucket, properties).await?;
    }
    let Export { target, bar, mut totals, .. } = export;
    let is_stdout = matches!(target, Target::Stdout(_));
    bar.finish_and_clear();
    if let Some(bucket) = args.bucket.filter(|_| totals.objects + totals.gone + totals.failed == 0)
    {
        let is_unknown = buckets.iter().all(|(_, it)| it.get("made") == Some(&Value::Bool(false)));
        let has_lines = args.target.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
        if is_unknown && has_lines && !is_stdout {
            let (bucket, file) = (bucket.display(), args.target.display());
            return Err(Failure::usage(format!(
                "there is no bucket {bucket}, so {file} was left as it is"
            ))
            .try_next("`stator bucket list` shows all buckets"));
        }
        note_empty(&bucket);
    }
    target.close(&args.target)?;
    totals.seconds = started.elapsed().as_secs_f64();
    for (bucket, properties) in &buckets {
        note_properties(bucket, properties, &defaults);
    }
    totals.report(is_stdout, args.connection.json)?;
    match list.filter(|list| !list.complete) {
        Some(list) => Err(incomplete(&list.not_asked)),
        None => Ok(Exit::Done),
    }
}

/// Names what lines can't say: how the bucket is set up.
fn note_properties(bucket: &Bytes, properties: &BucketDocument, defaults: &BucketDocument) {
    let chosen = properties::settings(properties, defaults);
    // Whoever may not ask for the defaults can't know what was chosen.
    if !chosen.is_empty() && !defaults.is_empty() {
        let bucket = show(bucket);
        anstream::eprintln!(
            "note: JSON Lines don't have the properties of the bucket {bucket}; before an import \
             into a new cluster, run `stator bucket set {bucket} {chosen}`"
        );
    }
}

impl Export {
    async fn bucket(&mut self, bucket: &Bytes, properties: &BucketDocument) -> Result<(), Failure> {
        let has_ttl = properties.get("ttl").is_some_and(|ttl| *ttl != Value::Null);
        let Self { client, jobs, target, stop, bar, totals } = self;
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
            bar.inc(1);
            match next? {
                (_, Ok(Some(line))) => {
                    target.write(&line)?;
                    totals.objects += 1;
                    totals.bytes += line.len() as u64;
                }
                (_, Ok(None)) => totals.gone += 1,
                (key, Err(error)) => {
                    let name = format!("{}/{}", show(bucket), show(&key));
                    bar.suspend(|| anstream::eprintln!("failed: {name}: {error}"));
                    totals.failed += 1;
                }
            }
        }
    }
}

impl Target {
    fn open(path: &Path) -> Result<Self, Failure> {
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
            Self::Stdout(out) => out.write_all(line),
            Self::Pipe(out) => out.write_all(line),
            Self::File(out) => out.write_all(line),
        };
        written.map_err(|error| not_written(&error))
    }

    /// Puts a file in its place once it is on disk.
    fn close(self, path: &Path) -> Result<(), Failure> {
        let flushed = match self {
            Self::Stdout(mut out) => out.flush(),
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
    match error.kind() {
        ErrorKind::BrokenPipe => Failure::reader_gone(),
        _ => Failure::new(format!("the export can't be written: {error}")),
    }
}

impl Totals {
    /// Reports on stderr what would stand among the lines on stdout.
    fn report(&self, is_stdout: bool, json: bool) -> Result<(), Failure> {
        let Self { objects, bytes, seconds, failed, .. } = *self;
        let text = if json {
            serde_json::to_string(self).expect("numbers are JSON")
        } else {
            let objects = counted(objects, "object");
            format!("{objects}, {} in {seconds:.1} s", output::size(bytes))
        };
        if is_stdout {
            anstream::eprintln!("{text}");
        } else {
            output::line(&text)?;
        }
        if failed == 0 {
            return Ok(());
        }
        let failed = counted(failed, "object");
        Err(Failure::new(format!("{failed} could not be exported")).try_next("export again"))
    }
}
