//! Deletes old backups, and the packs that only they needed. Backups and other prunes may run meanwhile (decision 28).

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use stator_tool::failure::Failure;

use crate::format::{Backup, Time};
use crate::store::Entry;
use crate::target::{ReadError, Target};

/// Younger packs may belong to a running backup, which would have to copy them again.
const MIN_PACK_AGE: Duration = Duration::from_hours(24);

#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    pub backups: u64,
    pub kept: u64,
    pub freed_bytes: u64,
    /// What no backup needs, and is too young to be deleted.
    pub later_bytes: u64,
}

/// Which backups are kept.
#[derive(Clone, Copy)]
struct Retention {
    last: usize,
    younger: Option<Duration>,
    now: Time,
}

impl Retention {
    /// Whether a backup of this time is deleted, or would be if it were complete.
    fn has_expired(self, time: Time, listed: &[Time]) -> bool {
        let newer = listed.iter().filter(|other| **other > time).count();
        let age = Duration::from_secs(self.now.seconds_since(time));
        newer >= self.last.max(1) && self.younger.is_none_or(|younger| age > younger)
    }
}

/// Keeps the last backups, and those that are younger than this.
pub async fn prune(
    target: &Target,
    last: usize,
    younger: Option<Duration>,
) -> Result<Pruned, Failure> {
    let retention = Retention { last, younger, now: Time::now() };
    let listed = target.backups().await?;
    let has_expired = |time: &Time| retention.has_expired(*time, &listed);
    let kept: Vec<Time> = listed.iter().copied().filter(|time| !has_expired(time)).collect();
    // What remains is read before anything is deleted.
    let mut needed = packs_of(target, &kept).await?;
    // An overtaken backup may still be running.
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
    Ok(Pruned {
        backups: (listed.len() - kept.len()) as u64,
        kept: kept.len() as u64,
        freed_bytes: delete_unless_needed(target, old).await?,
        later_bytes: young.iter().fold(0, |sum, pack| sum.saturating_add(pack.bytes)),
    })
}

/// Deletes those of the packs that no backup has begun to use. Returns their size.
async fn delete_unless_needed(target: &Target, packs: Vec<Entry>) -> Result<u64, Failure> {
    if packs.is_empty() {
        return Ok(0);
    }
    let intent = target.condemn(&packs.iter().map(|pack| pack.name.clone()).collect()).await?;
    // In this order: a backup withdraws its claim after it has written its manifest.
    let mut needed = target.claimed().await?;
    needed.extend(packs_of(target, &target.backups().await?).await?);
    let mut freed = 0_u64;
    for pack in packs.iter().filter(|pack| !needed.contains(&pack.name)) {
        // After an error the intent stays, since the delete may still arrive.
        target.delete_pack(&pack.name).await?;
        freed = freed.saturating_add(pack.bytes);
    }
    target.withdraw(intent).await?;
    Ok(freed)
}

/// The packs of these backups, except those that another prune has deleted.
async fn packs_of(target: &Target, times: &[Time]) -> Result<BTreeSet<String>, Failure> {
    let mut packs = BTreeSet::new();
    for &time in times {
        let backup = target.read_backup(time).await.map_err(|error| match error {
            ReadError::Damaged(failure) => failure.try_next(format!(
                "its packs are unknown, so none is deleted: move backups/{time} away, and prune again"
            )),
            ReadError::Unreadable(failure) => failure,
        })?;
        packs.extend(backup.iter().flat_map(Backup::pack_names));
    }
    Ok(packs)
}
