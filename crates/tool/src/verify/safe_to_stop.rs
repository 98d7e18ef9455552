//! Checks whether a node can be stopped without clients noticing: the other nodes must have complete
//! copies of its data, and enough of them for default quorums in its region and for strong keys.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use stator_client::human::counted;
use stator_client::{
    Client, ClientError, Detail, MemberDocument, NodeReport, PartitionDocument, RegionDocument,
};
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, PartitionReports, node_reports, partition_reports};
use crate::survey::{Survey, query_reports};
use crate::text;

/// The minimum timeout if the cluster has old nodes (built from `55b3ce5`) that don't report which copies are
/// in sync. The check then relies on matching Merkle roots, which can take several polls to observe under
/// write load.
const MIN_TIMEOUT_WITH_OLD_NODES: Duration = Duration::from_secs(10);

/// The result of checking whether a node can be stopped.
#[derive(Clone, Debug)]
pub struct StopCheck {
    pub node: String,
    /// What prevents the stop; empty if nothing does.
    pub obstacles: Vec<Obstacle>,
}

/// Why a node should not be stopped yet. Nodes are given by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Obstacle {
    /// Some partitions would be left with too few copies.
    TooFewCopies {
        partitions: usize,
        /// The lowest number of copies that any of these partitions would have left.
        left: usize,
        needed: usize,
        /// Owners that are down or have not caught up.
        because: Vec<String>,
    },
    /// The node holds hints for another node.
    Hints {
        /// The node for which the hints are stored.
        #[serde(rename = "for")]
        owner: String,
        objects: u64,
        bytes: u64,
    },
    /// The node seems to be up, but its hints and partitions are unknown.
    NotQueried { cause: String },
    /// Two other nodes have lost contact, but still count each other's copies.
    BrokenLink { nodes: [String; 2] },
    /// The endpoint has missed a ring change, which may have removed it.
    StaleRing { newer_at: String },
    /// A ring change is in progress.
    Moving {
        /// The number of partitions still to be moved.
        partitions: u64,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewCopies { partitions, left: remaining, needed, because: causes } => {
                write!(
                    f,
                    "{} would have {remaining} {} in sync of {needed} that are needed",
                    counted(*partitions as u64, "partition"),
                    if *remaining == 1 { "copy" } else { "copies" }
                )?;
                if causes.is_empty() {
                    return f.write_str("; add a node, so that the cluster can spare one");
                }
                causes.iter().try_for_each(|cause| write!(f, "; {cause}"))
            }
            Self::Hints { owner, objects, bytes } => {
                let size = text::size(*bytes);
                write!(f, "it holds {} for {owner} ({size})", counted(*objects, "hint"))
            }
            Self::NotQueried { cause } => {
                write!(f, "it is up, but can't be queried from here: {cause}")
            }
            Self::BrokenLink { nodes: [first, second] } => {
                write!(f, "{first} and {second} can't reach each other")
            }
            Self::StaleRing { newer_at } => {
                write!(f, "{newer_at} has a newer ring than the endpoint, so ask {newer_at}")
            }
            Self::Moving { partitions } => {
                let count = counted(*partitions, "partition");
                write!(f, "a change of the ring is in progress: {count} still to be moved")
            }
        }
    }
}

/// Polls until the node can be stopped or `timeout` expires. Returns `None` if there is no such member.
pub async fn until_safe_to_stop(
    client: &Client,
    node: &str,
    timeout: Duration,
) -> Result<Option<StopCheck>, ClientError> {
    let start = Instant::now();
    let mut copies = CopyTracker::default();
    loop {
        let survey = match query_reports(client, Detail::Partitions).await {
            Ok(reports) => {
                copies.broken_links = reports.responses().flat_map(broken_links).collect();
                Survey::from(reports)
            }
            // The contacted node may itself be restarting.
            Err(_) if start.elapsed() < timeout => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        let is_target = |member: &&MemberDocument| member.name == node || member.id == node;
        let Some(member) = survey.cluster.members.iter().find(is_target) else { return Ok(None) };
        copies.observe(&survey);
        let regions = client.regions().await?;
        let region = regions
            .iter()
            .find(|region| regions.len() > 1 && region.in_service && region.contains(member));
        let obstacles = obstacles(&survey, member, region, &copies);
        let max_wait =
            if copies.all_reported { timeout } else { timeout.max(MIN_TIMEOUT_WITH_OLD_NODES) };
        if obstacles.is_empty() || start.elapsed() >= max_wait {
            return Ok(Some(StopCheck { node: member.name.clone(), obstacles }));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn broken_links(report: &NodeReport) -> impl Iterator<Item = [String; 2]> {
    report.silent_peers.iter().map(|peer| [report.node.id.clone(), peer.clone()])
}

/// The nodes that have complete copies of each partition.
#[derive(Default)]
struct CopyTracker {
    /// The copies of each partition that are in sync.
    in_sync: BTreeMap<u32, BTreeSet<String>>,
    /// The replicas seen with equal roots. A fallback for partitions whose owners don't report `in_sync`.
    matching_roots: BTreeMap<u32, BTreeSet<String>>,
    /// Whether every partition has at least one owner that reports `in_sync`.
    all_reported: bool,
    /// The ids of nodes that have lost contact with each other.
    broken_links: Vec<[String; 2]>,
}

impl CopyTracker {
    fn observe(&mut self, survey: &Survey) {
        let reports: PartitionReports<'_> = partition_reports(survey);
        let responsive: BTreeSet<&str> =
            node_reports(&survey.nodes).map(|(name, _)| name).collect();
        let is_down = |name: &str| {
            survey.cluster.members.iter().any(|member| member.name == name && member.is_down())
        };
        self.all_reported = true;
        self.in_sync.clear();
        for (&partition, replicas) in &reports {
            // A node that has just come back lists only itself, so use the longest list.
            // In a split, take it from the side of the queried node.
            let lists = replicas
                .iter()
                .filter_map(|(node, replica)| Some((!is_down(node), replica.in_sync.as_ref()?)));
            let in_sync = if let Some((_, longest)) =
                lists.max_by_key(|(is_up, nodes)| (*is_up, nodes.len()))
            {
                longest.iter().cloned().collect()
            } else {
                self.all_reported = false;
                let best = self.matching_roots.entry(partition).or_default();
                best.retain(|node| responsive.contains(&**node));
                let group = largest_matching_group(replicas);
                if group.len() > best.len() {
                    *best = group;
                }
                best.clone()
            };
            // A refilled replica is complete a few seconds before it becomes readable, and doesn't count
            // until then. Nor does a replica with quarantined objects.
            let mut in_sync: BTreeSet<String> = in_sync;
            // Peers still list a node for some 20 s after it has lost power.
            in_sync.retain(|node| responsive.contains(&**node));
            for (node, _) in
                replicas.iter().filter(|(_, replica)| !replica.counts || replica.set_aside > 0)
            {
                in_sync.remove(*node);
            }
            self.in_sync.insert(partition, in_sync);
        }
    }
}

/// The largest group of readable replicas with the same root.
fn largest_matching_group(replicas: &[(&str, &PartitionDocument)]) -> BTreeSet<String> {
    let mut groups: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (node, replica) in replicas.iter().filter(|(_, replica)| replica.counts) {
        if let Some(root) = &replica.root {
            groups.entry(root).or_default().insert((*node).to_owned());
        }
    }
    groups.into_values().max_by_key(BTreeSet::len).unwrap_or_default()
}

fn obstacles(
    survey: &Survey,
    target: &MemberDocument,
    region: Option<&RegionDocument>,
    copies: &CopyTracker,
) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    if let Some(change) =
        survey.cluster.transition.as_ref().filter(|transition| transition.partitions_left > 0)
    {
        obstacles.push(Obstacle::Moving { partitions: change.partitions_left });
    }
    let newer = node_reports(&survey.nodes)
        .find(|(_, report)| report.ring_version > survey.cluster.ring_version);
    obstacles.extend(newer.map(|(name, _)| Obstacle::StaleRing { newer_at: name.to_owned() }));
    let in_region = region.and_then(|region| too_few_copies(survey, target, Some(region), copies));
    obstacles.extend(in_region.or_else(|| too_few_copies(survey, target, None, copies)));
    let target_node = survey.nodes.iter().find(|node| node.member.id == target.id);
    let cause =
        target_node.and_then(|node| node.response.as_ref().err()).filter(|_| target.is_up());
    obstacles.extend(cause.map(|cause| Obstacle::NotQueried { cause: cause.clone() }));
    let name_if_remaining = |id: &String| {
        let member = survey.cluster.members.iter().find(|member| member.id == *id)?;
        (member.is_up() && member.id != target.id).then(|| member.name.clone())
    };
    obstacles.extend(copies.broken_links.iter().find_map(|[first, second]| {
        Some(Obstacle::BrokenLink {
            nodes: [name_if_remaining(first)?, name_if_remaining(second)?],
        })
    }));
    let hints = target_node
        .and_then(|target_node| target_node.response.as_ref().ok())
        .map(|report| &report.hints);
    obstacles.extend(hints.into_iter().flatten().map(|hints| Obstacle::Hints {
        owner: hints.owner.clone(),
        objects: hints.objects,
        bytes: hints.bytes,
    }));
    obstacles
}

/// Checks for a majority of the owners in `region`, or of all owners.
fn too_few_copies(
    survey: &Survey,
    target: &MemberDocument,
    region: Option<&RegionDocument>,
    copies: &CopyTracker,
) -> Option<Obstacle> {
    let mut partitions = 0;
    let mut worst: Option<(usize, usize)> = None;
    let mut lagging: BTreeSet<&str> = BTreeSet::new();
    let members = survey.cluster.members.iter();
    let members = members.filter(|member| region.is_none_or(|region| region.contains(member)));
    let is_counted =
        |name: &str| region.is_none() || members.clone().any(|member| member.name == name);
    for (partition, mut replicas) in partition_reports(survey) {
        replicas.retain(|(node, _)| is_counted(node));
        let in_sync = &copies.in_sync[&partition];
        let owners = || replicas.iter().map(|(node, _)| *node);
        let mut listed = replicas.iter().flat_map(|(_, replica)| replica.in_sync.iter().flatten());
        if !owners().any(|node| node == target.name) && !listed.any(|node| *node == target.name) {
            continue;
        }
        let wanted = replicas.iter().map(|(_, replica)| replica.wanted as usize).max().unwrap_or(0);
        let wanted = region.map_or(wanted, |region| region.replicas.into());
        let needed = wanted.max(replicas.len()) / 2 + 1;
        let remaining =
            in_sync.iter().filter(|node| **node != target.name && is_counted(node)).count();
        if remaining < needed {
            partitions += 1;
            worst = Some(worst.map_or((remaining, needed), |worst| worst.min((remaining, needed))));
            lagging
                .extend(owners().filter(|node| *node != target.name && !in_sync.contains(*node)));
        }
    }
    let (remaining, needed) = worst?;
    let others = members.clone().filter(|member| member.id != target.id);
    let causes = others.filter_map(|member| {
        let name = &member.name;
        if member.is_down() {
            Some(describe_downtime(member))
        } else if lagging.contains(&**name) {
            Some(format!("{name} has not caught up"))
        } else {
            let is_silent = node_reports(&survey.nodes).all(|(node, _)| node != name);
            is_silent.then(|| format!("{name} can't be queried from here"))
        }
    });
    Some(Obstacle::TooFewCopies { partitions, left: remaining, needed, because: causes.collect() })
}

fn describe_downtime(member: &MemberDocument) -> String {
    let name = &member.name;
    let downtime = member.silent_ms.map(|downtime| {
        let duration = humantime::format_duration(Duration::from_secs(downtime / 1000));
        format!(" for {duration}")
    });
    format!("{name} is down{}", downtime.unwrap_or_default())
}

#[cfg(test)]
mod tests;
