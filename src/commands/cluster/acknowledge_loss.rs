//! `stator cluster acknowledge-loss`: clears each member's record of the partitions that all owners had lost.

use std::collections::BTreeSet;

use serde_json::json;
use stator_client::{AcknowledgedLoss, Client, ClientError, Detail};
use stator_remote::query_members;
use stator_remote::remote;
use stator_status::survey::SurveyEntry;
use stator_tool::survey::query_status;

use crate::cli::Connection;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

pub(super) async fn run(connection: Connection) -> CommandResult {
    let client = connection.admin_client().await?;
    let cluster = client.cluster_id().await?;
    // A replica records a loss only once it is readable.
    let status = query_status(&remote(&client), Detail::Sums).await?;
    if let Some(node) = status.responses().find(|node| node.not_counting > 0) {
        let text = format!("{} is still being filled, and may report a loss later", node.name);
        return Err(
            Failure::new(text).with_advice("run the command again once `stator verify` passes")
        );
    }
    let query = async |node: Client| acknowledge(&node.with_cluster(cluster.as_deref())).await;
    let survey = query_members(&client, query, |loss| (&loss.id, &loss.name)).await?;
    let partitions: BTreeSet<u32> =
        survey.responses().flat_map(|loss| loss.partitions.iter().copied()).collect();
    let failures: Vec<String> = (survey.nodes.iter())
        .filter(|node| !node.member.is_joining() && !node.member.is_removed())
        .filter_map(|SurveyEntry { member, response }| {
            Some(format!("{}: {}", member.name, response.as_ref().err()?))
        })
        .collect();
    if !failures.is_empty() {
        let text = format!("some members may still report a loss ({})", failures.join("; "));
        return Err(Failure::new(text).with_advice("fix that, and run the command again"));
    }
    if connection.json {
        output::json(&json!({ "partitions": partitions }))?;
    } else if partitions.is_empty() {
        output::line("no member reports a loss")?;
    } else {
        output::line(&format!("lost partitions acknowledged: {}", partitions.len()))?;
    }
    Ok(Exit::Success)
}

async fn acknowledge(node: &Client) -> Result<AcknowledgedLoss, ClientError> {
    match node.acknowledge_loss().await {
        // Older nodes record no losses.
        Err(ClientError::Problem(problem)) if problem.status == 404 => {
            let (report, mut loss) = (node.node(Detail::Sums).await?, AcknowledgedLoss::default());
            (loss.id, loss.name) = (report.id, report.name);
            Ok(loss)
        }
        result => result,
    }
}
