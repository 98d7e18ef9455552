//! `stator cluster staleness`: how stale reads may be, by the members' joint estimate.

use serde_json::{Value, json};
use stator_client::human::natural_order;
use stator_client::{Client, EstimateDocument, SpreadDocument, StalenessDocument, StalenessQuery};
use stator_tool::survey::{Survey, SurveyEntry, query_all};

use crate::cli::Connection;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// Asks every member and shows their joint estimate.
pub(super) async fn run(query: StalenessQuery, connection: Connection) -> CommandResult {
    let client = connection.client().await?;
    // An invalid query is reported once here, not as a fault of every node.
    client.staleness(&query).await?;
    let question = async |client: Client| client.staleness(&query).await;
    let mut survey = query_all(&client, question, |said| (&said.id, &said.node)).await?;
    let estimates = EstimateDocument::together(survey.responses());
    if connection.json {
        output::json(&document(&survey, &estimates))?;
    } else {
        survey.nodes.sort_by(|one, other| natural_order(&one.member.name, &other.member.name));
        print(&survey, &estimates)?;
    }
    Ok(Exit::Success)
}

/// The joint estimates as `estimates`, and each member's own document, or the error if it could not be
/// asked.
fn document(survey: &Survey<StalenessDocument>, estimates: &[EstimateDocument]) -> Value {
    let told = |SurveyEntry { member, response: said }: &SurveyEntry<StalenessDocument>| match said
    {
        Ok(said) => json!(said),
        Err(cause) => json!({ "node": member.name, "id": member.id, "error": cause }),
    };
    let nodes: Vec<Value> = survey.nodes.iter().map(told).collect();
    json!({ "estimates": estimates, "nodes": nodes })
}

fn print(
    survey: &Survey<StalenessDocument>,
    estimates: &[EstimateDocument],
) -> Result<(), Failure> {
    match estimates.first() {
        None => output::line("no estimate yet: the nodes have to handle some puts first")?,
        Some(first) => {
            output::line(
                "how often a read through another node misses a write acknowledged this long ago:",
            )?;
            let times = first.stale.iter().map(|step| format!("{} ms", step.after_ms));
            let head = ["n", "r", "w", "dw"].map(str::to_owned).into_iter().chain(times);
            let mut table = output::table(head.chain(["99.9 % after".to_owned()]));
            for estimate in estimates {
                table.add_row(row(estimate));
            }
            output::print_table(&table)?;
        }
    }
    output::line("")?;
    let mut table =
        output::table(["name", "puts measured", "own sync", "round trip to slowest", "its sync"]);
    for node in survey.responses() {
        table.add_row(delays(node));
    }
    output::print_table(&table)?;
    for node in &survey.nodes {
        if let Err(cause) = &node.response {
            output::line(&format!("{} can't be queried: {cause}", node.member.name))?;
        }
    }
    Ok(())
}

fn row(estimate: &EstimateDocument) -> Vec<String> {
    let EstimateDocument { n, r, w, dw, .. } = estimate;
    let never = r + w > *n;
    let mut cells: Vec<String> = [n, r, w, dw].map(u8::to_string).into();
    cells.extend(estimate.stale.iter().map(|step| share(step.probability, never)));
    cells.push(format!("{:.1} ms", estimate.seen_by_999_per_mille_ms));
    cells
}

/// Formats a probability as percent. If none of the draws was stale, some reads may still be.
fn share(probability: f64, never: bool) -> String {
    let percent = probability * 100.0;
    match (never, percent < 0.01) {
        (true, _) => "0".to_owned(),
        (false, true) => "< 0.01 %".to_owned(),
        (false, false) => format!("{percent:.2} %"),
    }
}

fn delays(said: &StalenessDocument) -> [String; 5] {
    let slowest =
        said.replicas.iter().max_by(|a, b| f64::total_cmp(&a.trip.p99_ms, &b.trip.p99_ms));
    let none = || "?".to_owned();
    [
        said.node.clone(),
        said.watched_puts.to_string(),
        said.own_sync.as_ref().map_or_else(none, spread),
        slowest.map_or_else(none, |replica| spread(&replica.trip)),
        slowest.map_or_else(none, |replica| spread(&replica.sync)),
    ]
}

fn spread(times: &SpreadDocument) -> String {
    format!("{:.2} ms, 99 %: {:.2}", times.p50_ms, times.p99_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_quorums_that_overlap_are_said_to_be_never_stale() {
        assert_eq!(share(0.0, true), "0");
        assert_eq!(share(0.0, false), "< 0.01 %");
        assert_eq!(share(0.1234, false), "12.34 %");
    }
}
