//! `stator cluster safe-to-stop`: checks whether a node can be stopped without clients noticing.

use std::time::Duration;

use serde_json::json;

use crate::cli::Connection;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;
use crate::verify::until_safe_to_stop;

/// Answers with the exit status, and explains why the node can't be stopped.
pub(super) async fn run(node: &str, within: Duration, connection: Connection) -> CommandResult {
    let client = connection.client().await?;
    let Some(found) = until_safe_to_stop(&client, node, within).await? else {
        return Err(Failure::new(format!("{node} is not a member of this cluster"))
            .with_advice("see `stator cluster status`; a node that has left can be stopped"));
    };
    let is_safe = found.obstacles.is_empty();
    let why: Vec<String> = found.obstacles.iter().map(ToString::to_string).collect();
    if connection.json {
        output::json(&json!({
            "node": found.node, "safe": is_safe, "reasons": found.obstacles, "told": why,
        }))?;
    } else if is_safe {
        output::line(&format!(
            "{} can be stopped: enough other nodes have complete copies of its data",
            found.node
        ))?;
    } else {
        output::line(&format!("{} should not be stopped now: {}", found.node, why.join("; ")))?;
    }
    Ok(if is_safe { Exit::Success } else { Exit::Failed })
}
