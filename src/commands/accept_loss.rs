//! `stator accept-loss`.

use std::path::Path;

use stator_node::{StartError, accept_loss};

use crate::failure::{CommandResult, Exit, Failure};
use crate::output::line;

/// Accepts the loss, and prints the dropped objects.
pub(super) fn run(data: &Path) -> CommandResult {
    let failure = |error: StartError| Failure::new(error.to_string());
    let mut loss = accept_loss(data).map_err(failure)?;
    for name in &loss.lost {
        line(&format!("dropped {name}"))?;
    }
    loss.drop_objects().map_err(failure)?;
    if let Some(aside) = &loss.quarantine_path {
        line(&format!(
            "Kept all other readable data. The names of some lost writes are unknown, so other objects and members may be missing, outdated or back after a delete. The damaged store is now {}: delete it once you no longer need it.",
            aside.display()
        ))?;
    }
    if loss.quarantine_path.is_some() && loss.has_sole_bucket {
        line(
            "Other replicas refill the damaged partitions, but can't bring back this node's objects of buckets with n=1 there.",
        )?;
    }
    if loss.was_missing {
        line(
            "The store was missing, so the node has an empty one now. All objects that only it had are lost.",
        )?;
    }
    if !loss.was_missing && loss.quarantine_path.is_none() && loss.lost.is_empty() {
        line("Nothing is known to be lost, and all data is readable, so nothing was changed.")?;
    } else {
        line("The loss is accepted: start the node.")?;
        line(
            "If you have a backup, `stator restore TARGET --add-members` then fills the gaps. It also brings back what clients have deleted since that backup.",
        )?;
        if loss.was_missing || loss.quarantine_path.is_some() {
            line(
                "Afterwards, run `stator cluster acknowledge-loss`. Until then, backups have gaps and exports refuse.",
            )?;
        }
    }
    Ok(Exit::Success)
}
