//! Directory import for `stator import`.

use std::time::Instant;

use bytes::Bytes;
use stator_backup::import::dir::{ImportResult, SourceDir, Totals};
use stator_backup::properties;
use stator_client::human::counted;
use stator_remote::remote;
use stator_tool::drops::DropWatch;

use super::totals::PERMISSION_ADVICE;
use crate::cli::ImportArgs;
use crate::commands::files::{self, Bar};
use crate::connection::as_administrator;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// Recursively imports every regular file in the directory.
pub(super) async fn run(args: ImportArgs, bucket: Bytes) -> CommandResult {
    let started = Instant::now();
    let connection = &args.connection;
    let folder = SourceDir::scan(&args.source, &args.exclude)?;
    let client = connection.client().await?;
    client.ready().await?;
    properties::restore(
        &bucket,
        &args.source,
        || Ok(client.clone()),
        || as_administrator(client.clone()),
    )
    .await?;
    let client = connection.with_failover(client).await?;
    super::record_import(&client).await?;
    let drops = DropWatch::default();
    drops.watch(&remote(&client), &bucket).await?;
    let bar = Bar::new(Some(folder.file_count()));
    let ImportResult { mut totals, failures, stopped_by } =
        folder.store(client.clone(), bucket, args.jobs.get(), bar).await;
    totals.seconds = started.elapsed().as_secs_f64();
    report(&totals, &failures, connection.json)?;
    let exit = stopped_by.map_or_else(|| exit_status(&totals), Err)?;
    drops.check(&remote(&client)).await.map(|()| exit)
}

fn report(totals: &Totals, failures: &[(String, String)], json: bool) -> Result<(), Failure> {
    files::report_failures(failures);
    if json {
        output::json(totals)?;
    } else {
        let Totals { objects, bytes, seconds, skipped, .. } = *totals;
        output::line(&files::copy_summary(objects, bytes, seconds, skipped))?;
        if totals.symlinks > 0 {
            output::line(&format!("{} symbolic links were not followed", totals.symlinks))?;
        }
        if totals.other_files > 0 {
            output::line(&format!("{} were neither files nor folders", totals.other_files))?;
        }
        if totals.excluded > 0 {
            output::line(&format!("{} files and folders were excluded", totals.excluded))?;
        }
        if totals.expired > 0 {
            let expired = counted(totals.expired, "object");
            output::line(&format!("{expired} not imported: expired since the export"))?;
        }
    }
    Ok(())
}

fn exit_status(totals: &Totals) -> CommandResult {
    if totals.failed == 0 {
        return Ok(Exit::Success);
    }
    let failure = Failure::new(format!("{} of the files could not be stored", totals.failed));
    let failure = failure.with_advice(if totals.too_large == totals.failed {
        "leave them out with --exclude, or start every node with a larger --max-object-bytes; all \
         other files are stored"
    } else if totals.denied > 0 {
        PERMISSION_ADVICE
    } else {
        "run the same import again: files already stored are skipped"
    });
    let is_indeterminate = totals.indeterminate > 0 && totals.indeterminate == totals.failed;
    Err(if is_indeterminate { failure.with_exit(Exit::Indeterminate) } else { failure })
}
