//! `stator restore`: restores a backup into an empty or live cluster.

mod users;

use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use stator_backup::Target;
use stator_client::human::counted;
use stator_client::{Client, ObjectName};
use stator_remote::{Http, remote};
use stator_tool::backup::format::{Backup, Time};
use stator_tool::cluster::Remote;
use stator_tool::restore::{
    self, Action, RETRY_ADVICE, Restore, Totals, check_buckets, check_listable, check_options,
    describe_buckets, prepare, strong_replacements,
};
use stator_tool::selector::Selector;
use stator_tool::writer::Writer;

use self::users::Users;
use crate::cli::RestoreArgs;
use crate::commands::backup::target_options;
use crate::commands::files::{self, Bar};
use crate::failure::{CommandResult, Exit, Failure};
use crate::key_format::format_key;
use crate::signals::StopSignals;
use crate::{output, prompt};

pub(super) async fn run(mut args: RestoreArgs) -> CommandResult {
    let started = Instant::now();
    let target = Target::open(&args.target, target_options(&args.key, &args.connection)).await?;
    let (backup, skipped) = target.find_backup(args.at).await?;
    let time = backup.started_at();
    let parts: Vec<Selector> = args.only.iter().map(|text| Selector::parse(text)).collect();
    check_buckets(&backup, &parts)?;
    let into = args.into.as_ref().map(|name| Bytes::copy_from_slice(name.as_bytes()));
    check_options(&backup, &parts, into.as_ref(), args.delete)?;
    if args.at.is_some() || !skipped.is_empty() {
        announce(time, &skipped, &args)?;
    }
    let (client, users) = connect(&mut args, &backup).await?;
    let mut bucket_renames = strong_replacements(&remote(&client), &backup, &parts).await?;
    bucket_renames.extend(parts.first().map(|part| part.bucket().clone()).zip(into));
    let cluster =
        Remote::new(Http::with_ring(client.clone(), args.connection.ring_client().await?));
    let restore = Restore {
        writer: Writer::new(
            if args.dry_run { cluster } else { cluster.with_confirmed_reads() },
            args.jobs.get(),
        ),
        overwrite: args.replace || args.delete,
        deletes: args.delete,
        adds_members: args.add_members,
        bucket_renames,
        dry_run: args.dry_run.then_some(if args.connection.json {
            print_json
        } else {
            print_action
        }),
    };
    if args.delete {
        check_listable(&backup, &parts, &restore).await?;
    }
    let differences = prepare(&restore, &backup, &parts).await?;
    warn(differences.warnings.iter().chain(&backup.gaps));
    let stop = StopSignals::listen()?.first();
    let mut totals = Totals::default();
    let mut failures = Vec::new();
    let bar = |total| Bar::new(Some(total));
    let work = restore::run(&target, &backup, &parts, &restore, &mut totals, &mut failures, bar);
    tokio::select! {
        result = work => warn(result?),
        Ok(signal) = stop => {
            return Err(Failure::new(format!("{signal}: the restore is not complete")).with_advice(RETRY_ADVICE));
        }
    }
    // The restored users may lock this client out, so the check comes first.
    let drop_check = restore.writer.check_drops().await;
    if let Some(users) = &users {
        users.finish(&client).await?;
    }
    drop_check?;
    totals.seconds = started.elapsed().as_secs_f64();
    report(&totals, &failures, &time.to_string(), &args)?;
    let result = totals.check(&parts);
    if users.is_some() {
        anstream::eprintln!(
            "note: the backup's users, permissions and limits apply from now on, unless they were changed \
             or removed since"
        );
    }
    if let Err(failure) = differences.check() {
        warn(result.err());
        return Err(failure);
    }
    let is_absent = |part: &&Selector| !part.has_matched();
    let absent: Vec<String> = parts.iter().filter(is_absent).map(Selector::to_string).collect();
    if !absent.is_empty() && result.is_ok() {
        let message = format!("the backup of {time} has nothing of {}", absent.join(", "));
        let has_star = parts.iter().any(|part| part.to_string().ends_with('*'));
        let hint = if has_star { "write a prefix without *; " } else { "" };
        return Err(Failure::usage(message)
            .with_advice(format!("{hint}it has {}", describe_buckets(&backup))));
    }
    result?;
    if args.at != Some(time) {
        backup.check().map_err(|failure| {
            failure.with_advice(format!(
                "its objects were restored; to accept its gaps, add --at {time}"
            ))
        })?;
    }
    Ok(Exit::Success)
}

/// Names a backup that may be older than the user expects, and asks before it deletes anything.
fn announce(time: Time, skipped: &[Time], args: &RestoreArgs) -> Result<(), Failure> {
    let age = Time::from_system_time(SystemTime::now()).seconds_since(time);
    let backup = format!(
        "the backup of {time}, which is {} old",
        humantime::format_duration(Duration::from_secs(age))
    );
    anstream::eprintln!("note: restoring {backup}");
    if let Some(newest) = skipped.first() {
        anstream::eprintln!(
            "note: all later backups have gaps; for the newest of them, add --at {newest}"
        );
    }
    if args.delete && !args.yes && !args.dry_run {
        let warning = format!("this undoes every write since {backup}, for good");
        prompt::confirm(&warning, "the word delete", "delete", "restored")?;
    }
    Ok(())
}

/// Connects to the cluster, and protects it if it has no users. Also returns the users to restore, if any.
async fn connect(
    args: &mut RestoreArgs,
    backup: &Backup,
) -> Result<(Client, Option<Users>), Failure> {
    let mut client = args.connection.admin_client().await?;
    client.ready().await?;
    let mut users = None;
    if !args.only.is_empty() {
        warn(users::partial_restore_warning(&client, backup).await);
    } else if !args.dry_run && !backup.users.is_empty() {
        let users = users.insert(Users::read(&client, backup).await?);
        warn(users.warning());
        if let Some(credentials) = users.protect(&client).await? {
            args.connection.sign_in(&credentials).await?;
            client = args.connection.admin_client().await?;
        }
    }
    Ok((args.connection.with_failover(client).await?, users))
}

fn warn(warnings: impl IntoIterator<Item = impl std::fmt::Display>) {
    for warning in warnings {
        anstream::eprintln!("warning: {warning}");
    }
}

const fn verb(action: Action) -> &'static str {
    match action {
        Action::Create => "create",
        Action::Extend => "extend",
        Action::Replace => "replace",
        Action::Delete => "delete",
    }
}

// Write errors are ignored here: printing the totals will report a closed stdout.
fn print_action(action: Action, name: ObjectName<'_>) {
    let _ = output::line(&format!(
        "{:8}{}/{}",
        verb(action),
        format_key(name.bucket),
        format_key(name.key)
    ));
}

fn print_json(action: Action, name: ObjectName<'_>) {
    let _ = output::json(
        &serde_json::json!({ "action": verb(action), "bucket": format_key(name.bucket), "key": format_key(name.key) }),
    );
}

fn report(
    totals: &Totals,
    failures: &[(String, String)],
    time: &str,
    args: &RestoreArgs,
) -> Result<(), Failure> {
    files::report_failures(failures);
    if args.connection.json {
        output::json(totals)?;
    } else {
        let Totals { objects, bytes, kept, expired, seconds, .. } = *totals;
        let (objects, size) = (counted(objects, "object"), output::size(bytes));
        let would_be = if args.dry_run { "would be " } else { "" };
        let suffix = if args.dry_run {
            "; nothing was changed".to_owned()
        } else {
            format!(" in {seconds:.1} s")
        };
        output::line(&format!(
            "{objects}, {size} {would_be}restored from the backup of {time}{suffix}"
        ))?;
        if args.delete {
            output::line(&format!(
                "{} {would_be}deleted: created since the backup",
                counted(totals.deleted, "key")
            ))?;
        }
        if kept > 0 {
            let kept = counted(kept, "object");
            output::line(&format!(
                "{kept} kept: {}",
                if args.replace || args.delete {
                    "they are as in the backup"
                } else {
                    "they exist, and may be newer (--replace overwrites them)"
                }
            ))?;
        }
        if expired > 0 {
            output::line(&format!("{} expired since the backup", counted(expired, "object")))?;
        }
        files::report_newest_only(totals.newest_only)?;
    }
    Ok(())
}
