//! `stator export`: writes the objects of buckets as files, with the key as path, or as JSON Lines.

use std::path::Path;
use std::time::Instant;

use stator_backup::export::{self as folder, bucket_dir_name, lines};
use stator_client::human::counted;
use stator_remote::remote;
use stator_tool::cluster::Remote;
use stator_tool::export::{self, Extent, Source};
use stator_tool::selector::Selector;

use crate::cli::{ExportArgs, Format};
use crate::commands::bucket::note_empty;
use crate::commands::files::{self, Bar};
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::output;
use crate::signals::StopSignals;

/// An export whose sources are ready to be read.
struct Job {
    args: ExportArgs,
    cluster: Remote,
    sources: Vec<Source>,
    extent: Extent,
    started: Instant,
}

/// Exports one bucket, or all buckets, to a directory or a file.
pub(super) async fn run(args: ExportArgs) -> CommandResult {
    let started = Instant::now();
    let client = args.connection.with_failover(args.connection.client().await?).await?;
    let cluster = remote(&client);
    let selector = args.bucket.as_deref().map(Selector::parse);
    let extent = if args.partial { Extent::Partial } else { Extent::Complete };
    let bar = Bar::new(None);
    let sources = export::prepare(&cluster, selector.as_ref(), extent, &bar).await?;
    if sources.iter().all(|source| source.prefix.is_empty()) {
        bar.expect_buckets(
            &client,
            &sources.iter().map(|source| &source.bucket).collect::<Vec<_>>(),
        )
        .await;
    }
    let job = Job { args, cluster, sources, extent, started };
    if is_lines(&job.args) { job.write_lines(bar).await } else { job.write_folder(bar).await }
}

/// Whether the flags or the target's name select JSON Lines.
fn is_lines(args: &ExportArgs) -> bool {
    match args.format {
        Some(format) => format == Format::Jsonl,
        None => {
            args.target == Path::new("-") || files::is_jsonl(&args.target) && !args.target.is_dir()
        }
    }
}

impl Job {
    async fn write_lines(self, bar: Bar) -> CommandResult {
        let mut export = lines::Export {
            cluster: self.cluster.clone(),
            target: lines::Target::open(&self.args.target)?,
            stop: StopSignals::listen()?.first(),
            progress: &bar,
            totals: lines::Totals::default(),
        };
        for source in &self.sources {
            export.export_bucket(source).await?;
        }
        let lines::Export { target, mut totals, .. } = export;
        drop(bar);
        let is_stdout = matches!(target, lines::Target::Stdout(_));
        target.close(&self.args.target)?;
        totals.seconds = self.started.elapsed().as_secs_f64();
        self.note_if_empty(totals.objects);
        let text = if self.args.connection.json {
            serde_json::to_string(&totals).expect("numbers are JSON")
        } else {
            format!(
                "{}, {} in {:.1} s",
                counted(totals.objects, "object"),
                output::size(totals.bytes),
                totals.seconds
            )
        };
        if is_stdout {
            anstream::eprintln!("{text}");
        } else {
            output::line(&text)?;
        }
        Ok(Exit::Success)
    }

    async fn write_folder(self, bar: Bar) -> CommandResult {
        note_file_like_target(&self.args);
        let mut export = folder::Export {
            cluster: self.cluster.clone(),
            extent: self.extent,
            jobs: self.args.jobs.get(),
            // Install the signal handlers only now. Until this point there is nothing to save, so a signal can
            // simply kill the process.
            stop: StopSignals::listen()?.first(),
            progress: &bar,
            totals: folder::Totals::default(),
            failures: Vec::new(),
            is_interrupted: false,
        };
        let mut failed_buckets = Vec::new();
        for source in &self.sources {
            if !self.args.all {
                export.export_bucket(source, &self.args.target, "").await?;
                continue;
            }
            let name = format_key(&source.bucket);
            let dir = self.args.target.join(bucket_dir_name(&source.bucket));
            match export.export_bucket(source, &dir, &format!("{name}/")).await {
                Err(failure) if !export.is_interrupted => {
                    failed_buckets.push((name, failure.cause().to_owned()));
                }
                result => result?,
            }
        }
        let folder::Export { mut totals, mut failures, .. } = export;
        if self.args.all && self.extent == Extent::Complete {
            for name in folder::other_exports(&self.args.target, &self.sources) {
                totals.stale += 1;
                failures.push((
                    name,
                    "its bucket doesn't exist: delete the folder, or move it away".to_owned(),
                ));
            }
        }
        drop(bar);
        totals.seconds = self.started.elapsed().as_secs_f64();
        self.note_if_empty(totals.objects + totals.skipped + totals.siblings + totals.failed);
        let result = report(&totals, &failures, self.args.connection.json);
        if failed_buckets.is_empty() {
            return result;
        }
        files::report_failures(&failed_buckets);
        let count = counted(failed_buckets.len() as u64, "bucket");
        Err(Failure::new(format!("{count} could not be exported as a whole"))
            .with_advice(RETRY_ADVICE))
    }

    fn note_if_empty(&self, objects: u64) {
        if let (0, Some(bucket)) = (objects, &self.args.bucket) {
            note_empty(bucket);
        }
    }
}

const RETRY_ADVICE: &str = "see the reasons above; exporting again skips the files already written";

fn note_file_like_target(args: &ExportArgs) {
    let extension = args.target.extension().unwrap_or_default();
    let is_file_like =
        ["json", "csv", "gz", "zst", "zip", "tar"].iter().any(|known| extension == *known);
    if is_file_like && args.format.is_none() && !args.target.exists() {
        let target = args.target.display();
        anstream::eprintln!(
            "note: {target} will be a folder. For one file, export to FILE.jsonl, or to - and into a pipe"
        );
    }
}

fn report(totals: &folder::Totals, failures: &[(String, String)], json: bool) -> CommandResult {
    files::report_failures(failures);
    if json {
        output::json(totals)?;
    } else {
        let folder::Totals { objects, bytes, seconds, skipped, deleted, .. } = *totals;
        output::line(&files::copy_summary(objects, bytes, seconds, skipped))?;
        if deleted > 0 {
            output::line(&format!(
                "{} deleted, since their objects are gone",
                counted(deleted, "file")
            ))?;
        }
    }
    let missing = counted(totals.failed + totals.siblings, "object");
    let failure = Failure::new(format!("{missing} could not be exported"));
    if totals.failed > 0 {
        Err(failure.with_advice(RETRY_ADVICE))
    } else if totals.siblings > 0 {
        Err(failure
            .with_advice("merge the siblings of these objects, and export again")
            .with_exit(Exit::Siblings))
    } else if totals.stale > 0 {
        Err(Failure::new(format!(
            "the folder has {} without an object",
            counted(totals.stale, "file")
        ))
        .with_advice("delete those above, or export to a new folder"))
    } else {
        Ok(Exit::Success)
    }
}
