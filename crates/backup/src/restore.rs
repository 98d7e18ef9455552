//! Stores the objects of a backup, in an empty cluster or in one that is used.
//!
//! Everything is written anew, so what was deleted before the backup stays deleted, and what was written since is newer.
//! Strong keys get versions above the backup's highest, with a margin for versions issued after the backup.

mod newer;
mod object;
mod store;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;
use stator_client::human::counted;
use stator_client::{BackupSettings, BucketSettings, Client, ClientError, Detail};
use stator_core::object::ObjectKey;
use stator_tool::failure::Failure;
use stator_tool::keys::{from_percent, show};
use stator_tool::survey::ask_all;
use tokio::task::JoinSet;

use self::store::{NotRestored, Restored};
use crate::format::{Backup, Stored};
use crate::progress::Progress;
use crate::target::{ReadError, Target};
use crate::verify::PackIndex;
use crate::{files, properties};

pub use self::newer::{Contained, delete_newer};
pub use self::store::{Action, Restore};

/// How many versions a strong key may have got since the backup. This is also how far a node that has lost its store goes
/// (rule 21).
const VERSIONS_SINCE: u64 = 1 << 40;

/// What became of the objects of a backup.
#[derive(Default, Serialize)]
pub struct Totals {
    pub objects: u64,
    pub bytes: u64,
    /// Objects that were written since, and stay as they are.
    pub kept: u64,
    pub expired: u64,
    /// Keys that were deleted because the backup lacks them.
    pub deleted: u64,
    /// Objects with several values, in buckets that keep one: the newest was stored.
    pub newest_only: u64,
    pub failed: u64,
    /// Objects in files that can't be read, whether or not they were to be restored.
    pub damaged: u64,
    /// Why a file was not delivered, if it may be intact.
    #[serde(skip)]
    pub unreadable: Option<Failure>,
    pub seconds: f64,
    /// The keys that have a value in the backup, if others are to be deleted.
    #[serde(skip)]
    pub contained: Option<Contained>,
}

/// A bucket, or the keys of a bucket that begin with a prefix.
pub struct Part {
    bucket: Bytes,
    prefix: Bytes,
    /// Whether the backup has any of it.
    is_found: AtomicBool,
}

impl Part {
    /// Parses `BUCKET` or `BUCKET/PREFIX`.
    pub fn of(text: &OsStr) -> Self {
        let text = text.as_bytes();
        let slash = text.iter().position(|&byte| byte == b'/');
        let (bucket, prefix) = slash.map_or((text, &b""[..]), |at| (&text[..at], &text[at + 1..]));
        Self {
            // As lists show it, since a name may have a slash.
            bucket: from_percent(OsStr::from_bytes(bucket))
                .unwrap_or_else(|_| Bytes::copy_from_slice(bucket)),
            prefix: Bytes::copy_from_slice(prefix),
            is_found: AtomicBool::new(false),
        }
    }

    /// Whether the restore has met any of it in the backup so far.
    pub fn is_found(&self) -> bool {
        self.is_found.load(Ordering::Relaxed)
    }

    pub const fn bucket(&self) -> &Bytes {
        &self.bucket
    }

    fn has(&self, name: &ObjectKey) -> bool {
        let has_it = *name.bucket().as_bytes() == self.bucket
            && name.key().as_bytes().starts_with(&self.prefix);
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

fn bucket_names(backup: &Backup) -> Vec<Bytes> {
    let name = |text: &String| {
        let bucket: BucketSettings = serde_json::from_str(text).ok()?;
        from_percent(bucket.get("bucket")?.as_str()?.as_ref()).ok()
    };
    backup.buckets.iter().filter_map(name).collect()
}

/// Refuses `carts eu/` before all of `carts` is restored: the second name was probably meant as a prefix.
pub fn check_buckets(backup: &Backup, parts: &[Part]) -> Result<(), Failure> {
    let known = bucket_names(backup);
    let Some(part) = parts.iter().skip(1).find(|part| !known.contains(&part.bucket)) else {
        return Ok(());
    };
    let what = format!("the backup has nothing of {part}, so nothing was restored");
    Err(Failure::usage(what)
        .try_next(format!("write a prefix as BUCKET/PREFIX; it has {}", buckets_of(backup))))
}

/// The names of the buckets that a backup has, in words.
pub fn buckets_of(backup: &Backup) -> String {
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

/// The buckets of Redis databases that were made strong since the backup, each with the bucket that it uses now.
pub async fn made_strong(
    client: &Client,
    backup: &Backup,
    parts: &[Part],
) -> Result<BTreeMap<Bytes, Bytes>, Failure> {
    let mut renamed = BTreeMap::new();
    let is_restored =
        |name: &Bytes| parts.is_empty() || parts.iter().any(|part| part.bucket == name);
    for name in bucket_names(backup)
        .into_iter()
        .filter(|name| name.starts_with(b"redis.") && is_restored(name))
    {
        let found = files::retried(|| client.bucket(&name)).await?;
        renamed.extend(
            found
                .get("replaced_by")
                .and_then(Value::as_str)
                .map(|strong| (name, strong.to_owned().into())),
        );
    }
    Ok(renamed)
}

/// Creates buckets with their properties, and raises the versions of strong keys.
pub async fn prepare(restore: &Restore, backup: &Backup, parts: &[Part]) -> Result<(), Failure> {
    let client = &restore.client;
    let mut has_strong = false;
    for text in backup.buckets.iter().filter(|text| !text.is_empty()) {
        let mut chosen: BucketSettings = serde_json::from_str(text)
            .map_err(|error| Failure::new(format!("the backup has a damaged bucket: {error}")))?;
        let name = chosen.remove("bucket");
        let name = name.as_ref().and_then(Value::as_str).unwrap_or_default();
        let name: Bytes = from_percent(name.as_ref())?;
        if !parts.is_empty() && !parts.iter().any(|part| part.bucket == name) {
            continue;
        }
        for part in parts.iter().filter(|part| part.bucket == name && part.prefix.is_empty()) {
            part.is_found.store(true, Ordering::Relaxed);
        }
        if restore.dry_run.is_some() {
            continue;
        }
        let name = restore.target(&name).clone();
        has_strong |= name.starts_with(b"strong.");
        properties::drop_inapplicable(&name, &mut chosen);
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
                Failure::new(format!("{name} can't be prepared for strong keys: {why}")).try_next(
                    "start all nodes and restore again, or name only buckets that are not strong",
                )
            };
            let endpoint = client.endpoint().of_member(&node.member.http);
            let endpoint = endpoint.map_err(|error| failed(error.to_string()))?;
            let prepared = Client::new(endpoint).set_backup_settings(&settings).await;
            prepared.map_err(|error| failed(error.to_string()))?;
        }
    }
    Ok(())
}

/// Stores all objects of a backup that belong to these parts. `progress` gets the number of all objects.
pub async fn objects<P: Progress>(
    (target, backup): (&Target, &Backup),
    parts: &[Part],
    (restore, jobs): (&Arc<Restore>, usize),
    totals: &mut Totals,
    failures: &mut Vec<(String, String)>,
    progress: impl FnOnce(u64) -> P,
) -> Result<(), Failure> {
    let packs = PackIndex::all(backup)?;
    let drops: BTreeMap<&Bytes, u64> =
        backup.drops.iter().map(|drops| (&drops.bucket, drops.count)).collect();
    let progress = progress(packs.iter().map(PackIndex::objects).sum());
    for pack in packs {
        let rows = match pack.read(target).await {
            Ok((rows, None)) => rows,
            // Its other objects are intact.
            Ok((rows, Some(mismatch))) => {
                totals.damaged += mismatch.objects;
                failures.push((format!("packs/{}", pack.name), mismatch.failure.to_string()));
                rows
            }
            Err(error) => {
                totals.damaged += pack.objects();
                progress.advance(pack.objects());
                let (ReadError::Damaged(failure) | ReadError::Unreadable(failure)) = &error;
                failures.push((format!("packs/{}", pack.name), failure.to_string()));
                if let ReadError::Unreadable(failure) = error {
                    totals.unreadable = Some(failure);
                }
                continue;
            }
        };
        // A head and its members are in one leaf, and so in one pack.
        let (mut members, mut heads) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        for stored in rows {
            match stored.name() {
                Ok(name)
                    if name.generation().0
                        != drops.get(name.bucket().as_bytes()).copied().unwrap_or(0) => {}
                Ok(name) if name.is_member() => {
                    members.entry(name.head()).or_default().push((name, stored.state));
                }
                Ok(name) => heads.push((name, stored.state)),
                Err(error) => {
                    totals.failed += 1;
                    failures.push((
                        format!("{}/{}", show(&stored.bucket), show(&stored.key)),
                        error.to_string(),
                    ));
                }
            }
        }
        heads.retain(|(name, _)| parts.is_empty() || parts.iter().any(|part| part.has(name)));
        let (mut heads, mut stop) = (heads.into_iter(), None);
        // Each object stays here until its task has ended, so none goes uncounted.
        let (mut tasks, mut in_flight) = (JoinSet::new(), BTreeMap::new());
        loop {
            while stop.is_none()
                && tasks.len() < jobs
                && let Some((name, state)) = heads.next()
            {
                let (bucket, key) = (
                    restore.target(name.bucket().as_bytes()).clone(),
                    name.key().as_bytes().clone(),
                );
                let stored = Stored { bucket: bucket.clone(), key: key.clone(), state };
                let (restore, members) = (Arc::clone(restore), members.remove(&name));
                let store = async move { restore.store(stored, members.unwrap_or_default()).await };
                in_flight.insert(tasks.spawn(store).id(), (bucket, key));
            }
            let Some(joined) = tasks.join_next_with_id().await else { break };
            let (task, restored) =
                joined.unwrap_or_else(|error| (error.id(), Err(error.to_string().into())));
            let (bucket, key) = in_flight.remove(&task).unwrap_or_default();
            progress.advance(1);
            if let Some(contained) = &mut totals.contained
                && !matches!(restored, Ok(Restored::Expired | Restored::Deleted))
            {
                contained.insert(&bucket, &key);
            }
            match restored {
                Ok(Restored::Stored { bytes, newest_only }) => {
                    totals.objects += 1;
                    totals.newest_only += u64::from(newest_only);
                    totals.bytes += bytes;
                }
                Ok(Restored::Kept) => totals.kept += 1,
                Ok(Restored::Expired) => totals.expired += 1,
                Ok(Restored::Deleted) => {}
                Err(NotRestored::Stopped(error)) => stop = stop.or(Some(error)),
                Err(NotRestored::Failed(why)) => {
                    totals.failed += 1;
                    failures.push((format!("{}/{}", show(&bucket), show(&key)), why));
                }
            }
        }
        if let Some(error) = stop {
            return Err(stopped(totals, &error));
        }
    }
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
