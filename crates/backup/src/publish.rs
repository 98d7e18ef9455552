//! The first and last steps of a backup: choosing the packs to reuse, and publishing its manifest.
//!
//! A backup is listed only while all its packs exist, regardless of concurrent backups and prunes (decision
//! 28).

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;
use stator_core::token::PartitionCount;
use stator_tool::failure::Failure;

use crate::format::{Backup, Contents, Time};
use crate::seal::{SALT_LEN, random};
use crate::target::Target;

/// A pack is not reused if its size exceeds its live bytes by more than this factor. Its objects are copied
/// again instead.
const MAX_SPACE_AMPLIFICATION: u64 = 4;
/// The number of recent backups to try as a base before falling back to a full copy.
const MAX_BASES: usize = 3;
/// Warn if the last backup is dated further in the future than this.
const MAX_AHEAD_SECONDS: u64 = 600;

/// A backup in progress.
#[derive(Default)]
pub(crate) struct Draft {
    pub(crate) backup: Backup,
    pub(crate) contents: Contents,
    /// Ensures that new packs don't share a name with packs that a prune may delete. Empty if there is no
    /// such risk.
    pub(crate) salt: Bytes,
}

/// Why a backup must restart. The next attempt reuses the parts of the draft that are still valid.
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

/// Starts a draft. Its base is, in order of preference, the attempt that just hit a conflict, an interrupted
/// backup, or the last complete backup. Also returns warnings for the user.
pub(crate) async fn start_draft(
    target: &Target,
    source: Source,
    attempt: Option<Backup>,
) -> Result<(Draft, Vec<String>), Failure> {
    let (location, times) = (target.location(), target.backups().await?);
    let newest = times.last().copied().max(attempt.as_ref().map(Backup::started_at));
    let Some(time) = source.now.after(newest) else {
        return Err(Failure::new(format!(
            "{location} has a backup of the last second of the year 9999"
        ))
        .with_advice("move that file out of backups/"));
    };
    let mut backup = Backup::new(time, source.partitions.get());
    backup.members = source.members;
    let mut warnings = Vec::new();
    if time.seconds_since(source.now) > MAX_AHEAD_SECONDS {
        warnings.push(format!(
            "the last backup in {location} is dated in the future, so this one is too: check the clocks"
        ));
    }
    let mut last = None;
    for &time in times.iter().rev().take(MAX_BASES) {
        match target.find(time).await {
            Ok(candidate) => last = candidate,
            Err(failure) => {
                warnings.push(format!("{failure}. The new backup doesn't depend on it"));
            }
        }
        if last.is_some() {
            break;
        }
    }
    if let Some(last) = last.as_ref().filter(|last| last.is_from_other_cluster(&backup)) {
        let time = last.started_at();
        warnings.push(format!(
            "the backup of {time} in {location} is of another cluster. To restore that one, add \
             --at {time}; `stator backup prune` deletes it like any other"
        ));
    }
    let is_retry = attempt.is_some();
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
    if is_retry || !packs.condemned.is_empty() {
        draft.salt = random::<SALT_LEN>().map_err(Failure::new)?.to_vec().into();
    }
    Ok((draft, warnings))
}

/// Publishes a complete backup, unless there is a conflict.
pub(crate) async fn publish(
    target: &Target,
    backup: &Backup,
) -> Result<Result<(), Conflict>, Failure> {
    let claim = target.claim(backup.started_at(), &backup.pack_names()).await?;
    // Keep the claim after an error, since the manifest write may still take effect.
    let result = publish_claimed(target, backup).await?;
    // Ignore errors, since the credentials may not allow deletes. A leftover claim or `unfinished` file only
    // delays the pruning of packs.
    let _ = target.withdraw(claim).await;
    if result.is_ok() {
        let _ = target.delete_unfinished().await;
    }
    Ok(result)
}

async fn publish_claimed(
    target: &Target,
    backup: &Backup,
) -> Result<Result<(), Conflict>, Failure> {
    let packs = Packs::read(target).await?;
    if !backup.packs.iter().all(|pack| packs.is_usable(&pack.name)) {
        return Ok(Err(Conflict::PacksLost));
    }
    target.check_marker().await?;
    if !target.create_backup(backup).await? {
        return Ok(Err(Conflict::NameTaken));
    }
    let is_listed = target.backups().await?.contains(&backup.started_at());
    Ok(if is_listed { Ok(()) } else { Err(Conflict::Revoked) })
}

/// The packs of a target.
struct Packs {
    condemned: BTreeSet<String>,
    present: BTreeSet<String>,
}

impl Packs {
    async fn read(target: &Target) -> Result<Self, Failure> {
        // Read intents before packs, because a prune withdraws its intent after its last delete.
        let condemned = target.condemned_packs().await?;
        let present = target.packs().await?.into_iter().map(|pack| pack.name).collect();
        Ok(Self { condemned, present })
    }

    fn is_usable(&self, name: &str) -> bool {
        self.present.contains(name) && !self.condemned.contains(name)
    }
}

/// Selects the leaves of `base` to reuse: those in packs that are usable and still hold enough live data.
fn shared_contents(base: &Backup, packs: &Packs) -> Contents {
    let mut contents = base.contents().unwrap_or_default();
    let mut live_bytes = vec![0_u64; base.packs.len()];
    for (_, _, leaf) in contents.leaves() {
        live_bytes[leaf.pack as usize] = live_bytes[leaf.pack as usize].saturating_add(leaf.bytes);
    }
    let is_shared: Vec<bool> = std::iter::zip(&base.packs, live_bytes)
        .map(|(pack, live_bytes)| {
            live_bytes.saturating_mul(MAX_SPACE_AMPLIFICATION) >= pack.bytes
                && packs.is_usable(&pack.name)
        })
        .collect();
    for partition in contents.partitions.values_mut() {
        partition.leaves.retain(|_, leaf| is_shared[leaf.pack as usize]);
    }
    contents
}

#[cfg(test)]
mod tests;
