//! `stator export`: writes the objects of buckets as files, with the key as path, or as JSON Lines.

mod lines;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use stator_backup::export::{Export, Totals, bucket_dir_name};
use stator_client::human::counted;
use stator_remote::remote;
use stator_tool::bucket::Bucket;
use stator_tool::owners::Owners;
use stator_tool::repairs::{self, Coverage};

use crate::cli::ExportArgs;
use crate::commands::bucket::{incomplete_error, note_empty};
use crate::commands::files::{self, Bar};
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::KeyFormat;
use crate::output;
use crate::signals::StopSignals;

/// Exports one bucket, or all buckets, to a directory or a file.
pub(super) async fn run(args: ExportArgs) -> CommandResult {
    if lines::is_selected(&args) {
        return lines::run(args).await;
    }
    note_file_like_target(&args);
    let started = Instant::now();
    let client = args.connection.client().await?;
    let coverage = repairs::wait_for_export(&remote(&client), &Bar::new(None)).await;
    let owners = Arc::new(Owners::discover(&remote(&client)).await?);
    let defaults = Bucket::defaults(&remote(&client)).await?;
    let list = if args.all { Some(client.buckets().await?) } else { None };
    let mut export = Export {
        client: args.connection.with_failover(client).await?,
        owners,
        defaults,
        jobs: args.jobs.get(),
        // Install the signal handlers only now. Until this point there is nothing to save, so a signal can
        // simply kill the process.
        stop: StopSignals::listen()?.first(),
        progress: Box::new(Bar::new(None)),
        totals: Totals::default(),
        failures: Vec::new(),
        notes: Vec::new(),
        is_interrupted: false,
    };
    let mut failed_buckets = Vec::new();
    if let Some(bucket) = &args.bucket {
        let bucket = Bytes::copy_from_slice(bucket.as_bytes());
        let properties = Bucket::from(export.client.bucket(&bucket).await?);
        export.export_bucket(&bucket, &properties, &args.target, "").await?;
    }
    for properties in list.iter().flat_map(|list| &list.buckets).cloned().map(Bucket::from) {
        let name = properties.name();
        let bucket = KeyFormat::Percent.decode(OsStr::new(name))?;
        let dir = args.target.join(bucket_dir_name(&bucket));
        let result = export.export_bucket(&bucket, &properties, &dir, &format!("{name}/")).await;
        match result {
            Err(failure) if !export.is_interrupted => {
                failed_buckets.push((name.to_owned(), failure));
            }
            result => result?,
        }
    }
    drop(export.progress);
    export.totals.seconds = started.elapsed().as_secs_f64();
    let is_empty = export.totals.is_empty() && coverage == Coverage::Complete;
    if let Some(bucket) = args.bucket.filter(|_| is_empty) {
        note_empty(&bucket);
    }
    for note in &export.notes {
        anstream::eprintln!("note: {note}");
    }
    let result = report(&export.totals, &export.failures, args.connection.json);
    if !failed_buckets.is_empty() {
        return Err(failed_buckets_error(&failed_buckets));
    }
    let exit = result?;
    coverage.check()?;
    match list.filter(|list| !list.complete) {
        Some(list) => Err(incomplete_error(&list.not_asked)),
        None => Ok(exit),
    }
}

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

/// The error for buckets whose export failed, wholly or partly.
fn failed_buckets_error(buckets: &[(String, Failure)]) -> Failure {
    let reasons =
        buckets.iter().map(|(bucket, failure)| (bucket.clone(), failure.cause().to_owned()));
    files::report_failures(&reasons.collect::<Vec<_>>());
    let count = counted(buckets.len() as u64, "bucket");
    Failure::new(format!("{count} could not be exported as a whole"))
        .with_advice("see the reasons above; exporting again skips the files already written")
}

fn report(totals: &Totals, failures: &[(String, String)], json: bool) -> CommandResult {
    files::report_failures(failures);
    if json {
        output::json(totals)?;
    } else {
        let Totals { objects, bytes, seconds, skipped, .. } = *totals;
        output::line(&files::copy_summary(objects, bytes, seconds, skipped))?;
    }
    if totals.deleted > 0 {
        anstream::eprintln!(
            "note: {} of earlier exports no longer exist, but their files are still here: delete the \
             folder and export again, or an import brings them back",
            counted(totals.deleted, "object")
        );
    }
    if totals.overwritten > 0 {
        anstream::eprintln!(
            "warning: this export has overwritten {} of another bucket with the same keys: export that \
             bucket again, into its own folder",
            counted(totals.overwritten, "file")
        );
    }
    if totals.unknown_expiry > 0 {
        let objects = counted(totals.unknown_expiry, "object");
        return Err(Failure::new(format!(
            "the expiry of {objects} could not be read: imported from this folder, they would never expire"
        ))
        .with_advice("export again: files already written are skipped"));
    }
    if failures.is_empty() {
        return Ok(Exit::Success);
    }
    let failure =
        Failure::new(format!("{} could not be exported", counted(failures.len() as u64, "object")));
    if totals.failed == 0 {
        let failure = failure.with_advice("merge the siblings of these objects, and export again");
        return Err(failure.with_exit(Exit::Siblings));
    }
    Err(failure
        .with_advice("see the reasons above; exporting again skips the files already written"))
}
