//! `stator cluster`: shows the members, and changes them in stages.

mod legacy;
mod machines;
mod plan;
mod rescue;
mod safe_to_stop;
mod staleness;
mod status;
mod wait;
mod zones;

use std::time::Duration;

use serde_json::{Value, json};
use stator_client::human::name_list;
use stator_client::{Committed, StageRequest, StalenessQuery};

use crate::cli::{ClusterCommand, Connection, Endpoints};
use crate::connection::{as_administrator, choose};
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

const STAGED: &str = "staged; review it with `stator cluster plan`, which shows how to commit it";

/// Runs a subcommand: shows the cluster, or stages or commits a change.
pub(super) async fn run(command: ClusterCommand) -> CommandResult {
    match command {
        ClusterCommand::Status(args) => status::run(args).await,
        ClusterCommand::SafeToStop { node, timeout, connection } => {
            safe_to_stop::run(&node, timeout, connection).await
        }
        ClusterCommand::Staleness { n, r, w, dw, after, connection } => {
            staleness::run(StalenessQuery { n, r, w, dw, after_ms: after }, connection).await
        }
        ClusterCommand::Plan(connection) => plan::run(connection).await,
        ClusterCommand::Commit { version, digest, give_up, wait, timeout, connection } => {
            let wait = wait.then_some(timeout.unwrap_or(Duration::MAX));
            commit((version, digest), &give_up, wait, connection).await
        }
        ClusterCommand::Discard(connection) => discard(connection).await,
        ClusterCommand::Leave { node, connection } => {
            stage(StageRequest::Leave { node }, connection).await
        }
        ClusterCommand::Replace { old, new, connection } => {
            stage(StageRequest::Replace { node: old, by: new }, connection).await
        }
        ClusterCommand::Remove { dead, give_up: None, connection } => {
            remove(dead, connection).await
        }
        ClusterCommand::Remove { dead, give_up: Some(named), connection } => {
            give_up(&dead, &named, connection).await
        }
        ClusterCommand::Rescue { data, with_doubtful, connection } => {
            rescue::run(&data, with_doubtful, connection).await
        }
        // clap refuses the command without `--force`.
        ClusterCommand::Recover { force: _, connection } => recover(connection).await,
        ClusterCommand::Weight { node, weight, connection } => {
            stage(StageRequest::Weight { node, weight }, connection).await
        }
        ClusterCommand::Zone { node, zone, connection } => {
            stage(StageRequest::Zone { node, zone }, connection).await
        }
        ClusterCommand::Replicas { replicas, connection } => {
            connection.administrator().await?.stage_replicas(replicas).await?;
            done(&connection, STAGED)
        }
        ClusterCommand::Rebalance(connection) => {
            connection.administrator().await?.stage_rebalance().await?;
            done(&connection, STAGED)
        }
    }
}

async fn commit(
    (version, digest): (u64, Option<String>),
    give_up: &[String],
    wait: Option<Duration>,
    connection: Connection,
) -> CommandResult {
    let endpoints = connection.endpoints().await?;
    let client = as_administrator(choose(&endpoints).await?)?;
    let committed = match (digest, give_up) {
        (Some(digest), nodes) => client.commit_reviewed(version, &digest, nodes).await?,
        (None, []) => client.commit(version).await?,
        (None, nodes) => client.commit_giving_up(version, nodes).await?,
    };
    if connection.json {
        output::json(&committed)?;
    } else {
        output::line(&said(version, &committed))?;
    }
    if let Some(timeout) = wait {
        // Then only the change in progress can be waited for.
        let is_committed = !committed.document.contains_key("declared_dead");
        let version = if is_committed { version } else { version.saturating_sub(1) };
        wait::until_settled(client, &endpoints, version, timeout).await?;
        if !connection.json {
            output::line(&format!("ring version {version} is settled"))?;
        }
    }
    Ok(Exit::Success)
}

async fn recover(connection: Connection) -> CommandResult {
    if connection.endpoint.iter().map(|Endpoints(list)| list.len()).sum::<usize>() > 1 {
        return Err(Failure::usage("recover keeps only the members that one node can reach, and several endpoints are named")
            .with_advice("name the node that is to continue with --endpoint"));
    }
    let recovered = connection.administrator().await?.recover().await?;
    if connection.json {
        output::json(&recovered)?;
    } else if let Some(version) = recovered.document.get("ring_version").and_then(Value::as_u64) {
        output::line(&format!(
            "ring version {version} is in use, without the members that could not be reached: \
             never start them again with their present data"
        ))?;
    } else {
        output::line(
            "the change in progress no longer waits for the members that can't be reached: run \
             this command again once the change is settled",
        )?;
    }
    Ok(Exit::Success)
}

fn said(version: u64, committed: &Committed) -> String {
    let declared = committed.document.get("declared_dead").and_then(Value::as_array);
    let Some(declared) = declared else {
        return format!(
            "committed ring version {version}; `stator cluster status` shows the progress"
        );
    };
    let names: Vec<&str> = declared.iter().filter_map(Value::as_str).collect();
    format!(
        "the change in progress no longer waits for {}. Nothing else was committed: commit the \
         same version again once the change is settled",
        name_list(names)
    )
}

async fn discard(connection: Connection) -> CommandResult {
    let client = connection.administrator().await?;
    // Changes that can't be planned must still be discarded.
    let staged = client.plan().await.map(|plan| plan.changes).unwrap_or_default();
    client.discard().await?;
    let joins = staged.into_iter().filter(|change| matches!(&*change.kind, "join" | "replace"));
    let waiting: Vec<String> = joins.map(|change| change.node).collect();
    if waiting.is_empty() {
        return done(&connection, "discarded all staged changes");
    }
    let text = format!(
        "discarded all staged changes; nodes that were to join ask again when they are restarted: {}",
        name_list(waiting)
    );
    done(&connection, &text)
}

/// A dead member leaves the ring with the next commit. One that is leaving already is only no longer waited for.
async fn remove(dead: String, connection: Connection) -> CommandResult {
    let client = connection.administrator().await?;
    client.stage(&StageRequest::Remove { node: dead.clone() }).await?;
    if client.plan().await.is_ok_and(|plan| plan.changes.is_empty()) {
        return done(&connection, &format!("the change in progress no longer waits for {dead}"));
    }
    done(&connection, STAGED)
}

async fn stage(change: StageRequest, connection: Connection) -> CommandResult {
    connection.administrator().await?.stage(&change).await?;
    done(&connection, STAGED)
}

async fn give_up(dead: &str, named: &str, connection: Connection) -> CommandResult {
    if dead != named {
        let text = format!("--give-up {named} and --dead {dead} must name the same node");
        return Err(Failure::usage(text));
    }
    connection.administrator().await?.give_up(dead).await?;
    done(
        &connection,
        "staged; if the node was leaving, it is no longer waited for. See `stator cluster plan`",
    )
}

fn done(connection: &Connection, text: &str) -> CommandResult {
    if connection.json {
        output::json(&json!({ "ok": true }))?;
    } else {
        output::line(text)?;
    }
    Ok(Exit::Success)
}
