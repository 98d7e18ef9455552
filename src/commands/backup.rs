//! `stator backup`: makes, lists, checks and deletes backups.

use std::time::Instant;

use serde::Serialize;
use stator_backup::{Backup, Outage, Saving, Target, Time, damage, prune, save};
use stator_client::human::counted;

use crate::cli::{BackupArgs, BackupCommand, KeyArgs};
use crate::commands::files;
use crate::failure::{Ended, Exit, Failure};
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
            time: backup.began().to_string(),
            objects: contents.objects(),
            bytes: contents.bytes(),
            added_bytes: backup.added_bytes,
            gaps: backup.gaps.clone(),
        }
    }
}

pub(super) async fn run(args: BackupArgs) -> Ended {
    match args.command {
        Some(BackupCommand::List { target, key, json }) => list(&target, &key, json).await,
        Some(BackupCommand::Verify { target, time, key }) => verify(&target, time, &key).await,
        Some(BackupCommand::Prune { target, keep, keep_within, key, json }) => {
            let target = Target::open(&target, key.key_file.as_deref()).await?;
            let pruned = prune(&target, keep.get(), keep_within).await?;
            if json {
                output::json(&pruned)?;
                return Ok(Exit::Done);
            }
            let (deleted, kept) = (counted(pruned.backups, "backup"), pruned.kept);
            let freed = output::size(pruned.freed_bytes);
            output::line(&format!("deleted {deleted}, kept {kept}, freed {freed}"))?;
            if pruned.later_bytes > 0 {
                let later = output::size(pruned.later_bytes);
                anstream::eprintln!("note: {later} more can be freed when it is a day old");
            }
            Ok(Exit::Done)
        }
        None => make(args).await,
    }
}

async fn make(args: BackupArgs) -> Ended {
    let started = Instant::now();
    let place = args.target.unwrap_or_default();
    if COMMAND_LIKE.contains(&&*place) && !std::path::Path::new(&place).exists() {
        return Err(Failure::usage(format!("`stator backup {place}` is no command")).try_next(format!(
            "see `stator backup --help` and `stator restore --help`; for a new folder of that name, write ./{place}"
        )));
    }
    let client = args.connection.administrator()?;
    let target = Target::create(&place, args.key.key_file.as_deref()).await?;
    let stop = StopSignals::listen()?.first();
    let bar = files::progress_bar(Some(1));
    let (shown, patience) = (bar.clone(), humantime::format_duration(args.wait));
    let report = move |outage: Outage<'_>| {
        shown.suspend(|| match outage {
            Outage::Cause(cause) => anstream::eprintln!("note: waiting up to {patience}: {cause}"),
            Outage::Over => anstream::eprintln!("note: the backup continues"),
        });
    };
    let saving = Saving::new(client, target, args.wait, report);
    let progress = |done: u32, all: u32| {
        bar.set_length(all.into());
        bar.set_position(done.into());
    };
    let saved = tokio::select! {
        saved = save(&saving, progress) => saved,
        Ok(signal) = stop => Err(Failure::new(format!("{signal}: the backup is not complete"))
            .try_next("run it again: what was copied is kept")),
    };
    bar.finish_and_clear();
    let (backup, contents) = match saved {
        Ok(saved) => saved,
        Err(failure) => {
            // It only saves work for the next one.
            let _ = saving.suspend().await;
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
    note_gaps(&backup);
    if let Some(time) = saving.of_another_cluster().await {
        anstream::eprintln!(
            "warning: the backup of {time} in {place} is of another cluster. To restore that one, add \
             --at {time}; `stator backup prune` deletes it like any other"
        );
    }
    Ok(Exit::Done)
}

fn note_gaps(backup: &Backup) {
    for gap in &backup.gaps {
        anstream::eprintln!("warning: {gap}");
    }
}

async fn list(place: &str, key: &KeyArgs, json: bool) -> Ended {
    let target = Target::open(place, key.key_file.as_deref()).await?;
    let mut table = output::table(["time", "objects", "size", "written", ""]);
    let times = target.backups().await?;
    for &time in &times {
        let told = Listed::of(&target.backup(time).await?);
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
        let time = backup.began();
        anstream::eprintln!(
            "note: the backup of {time} is under way or was interrupted; `stator backup` continues it"
        );
    }
    Ok(Exit::Done)
}

/// Reads all objects of some backups, and compares them with the sums that the nodes had.
async fn verify(place: &str, only: Option<Time>, key: &KeyArgs) -> Ended {
    let target = Target::open(place, key.key_file.as_deref()).await?;
    let times = match only {
        Some(time) => vec![time],
        None => target.backups().await?,
    };
    if times.is_empty() {
        return Err(Failure::usage(format!("there is no complete backup in {place}"))
            .try_next("make one with `stator backup`, which continues one that was interrupted"));
    }
    let mut broken = 0;
    for time in times {
        let (damage, gaps) = match target.backup(time).await {
            Ok(backup) => (damage(&target, &backup).await, backup.gaps),
            Err(failure) => (vec![failure.to_string()], Vec::new()),
        };
        if damage.is_empty() && gaps.is_empty() {
            output::line(&format!("{time}: complete"))?;
            continue;
        }
        if damage.is_empty() {
            output::line(&format!("{time}: not damaged, but {}", gaps.join("; ")))?;
            continue;
        }
        broken += 1;
        for why in damage {
            anstream::eprintln!("{time}: {why}");
        }
    }
    if broken == 0 {
        return Ok(Exit::Done);
    }
    Err(Failure::new(format!("{} can't be restored as a whole", counted(broken, "backup")))
        .try_next(
            "move the damaged files out of packs/ and make a new backup, which copies their objects again; \
             use another folder if the disk fails",
        ))
}
