//! Deletes old backups, and the packs that only they needed.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;
use stator_tool::failure::Failure;

use crate::format::Time;
use crate::target::Target;

/// Younger packs may belong to a backup that is being made.
const SETTLED: Duration = Duration::from_hours(24);

#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    pub backups: u64,
    pub kept: u64,
    pub freed_bytes: u64,
    /// What no backup needs, and is too young to be deleted.
    pub later_bytes: u64,
}

/// Keeps the last backups, and those that are younger than this.
pub async fn prune(
    target: &Target,
    last: usize,
    younger: Option<Duration>,
) -> Result<Pruned, Failure> {
    let all = target.backups().await?;
    let is_old = |time: &Time| younger.is_none_or(|age| time.age() > age);
    let old: Vec<Time> =
        all.iter().rev().skip(last.max(1)).filter(|time| is_old(time)).copied().collect();
    // What remains is read before anything is deleted.
    let mut needed = BTreeSet::new();
    for time in all.iter().filter(|time| !old.contains(time)) {
        needed.extend(target.backup(*time).await?.packs.into_iter().map(|pack| pack.name));
    }
    // An overtaken backup may still be under way.
    let unfinished = target.unfinished(None).await;
    needed.extend(unfinished.into_iter().flat_map(|backup| backup.packs).map(|pack| pack.name));
    let mut pruned = Pruned { kept: (all.len() - old.len()) as u64, ..Pruned::default() };
    for time in old {
        target.delete(&format!("backups/{time}")).await?;
        pruned.backups += 1;
    }
    for (name, bytes, age) in target.packs().await? {
        if needed.contains(&name) {
            continue;
        }
        if age > SETTLED {
            target.delete(&format!("packs/{name}")).await?;
            pruned.freed_bytes += bytes;
        } else {
            pruned.later_bytes += bytes;
        }
    }
    Ok(pruned)
}
