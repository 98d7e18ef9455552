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
    if let Some(aside) = &quarantine_path {
        line(&format!(
            "Kept all other readable data. The names of some lost writes are unknown, so other objects and members may be missing, outdated or back after a delete. The damaged store is now {}: delete it once you no longer need it.",
            aside.display()
        ))?;
    }
    if quarantine_path.is_none() && dropped.is_empty() {
        line("Nothing is known to be lost, and all data is readable, so nothing was changed.")?;
    } else {
        line("The loss is accepted: start the node.")?;
        line("If you have a backup, `stator restore TARGET --add-members` then fills the gaps.")?;
    }
    Ok(Exit::Success)
}
