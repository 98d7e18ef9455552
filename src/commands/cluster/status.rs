//! `stator cluster status`: the state of the cluster in one line, under-replicated partitions, and then
//! the members as one node sees them, with each one's own report.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use serde_json::{Value, json};
use stator_client::human::{counted, name_list, natural_order};
use stator_client::zones::is_large;
use stator_client::{
    Client, ClusterDocument, EnduresDocument, Health, HintsDocument, LossesDocument,
    MemberDocument, NodeDocument, PlanChange, UnderReplicatedDocument,
};
use stator_tool::survey::{Survey, SurveyEntry};

use super::legacy::{self, LegacyBucket};
use super::machines::{self, MachineFault};
use super::zones;
use crate::cli::StatusArgs;
use crate::connection::choose;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

const AGAIN: Duration = Duration::from_secs(2);
/// How many groups of under-replicated partitions are shown to people.
const GROUPS: usize = 4;

/// What the rows of the tables stand for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Nodes,
    Zones,
}

/// Shows the members and their state; with `watch`, repeatedly.
pub(super) async fn run(StatusArgs { watch, all, connection }: StatusArgs) -> CommandResult {
    let endpoints = connection.endpoints().await?;
    loop {
        let client = choose(&endpoints).await?;
        let (survey, legacy) = tokio::join!(machines::survey(&client), legacy::find(&client));
        let (survey, faults) = survey?;
        let departing =
            if connection.json { Vec::new() } else { departing(&client, &survey.cluster).await };
        if watch && !connection.json && std::io::stdout().is_terminal() {
            output::bytes(b"\x1b[2J\x1b[H")?;
        }
        if connection.json {
            output::json(&document(&survey, &faults, &legacy))?;
        } else {
            let health = Health::summary(&survey.cluster, reports(&survey), &departing);
            print_health(&health, &faults)?;
            let layout =
                if all || !is_large(survey.nodes.len()) { Layout::Nodes } else { Layout::Zones };
            print_members(survey, layout, &legacy)?;
        }
        if !watch {
            return Ok(Exit::Success);
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// The cluster's document, with each member's own report as `node`, or the error if it could not be
/// asked.
fn document(survey: &Survey, faults: &[MachineFault], legacy: &[LegacyBucket]) -> Value {
    let mut document = json!(survey.cluster);
    let mut members = Vec::new();
    for SurveyEntry { member, response: said } in &survey.nodes {
        let mut told = json!(member);
        match said {
            Ok(node) => {
                told["hints"] = held(node).into();
                told["node"] = json!(node);
            }
            Err(cause) => told["node"] = json!({ "error": cause }),
        }
        members.push(told);
    }
    document["members"] = members.into();
    let health = Health::of(&survey.cluster, reports(survey));
    // The owners' joint knowledge replaces that of a single node.
    document["endures"] = json!(health.endures);
    document["health"] = json!(health);
    document["machine_faults"] = json!(faults);
    document["legacy_buckets"] = json!(legacy);
    document
}

fn reports(survey: &Survey) -> impl Iterator<Item = Result<&NodeDocument, &str>> {
    survey.nodes.iter().map(|node| node.response.as_ref().map_err(String::as_str))
}

/// The ids of the members whose replacement or removal is staged. That matters only while one is down, and the status
/// is of use without it.
async fn departing(client: &Client, cluster: &ClusterDocument) -> Vec<String> {
    if cluster.members.iter().all(|member| member.state != "down") {
        return Vec::new();
    }
    let changes = client.plan().await.map(|plan| plan.changes).unwrap_or_default();
    let departs =
        |change: &&PlanChange| matches!(&*change.kind, "replace" | "remove-dead" | "leave");
    changes
        .iter()
        .filter(departs)
        .filter_map(|change| Some(change.more.get("id")?.as_str()?.to_owned()))
        .collect()
}

fn print_health(health: &Health, faults: &[MachineFault]) -> Result<(), Failure> {
    output::line(&health.to_string())?;
    for fault in faults {
        output::line(&fault.advice())?;
    }
    for line in under_replicated(&health.under_replicated) {
        output::line(&line)?;
    }
    if let Some(found) = &health.endures {
        output::line(&endures(found))?;
    }
    output::line("")
}

fn print_nodes(survey: &Survey) -> Result<(), Failure> {
    let mut table = output::table([
        "name", "id", "address", "zone", "weight", "state", "phi", "share", "hints",
    ]);
    for node in &survey.nodes {
        table.add_row(row(node));
    }
    output::print_table(&table)?;
    output::line("")?;
    let mut table = output::table([
        "name",
        "hints for",
        "exchanges",
        "repaired",
        "damaged",
        "trees",
        "in reads",
        "compared",
        "scrubbed",
    ]);
    for node in &survey.nodes {
        if let Ok(said) = &node.response {
            table.add_row(work(&node.member, said));
        }
    }
    output::print_table(&table)?;
    output::line("")?;
    for node in &survey.nodes {
        if let Err(cause) = &node.response {
            output::line(&format!("{} can't be queried: {cause}", node.member.name))?;
        }
    }
    Ok(())
}

fn print_members(
    mut survey: Survey,
    layout: Layout,
    legacy: &[LegacyBucket],
) -> Result<(), Failure> {
    survey.nodes.sort_by(|one, other| natural_order(&one.member.name, &other.member.name));
    match layout {
        Layout::Nodes => print_nodes(&survey)?,
        Layout::Zones => output::line(&zones::summary(&survey.nodes))?,
    }
    for node in &survey.nodes {
        let (name, Ok(said)) = (&node.member.name, &node.response) else { continue };
        if said.disk_reserved && layout == Layout::Nodes {
            output::line(&format!("{name} takes no new values: its disk is nearly full"))?;
        }
        if let Some(percent) = said.store_moved_percent {
            output::line(&format!("{name} copies its store to another engine: {percent} % done"))?;
        }
    }
    let those = |is_open: fn(&NodeDocument) -> bool| {
        let nodes = survey.nodes.iter().filter(|node| node.response.as_ref().is_ok_and(is_open));
        let names: Vec<&str> = nodes.map(|node| &*node.member.name).collect();
        if layout == Layout::Zones && names.len() == survey.responses().count() && !names.is_empty()
        {
            return "every node that answered".to_owned();
        }
        name_list(names)
    };
    let open = those(|said| !said.open_to_all.is_empty());
    if !open.is_empty() {
        output::line(&format!(
            "Anybody on other machines may do everything on {open}, since there are no users: see \"Users\" in docs/security.md"
        ))?;
    }
    let open = those(|said| !said.unencrypted.is_empty());
    if !open.is_empty() {
        output::line(&format!(
            "Other machines can connect without encryption to {open}: see \"TLS\" in docs/security.md"
        ))?;
    }
    for bucket in legacy {
        output::line(&bucket.advice())?;
    }
    output::line(&ring(&survey.cluster))
}

/// Partitions with too few copies in sync, those with the fewest first, grouped by the nodes that have
/// the copies.
fn under_replicated(lacking: &[UnderReplicatedDocument]) -> Vec<String> {
    let mut groups: BTreeMap<(usize, u64, &[String]), Vec<u32>> = BTreeMap::new();
    for each in lacking {
        let group = (each.in_sync.len(), each.wanted, &each.in_sync[..]);
        groups.entry(group).or_default().push(each.partition);
    }
    let line = |((copies, wanted, nodes), partitions): ((usize, u64, &[String]), Vec<u32>)| {
        let at =
            if nodes.is_empty() { String::new() } else { format!(", at {}", name_list(nodes)) };
        let plural = if partitions.len() == 1 { "" } else { "s" };
        let named = output::ranges(&partitions);
        format!("{copies} of {wanted} copies in sync{at}: partition{plural} {named}")
    };
    let rest: usize = groups.values().skip(GROUPS).map(Vec::len).sum();
    let mut lines: Vec<String> = groups.into_iter().take(GROUPS).map(line).collect();
    if rest > 0 {
        let more = counted(rest as u64, "more partition");
        lines.push(format!("and {more}; --json lists them all"));
    }
    lines
}

fn ring(cluster: &ClusterDocument) -> String {
    match &cluster.transition {
        None => format!("ring version {}, settled", cluster.ring_version),
        Some(transition) => format!(
            "ring version {}: {} of {} partitions and about {} left to move{}",
            transition.version,
            transition.partitions_left,
            transition.partitions,
            output::size(transition.bytes_left),
            match &transition.waits_for[..] {
                [] => String::new(),
                names => format!("; waiting for {}", name_list(names)),
            }
        ),
    }
}

fn row(node: &SurveyEntry) -> [String; 9] {
    let member = &node.member;
    [
        member.name.clone(),
        member.id.clone(),
        member.address.clone(),
        member.zone.clone(),
        member.weight.to_string(),
        member.state.clone(),
        suspicion(member.phi),
        output::percent(member.share),
        node.response.as_ref().map_or_else(|_| "?".to_owned(), |said| held(said).to_string()),
    ]
}

/// A node's hints, and the results of its background work.
fn work(member: &MemberDocument, said: &NodeDocument) -> [String; 9] {
    let done = &said.since_start;
    let mut hints: Vec<String> = said.hints.iter().map(|held| hints_for(held, now())).collect();
    hints.sort_by(|one, other| natural_order(one, other));
    if said.counting_hints {
        hints.push("still counting".to_owned());
    }
    [
        member.name.clone(),
        if hints.is_empty() { "none".to_owned() } else { hints.join(", ") },
        done.exchanges.to_string(),
        (done.read_repairs + done.exchanged_objects).to_string(),
        damage(said),
        match said.trees_building {
            0 => "ready".to_owned(),
            building => format!("{building} to build"),
        },
        match said.not_counting {
            0 => format!("all {}", said.replicas),
            missing => format!("{missing} of {} not yet", said.replicas),
        },
        match said.comparisons_outstanding {
            0 => within(said.compared_within_seconds),
            outstanding => format!("{outstanding} not yet"),
        },
        within(said.scrubbed_within_seconds),
    ]
}

/// Describes the hints for one node by number, size and age.
fn hints_for(held: &HintsDocument, now_ms: u64) -> String {
    let size = output::size(held.bytes);
    let age = held.oldest_unix_ms.map(|oldest| {
        let seconds = now_ms.saturating_sub(oldest) / 1000;
        format!(", {} old", humantime::format_duration(Duration::from_secs(seconds)))
    });
    format!("{}: {} ({size}{})", held.owner, held.objects, age.unwrap_or_default())
}

/// Milliseconds since 1970.
fn now() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

/// Describes the time within which something was done everywhere.
fn within(seconds: u64) -> String {
    format!("within {}", humantime::format_duration(Duration::from_secs(seconds)))
}

/// Describes how many nodes or zones the cluster can lose, and what it keeps then.
fn endures(found: &EnduresDocument) -> String {
    let of = |losses: &LossesDocument, kept: &str, missing: &str| match *losses {
        LossesDocument { partitions_short: short @ 1.., .. } => {
            format!("{} without {missing}", counted(u64::from(short), "partition"))
        }
        LossesDocument { nodes: 0, .. } => {
            format!("losing a node could leave partitions without {missing}")
        }
        LossesDocument { nodes, zones: 0, .. } => {
            format!(
                "the cluster can lose {}, but not a whole zone, and keep {kept}",
                any(nodes, "node")
            )
        }
        LossesDocument { nodes, zones, .. } => {
            format!(
                "the cluster can lose {} or {} and keep {kept}",
                any(nodes, "node"),
                any(zones, "zone")
            )
        }
    };
    let data = of(&found.data, "a copy of everything", "a copy that is in sync");
    let quorum =
        of(&found.quorum, "a majority of each partition's copies", "a majority of their copies");
    format!("{data}\n{quorum}")
}

fn any(number: u32, noun: &str) -> String {
    format!("any {}", counted(number.into(), noun))
}

/// Describes how many objects were found damaged, and how many of them are still quarantined.
fn damage(said: &NodeDocument) -> String {
    match said.set_aside {
        0 => said.since_start.damaged.to_string(),
        aside => format!("{} ({aside} set aside)", said.since_start.damaged),
    }
}

fn held(said: &NodeDocument) -> u64 {
    said.hints.iter().map(|held| held.objects).sum()
}

/// Formats a suspicion; far above any threshold, digits are useless.
fn suspicion(phi: f64) -> String {
    if phi < 1000.0 { format!("{phi:.1}") } else { "> 1000".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_are_told_with_their_size_and_age() {
        let held = HintsDocument {
            owner: "n3".to_owned(),
            objects: 12,
            bytes: 3 * 1024,
            oldest_unix_ms: Some(5_000),
            ..HintsDocument::default()
        };
        assert!(
            hints_for(&held, 95_000).ends_with(", 1m 30s old)"),
            "{}",
            hints_for(&held, 95_000)
        );
        assert!(hints_for(&held, 1_000).contains("0s old"), "clocks may differ");
        let unknown = HintsDocument { oldest_unix_ms: None, ..held };
        assert!(!hints_for(&unknown, 95_000).contains("old"));
    }

    #[test]
    fn partitions_with_the_fewest_copies_come_first_and_those_of_the_same_nodes_together() {
        let lacking = |partition, nodes: &[&str]| UnderReplicatedDocument {
            partition,
            in_sync: nodes.iter().map(|&node| node.to_owned()).collect(),
            wanted: 3,
        };
        let mut all: Vec<_> = (0..8).map(|partition| lacking(partition, &["n1", "n2"])).collect();
        all.extend((20..40).step_by(2).map(|partition| lacking(partition, &["n1", "n2"])));
        all.push(lacking(12, &["n2"]));
        assert_eq!(
            under_replicated(&all),
            [
                "1 of 3 copies in sync, at n2: partition 12",
                "2 of 3 copies in sync, at n1, n2: partitions 0-7, 20, 22, 24, 26, 28, 30, 32 and 3 more",
            ]
        );
    }

    #[test]
    fn what_may_be_lost_is_told_or_what_is_short_already() {
        let losses =
            |nodes, zones, partitions_short| LossesDocument { nodes, zones, partitions_short };
        let well = EnduresDocument { data: losses(2, 1, 0), quorum: losses(1, 0, 0) };
        assert_eq!(
            endures(&well),
            "the cluster can lose any 2 nodes or any 1 zone and keep a copy of everything\n\
             the cluster can lose any 1 node, but not a whole zone, and keep a majority of each \
             partition's copies"
        );
        let short = EnduresDocument { data: losses(0, 0, 0), quorum: losses(0, 0, 7) };
        assert_eq!(
            endures(&short),
            "losing a node could leave partitions without a copy that is in sync\n\
             7 partitions without a majority of their copies"
        );
    }
}
