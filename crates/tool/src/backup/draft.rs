//! The first step of a backup: choosing its name, and the packs to reuse.

use bytes::Bytes;
use stator_core::token::PartitionCount;

use super::archive::{Archive, PackNames};
use super::format::{Backup, Contents, Time};
use crate::failure::Failure;

/// A pack is not reused if its size exceeds its live bytes by more than this factor. Its objects are copied
/// again instead.
const MAX_SPACE_AMPLIFICATION: u64 = 4;
/// The number of recent backups to try as a base before falling back to a full copy.
const MAX_BASES: usize = 3;
/// Warn if the last backup is dated further in the future than this.
const MAX_AHEAD_SECONDS: u64 = 600;

/// A backup in progress.
#[derive(Default)]
pub struct Draft {
    pub backup: Backup,
    pub contents: Contents,
    /// Ensures that new packs don't share a name with packs that a prune may delete. Empty if there is no
    /// such risk.
    pub salt: Bytes,
}

/// The cluster at the start of a backup.
pub struct Source {
    pub now: Time,
    pub partitions: PartitionCount,
    pub cluster: String,
    pub members: Vec<u64>,
    /// A random number.
    pub salt: u128,
}

/// Starts a draft. Its base is, in order of preference, the attempt that just hit a conflict, an interrupted
/// backup, or the last complete backup. Also returns warnings for the user.
pub async fn start_draft(
    target: &dyn Archive,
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
    backup.cluster = source.cluster;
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
    if let Some(last) = &last
        && !last.is_of_cluster(&backup.cluster, &backup.members)
    {
        return Err(Failure::new(format!(
            "{location} has the backups of another cluster, such as that of {}, so nothing was saved",
            last.started_at()
        ))
        .with_advice("give this cluster a folder of its own. If it replaces that one, restore from here first"));
    }
    let is_retry = attempt.is_some();
    let base = match attempt {
        Some(attempt) => Some(attempt),
        None => target.unfinished(times.last().copied()).await.or(last),
    };
    let packs = target.pack_names().await?;
    let mut draft = Draft { backup, ..Draft::default() };
    if let Some(base) = base.filter(|base| base.partitions() == Some(source.partitions)) {
        draft.contents = shared_contents(&base, &packs);
        draft.backup.packs = base.packs;
    }
    if is_retry || !packs.condemned.is_empty() {
        draft.salt = source.salt.to_be_bytes().to_vec().into();
    }
    Ok((draft, warnings))
}

/// Selects the leaves of `base` to reuse: those in packs that are usable and still hold enough live data.
fn shared_contents(base: &Backup, packs: &PackNames) -> Contents {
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
