//! The first and the last step of a backup: it chooses the packs to share, and gets listed.
//!
//! A backup is listed only while all its packs exist, whatever other backups and prunes do (decision 28).

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use stator_core::token::PartitionCount;
use stator_tool::failure::Failure;

use crate::format::{Backup, Contents, Time};
use crate::seal::{SALT, random};
use crate::target::Target;

/// A pack of which less than one such part is still needed is not kept: its objects are copied again.
const MIN_USED_PART: u64 = 4;
/// How many of the latest backups are tried as a base before everything is copied.
const MAX_BASES: usize = 3;
/// A last backup that is further ahead of the clock gets a warning.
const MAX_AHEAD_SECONDS: u64 = 600;

/// A backup that is being made.
#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) backup: Backup,
    pub(crate) contents: Contents,
    /// Makes the names of new packs differ from those that a prune may delete. Empty if there are none.
    pub(crate) salt: Bytes,
}

/// Why a backup must begin again, with what is left of its draft.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Conflict {
    NameTaken,
    PacksLost,
    Revoked,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NameTaken => "another backup began in the same second",
            Self::PacksLost => "packs of this backup were deleted, or a prune is deleting them",
            Self::Revoked => "newer backups have overtaken this one, and a prune has dropped it",
        })
    }
}

/// The cluster at the start of a backup.
pub(crate) struct Source {
    pub(crate) now: Time,
    pub(crate) partitions: PartitionCount,
    pub(crate) members: Vec<u64>,
}

/// Begins a backup with the contents of an attempt that had a conflict, of an interrupted backup, or of the last one.
/// Also returns warnings for the user.
pub(crate) async fn begin(
    target: &Target,
    source: Source,
    attempt: Option<Backup>,
) -> Result<(Draft, Vec<String>), Failure> {
    let (place, times) = (target.place(), target.backups().await?);
    let newest = times.last().copied().max(attempt.as_ref().map(Backup::began));
    let Some(time) = source.now.after(newest) else {
        return Err(Failure::new(format!(
            "{place} has a backup of the last second of the year 9999"
        ))
        .try_next("move that file out of backups/"));
    };
    let mut backup = Backup::new(time, source.partitions.get());
    backup.members = source.members;
    let mut warnings = Vec::new();
    if time.seconds_since(source.now) > MAX_AHEAD_SECONDS {
        warnings.push(format!(
            "the last backup in {place} is dated in the future, so this one is too: check the clocks"
        ));
    }
    let mut last = None;
    for &time in times.iter().rev().take(MAX_BASES) {
        match target.find(time).await {
            Ok(found) => last = found,
            Err(failure) => {
                warnings.push(format!("{failure}. The new backup doesn't depend on it"));
            }
        }
        if last.is_some() {
            break;
        }
    }
    if let Some(last) = last.as_ref().filter(|last| last.is_of_another_cluster(&backup)) {
        let time = last.began();
        warnings.push(format!(
            "the backup of {time} in {place} is of another cluster. To restore that one, add \
             --at {time}; `stator backup prune` deletes it like any other"
        ));
    }
    let is_repeated = attempt.is_some();
    let base = match attempt {
        Some(attempt) => Some(attempt),
        None => target.unfinished(times.last().copied()).await.or(last),
    };
    let packs = Packs::read(target).await?;
    let mut draft = Draft { backup, ..Draft::default() };
    if let Some(base) = base.filter(|base| base.partitions() == Some(source.partitions)) {
        draft.contents = shared_contents(&base, &packs);
        draft.backup.packs = base.packs;
    }
    if is_repeated || !packs.condemned.is_empty() {
        draft.salt = random::<SALT>().map_err(Failure::new)?.to_vec().into();
    }
    Ok((draft, warnings))
}

/// Lists a complete backup, unless there is a conflict.
pub(crate) async fn publish(
    target: &Target,
    backup: &Backup,
) -> Result<Result<(), Conflict>, Failure> {
    let claim = target.claim(backup.began(), &backup.pack_names()).await?;
    // After an error the claim stays, since the manifest may still arrive.
    let published = publish_claimed(target, backup).await?;
    // The credentials may not allow deletes. Both files only keep packs for longer.
    let _ = target.withdraw(claim).await;
    if published.is_ok() {
        let _ = target.delete_unfinished().await;
    }
    Ok(published)
}

async fn publish_claimed(
    target: &Target,
    backup: &Backup,
) -> Result<Result<(), Conflict>, Failure> {
    let packs = Packs::read(target).await?;
    if !backup.packs.iter().all(|pack| packs.is_usable(&pack.name)) {
        return Ok(Err(Conflict::PacksLost));
    }
    target.check_mark().await?;
    if !target.create_backup(backup).await? {
        return Ok(Err(Conflict::NameTaken));
    }
    let is_listed = target.backups().await?.contains(&backup.began());
    Ok(if is_listed { Ok(()) } else { Err(Conflict::Revoked) })
}

/// The packs of a target.
struct Packs {
    condemned: BTreeSet<String>,
    present: BTreeSet<String>,
}

impl Packs {
    async fn read(target: &Target) -> Result<Self, Failure> {
        // In this order: a prune withdraws its intent after its last delete.
        let condemned = target.condemned().await?;
        let present = target.packs().await?.into_iter().map(|pack| pack.name).collect();
        Ok(Self { condemned, present })
    }

    fn is_usable(&self, name: &str) -> bool {
        self.present.contains(name) && !self.condemned.contains(name)
    }
}

/// The leaves of an earlier backup whose packs are usable and worth keeping.
fn shared_contents(base: &Backup, packs: &Packs) -> Contents {
    let mut contents = base.contents().unwrap_or_default();
    let mut used = vec![0_u64; base.packs.len()];
    for (_, _, leaf) in contents.leaves() {
        used[leaf.pack as usize] = used[leaf.pack as usize].saturating_add(leaf.bytes);
    }
    let is_shared: Vec<bool> = std::iter::zip(&base.packs, used)
        .map(|(pack, used)| {
            used.saturating_mul(MIN_USED_PART) >= pack.bytes && packs.is_usable(&pack.name)
        })
        .collect();
    for kept in contents.partitions.values_mut() {
        kept.leaves.retain(|_, leaf| is_shared[leaf.pack as usize]);
    }
    contents
}

#[cfg(test)]
mod tests;
