//! `stator backup`: makes, lists, checks and deletes backups.

use std::time::Instant;

use serde::Serialize;
use stator_backup::{
    Backup, BackupJob, Damage, Outage, Target, TargetOptions, Time, Verdict, prune, save,
};
use stator_client::human::counted;

use crate::cli::{BackupArgs, BackupCommand, Connection, KeyArgs};
use crate::commands::files;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;
use crate::signals::StopSignals;

/// Words that are more likely meant as subcommands than as folders.
const COMMAND_LIKE: [&str; 10] =
    ["status", "show", "info", "create", "start", "run", "save", "check", "delete", "restore"];

/// One backup, as it is listed.
#[derive(Serialize)]
struct Listed {
    time: String,
    objects: u64,
    bytes: u64,
    added_bytes: u64,
    gaps: Vec<String>,
}

impl Listed {
    fn of(backup: &Backup) -> Self {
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

/// How a command reaches its target.
pub(super) fn access<'a>(key: &'a KeyArgs, connection: &'a Connection) -> TargetOptions<'a> {
    TargetOptions {
        key_file: key.key_file.as_deref(),
        ca_file: connection.certificates.cacert.as_deref(),
        notify: Box::new(|note| anstream::eprintln!("note: {note}")),
    }
}

pub(super) async fn run(args: BackupArgs) -> CommandResult {
    let open = |place, key| Target::open(place, access(key, &args.connection));
    match &args.command {
        Some(BackupCommand::List { target, key, json }) => {
            list(&open(target, key).await?, *json).await
        }
        Some(BackupCommand::Verify { target, time, key }) => {
            verify(&open(target, key).await?, *time).await
        }
        Some(BackupCommand::Prune { target, keep, keep_within, key, json }) => {
            let target = open(target, key).await?;
            let pruned = prune(&target, keep.get(), *keep_within).await?;
            if *json {
                output::json(&pruned)?;
                return Ok(Exit::Success);
            }
            let (deleted, kept) = (counted(pruned.backups, "backup"), pruned.kept);
            let freed = output::size(pruned.freed_bytes);
            output::line(&format!("deleted {deleted}, kept {kept}, freed {freed}"))?;
            if pruned.later_bytes > 0 {
                let later = output::size(pruned.later_bytes);
                anstream::eprintln!("note: {later} more can be freed when it is a day old");
            }
            Ok(Exit::Success)
        }
        None => make(&args).await,
    }
}

async fn make(args: &BackupArgs) -> CommandResult {
    let started = Instant::now();
    let place = args.target.clone().unwrap_or_default();
    if COMMAND_LIKE.contains(&&*place) && !std::path::Path::new(&place).exists() {
        return Err(Failure::usage(format!("`stator backup {place}` is no command")).with_advice(format!(
            "see `stator backup --help` and `stator restore --help`; for a new folder of that name, write ./{place}"
        )));
    }
    let client = args.connection.administrator().await?;
    let target = Target::create(&place, access(&args.key, &args.connection)).await?;
    let stop = StopSignals::listen()?.first();
    let bar = files::progress_bar(Some(1));
    let (shown, wait) = (bar.clone(), humantime::format_duration(args.wait));
    let report = move |outage: Outage<'_>| {
        shown.suspend(|| match outage {
            Outage::Waiting(cause) => anstream::eprintln!("note: waiting up to {wait}: {cause}"),
            Outage::Resolved => anstream::eprintln!("note: the backup continues"),
            Outage::Conflict(cause) => anstream::eprintln!(
                "note: the backup begins again, with what it has copied: {cause}"
            ),
        });
    };
    let saving = BackupJob::new(client, target, args.wait, report);
    let progress = |done: u32, all: u32| {
        bar.set_length(all.into());
        bar.set_position(done.into());
    };
    let saved = tokio::select! {
        saved = save(&saving, progress) => saved,
        Ok(signal) = stop => Err(Failure::new(format!("{signal}: the backup is not complete"))
            .with_advice("run it again: what was copied is kept")),
    };
    bar.finish_and_clear();
    let (backup, contents) = match saved {
        Ok(saved) => saved,
        Err(failure) => {
            saving.stop().await;
            return Err(failure);
        }
    };
    let told = Listed::of(&backup);
    if args.connection.json {
        output::json(&told)?;
    } else {
        output::line(&format!(
            "backup of {}: {}, {}; {} written to {place} in {:.1} s",
            told.time,
            counted(contents.objects(), "object"),
            output::size(contents.bytes()),
            output::size(backup.added_bytes),
            started.elapsed().as_secs_f64(),
        ))?;
    }
    for warning in backup.gaps.iter().chain(&saving.warnings().await) {
        anstream::eprintln!("warning: {warning}");
    }
    Ok(Exit::Success)
}

async fn list(target: &Target, json: bool) -> CommandResult {
    let mut table = output::table(["time", "objects", "size", "written", ""]);
    let (times, mut unreadable) = (target.backups().await?, None);
    for &time in &times {
        let told = match target.find(time).await {
            Ok(Some(backup)) => Listed::of(&backup),
            // A prune has deleted it meanwhile.
            Ok(None) => continue,
            Err(failure) => {
                if let Some(earlier) = unreadable.replace(failure) {
                    anstream::eprintln!("warning: {earlier}");
                }
                continue;
            }
        };
        if json {
            output::json(&told)?;
            continue;
        }
        let gaps = if told.gaps.is_empty() { "" } else { "with gaps: see --json" };
        let sizes = [told.bytes, told.added_bytes].map(output::size);
        let [size, written] = sizes;
        table.add_row([told.time, told.objects.to_string(), size, written, gaps.to_owned()]);
    }
    if !json {
        output::print_table(&table)?;
    }
    if let Some(backup) = target.unfinished(times.last().copied()).await {
        let time = backup.started_at();
        anstream::eprintln!(
            "note: the backup of {time} is under way or was interrupted; `stator backup` continues it"
        );
    }
    unreadable.map_or(Ok(Exit::Success), Err)
}

/// Reads all objects of some backups, and compares them with the sums that the nodes had.
async fn verify(target: &Target, only: Option<Time>) -> CommandResult {
    let mut times = target.backups().await?;
    if let Some(time) = only {
        if !times.contains(&time) {
            return Err(target.no_backup_error(only).with_exit(Exit::Failed));
        }
        times = vec![time];
    }
    let (mut intact, mut broken, mut found) = (0, 0, Damage::default());
    for time in times {
        match stator_backup::verify(target, time).await? {
            Verdict::Pruned => {
                anstream::eprintln!("note: a prune has deleted the backup of {time}");
            }
            Verdict::Intact(gaps) => {
                intact += 1;
                output::line(&match gaps[..] {
                    [] => format!("{time}: complete"),
                    _ => format!("{time}: not damaged, but {}", gaps.join("; ")),
                })?;
            }
            Verdict::Broken(Damage { damaged, unreadable }) => {
                broken += 1;
                for why in damaged.iter().chain(&unreadable) {
                    anstream::eprintln!("{time}: {why}");
                }
                found.damaged.extend(damaged);
                found.unreadable.extend(unreadable);
            }
        }
    }
    if broken == 0 {
        return if intact == 0 { Err(target.no_backup_error(only)) } else { Ok(Exit::Success) };
    }
    let advice = match found.unreadable.iter().find_map(Failure::advice) {
        Some(advice) => advice,
        None if found.damaged.is_empty() => "correct what is named above, and verify again",
        None => {
            "move the damaged files away and make a new backup, which copies their objects again; \
             use another folder if the disk fails"
        }
    };
    let broken = counted(broken, "backup");
    Err(Failure::new(format!("{broken} can't be restored as a whole")).with_advice(advice))
}
