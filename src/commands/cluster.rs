//! `stator cluster`: shows the cluster, and stages and commits membership changes.

mod acknowledge_loss;
mod inventory;
mod legacy;
mod machines;
mod plan;
mod regions;
mod rescue;
mod safe_to_stop;
mod staleness;
mod status;
mod wait;
mod zones;

use std::time::Duration;

use serde_json::{Value, json};
use stator_client::human::name_list;
use stator_client::{Client, Committed, StageRequest, StalenessQuery};

use self::wait::ChangeOutcome;
use crate::cli::{ClusterCommand, Connection, Endpoints};
use crate::connection::{as_administrator, choose};
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

const STAGED_MESSAGE: &str =
    "staged; review it with `stator cluster plan`, which shows how to commit it";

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
        ClusterCommand::Commit {
            version,
            digest,
            give_up,
            ignore_space,
            wait,
            timeout,
            connection,
        } => {
            let wait = wait.then_some(timeout.unwrap_or(Duration::MAX));
            commit(version, digest, &give_up, ignore_space, wait, connection).await
        }
        ClusterCommand::Cancel { wait, timeout, connection } => {
            cancel(wait.then_some(timeout.unwrap_or(Duration::MAX)), connection).await
        }
        ClusterCommand::Discard(connection) => discard(connection).await,
        ClusterCommand::Join { node, connection } => {
            connection.admin_client().await?.stage_join(&node).await?;
            report_success(&connection, STAGED_MESSAGE)
        }
        ClusterCommand::Leave { region: Some(region), connection, .. } => {
            regions::leave(&connection.admin_client().await?, &region).await?;
            report_success(&connection, STAGED_MESSAGE)
        }
        // clap requires either a node or a region.
        ClusterCommand::Leave { node, connection, .. } => {
            stage(StageRequest::Leave { node: node.unwrap_or_default() }, connection).await
        }
        ClusterCommand::Replace { old, new, connection } => {
            stage(StageRequest::Replace { node: old, by: new }, connection).await
        }
        ClusterCommand::Remove { region: Some(region), connection, .. } => {
            let client = connection.admin_client().await?;
            regions::remove(&client, &region).await?;
            report_removal(&client, &format!("region {region}"), &connection).await
        }
        ClusterCommand::Remove { dead, give_up: None, connection, .. } => {
            let (client, dead) = (connection.admin_client().await?, dead.unwrap_or_default());
            client.stage(&StageRequest::Remove { node: dead.clone() }).await?;
            report_removal(&client, &dead, &connection).await
        }
        ClusterCommand::Remove { dead, give_up: Some(confirmation), connection, .. } => {
            give_up(&dead.unwrap_or_default(), &confirmation, connection).await
        }
        ClusterCommand::Rescue { data, with_doubtful, connection } => {
            rescue::run(&data, with_doubtful, connection).await
        }
        ClusterCommand::AcknowledgeLoss(connection) => acknowledge_loss::run(connection).await,
        // clap refuses the command without `--force`.
        ClusterCommand::Recover { force: _, give_up, connection } => {
            recover(&give_up, connection).await
        }
        ClusterCommand::Weight { node, weight, connection } => {
            stage(StageRequest::Weight { node, weight }, connection).await
        }
        ClusterCommand::Zone { node, zone, connection } => {
            stage(StageRequest::Zone { node, zone }, connection).await
        }
        ClusterCommand::Replicas { replicas, connection } => {
            connection.admin_client().await?.stage_replicas(replicas).await?;
            report_success(&connection, STAGED_MESSAGE)
        }
        ClusterCommand::RenameRegion { name, connection } => {
            connection.admin_client().await?.stage_rename_region(&name).await?;
            report_success(&connection, STAGED_MESSAGE)
        }
        ClusterCommand::Rebalance(connection) => {
            connection.admin_client().await?.stage_rebalance().await?;
            report_success(&connection, STAGED_MESSAGE)
        }
    }
}

async fn commit(
    version: u64,
    digest: Option<String>,
    give_up: &[String],
    ignore_space: bool,
    wait: Option<Duration>,
    connection: Connection,
) -> CommandResult {
    let endpoints = connection.endpoints().await?;
    let client = as_administrator(choose(&endpoints).await?)?;
    let response = match (digest, give_up) {
        (digest, nodes) if ignore_space => {
            client.commit_ignoring_space(version, digest.as_deref(), nodes).await?
        }
        (Some(digest), nodes) => client.commit_reviewed(version, &digest, nodes).await?,
        (None, []) => client.commit(version).await?,
        (None, nodes) => client.commit_giving_up(version, nodes).await?,
    };
    if connection.json {
        output::json(&response)?;
    } else {
        output::line(&commit_message(version, &response))?;
    }
    if let Some(timeout) = wait {
        // If the request only declared nodes dead, nothing was committed, so wait for the change already in
        // progress.
        let is_committed = !response.document.contains_key("declared_dead");
        let version = if is_committed { version } else { version.saturating_sub(1) };
        if wait::until_ended(client, &endpoints, version, timeout).await?
            == ChangeOutcome::Cancelled
        {
            return Err(Failure::new(wait::cancelled(version)).with_advice(wait::CANCELLED_ADVICE));
        }
        if !connection.json {
            output::line(&format!("ring version {version} is settled"))?;
        }
    }
    Ok(Exit::Success)
}

async fn cancel(wait: Option<Duration>, connection: Connection) -> CommandResult {
    let (client, started_at) = (connection.admin_client().await?, std::time::Instant::now());
    let response = client.cancel().await?;
    let version = response.version;
    if connection.json {
        output::json(&response)?;
    } else {
        output::line(&format!(
            "cancelling the change to ring version {version}: about {} partitions finish, and {} return",
            response.finishing, response.returning
        ))?;
    }
    if !response.waits_for.is_empty() {
        anstream::eprintln!(
            "note: this waits for {}: start these nodes, or declare them dead",
            name_list(&response.waits_for)
        );
    }
    let Some(timeout) = wait else { return Ok(Exit::Success) };
    let endpoints = connection.endpoints().await?;
    if wait::until_ended(client.clone(), &endpoints, version, timeout).await?
        == ChangeOutcome::Settled
    {
        let message =
            format!("all partitions had already moved, so ring version {version} is settled");
        return Err(Failure::new(message).with_advice("to undo it, stage the reverse change"));
    }
    wait::until_ended(
        client,
        &endpoints,
        version + 1,
        timeout.saturating_sub(Duration::from_secs(started_at.elapsed().as_secs())),
    )
    .await?;
    if !connection.json {
        output::line(&format!(
            "ring version {} is settled; stage the next change, or `stator cluster rebalance`",
            version + 1
        ))?;
    }
    Ok(Exit::Success)
}

async fn recover(give_up: &[String], connection: Connection) -> CommandResult {
    if connection.endpoint.iter().map(|Endpoints(list)| list.len()).sum::<usize>() > 1 {
        return Err(Failure::usage("recover keeps only the members that one node can reach, and several endpoints are named")
            .with_advice("name the node that is to continue with --endpoint"));
    }
    let client = connection.admin_client().await?;
    let response = if give_up.is_empty() {
        client.recover().await?
    } else {
        client.recover_giving_up(give_up).await?
    };
    if connection.json {
        output::json(&response)?;
    } else if let Some(version) = response.document.get("ring_version").and_then(Value::as_u64) {
        let detail = if matches!(client.cancelled_version().await, Ok(Some(_))) {
            "and cancels the previous change: nodes that were leaving are members again, so start \
             any that `stator cluster status` shows as down"
        } else {
            "without the members that could not be reached: never start them again with their \
             present data"
        };
        output::line(&format!("ring version {version} is in use, {detail}"))?;
        // A member that has only just failed still counts as reachable.
        if let Ok(cluster) = client.cluster().await {
            let members = cluster.members.iter().filter(|member| member.share > 0.0);
            output::line(&format!(
                "it keeps {}: if any of them is lost too, remove it, or recover again if it was needed for a majority",
                name_list(members.map(|member| member.name.as_str()).collect::<Vec<_>>())
            ))?;
        }
    } else {
        output::line(
            "the change in progress no longer waits for the members that can't be reached: run \
             this command again once the change is settled, or waits for no node",
        )?;
    }
    Ok(Exit::Success)
}

fn commit_message(version: u64, response: &Committed) -> String {
    let dead_nodes = response.document.get("declared_dead").and_then(Value::as_array);
    let Some(dead_nodes) = dead_nodes else {
        return format!(
            "committed ring version {version}; `stator cluster status` shows the progress"
        );
    };
    let names: Vec<&str> = dead_nodes.iter().filter_map(Value::as_str).collect();
    format!(
        "the change in progress no longer waits for {}. Nothing else was committed: commit the \
         same version again once the change is settled, or plan again if it is cancelled",
        name_list(names)
    )
}

async fn discard(connection: Connection) -> CommandResult {
    let client = connection.admin_client().await?;
    // Ignore planning errors, so that invalid changes can still be discarded.
    let staged = client.plan().await.map(|plan| plan.changes).unwrap_or_default();
    client.discard().await?;
    let joins = staged.into_iter().filter(|change| change.kind == "join");
    let joining_nodes: Vec<String> = joins.map(|change| change.node).collect();
    if joining_nodes.is_empty() {
        return report_success(&connection, "discarded all staged changes");
    }
    let text = format!(
        "discarded all staged changes; these nodes keep waiting, and `stator cluster join NODE` stages them again: {}",
        name_list(joining_nodes)
    );
    report_success(&connection, &text)
}

/// Reports the removal of dead members. If they were already leaving, the change in progress just stops waiting for
/// them.
async fn report_removal(client: &Client, dead: &str, connection: &Connection) -> CommandResult {
    if client.plan().await.is_ok_and(|plan| plan.changes.is_empty()) {
        return report_success(
            connection,
            &format!("the change in progress no longer waits for {dead}"),
        );
    }
    report_success(connection, STAGED_MESSAGE)
}

async fn stage(change: StageRequest, connection: Connection) -> CommandResult {
    connection.admin_client().await?.stage(&change).await?;
    report_success(&connection, STAGED_MESSAGE)
}

async fn give_up(dead: &str, confirmation: &str, connection: Connection) -> CommandResult {
    if dead != confirmation {
        let text = format!("--give-up {confirmation} and --dead {dead} must name the same node");
        return Err(Failure::usage(text));
    }
    connection.admin_client().await?.give_up(dead).await?;
    report_success(
        &connection,
        "staged; if the node was leaving, it is no longer waited for. See `stator cluster plan`",
    )
}

fn report_success(connection: &Connection, text: &str) -> CommandResult {
    if connection.json {
        output::json(&json!({ "ok": true }))?;
    } else {
        output::line(text)?;
    }
    Ok(Exit::Success)
}
