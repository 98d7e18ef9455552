//! `stator declare-restore`.

use std::path::Path;

use stator_node::{RestoreOutcome, RestoreScope, declare_restore};

use crate::failure::{CommandResult, Exit, Failure};
use crate::output::line;

/// Declares that one node was restored, or the whole cluster if `highest_version` is set.
pub(super) fn run(data: &Path, highest_version: Option<u64>) -> CommandResult {
    let restore = highest_version
        .map_or(RestoreScope::Node, |highest_version| RestoreScope::Cluster { highest_version });
    match declare_restore(data, restore).map_err(Failure::new)? {
        RestoreOutcome::Accepted => line(
            "The restored store is kept. Once this is done for every node of the cluster, start them.",
        )?,
        RestoreOutcome::Quarantined(quarantine_dir) => line(&format!(
            "The restored store is now {}. Start the node: the other replicas refill it. Then delete that directory.",
            quarantine_dir.display()
        ))?,
    }
    Ok(Exit::Success)
}
