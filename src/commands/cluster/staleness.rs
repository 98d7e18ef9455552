//! `stator cluster staleness`: estimates read staleness from all members' measurements.

use serde_json::{Value, json};
use stator_client::human::natural_order;
use stator_client::{Client, EstimateDocument, SpreadDocument, StalenessDocument, StalenessQuery};
use stator_remote::query_members;
use stator_status::survey::{Survey, SurveyEntry};

use crate::cli::Connection;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// Queries every member and prints the combined estimate.
pub(super) async fn run(query: StalenessQuery, connection: Connection) -> CommandResult {
    let client = connection.client().await?;
    // Try one node first, so that an invalid query produces a single error instead of one per node.
    client.staleness(&query).await?;
    let fetch = async |client: Client| client.staleness(&query).await;
    let mut survey = query_members(&client, fetch, |report| (&report.id, &report.node)).await?;
    let estimates = EstimateDocument::together(survey.responses());
    if connection.json {
        output::json(&to_json(&survey, &estimates))?;
    } else {
        survey.nodes.sort_by(|a, b| natural_order(&a.member.name, &b.member.name));
        print(&survey, &estimates)?;
    }
    Ok(Exit::Success)
}

/// The JSON output: the combined `estimates`, and each member's own report or query error.
fn to_json(survey: &Survey<StalenessDocument>, estimates: &[EstimateDocument]) -> Value {
    let node_json =
        |SurveyEntry { member, response }: &SurveyEntry<StalenessDocument>| match response {
            Ok(report) => json!(report),
            Err(cause) => json!({ "node": member.name, "id": member.id, "error": cause }),
        };
    let nodes: Vec<Value> = survey.nodes.iter().map(node_json).collect();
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
            let header = ["n", "r", "w", "dw"].map(str::to_owned).into_iter().chain(times);
            let mut table = output::table(header.chain(["99.9 % after".to_owned()]));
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
        table.add_row(latency_row(node));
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
    let quorums_overlap = r + w > *n;
    let mut cells: Vec<String> = [n, r, w, dw].map(u8::to_string).into();
    cells.extend(
        estimate.stale.iter().map(|step| format_probability(step.probability, quorums_overlap)),
    );
    cells.push(format!("{:.1} ms", estimate.seen_by_999_per_mille_ms));
    cells
}

/// Formats a probability as a percentage. Prints 0 only if the quorums overlap, since sampling can miss rare
/// stale reads.
fn format_probability(probability: f64, quorums_overlap: bool) -> String {
    let percent = probability * 100.0;
    match (quorums_overlap, percent < 0.01) {
        (true, _) => "0".to_owned(),
        (false, true) => "< 0.01 %".to_owned(),
        (false, false) => format!("{percent:.2} %"),
    }
}

fn latency_row(report: &StalenessDocument) -> [String; 5] {
    let slowest =
        report.replicas.iter().max_by(|a, b| f64::total_cmp(&a.trip.p99_ms, &b.trip.p99_ms));
    let unknown = || "?".to_owned();
    [
        report.node.clone(),
        report.watched_puts.to_string(),
        report.own_sync.as_ref().map_or_else(unknown, format_percentiles),
        slowest.map_or_else(unknown, |replica| format_percentiles(&replica.trip)),
        slowest.map_or_else(unknown, |replica| format_percentiles(&replica.sync)),
    ]
}

fn format_percentiles(times: &SpreadDocument) -> String {
    format!("{:.2} ms, 99 %: {:.2}", times.p50_ms, times.p99_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_overlapping_quorums_print_zero() {
        assert_eq!(format_probability(0.0, true), "0");
        assert_eq!(format_probability(0.0, false), "< 0.01 %");
        assert_eq!(format_probability(0.1234, false), "12.34 %");
    }
}
