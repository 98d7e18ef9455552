//! `stator cluster status`: prints a one-line health summary, any under-replicated partitions, and the member
//! list. The list combines one node's view of the cluster with each member's own report.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::Duration;

use serde_json::{Value, json};
use stator_client::human::{counted, name_list, natural_order};
use stator_client::zones::is_large;
use stator_client::{
    Client, ClusterDocument, Detail, EnduresDocument, Health, HintsDocument, LossesDocument,
    MemberDocument, NodeDocument, PlanChange, UnderReplicatedDocument,
};
use stator_remote::remote;
use stator_status::survey::{Survey, SurveyEntry};
use stator_tool::survey::query_reports;

use super::inventory::Inventory;
use super::legacy::{self, LegacyBucket};
use super::machines::{self, MachineFault};
use super::regions::Region;
use super::wait::{CANCELLED_ADVICE, cancelled};
use super::zones;
use crate::cli::StatusArgs;
use crate::connection::choose;
use crate::failure::{CommandResult, Exit, Failure};
use crate::output;

const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of groups of under-replicated partitions in the text output.
const MAX_GROUPS: usize = 4;

/// Whether the tables have a row per node or per zone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layout {
    Nodes,
    Zones,
}

/// Prints the cluster status, repeatedly if `watch` is set.
pub(super) async fn run(StatusArgs { watch, all, connection }: StatusArgs) -> CommandResult {
    let endpoints = connection.endpoints().await?;
    loop {
        let client = choose(&endpoints).await?;
        let cluster = remote(&client);
        let (survey, availability, legacy) = tokio::join!(
            query_reports(&cluster, Detail::Sums),
            client.availability(),
            legacy::find(&client)
        );
        // Without the node's prediction, the health is estimated from the reports.
        let (survey, mut availability) = (survey?, availability.unwrap_or_default());
        if let Some(status) = availability.as_mut().filter(|status| status.broken_links.is_empty())
        {
            // The node may be unable to query members that this command reaches.
            let silent_peers = survey.nodes.iter().map(|SurveyEntry { member, response }| {
                (member, response.as_ref().map_or(&[][..], |report| &report.silent_peers))
            });
            status.find_broken_links(&silent_peers.collect::<Vec<_>>());
        }
        let cancelled_version = client.cancelled_version().await.unwrap_or_default();
        let is_cancelling = availability.as_ref().is_some_and(|status| status.is_cancelling);
        let faults = machines::faults(&survey, is_cancelling || cancelled_version.is_some());
        let inventory = Inventory::new(&survey);
        let regions: Vec<Region> =
            survey.regions.iter().map(|region| Region::new(region, &survey)).collect();
        let departing = if connection.json {
            None
        } else {
            Some(departing_members(&client, &survey.cluster).await)
        };
        let health = survey.health(availability.as_ref(), departing.as_deref());
        let survey: Survey = survey.into();
        if watch && !connection.json && std::io::stdout().is_terminal() {
            output::bytes(b"\x1b[2J\x1b[H")?;
        }
        if connection.json {
            let mut document = to_json(&survey, &regions, &health, &faults, &legacy);
            document["availability"] = json!(availability);
            document["releases"] = json!(inventory.releases);
            document["last_backup_unix_ms"] = json!(inventory.last_backup_unix_ms);
            output::json(&document)?;
        } else {
            print_health(&health, &faults)?;
            let layout =
                if all || !is_large(survey.nodes.len()) { Layout::Nodes } else { Layout::Zones };
            print_members(survey, &regions, layout, &inventory, &legacy)?;
            if is_cancelling {
                output::line(
                    "the change is being cancelled; each owner must halt first, or be declared dead",
                )?;
            } else if let Some(version) = cancelled_version {
                output::line(&format!("{}; {CANCELLED_ADVICE}", cancelled(version)))?;
            }
        }
        if !watch {
            return Ok(Exit::Success);
        }
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// The JSON output: the cluster document, with each member's report or query error under `node`.
fn to_json(
    survey: &Survey,
    regions: &[Region],
    health: &Health,
    faults: &[MachineFault],
    legacy: &[LegacyBucket],
) -> Value {
    let mut document = json!(survey.cluster);
    let mut members = Vec::new();
    for SurveyEntry { member, response } in &survey.nodes {
        let mut entry = json!(member);
        entry["region"] = json!(
            survey.regions.iter().find(|region| region.contains(member)).map(|region| &region.name)
        );
        match response {
            Ok(node) => {
                entry["hints"] = hint_count(node).into();
                entry["node"] = json!(node);
            }
            Err(cause) => entry["node"] = json!({ "error": cause }),
        }
        members.push(entry);
    }
    document["members"] = members.into();
    document["regions"] = json!(regions);
    // Replace one node's view with the result combined from all owners.
    document["endures"] = json!(health.endures);
    document["health"] = json!(health);
    document["machine_faults"] = json!(faults);
    document["legacy_buckets"] = json!(legacy);
    document
}

/// Fetches the ids of members that are staged for replacement or removal. Returns an empty list if no member
/// is down, or on error, since the status is still useful without this information.
async fn departing_members(client: &Client, cluster: &ClusterDocument) -> Vec<String> {
    if cluster.members.iter().all(|member| !member.is_down()) {
        return Vec::new();
    }
    let changes = client.plan().await.map(|plan| plan.changes).unwrap_or_default();
    let is_departure =
        |change: &&PlanChange| matches!(&*change.kind, "replace" | "remove-dead" | "leave");
    changes
        .iter()
        .filter(is_departure)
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
    if let Some(tolerance) = &health.endures {
        output::line(&describe_fault_tolerance(tolerance))?;
    }
    output::line("")
}

fn print_nodes(nodes: &[SurveyEntry]) -> Result<(), Failure> {
    let mut table = output::table([
        "name", "id", "address", "zone", "weight", "state", "phi", "share", "hints",
    ]);
    for node in nodes {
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
    for node in nodes {
        if let Ok(report) = &node.response {
            table.add_row(background_row(&node.member, report));
        }
    }
    output::print_table(&table)?;
    output::line("")?;
    for node in nodes {
        if let Err(cause) = &node.response {
            output::line(&format!("{} can't be queried: {cause}", node.member.name))?;
        }
    }
    Ok(())
}

fn print_members(
    mut survey: Survey,
    regions: &[Region],
    layout: Layout,
    inventory: &Inventory,
    legacy: &[LegacyBucket],
) -> Result<(), Failure> {
    survey.nodes.sort_by(|a, b| natural_order(&a.member.name, &b.member.name));
    for (heading, nodes) in super::regions::group(&survey.nodes, regions) {
        heading.map_or(Ok(()), |heading| output::line(&heading))?;
        match layout {
            Layout::Nodes => print_nodes(&nodes)?,
            Layout::Zones => output::line(&zones::summary(&nodes))?,
        }
    }
    for node in &survey.nodes {
        let (name, Ok(report)) = (&node.member.name, &node.response) else { continue };
        if report.disk_reserved && layout == Layout::Nodes {
            output::line(&format!("{name} takes no new values: its disk is nearly full"))?;
        }
        if let Some(percent) = report.store_moved_percent {
            output::line(&format!("{name} copies its store to another engine: {percent} % done"))?;
        }
    }
    let names_where = |predicate: fn(&NodeDocument) -> bool| {
        let nodes = survey.nodes.iter().filter(|node| node.response.as_ref().is_ok_and(predicate));
        let names: Vec<&str> = nodes.map(|node| &*node.member.name).collect();
        if layout == Layout::Zones && names.len() == survey.responses().count() && !names.is_empty()
        {
            return "every node that answered".to_owned();
        }
        name_list(names)
    };
    let unauthenticated = names_where(|report| !report.open_to_all.is_empty());
    if !unauthenticated.is_empty() {
        output::line(&format!(
            "Anybody on other machines may do everything on {unauthenticated}, since there are no users: see \"Users\" in docs/security.md"
        ))?;
    }
    let unencrypted = names_where(|report| !report.unencrypted.is_empty());
    if !unencrypted.is_empty() {
        output::line(&format!(
            "Other machines can connect without encryption to {unencrypted}: see \"TLS\" in docs/security.md"
        ))?;
    }
    for bucket in legacy {
        output::line(&bucket.advice())?;
    }
    output::line(&inventory.describe(unix_millis()))?;
    output::line(&describe_ring(&survey.cluster))
}

/// Describes under-replicated partitions, grouped by the nodes that are in sync, with the fewest copies
/// first.
fn under_replicated(partitions: &[UnderReplicatedDocument]) -> Vec<String> {
    let mut groups: BTreeMap<(usize, u64, &[String]), Vec<u32>> = BTreeMap::new();
    for entry in partitions {
        let group = (entry.in_sync.len(), entry.wanted, &entry.in_sync[..]);
        groups.entry(group).or_default().push(entry.partition);
    }
    let line = |((copies, wanted, nodes), partitions): ((usize, u64, &[String]), Vec<u32>)| {
        let location =
            if nodes.is_empty() { String::new() } else { format!(", at {}", name_list(nodes)) };
        let plural = if partitions.len() == 1 { "" } else { "s" };
        let ranges = output::ranges(&partitions);
        format!("{copies} of {wanted} copies in sync{location}: partition{plural} {ranges}")
    };
    let omitted: usize = groups.values().skip(MAX_GROUPS).map(Vec::len).sum();
    let mut lines: Vec<String> = groups.into_iter().take(MAX_GROUPS).map(line).collect();
    if omitted > 0 {
        let more = counted(omitted as u64, "more partition");
        lines.push(format!("and {more}; --json lists them all"));
    }
    lines
}

fn describe_ring(cluster: &ClusterDocument) -> String {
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
        format_phi(member.phi),
        output::percent(member.share),
        node.response
            .as_ref()
            .map_or_else(|_| "?".to_owned(), |report| hint_count(report).to_string()),
    ]
}

/// The table row for a node's hints and background work.
fn background_row(member: &MemberDocument, report: &NodeDocument) -> [String; 9] {
    let counters = &report.since_start;
    let mut hints: Vec<String> =
        report.hints.iter().map(|hints| describe_hints(hints, unix_millis())).collect();
    hints.sort_by(|a, b| natural_order(a, b));
    if report.counting_hints {
        hints.push("still counting".to_owned());
    }
    [
        member.name.clone(),
        if hints.is_empty() { "none".to_owned() } else { hints.join(", ") },
        counters.exchanges.to_string(),
        (counters.read_repairs + counters.exchanged_objects).to_string(),
        describe_damage(report),
        match report.trees_building {
            0 => "ready".to_owned(),
            building => format!("{building} to build"),
        },
        match report.not_counting {
            0 => format!("all {}", report.replicas),
            missing => format!("{missing} of {} not yet", report.replicas),
        },
        match report.comparisons_outstanding {
            0 => format_max_age(report.compared_within_seconds),
            outstanding => format!("{outstanding} not yet"),
        },
        format_max_age(report.scrubbed_within_seconds),
    ]
}

/// Formats the count, size and age of the hints held for one node.
fn describe_hints(hints: &HintsDocument, now_ms: u64) -> String {
    let size = output::size(hints.bytes);
    let age = hints.oldest_unix_ms.map(|oldest| {
        let seconds = now_ms.saturating_sub(oldest) / 1000;
        format!(", {} old", humantime::format_duration(Duration::from_secs(seconds)))
    });
    format!("{}: {} ({size}{})", hints.owner, hints.objects, age.unwrap_or_default())
}

/// The current Unix time in milliseconds.
fn unix_millis() -> u64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since_epoch.map_or(0, |since_epoch| since_epoch.as_millis() as u64)
}

/// Formats an upper bound on the time since a job last covered every partition.
fn format_max_age(seconds: u64) -> String {
    format!("within {}", humantime::format_duration(Duration::from_secs(seconds)))
}

/// Describes how many nodes or zones the cluster can lose without losing data or quorum.
fn describe_fault_tolerance(tolerance: &EnduresDocument) -> String {
    let describe = |losses: &LossesDocument, guarantee: &str, missing: &str| match *losses {
        LossesDocument { partitions_short: count @ 1.., .. } => {
            format!("{} without {missing}", counted(u64::from(count), "partition"))
        }
        LossesDocument { nodes: 0, .. } => {
            format!("losing a node could leave partitions without {missing}")
        }
        LossesDocument { nodes, zones: 0, .. } => {
            format!(
                "the cluster can lose {}, but not a whole zone, and keep {guarantee}",
                format_any(nodes, "node")
            )
        }
        LossesDocument { nodes, zones, .. } => {
            format!(
                "the cluster can lose {} or {} and keep {guarantee}",
                format_any(nodes, "node"),
                format_any(zones, "zone")
            )
        }
    };
    let data = describe(&tolerance.data, "a copy of everything", "a copy that is in sync");
    let quorum = describe(
        &tolerance.quorum,
        "a majority of each partition's copies",
        "a majority of their copies",
    );
    format!("{data}\n{quorum}")
}

fn format_any(count: u32, noun: &str) -> String {
    format!("any {}", counted(count.into(), noun))
}

/// Describes how many objects were found damaged, and how many of them are still quarantined.
fn describe_damage(report: &NodeDocument) -> String {
    match report.set_aside {
        0 => report.since_start.damaged.to_string(),
        quarantined => format!("{} ({quarantined} set aside)", report.since_start.damaged),
    }
}

fn hint_count(report: &NodeDocument) -> u64 {
    report.hints.iter().map(|hints| hints.objects).sum()
}

/// Formats a phi value. Values from 1000 up are far above any threshold, and are shown as `> 1000`.
fn format_phi(phi: f64) -> String {
    if phi < 1000.0 { format!("{phi:.1}") } else { "> 1000".to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_show_size_and_age() {
        let hints = HintsDocument {
            owner: "n3".to_owned(),
            objects: 12,
            bytes: 3 * 1024,
            oldest_unix_ms: Some(5_000),
            ..HintsDocument::default()
        };
        assert!(
            describe_hints(&hints, 95_000).ends_with(", 1m 30s old)"),
            "{}",
            describe_hints(&hints, 95_000)
        );
        assert!(describe_hints(&hints, 1_000).contains("0s old"), "clocks may differ");
        let unknown = HintsDocument { oldest_unix_ms: None, ..hints };
        assert!(!describe_hints(&unknown, 95_000).contains("old"));
    }

    #[test]
    fn under_replicated_partitions_are_grouped_and_sorted() {
        let entry = |partition, nodes: &[&str]| UnderReplicatedDocument {
            partition,
            in_sync: nodes.iter().map(|&node| node.to_owned()).collect(),
            wanted: 3,
        };
        let mut partitions: Vec<_> =
            (0..8).map(|partition| entry(partition, &["n1", "n2"])).collect();
        partitions.extend((20..40).step_by(2).map(|partition| entry(partition, &["n1", "n2"])));
        partitions.push(entry(12, &["n2"]));
        assert_eq!(
            under_replicated(&partitions),
            [
                "1 of 3 copies in sync, at n2: partition 12",
                "2 of 3 copies in sync, at n1, n2: partitions 0-7, 20, 22, 24, 26, 28, 30, 32 and 3 more",
            ]
        );
    }

    #[test]
    fn describes_healthy_and_degraded_fault_tolerance() {
        let losses =
            |nodes, zones, partitions_short| LossesDocument { nodes, zones, partitions_short };
        let healthy = EnduresDocument { data: losses(2, 1, 0), quorum: losses(1, 0, 0) };
        assert_eq!(
            describe_fault_tolerance(&healthy),
            "the cluster can lose any 2 nodes or any 1 zone and keep a copy of everything\n\
             the cluster can lose any 1 node, but not a whole zone, and keep a majority of each \
             partition's copies"
        );
        let degraded = EnduresDocument { data: losses(0, 0, 0), quorum: losses(0, 0, 7) };
        assert_eq!(
            describe_fault_tolerance(&degraded),
            "losing a node could leave partitions without a copy that is in sync\n\
             7 partitions without a majority of their copies"
        );
    }
}
