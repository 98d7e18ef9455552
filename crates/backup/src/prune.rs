//! Deletes old backups, and the packs that only they used. Backups and other prunes may run concurrently
//! (decision 28).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use stator_tool::backup::format::{Backup, Contents, Time};
use stator_tool::backup::{Archive, ReadError};
use stator_tool::failure::Failure;

use crate::store::Entry;
use crate::target::Target;

/// The minimum age for deleting an unused pack. Younger packs may belong to a running backup, which would
/// have to copy them again.
const MIN_PACK_AGE: Duration = Duration::from_hours(24);

#[derive(Debug, Default, Serialize)]
pub struct PruneStats {
    pub backups: u64,
    pub kept: u64,
    pub freed_bytes: u64,
    /// The size of unused packs that are too recent to delete.
    pub later_bytes: u64,
}

/// Which backups are kept.
#[derive(Clone, Copy)]
struct Retention {
    keep_last: usize,
    keep_within: Option<Duration>,
    now: Time,
}

impl Retention {
    /// Whether a backup from `time`, finished or not, falls outside the retention policy, given those that can take its
    /// place.
    fn has_expired(self, time: Time, successors: impl Iterator<Item = Time>) -> bool {
        let newer = successors.filter(|other| *other > time).count();
        let age = Duration::from_secs(self.now.seconds_since(time));
        newer >= self.keep_last.max(1)
            && self.keep_within.is_none_or(|keep_within| age > keep_within)
    }
}

/// Deletes all backups except the last `keep_last` and those younger than `keep_within`. Only complete backups of
/// its own cluster displace a complete one.
pub async fn prune(
    target: &Target,
    keep_last: usize,
    keep_within: Option<Duration>,
) -> Result<PruneStats, Failure> {
    let retention = Retention {
        keep_last,
        keep_within,
        now: Time::from_system_time(std::time::SystemTime::now()),
    };
    let backups = target.backups().await?;
    let complete = complete_backups(target, &backups).await?;
    let has_expired = |time: &Time| match complete.get(time) {
        Some(old) => {
            let successors = complete.values().filter(|new| new.can_displace(old));
            retention.has_expired(*time, successors.map(|new| new.backup.started_at()))
        }
        None => retention.has_expired(*time, backups.iter().copied()),
    };
    let retained: Vec<Time> = backups.iter().copied().filter(|time| !has_expired(time)).collect();
    // Read the retained backups before deleting anything.
    let mut needed = referenced_packs(target, &retained).await?;
    // Keep the unfinished backup's packs: it may still be running even if a newer backup has completed.
    needed.extend(target.unfinished(None).await.iter().flat_map(Backup::pack_names));
    for claim in target.claims().await? {
        if has_expired(&claim.time) {
            target.revoke(claim).await?;
        }
    }
    for time in target.manifests().await?.into_iter().filter(has_expired) {
        target.delete_backup(time).await?;
    }
    let unused = target.packs().await?.into_iter().filter(|pack| !needed.contains(&pack.name));
    let (old, young): (Vec<Entry>, _) = unused.partition(|pack| pack.age > MIN_PACK_AGE);
    Ok(PruneStats {
        backups: (backups.len() - retained.len()) as u64,
        kept: retained.len() as u64,
        freed_bytes: delete_unless_needed(target, old).await?,
        later_bytes: young.iter().fold(0, |sum, pack| sum.saturating_add(pack.bytes)),
    })
}

/// A backup without gaps.
struct Complete {
    /// Without its contents.
    backup: Backup,
    /// A rule of the store may have expired some.
    has_all_packs: bool,
}

impl Complete {
    fn can_displace(&self, old: &Self) -> bool {
        self.has_all_packs && old.backup.is_of_cluster(&self.backup.cluster, &self.backup.members)
    }
}

async fn complete_backups(
    target: &Target,
    times: &[Time],
) -> Result<BTreeMap<Time, Complete>, Failure> {
    let present: BTreeSet<String> =
        target.packs().await?.into_iter().map(|pack| pack.name).collect();
    let mut complete = BTreeMap::new();
    for &time in times {
        match target.read_backup(time).await {
            Ok(Some(mut backup)) if !backup.has_gaps() => {
                let has_all_packs = backup.pack_names().is_subset(&present);
                backup.set_contents(&Contents::default());
                backup.packs = Vec::new();
                complete.insert(time, Complete { backup, has_all_packs });
            }
            Ok(_) | Err(ReadError::Damaged(_)) => {}
            Err(ReadError::Unreadable(failure)) => return Err(failure),
        }
    }
    Ok(complete)
}

/// Deletes the packs that no backup has started using in the meantime, and returns the bytes freed.
async fn delete_unless_needed(target: &Target, packs: Vec<Entry>) -> Result<u64, Failure> {
    if packs.is_empty() {
        return Ok(0);
    }
    let intent = target.condemn(&packs.iter().map(|pack| pack.name.clone()).collect()).await?;
    // Read claims before manifests, because a backup withdraws its claim after writing its manifest.
    let mut needed = target.claimed_packs().await?;
    needed.extend(referenced_packs(target, &target.backups().await?).await?);
    let mut freed = 0_u64;
    for pack in packs.iter().filter(|pack| !needed.contains(&pack.name)) {
        // Keep the intent after an error, since the delete may still take effect.
        target.delete_pack(&pack.name).await?;
        freed = freed.saturating_add(pack.bytes);
    }
    target.withdraw(intent).await?;
    Ok(freed)
}

/// Collects the packs used by the given backups, skipping any backup that another prune has deleted.
async fn referenced_packs(target: &Target, times: &[Time]) -> Result<BTreeSet<String>, Failure> {
    let mut packs = BTreeSet::new();
    for &time in times {
        let backup = target.read_backup(time).await.map_err(|error| match error {
            ReadError::Damaged(failure) => failure.with_advice(format!(
                "its packs are unknown, so none is deleted: move backups/{time} away, and prune again"
            )),
            ReadError::Unreadable(failure) => failure,
        })?;
        packs.extend(backup.iter().flat_map(Backup::pack_names));
    }
    Ok(packs)
}
