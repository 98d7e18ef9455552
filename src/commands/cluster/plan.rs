//! `stator cluster plan`: shows the effect of the staged changes, and the command that commits them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use stator_client::human::{counted, name_list, natural_order};
use stator_client::{PlanChange, PlanDocument};

use crate::cli::Connection;
use crate::failure::{CommandResult, Exit};
use crate::output;

pub(super) async fn run(connection: Connection) -> CommandResult {
    let mut plan = connection.client().await?.plan().await?;
    if connection.json {
        output::json(&plan)?;
        return Ok(Exit::Success);
    }
    if plan.changes.is_empty() {
        for warning in &plan.warnings {
            output::line(&format!("warning: {warning}"))?;
        }
        output::line(
            "nothing is staged: start a node with `stator serve --join`, or stage a change",
        )?;
        return Ok(Exit::Success);
    }
    plan.members.sort_by(|a, b| natural_order(&a.name, &b.name));
    let (dangers, warnings) = plan.dangers_and_warnings();
    for danger in dangers {
        output::line(&format!("{danger}\n"))?;
    }
    for change in &plan.changes {
        output::line(&describe(change))?;
    }
    output::line("")?;
    let mut table = output::table(["name", "share before", "share after"]);
    for member in &plan.members {
        let (before, after) = (member.share_before, member.share_after);
        table.add_row([member.name.clone(), output::percent(before), output::percent(after)]);
    }
    output::print_table(&table)?;
    output::line("")?;
    output::line(&describe_moves(&plan))?;
    if !plan.moves.is_empty() {
        let copied =
            plan.moves.iter().map(|transfer| transfer.partition).collect::<BTreeSet<_>>().len();
        let size = output::size(plan.bytes);
        let estimate = humantime::format_duration(Duration::from_secs(plan.seconds));
        output::line(&format!(
            "new owners for {}, about {size}; this takes about {estimate}",
            counted(copied as u64, "partition")
        ))?;
        let reordered = plan.partitions.saturating_sub(copied as u64);
        if reordered > 0 {
            output::line(&format!(
                "the owner lists of {reordered} more change, which copies no data"
            ))?;
        }
    }
    for warning in warnings {
        output::line(&format!("warning: {warning}"))?;
    }
    output::line(&format!("commit it with: {}", commit_command(&plan)))?;
    Ok(Exit::Success)
}

/// The command that commits exactly this plan. Scripts expect `--version` to follow `--digest`.
fn commit_command(plan: &PlanDocument) -> String {
    let digest = match plan.digest.as_str() {
        // Older nodes don't send a digest.
        "" => String::new(),
        digest => format!(" --digest {digest}"),
    };
    format!("stator cluster commit{digest} --version {}{}", plan.version, give_up_flag(plan))
}

/// Returns the `--give-up` flag if the commit would lose data, or an empty string otherwise.
fn give_up_flag(plan: &PlanDocument) -> String {
    let is_lost =
        |change: &&PlanChange| change.more.get("give_up").is_some_and(|lost| lost == true);
    let nodes: Vec<&str> =
        plan.changes.iter().filter(is_lost).map(|change| change.node.as_str()).collect();
    if nodes.is_empty() { String::new() } else { format!(" --give-up {}", nodes.join(",")) }
}

fn describe(change: &PlanChange) -> String {
    if let Some(replicas) = change.more.get("replicas") {
        return format!("replicas {replicas}");
    }
    let mut text = format!("{} {}", change.kind, change.node).trim_end().to_owned();
    for (name, value) in change.more.iter().filter(|(name, _)| *name != "id") {
        if let Some(word) = value.as_str() {
            let _ = write!(text, ", {name} {word}");
        } else if value.is_number() {
            let _ = write!(text, ", {name} {value}");
        }
    }
    text
}

fn describe_moves(plan: &PlanDocument) -> String {
    if plan.moves.is_empty() {
        return match plan.partitions {
            0 => "no replica moves".to_owned(),
            count => format!(
                "no replica moves; the owner lists of {} change",
                counted(count, "partition")
            ),
        };
    }
    let mut gains: BTreeMap<&str, u32> = BTreeMap::new();
    for transfer in &plan.moves {
        *gains.entry(&transfer.to).or_default() += 1;
    }
    let gains = gains.into_iter().map(|(node, count)| format!("{node} gets {count}"));
    format!("{} partition replicas move: {}", plan.moves.len(), name_list(gains))
}
