//! `stator restore`: stores the objects of a backup, in an empty cluster or in one that is used.
//!
//! Everything is written anew, so what was deleted before the backup stays deleted, and what was written since is newer.
//! Strong keys get versions above all that the backup knows, with room for those that were given afterwards.

mod object;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Serialize;
use serde_json::Value;
use stator_client::human::counted;
use stator_client::{BackupSettings, BucketSettings, Client, ClientError, Detail};
use stator_tool::survey::ask_all;

use self::store::{NotRestored, Restore, Restored};
use crate::backup::{Backup, Stored, Target, place_of};
use crate::cli::RestoreArgs;
use crate::commands::files;
use crate::failure::{Ended, Exit, Failure};
use crate::key_format::{KeyFormat, show};
use crate::output;
use crate::signals::StopSignals;

/// How many versions a strong key may have got since the backup. This is also how far a node that has lost its store goes
/// (rule 21).
const VERSIONS_SINCE: u64 = 1 << 40;

const AGAIN: &str = "run it again: what was restored is kept";

#[derive(Default, Serialize)]
struct Totals {
    objects: u64,
    bytes: u64,
    /// Objects that were written since, and stay as they are.
    kept: u64,
    expired: u64,
    /// Objects with several values, in buckets that keep one: the newest was stored.
    newest_only: u64,
    failed: u64,
    /// Objects in files that can't be read, whether or not they were to be restored.
    damaged: u64,
    seconds: f64,
}

/// A bucket, or the keys of a bucket that begin with a prefix.
struct Part {
    bucket: Bytes,
    prefix: Bytes,
    /// Whether the backup has any of it.
    is_found: AtomicBool,
}

impl Part {
    fn of(text: &OsString) -> Self {
        let text = text.as_bytes();
        let slash = text.iter().position(|&byte| byte == b'/');
        let (bucket, prefix) = slash.map_or((text, &b""[..]), |at| (&text[..at], &text[at + 1..]));
        Self {
            // As lists show it, since a name may have a slash.
            bucket: KeyFormat::Percent
                .read(OsStr::from_bytes(bucket))
                .unwrap_or_else(|_| Bytes::copy_from_slice(bucket)),
            prefix: Bytes::copy_from_slice(prefix),
            is_found: AtomicBool::new(false),
        }
    }

    fn has(&self, stored: &Stored) -> bool {
        let has_it = stored.bucket == self.bucket && stored.key.starts_with(&self.prefix);
        self.is_found.fetch_or(has_it, Ordering::Relaxed);
        has_it
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&show(&self.bucket))?;
        if self.prefix.is_empty() { Ok(()) } else { write!(f, "/{}", show(&self.prefix)) }
    }
}

pub(super) async fn run(args: RestoreArgs) -> Ended {
    let started = Instant::now();
    let target = Target::open(&args.target, args.key.key_file.as_deref()).await?;
    let time = match args.at {
        Some(time) => time,
        None => *target.backups().await?.last().ok_or_else(|| {
            Failure::usage(format!("there is no complete backup in {}", args.target))
                .try_next("make one with `stator backup`")
        })?,
    };
    let backup = target.backup(time).await?;
    let parts: Vec<Part> = args.only.iter().map(Part::of).collect();
    check_buckets(&backup, &parts)?;
    let client = args.connection.administrator()?;
    client.ready().await?;
    prepare(&client, &backup, &parts).await?;
    let restore = Arc::new(Restore {
        client: client.clone(),
        ring: args.connection.ring_client()?,
        replaces: args.replace,
    });
    let stop = StopSignals::listen()?.first();
    let mut totals = Totals::default();
    let mut failures = Vec::new();
    let from = (&target, &backup);
    tokio::select! {
        done = objects(from, &parts, (&restore, args.jobs.get()), &mut totals, &mut failures) => done?,
        Ok(signal) = stop => {
            return Err(Failure::new(format!("{signal}: the restore is not complete")).try_next(AGAIN));
        }
    }
    // From then on, this client may have no rights any more.
    let restores_users = parts.is_empty() && !backup.users.is_empty();
    if restores_users {
        let settings = BackupSettings { users: Some(backup.users.clone()), versions_above: None };
        client.set_backup_settings(&settings).await?;
    }
    totals.seconds = started.elapsed().as_secs_f64();
    let ended = report(&totals, &failures, &time.to_string(), &args);
    if restores_users {
        anstream::eprintln!(
            "note: the users, rights and limits of the backup count from now on, unless they were changed \
             or removed since"
        );
    }
    let is_absent = |part: &&Part| !part.is_found.load(Ordering::Relaxed);
    let absent: Vec<String> = parts.iter().filter(is_absent).map(Part::to_string).collect();
    if !absent.is_empty() && ended.is_ok() {
        let what = format!("the backup of {time} has nothing of {}", absent.join(", "));
        let has_star = parts.iter().any(|part| part.to_string().ends_with('*'));
        let hint = if has_star { "write a prefix without *; " } else { "" };
        return Err(Failure::usage(what).try_next(format!("{hint}it has {}", buckets_of(&backup))));
    }
    ended
}

/// Refuses `carts eu/` before all of `carts` is restored: the second name was probably meant as a prefix.
fn check_buckets(backup: &Backup, parts: &[Part]) -> Result<(), Failure> {
    let name = |text: &String| {
        let bucket: BucketSettings = serde_json::from_str(text).ok()?;
        KeyFormat::Percent.read(bucket.get("bucket")?.as_str()?.as_ref()).ok()
    };
    let known: Vec<Bytes> = backup.buckets.iter().filter_map(name).collect();
    let Some(part) = parts.iter().skip(1).find(|part| !known.contains(&part.bucket)) else {
        return Ok(());
    };
    let what = format!("the backup has nothing of {part}, so nothing was restored");
    Err(Failure::usage(what)
        .try_next(format!("write a prefix as BUCKET/PREFIX; it has {}", buckets_of(backup))))
}

/// The names of the buckets that a backup has, in words.
fn buckets_of(backup: &Backup) -> String {
    let name = |text: &String| {
        let bucket: BucketSettings = serde_json::from_str(text).ok()?;
        Some(bucket.get("bucket")?.as_str()?.to_owned())
    };
    let names: Vec<String> = backup.buckets.iter().filter_map(name).collect();
    match names.len() {
        0 => "no buckets".to_owned(),
        1 => format!("the bucket {}", names[0]),
        _ => format!("the buckets {}", names.join(", ")),
    }
}

/// Creates buckets with their properties, and raises the versions of strong keys.
async fn prepare(client: &Client, backup: &Backup, parts: &[Part]) -> Result<(), Failure> {
    let mut has_strong = false;
    for text in backup.buckets.iter().filter(|text| !text.is_empty()) {
        let mut chosen: BucketSettings = serde_json::from_str(text)
            .map_err(|error| Failure::new(format!("the backup has a damaged bucket: {error}")))?;
        let name = chosen.remove("bucket");
        let name = name.as_ref().and_then(Value::as_str).unwrap_or_default();
        let name: Bytes = KeyFormat::Percent.read(name.as_ref())?;
        if !parts.is_empty() && !parts.iter().any(|part| part.bucket == name) {
            continue;
        }
        for part in parts.iter().filter(|part| part.bucket == name && part.prefix.is_empty()) {
            part.is_found.store(true, Ordering::Relaxed);
        }
        has_strong |= name.starts_with(b"strong.");
        super::properties::drop_inapplicable(&name, &mut chosen);
        let found = files::retried(|| client.bucket(&name)).await?;
        if found.get("made") == Some(&Value::Bool(false)) && !chosen.is_empty() {
            files::retried(|| client.set_bucket(&name, &chosen)).await?;
        }
    }
    if has_strong {
        let found = ask_all(client, Detail::Sums).await?;
        let highest = backup.contents().unwrap_or_default().highest();
        let above = Some(highest.saturating_add(VERSIONS_SINCE));
        let settings = BackupSettings { users: None, versions_above: above };
        for node in &found.nodes {
            let name = &node.member.name;
            let failed = |why: String| {
                Failure::new(format!("{name} can't be prepared for strong keys: {why}"))
                    .try_next("start all nodes, and restore again: what was stored is skipped")
            };
            let endpoint = client.endpoint().of_member(&node.member.http);
            let endpoint = endpoint.map_err(|error| failed(error.to_string()))?;
            let prepared = Client::new(endpoint).set_backup_settings(&settings).await;
            prepared.map_err(|error| failed(error.to_string()))?;
        }
    }
    Ok(())
}

/// Stores all objects of a backup that belong to these parts.
async fn objects(
    (target, backup): (&Target, &Backup),
    parts: &[Part],
    (restore, jobs): (&Arc<Restore>, usize),
    totals: &mut Totals,
    failures: &mut Vec<(String, String)>,
) -> Result<(), Failure> {
    let damaged = || Failure::new("the index of the backup is damaged: restore an earlier one");
    let contents = backup.contents().ok_or_else(damaged)?;
    let partitions = backup.partitions().ok_or_else(damaged)?;
    let mut leaves: BTreeMap<u32, BTreeSet<(u32, u16)>> = BTreeMap::new();
    for (partition, leaf, kept) in contents.leaves() {
        leaves.entry(kept.pack).or_default().insert((partition, leaf));
    }
    let bar = files::progress_bar(Some(contents.objects()));
    for (pack, leaves) in leaves {
        let name = &backup.packs[pack as usize].name;
        let pack = match target.read_pack(name).await {
            Ok(pack) => pack,
            Err(failure) => {
                let lost = |(partition, leaf): &(u32, u16)| {
                    u64::from(contents.partitions[partition].leaves[leaf].objects)
                };
                let lost: u64 = leaves.iter().map(lost).sum();
                totals.damaged += lost;
                bar.inc(lost);
                failures.push((format!("packs/{name}"), failure.to_string()));
                continue;
            }
        };
        let is_wanted = |stored: &Stored| {
            let (partition, leaf) = place_of(partitions, stored);
            // The rest of the pack belongs to earlier backups.
            leaves.contains(&(partition.get(), leaf.get()))
                && (parts.is_empty() || parts.iter().any(|part| part.has(stored)))
        };
        // A head and its members are in one leaf, and so in one pack.
        let (mut members, mut heads) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for stored in pack.objects {
            match stored.name() {
                Ok(name) if name.is_member() => {
                    let head = (name.bucket().as_bytes().clone(), name.key().as_bytes().clone());
                    members.entry(head).or_default().push((name, stored.state));
                }
                _ => heads.push(stored),
            }
        }
        let mut stored = stream::iter(heads.into_iter().filter(is_wanted))
            .map(|stored| {
                let members = members
                    .remove(&(stored.bucket.clone(), stored.key.clone()))
                    .unwrap_or_default();
                let restore = Arc::clone(restore);
                async move {
                    let name = format!("{}/{}", show(&stored.bucket), show(&stored.key));
                    let task = tokio::spawn(async move { restore.store(stored, members).await });
                    (name, task.await.unwrap_or_else(|error| Err(error.to_string().into())))
                }
            })
            .buffer_unordered(jobs);
        while let Some((name, restored)) = stored.next().await {
            bar.inc(1);
            match restored {
                Ok(Restored::Stored { bytes, newest_only }) => {
                    totals.objects += 1;
                    totals.newest_only += u64::from(newest_only);
                    totals.bytes += bytes;
                }
                Ok(Restored::Kept) => totals.kept += 1,
                Ok(Restored::Expired) => totals.expired += 1,
                Ok(Restored::Deleted) => {}
                Err(NotRestored::Stopped(error)) => {
                    bar.finish_and_clear();
                    return Err(stopped(totals, &error));
                }
                Err(NotRestored::Failed(why)) => {
                    totals.failed += 1;
                    failures.push((name, why));
                }
            }
        }
    }
    bar.finish_and_clear();
    Ok(())
}

fn stopped(totals: &Totals, error: &ClientError) -> Failure {
    let stored = counted(totals.objects, "object");
    let with = match error {
        ClientError::Unreachable { .. } => "the --endpoint of a node that runs",
        _ => "the token of a user who has the right cluster, and may read and write these buckets",
    };
    Failure::new(format!("the restore has stopped after {stored}: {error}"))
        .try_next(format!("run it again with {with}: what was restored is kept"))
}

fn report(totals: &Totals, failures: &[(String, String)], time: &str, args: &RestoreArgs) -> Ended {
    files::report_failures(failures);
    if args.connection.json {
        output::json(totals)?;
    } else {
        let Totals { objects, bytes, kept, expired, seconds, .. } = *totals;
        let (objects, size) = (counted(objects, "object"), output::size(bytes));
        output::line(&format!(
            "{objects}, {size} restored from the backup of {time} in {seconds:.1} s"
        ))?;
        if kept > 0 {
            let kept = counted(kept, "object");
            output::line(&format!(
                "{kept} kept: {}",
                if args.replace {
                    "they are as in the backup"
                } else {
                    "they exist, and may be newer (--replace takes them back)"
                }
            ))?;
        }
        if expired > 0 {
            output::line(&format!("{} expired since the backup", counted(expired, "object")))?;
        }
        files::report_newest_only(totals.newest_only)?;
    }
    if failures.is_empty() {
        return Ok(Exit::Done);
    }
    let count = counted(totals.failed + totals.damaged, "object");
    if totals.damaged == 0 {
        return Err(Failure::new(format!("{count} could not be restored"))
            .try_next(format!("correct what is named above, and {AGAIN}")));
    }
    // Only a file's contents say which buckets it has.
    let at_most = if args.only.is_empty() { "" } else { "up to " };
    Err(Failure::new(format!("{at_most}{count} could not be restored: the backup is damaged"))
        .try_next("find a whole one with `stator backup verify`, and restore the rest with --at"))
}
