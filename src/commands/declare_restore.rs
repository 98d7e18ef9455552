//! `stator declare-restore`.

use std::path::Path;

use stator_node::{Restore, Restored, declare_restore};

use crate::failure::{Ended, Exit, Failure};
use crate::output::line;

/// Declares the restore of one node, or with the highest known version that of the whole cluster.
pub(super) fn run(data: &Path, highest_version: Option<u64>) -> Ended {
    let restore = highest_version
        .map_or(Restore::Node, |highest_version| Restore::Cluster { highest_version });
    match declare_restore(data, restore).map_err(Failure::new)? {
        Restored::Accepted => line(
            "The restored store is kept. Once this is done for every node of the cluster, start them.",
        )?,
        Restored::SetAside(aside) => line(&format!(
            "The restored store is now {}. Start the node: the other replicas refill it. Then delete that directory.",
            aside.display()
        ))?,
    }
    Ok(Exit::Done)
}
