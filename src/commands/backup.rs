//! `stator backup`: creates, lists, verifies and prunes backups.

use std::sync::Arc;
use std::time::Instant;

use serde::Serialize;
use stator_backup::{Damage, Target, TargetOptions, Verdict, prune};
use stator_client::human::counted;
use stator_remote::remote;
use stator_tool::backup::format::{Backup, Time};
use stator_tool::backup::{Archive, BackupJob, Outage, save};

use crate::cli::{BackupArgs, BackupCommand, Connection, KeyArgs};
use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;
use crate::signals::StopSignals;

/// Target names that the user probably meant as a subcommand rather than a directory.
const COMMAND_LIKE_NAMES: [&str; 10] =
    ["status", "show", "info", "create", "start", "run", "save", "check", "delete", "restore"];

/// A backup's entry in the command's output.
#[derive(Serialize)]
struct BackupSummary {
    time: String,
    objects: u64,
    bytes: u64,
    added_bytes: u64,
    gaps: Vec<String>,
}

impl BackupSummary {
    fn new(backup: &Backup) -> Self {
        let contents = backup.contents().unwrap_or_default();
        Self {
            time: backup.started_at().to_string(),
            objects: contents.objects(),
            bytes: contents.bytes(),
            added_bytes: backup.added_bytes,
            gaps: backup.gaps.clone(),
        }
    }
}

/// Builds the options for opening a target from the flags.
pub(super) fn target_options<'a>(
    key: &'a KeyArgs,
    connection: &'a Connection,
) -> TargetOptions<'a> {
    TargetOptions {
        key_file: key.key_file.as_deref(),
        ca_file: connection.certificates.cacert.as_deref(),
        notify: Box::new(|note| anstream::eprintln!("note: {note}")),
    }
}

pub(super) async fn run(args: BackupArgs) -> CommandResult {
    let open = |location, key| Target::open(location, target_options(key, &args.connection));
    match &args.command {
        Some(BackupCommand::List { target, key, json }) => {
            list(&open(target, key).await?, *json).await
        }
        Some(BackupCommand::Verify { target, time, key }) => {
            verify(&open(target, key).await?, *time).await
        }
        Some(BackupCommand::Prune { target, keep, keep_within, key, json }) => {
            let target = open(target, key).await?;
            let outcome = prune(&target, keep.get(), *keep_within).await?;
            if *json {
                output::json(&outcome)?;
                return Ok(Exit::Success);
            }
            let (deleted, kept) = (counted(outcome.backups, "backup"), outcome.kept);
            let freed = output::size(outcome.freed_bytes);
            output::line(&format!("deleted {deleted}, kept {kept}, freed {freed}"))?;
            if outcome.later_bytes > 0 {
                let deferred = output::size(outcome.later_bytes);
                anstream::eprintln!("note: {deferred} more can be freed when it is a day old");
            }
            Ok(Exit::Success)
        }
        None => create(&args).await,
    }
}

async fn create(args: &BackupArgs) -> CommandResult {
    let started = Instant::now();
    let location = args.target.clone().unwrap_or_default();
    if COMMAND_LIKE_NAMES.contains(&&*location) && !std::path::Path::new(&location).exists() {
        return Err(Failure::usage(format!("`stator backup {location}` is not a command")).with_advice(format!(
            "see `stator backup --help` and `stator restore --help`; for a new folder of that name, write ./{location}"
        )));
    }
    let client = args.connection.admin_client().await?;
    let target = Target::create(&location, target_options(&args.key, &args.connection)).await?;
    let stop = StopSignals::listen()?.first();
    let bar = files::progress_bar(Some(1));
    let (report_bar, wait) = (bar.clone(), humantime::format_duration(args.wait));
    let report = move |outage: Outage<'_>| {
        report_bar.suspend(|| match outage {
            Outage::Waiting(cause) => anstream::eprintln!("note: waiting up to {wait}: {cause}"),
            Outage::Resolved => anstream::eprintln!("note: the backup continues"),
            Outage::Conflict(cause) => anstream::eprintln!(
                "note: the backup is restarting, and keeps the data copied so far: {cause}"
            ),
        });
    };
    let job = BackupJob::new(remote(&client), Arc::new(target), args.wait, report)
        .with_region(args.region.clone());
    let progress = |done: u32, total: u32| {
        bar.set_length(total.into());
        bar.set_position(done.into());
    };
    let result = tokio::select! {
        result = save(&job, progress) => result,
        Ok(signal) = stop => Err(Failure::new(format!("{signal}: the backup is not complete"))
            .with_advice("run it again: what was copied is kept")),
    };
    bar.finish_and_clear();
    let (backup, contents) = match result {
        Ok(output) => output,
        Err(failure) => {
            job.stop().await;
            return Err(failure);
        }
    };
    let summary = BackupSummary::new(&backup);
    if args.connection.json {
        output::json(&summary)?;
    } else {
        output::line(&format!(
            "backup of {}: {}, {}; {} written to {location} in {:.1} s",
            summary.time,
            counted(contents.objects(), "object"),
            output::size(contents.bytes()),
            output::size(backup.added_bytes),
            started.elapsed().as_secs_f64(),
        ))?;
    }
    for warning in job.warnings().await {
        anstream::eprintln!("warning: {warning}");
    }
    backup.check().map_err(|failure| {
        failure.with_advice(
            "it is saved, but displaces no complete one: remove the cause, and run it again",
        )
    })?;
    for gap in &backup.gaps {
        anstream::eprintln!("warning: {gap}");
    }
    Ok(Exit::Success)
}

async fn list(target: &Target, json: bool) -> CommandResult {
    let mut table = output::table(["time", "objects", "size", "written", ""]);
    let (times, mut unreadable) = (target.backups().await?, None);
    for &time in &times {
        let summary = match target.find(time).await {
            Ok(Some(backup)) => BackupSummary::new(&backup),
            // The backup was pruned after it was listed.
            Ok(None) => continue,
            Err(failure) => {
                if let Some(earlier) = unreadable.replace(failure) {
                    anstream::eprintln!("warning: {earlier}");
                }
                continue;
            }
        };
        if json {
            output::json(&summary)?;
            continue;
        }
        let gaps = if summary.gaps.is_empty() { "" } else { "with gaps: see --json" };
        let sizes = [summary.bytes, summary.added_bytes].map(output::size);
        let [size, written] = sizes;
        table.add_row([summary.time, summary.objects.to_string(), size, written, gaps.to_owned()]);
    }
    if !json {
        output::print_table(&table)?;
    }
    if let Some(backup) = target.unfinished(times.last().copied()).await {
        let time = backup.started_at();
        anstream::eprintln!(
            "note: the backup of {time} is in progress or was interrupted; `stator backup` continues it"
        );
    }
    unreadable.map_or(Ok(Exit::Success), Err)
}

/// Verifies one backup, or all of them, against the Merkle sums that the nodes reported.
async fn verify(target: &Target, only: Option<Time>) -> CommandResult {
    let mut times = target.backups().await?;
    if let Some(time) = only {
        if !times.contains(&time) {
            return Err(target.no_backup_error(only).with_exit(Exit::Failed));
        }
        times = vec![time];
    }
    let (mut intact, mut broken, mut damage) = (0, 0, Damage::default());
    let mut newest = Ok(());
    for time in times {
        match stator_backup::verify(target, time).await? {
            Verdict::Pruned => {
                anstream::eprintln!("note: a prune has deleted the backup of {time}");
            }
            Verdict::Intact(backup) => {
                intact += 1;
                newest = backup.check();
                let gaps = backup.gaps;
                output::line(&match gaps[..] {
                    [] => format!("{time}: complete"),
                    _ => format!("{time}: not damaged, but {}", gaps.join("; ")),
                })?;
            }
            Verdict::Broken(Damage { damaged, unreadable }) => {
                broken += 1;
                for failure in damaged.iter().chain(&unreadable) {
                    anstream::eprintln!("{time}: {failure}");
                }
                damage.damaged.extend(damaged);
                damage.unreadable.extend(unreadable);
            }
        }
    }
    if broken == 0 {
        newest.map_err(|failure| failure.with_advice("remove the cause, and make a new backup"))?;
        return if intact == 0 { Err(target.no_backup_error(only)) } else { Ok(Exit::Success) };
    }
    let advice = match damage.unreadable.iter().find_map(Failure::advice) {
        Some(advice) => advice,
        None if damage.damaged.is_empty() => "fix the errors above, and verify again",
        None => {
            "move the damaged files away and make a new backup, which copies their objects again; \
             use another folder if the disk fails"
        }
    };
    let broken = counted(broken, "backup");
    Err(Failure::new(format!("{broken} can't be restored as a whole")).with_advice(advice))
}
