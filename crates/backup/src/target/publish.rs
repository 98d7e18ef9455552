//! The last step of a backup: publishing its manifest.
//!
//! A backup is listed only while all its packs exist, regardless of concurrent backups and prunes (decision
//! 28).

use stator_tool::backup::format::Backup;
use stator_tool::backup::{Archive, Conflict};
use stator_tool::failure::Failure;

use crate::target::Target;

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
    let packs = target.pack_names().await?;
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

#[cfg(test)]
mod tests;
