//! Checks whether a node can be stopped without clients noticing: the other nodes must have complete
//! copies of its data, and enough of them for default quorums in its region and for strong keys.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use stator_client::human::counted;
use stator_client::{ClientError, MemberDocument, NodeReport, PartitionDocument, RegionDocument};
use stator_status::survey::{ClusterReport, Survey, SurveyEntry};

use super::{POLL_INTERVAL, node_reports, partition_reports};
use crate::cluster::Remote;
use crate::survey::{is_away, query_reports_through};
use crate::text;

/// Even without a timeout, writes in flight get this long to arrive.
const MIN_CATCH_UP_TIME: Duration = Duration::from_secs(3);

/// The result of checking whether a node can be stopped.
#[derive(Clone, Debug)]
pub struct StopCheck {
    pub node: String,
    /// What prevents the stop; empty if nothing does.
    pub obstacles: Vec<Obstacle>,
    /// Whether the node has reported. If it is down, it may have writes that the others don't know of.
    pub has_answered: bool,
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
    /// The node's whole region is cut off or down. It may still serve its own clients.
    RegionAway { region: String },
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
            Self::RegionAway { region } => {
                write!(
                    f,
                    "region {region} can't be reached from here, and may need it: ask a node there"
                )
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
    client: &Remote,
    node: &str,
    timeout: Duration,
) -> Result<Option<StopCheck>, ClientError> {
    let started_at = client.instant();
    loop {
        let waited = client.elapsed(started_at);
        let report = query_reports_through(client).await;
        let is_last = client.elapsed(started_at) >= timeout;
        match report {
            Ok(report) => {
                let is_target = |member: &&MemberDocument| member.name == node || member.id == node;
                let Some(member) = report.cluster.members.iter().find(is_target) else {
                    return Ok(None);
                };
                let is_catching_up = waited < MIN_CATCH_UP_TIME
                    && obstacles(&report, member, Duration::MAX).is_empty();
                let obstacles = obstacles(&report, member, waited);
                if obstacles.is_empty() || is_last && !is_catching_up {
                    let node = member.name.clone();
                    let has_answered = report.responses().any(|report| report.node.id == member.id);
                    return Ok(Some(StopCheck { node, obstacles, has_answered }));
                }
            }
            Err(error) if is_last => return Err(error),
            // The contacted node may itself be restarting.
            Err(_) => {}
        }
        client.sleep(POLL_INTERVAL).await;
    }
}

/// The nodes that have a complete copy of a partition, given its owners' reports.
fn complete_copies<'a>(
    survey: &Survey,
    replicas: &[(&str, &'a PartitionDocument)],
) -> BTreeSet<&'a str> {
    let is_down = |name: &str| {
        survey.cluster.members.iter().any(|member| member.name == name && member.is_down())
    };
    // A node that has just come back lists only itself, so use the longest list.
    // In a split, take it from the side of the queried node.
    let lists = replicas
        .iter()
        .filter_map(|(node, replica)| Some((!is_down(node), replica.in_sync.as_ref()?)));
    let Some((_, longest)) = lists.max_by_key(|(is_up, nodes)| (*is_up, nodes.len())) else {
        return BTreeSet::new();
    };
    // Peers still list a node for some 20 s after it has lost power, so its own report decides. A refilled replica is
    // complete a few seconds before it becomes readable.
    let is_confirmed = |name: &&str| {
        replicas
            .iter()
            .any(|(node, replica)| node == name && replica.counts && replica.set_aside == 0)
    };
    // A member beyond a cut may still respond over HTTP.
    longest.iter().map(String::as_str).filter(|name| is_confirmed(name) && !is_down(name)).collect()
}

/// The reasons not to stop a member now. Writes that are younger than `min_age` may still be on their way.
pub fn obstacles(
    report: &ClusterReport,
    target: &MemberDocument,
    min_age: Duration,
) -> Vec<Obstacle> {
    let survey = &Survey::from(report.clone());
    let mut obstacles = Vec::new();
    if let Some(change) =
        survey.cluster.transition.as_ref().filter(|transition| transition.partitions_left > 0)
    {
        obstacles.push(Obstacle::Moving { partitions: change.partitions_left });
    }
    let newer = node_reports(&survey.nodes)
        .find(|(_, report)| report.ring_version > survey.cluster.ring_version);
    obstacles.extend(newer.map(|(name, _)| Obstacle::StaleRing { newer_at: name.to_owned() }));
    let has_target = |region: &&RegionDocument| region.in_service && region.contains(target);
    let region = survey.regions.iter().find(has_target).filter(|_| survey.regions.len() > 1);
    let own_report = report.responses().find(|report| report.node.id == target.id);
    let unheard = own_report.map_or(&[][..], |report| &report.silent_peers);
    let behind = report.member_lags().filter(|(_, lag)| *lag >= min_age);
    let behind: Vec<&str> = behind.map(|(member, _)| member.name.as_str()).collect();
    let check = |region| too_few_copies(survey, target, unheard, &behind, region);
    obstacles.extend(region.and_then(|region| check(Some(region))).or_else(|| check(None)));
    let target_node = survey.nodes.iter().find(|node| node.member.id == target.id);
    let cause = target_node.and_then(why_unknown).filter(|_| target.is_up());
    obstacles.extend(cause.map(|cause| Obstacle::NotQueried { cause: cause.to_owned() }));
    let away = region.filter(|region| is_away(region, &survey.cluster.members));
    obstacles.extend(away.map(|region| Obstacle::RegionAway { region: region.name.clone() }));
    let name_if_remaining = |id: &String| {
        let member = survey.cluster.members.iter().find(|member| member.id == *id)?;
        (member.is_up() && member.id != target.id).then(|| member.name.clone())
    };
    let broken_link = |report: &NodeReport| {
        let peer = report.silent_peers.iter().find_map(name_if_remaining)?;
        Some(Obstacle::BrokenLink { nodes: [name_if_remaining(&report.node.id)?, peer] })
    };
    obstacles.extend(report.responses().find_map(broken_link));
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

/// Why some of a node's partitions or hints are missing from the survey.
fn why_unknown(node: &SurveyEntry) -> Option<&str> {
    match &node.response {
        Err(cause) => Some(cause),
        Ok(report) if report.silent_shards > 0 => Some("some of its shards don't answer"),
        Ok(report) => report.counting_hints.then_some("it is still counting its hints"),
    }
}

/// Checks for a majority of the owners in `region`, or of all owners. `unheard` has the ids of the target's silent peers,
/// and `behind` the names of the members that lack a write.
fn too_few_copies(
    survey: &Survey,
    target: &MemberDocument,
    unheard: &[String],
    behind: &[&str],
    region: Option<&RegionDocument>,
) -> Option<Obstacle> {
    // Strong keys that have lost their majority to another region's outage can't lose it again.
    let ignores_lost_majorities = region.is_none() && is_other_region_away(survey, target);
    // A running member without a report may be the owner that completes a majority.
    let is_unqueried = |node: &&SurveyEntry| node.member.is_up() && node.response.is_err();
    let unqueried = survey.nodes.iter().filter(is_unqueried).count();
    let is_cut_off = |name: &str| {
        let mut members = survey.cluster.members.iter();
        members
            .any(|member| member.name == name && member.is_down() && unheard.contains(&member.id))
    };
    let mut partitions = 0;
    let mut worst: Option<(usize, usize)> = None;
    let mut lagging: BTreeSet<&str> = BTreeSet::new();
    let members = survey.cluster.members.iter();
    let members = members.filter(|member| region.is_none_or(|region| region.contains(member)));
    let is_counted =
        |name: &str| region.is_none() || members.clone().any(|member| member.name == name);
    for mut replicas in partition_reports(survey).into_values() {
        let mut in_sync = complete_copies(survey, &replicas);
        in_sync.retain(|node| !behind.contains(node));
        replicas.retain(|(node, _)| is_counted(node));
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
        let has_majority_now =
            owners().filter(|node| !is_cut_off(node)).count() + unqueried >= needed;
        if remaining < needed && (has_majority_now || !ignores_lost_majorities) {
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

/// Whether the target's region serves clients, while all members of another one are down.
fn is_other_region_away(survey: &Survey, target: &MemberDocument) -> bool {
    survey.regions.iter().any(|region| region.in_service && region.contains(target))
        && survey
            .regions
            .iter()
            .any(|region| !region.contains(target) && is_away(region, &survey.cluster.members))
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
