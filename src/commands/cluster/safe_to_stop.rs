//! `stator cluster safe-to-stop`: checks whether a node can be stopped without clients noticing.

use std::time::Duration;

use serde_json::json;
use stator_client::Client;
use stator_client::human::name_list;
use stator_remote::remote;
use stator_tool::bucket::Bucket;
use stator_tool::verify::until_safe_to_stop;

use crate::cli::Connection;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// Reports the result through the exit status, and prints the reasons if the node can't be stopped.
pub(super) async fn run(node: &str, timeout: Duration, connection: Connection) -> CommandResult {
    let client = connection.client().await?;
    let Some(check) = until_safe_to_stop(&remote(&client), node, timeout).await? else {
        return Err(Failure::new(format!("{node} is not a member of this cluster"))
            .with_advice("see `stator cluster status`; a node that has left can be stopped"));
    };
    let is_safe = check.obstacles.is_empty();
    let reasons: Vec<String> = check.obstacles.iter().map(ToString::to_string).collect();
    if connection.json {
        output::json(&json!({
            "node": check.node, "safe": is_safe, "reasons": check.obstacles, "told": reasons,
        }))?;
    } else if is_safe && !check.has_answered {
        output::line(&format!(
            "{} can be stopped: it is down already. Keep its data, which may include writes that no other node has",
            check.node
        ))?;
    } else if is_safe {
        output::line(&format!(
            "{} can be stopped: enough other nodes have complete copies of its data",
            check.node
        ))?;
    } else {
        output::line(&format!("{} should not be stopped now: {}", check.node, reasons.join("; ")))?;
    }
    if is_safe {
        warn_of_fragile_buckets(&client).await;
    }
    Ok(if is_safe { Exit::Success } else { Exit::Failed })
}

/// These buckets can never spare a node, so they don't affect the exit status: an upgrade would wait for ever.
async fn warn_of_fragile_buckets(client: &Client) {
    let Ok(list) = client.buckets().await else { return };
    let fragile: Vec<Bucket> =
        list.buckets.into_iter().map(Bucket::from).filter(Bucket::needs_all_replicas).collect();
    let names = name_list(fragile.iter().map(Bucket::name));
    if !names.is_empty() {
        anstream::eprintln!(
            "warning: requests may fail meanwhile in the buckets whose quorums need all replicas: {names}"
        );
    }
}
