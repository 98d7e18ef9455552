//! `stator export` as JSON Lines, to a file or to stdout.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use stator_backup::export::lines::{Export, Target, Totals};
use stator_client::human::counted;
use stator_core::quote::shell_word;
use stator_remote::remote;
use stator_tool::bucket::Bucket;
use stator_tool::repairs::{self, Coverage};

use crate::cli::{ExportArgs, Format};
use crate::commands::bucket::{incomplete_error, note_empty};
use crate::commands::files::{self, Bar};
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::{KeyFormat, format_key};
use crate::output;
use crate::signals::StopSignals;

/// Whether the flags or the target's name select JSON Lines.
pub(super) fn is_selected(args: &ExportArgs) -> bool {
    match args.format {
        Some(format) => format == Format::Jsonl,
        None => {
            args.target == Path::new("-") || files::is_jsonl(&args.target) && !args.target.is_dir()
        }
    }
}

/// Writes every object of the bucket, or of all buckets.
pub(super) async fn run(args: ExportArgs) -> CommandResult {
    let started = Instant::now();
    let client = args.connection.client().await?;
    let coverage = repairs::wait_for_export(&remote(&client), &Bar::new(None)).await;
    let defaults = Bucket::defaults(&remote(&client)).await?;
    let list = if args.all { Some(client.buckets().await?) } else { None };
    let mut buckets = Vec::new();
    if let Some(bucket) = &args.bucket {
        let bucket = KeyFormat::Raw.decode(bucket)?;
        buckets.push((bucket.clone(), Bucket::from(client.bucket(&bucket).await?)));
    }
    for properties in list.iter().flat_map(|list| &list.buckets).cloned().map(Bucket::from) {
        let name = properties.name();
        buckets.push((KeyFormat::Percent.decode(OsStr::new(name))?, properties.clone()));
    }
    let mut export = Export {
        client: args.connection.with_failover(client).await?,
        jobs: args.jobs.get(),
        target: Target::open(&args.target)?,
        stop: StopSignals::listen()?.first(),
        progress: Box::new(Bar::new(None)),
        totals: Totals::default(),
    };
    for (bucket, properties) in &buckets {
        export.export_bucket(bucket, properties).await?;
    }
    let Export { target, progress, mut totals, .. } = export;
    let is_stdout = matches!(target, Target::Stdout(_));
    drop(progress);
    if let Some(bucket) = args.bucket.filter(|_| totals.objects + totals.gone + totals.failed == 0)
    {
        // An earlier export is better than an empty file.
        coverage.check()?;
        let is_unknown = buckets.iter().all(|(_, properties)| !properties.exists());
        let has_lines = args.target.metadata().is_ok_and(|file| file.is_file() && file.len() > 0);
        if is_unknown && has_lines && !is_stdout {
            let (bucket, file) = (bucket.display(), args.target.display());
            return Err(Failure::usage(format!(
                "there is no bucket {bucket}, so {file} was left as it is"
            ))
            .with_advice("`stator bucket list` shows all buckets"));
        }
        if coverage == Coverage::Complete {
            note_empty(&bucket);
        }
    }
    target.close(&args.target)?;
    totals.seconds = started.elapsed().as_secs_f64();
    for (bucket, properties) in &buckets {
        note_properties(bucket, properties, &defaults);
    }
    report(&totals, is_stdout, args.connection.json)?;
    coverage.check()?;
    match list.filter(|list| !list.complete) {
        Some(list) => Err(incomplete_error(&list.not_asked)),
        None => Ok(Exit::Success),
    }
}

/// Prints the bucket's non-default properties, which JSON Lines can't carry.
fn note_properties(bucket: &Bytes, properties: &Bucket, defaults: &Bucket) {
    let overrides = properties.arguments(defaults);
    // `defaults` is empty if the user lacks permission to read it, in which case the overrides can't be
    // determined.
    if !overrides.is_empty() && defaults.is_known() {
        let (bucket, argument) = (format_key(bucket), shell_word(bucket));
        anstream::eprintln!(
            "note: JSON Lines don't have the properties of the bucket {bucket}; before an import \
             into a new cluster, run `stator bucket set {argument} {overrides}`"
        );
    }
}

/// Prints the totals, to stderr if the export itself goes to stdout.
fn report(totals: &Totals, is_stdout: bool, json: bool) -> Result<(), Failure> {
    let Totals { objects, bytes, seconds, failed, .. } = *totals;
    let text = if json {
        serde_json::to_string(totals).expect("numbers are JSON")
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
    Err(Failure::new(format!("{failed} could not be exported")).with_advice("export again"))
}
