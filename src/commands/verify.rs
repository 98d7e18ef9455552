//! `stator verify`: checks whether the cluster has converged, and if not, says why.

use serde_json::{Value, json};
use stator_client::human::{counted, natural_order};
use stator_remote::remote;
use stator_status::survey::SurveyEntry;
use stator_tool::verify::{Reason, Verdict, wait_for_convergence};

use crate::cli::VerifyArgs;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

/// The maximum number of partitions in the text output. `--json` lists them all.
const MAX_LISTED_PARTITIONS: usize = 8;

/// Polls all nodes until the cluster converges or the timeout expires.
pub(super) async fn run(args: VerifyArgs) -> CommandResult {
    let verdict =
        wait_for_convergence(&remote(&args.connection.client().await?), args.timeout).await?;
    if args.connection.json {
        output::json(&to_json(&verdict))?;
    } else {
        print(&verdict)?;
    }
    Ok(if verdict.is_converged() { Exit::Success } else { Exit::Failed })
}

fn to_json(verdict: &Verdict) -> Value {
    let nodes: Vec<Value> = verdict.nodes.iter().map(node).collect();
    let messages: Vec<String> = verdict.reasons.iter().map(Reason::to_string).collect();
    json!({
        "converged": verdict.is_converged(),
        "waited_ms": verdict.elapsed.as_millis() as u64,
        "ring_version": verdict.ring_version,
        "partitions": verdict.partitions,
        "nodes": nodes,
        "reasons": verdict.reasons,
        "told": messages,
    })
}

fn node(node: &SurveyEntry) -> Value {
    let member = &node.member;
    match &node.response {
        Err(cause) => json!({
            "name": member.name, "id": member.id, "state": member.state, "asked": false,
            "cause": cause,
        }),
        Ok(report) => json!({
            "name": member.name, "id": member.id, "state": member.state, "asked": true,
            "replicas": report.replicas,
            "hints": report.hints,
            "trees_building": report.trees_building,
            "not_counting": report.not_counting,
            "set_aside": report.set_aside,
        }),
    }
}

fn print(verdict: &Verdict) -> Result<(), Failure> {
    let mut table =
        output::table(["name", "state", "replicas", "hints", "trees", "damaged", "in reads"]);
    let mut nodes: Vec<&SurveyEntry> = verdict.nodes.iter().collect();
    nodes.sort_by(|a, b| natural_order(&a.member.name, &b.member.name));
    for node in nodes {
        table.add_row(row(node));
    }
    output::print_table(&table)?;
    output::line("")?;
    let waited = verdict.elapsed.as_secs_f64();
    if verdict.is_converged() {
        return output::line(&format!(
            "converged after {waited:.1} s: everything written before is on all replicas of all {} \
             partitions",
            verdict.partitions
        ));
    }
    output::line(&format!("not converged after {waited:.1} s:"))?;
    let is_divergence =
        |reason: &&Reason| matches!(reason, Reason::Differs { .. } | Reason::Unowned { .. });
    for reason in verdict.reasons.iter().filter(|reason| !is_divergence(reason)) {
        output::line(&format!("  {reason}"))?;
    }
    let divergences: Vec<&Reason> = verdict.reasons.iter().filter(is_divergence).collect();
    for reason in divergences.iter().take(MAX_LISTED_PARTITIONS) {
        output::line(&format!("  {reason}"))?;
    }
    if let Some(more @ 1..) = divergences.len().checked_sub(MAX_LISTED_PARTITIONS) {
        let more = counted(more as u64, "more partition");
        output::line(&format!("  and {more}; --json lists them all"))?;
    }
    Ok(())
}

fn row(node: &SurveyEntry) -> [String; 7] {
    let (name, state) = (node.member.name.clone(), node.member.state.clone());
    let Ok(report) = &node.response else {
        let unknown = || "?".to_owned();
        return [name, state, unknown(), unknown(), unknown(), unknown(), unknown()];
    };
    let hints: u64 = report.hints.iter().map(|hints| hints.objects).sum();
    let trees = match report.trees_building {
        0 => "ready".to_owned(),
        building => format!("{building} to build"),
    };
    let readable = match report.not_counting {
        0 => "all".to_owned(),
        missing => format!("{missing} not yet"),
    };
    [
        name,
        state,
        report.replicas.to_string(),
        hints.to_string(),
        trees,
        report.set_aside.to_string(),
        readable,
    ]
}
