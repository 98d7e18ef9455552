//! `stator accept-loss`.

use std::path::Path;

use stator_node::{AcceptedLoss, accept_loss};

use crate::failure::{CommandResult, Exit, Failure};
use crate::output::line;

/// Accepts the loss, and prints the dropped objects.
pub(super) fn run(data: &Path) -> CommandResult {
    let AcceptedLoss { quarantine_path, dropped } =
        accept_loss(data).map_err(|error| Failure::new(error.to_string()))?;
    for name in &dropped {
        line(&format!("dropped {name}"))?;
    }
    if !dropped.is_empty() {
        line(
            "A restore brings back the dropped objects, but keeps a set or map that has lost only a member. Restore that one --into another bucket, and copy the member from there.",
        )?;
    }
    if let Some(quarantine_dir) = &quarantine_path {
        line(&format!(
            "Kept all readable data, except near damaged blocks: a set or map with one is dropped whole. The damaged store is now {}: delete it once you no longer need it.",
            quarantine_dir.display()
        ))?;
    }
    if quarantine_path.is_none() && dropped.is_empty() {
        line("Nothing is known to be lost, so nothing was changed.")?;
    } else {
        line("The loss is accepted: start the node.")?;
    }
    Ok(Exit::Success)
}
