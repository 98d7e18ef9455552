//! Checks whether a node can be stopped without clients noticing: the other nodes must have complete
//! copies of its data, and enough of them for default quorums.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Serialize;
use stator_client::human::counted;
use stator_client::{Client, ClientError, Detail, MemberDocument, PartitionDocument};
use stator_tool::survey::{Survey, query_status};
use tokio::time::{Instant, sleep};

use super::{AGAIN, Told, documents, told};
use crate::output;

/// Nodes of `55b3ce5` do not report which copies are in sync. Equal Merkle roots show it too, but while
/// clients write, it may take several looks to see them.
const PATIENCE_WITH_OLD_NODES: Duration = Duration::from_secs(10);

/// Whether a node can be stopped, and why not.
#[derive(Clone, Debug)]
pub(crate) struct Stopping {
    pub(crate) node: String,
    /// What prevents the stop; empty if nothing does.
    pub(crate) obstacles: Vec<Obstacle>,
}

/// Why a node should not be stopped yet. Nodes are given by name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(crate) enum Obstacle {
    /// Some partitions would be left with too few copies.
    TooFewCopies {
        partitions: usize,
        /// The number of copies that the worst of them would have.
        left: usize,
        needed: usize,
        /// Owners that are down or have not caught up.
        because: Vec<String>,
    },
    /// The node has hints for another.
    Hints {
        /// The node for which the hints are stored.
        #[serde(rename = "for")]
        owner: String,
        objects: u64,
        bytes: u64,
    },
    /// A change of the ring is in progress.
    Moving {
        /// The number of partitions that have not arrived.
        partitions: u64,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewCopies { partitions, left, needed, because } => {
                write!(
                    f,
                    "{} would have {left} {} in sync of {needed} that are needed",
                    counted(*partitions as u64, "partition"),
                    if *left == 1 { "copy" } else { "copies" }
                )?;
                if because.is_empty() {
                    return f.write_str("; add a node, so that the cluster can spare one");
                }
                because.iter().try_for_each(|because| write!(f, "; {because}"))
            }
            Self::Hints { owner, objects, bytes } => {
                let size = output::size(*bytes);
                write!(f, "it holds {} for {owner} ({size})", counted(*objects, "hint"))
            }
            Self::Moving { partitions } => {
                let count = counted(*partitions, "partition");
                write!(f, "a change of the ring is in progress: {count} still to be moved")
            }
        }
    }
}

/// Looks repeatedly until the node can be stopped or the time is up; none if there is no such member.
pub(crate) async fn until_safe_to_stop(
    first: &Client,
    node: &str,
    within: Duration,
) -> Result<Option<Stopping>, ClientError> {
    let begun = Instant::now();
    let mut copies = Copies::default();
    loop {
        let survey = match query_status(first, Detail::Partitions).await {
            Ok(survey) => survey,
            // The first node may have been stopped just before, and be starting again.
            Err(_) if begun.elapsed() < within => {
                sleep(AGAIN).await;
                continue;
            }
            Err(error) => return Err(error),
        };
        let is_meant = |member: &&MemberDocument| member.name == node || member.id == node;
        let Some(member) = survey.cluster.members.iter().find(is_meant) else { return Ok(None) };
        copies.look(&survey);
        let obstacles = obstacles(&survey, member, &copies);
        let patience = if copies.are_told { within } else { within.max(PATIENCE_WITH_OLD_NODES) };
        if obstacles.is_empty() || begun.elapsed() >= patience {
            return Ok(Some(Stopping { node: member.name.clone(), obstacles }));
        }
        sleep(AGAIN).await;
    }
}

/// The nodes that have complete copies of each partition.
#[derive(Default)]
struct Copies {
    /// The copies of each partition that are in sync.
    in_sync: BTreeMap<u32, BTreeSet<String>>,
    /// Replicas that were seen with equal roots, for partitions whose owners do not report the copies in
    /// sync.
    seen_alike: BTreeMap<u32, BTreeSet<String>>,
    /// Whether at least one owner of each partition reports the copies in sync.
    are_told: bool,
}

impl Copies {
    fn look(&mut self, survey: &Survey) {
        let told: Told<'_> = told(survey);
        let answering: BTreeSet<&str> = documents(&survey.nodes).map(|(name, _)| name).collect();
        self.are_told = true;
        self.in_sync.clear();
        for (&partition, said) in &told {
            // A node that has just returned knows only about itself, so use the longest list.
            let known = said.iter().filter_map(|(_, replica)| replica.in_sync.as_ref());
            let in_sync = if let Some(longest) = known.max_by_key(|nodes| nodes.len()) {
                longest.iter().cloned().collect()
            } else {
                self.are_told = false;
                let seen = self.seen_alike.entry(partition).or_default();
                seen.retain(|node| answering.contains(&**node));
                let alike = most_alike(said);
                if alike.len() > seen.len() {
                    *seen = alike;
                }
                seen.clone()
            };
            // A node that lost its data has all of it again some seconds before it may answer reads.
            let mut in_sync: BTreeSet<String> = in_sync;
            for (node, _) in said.iter().filter(|(_, replica)| !replica.counts) {
                in_sync.remove(*node);
            }
            self.in_sync.insert(partition, in_sync);
        }
    }
}

/// The largest group of readable replicas with the same root.
fn most_alike(said: &[(&str, &PartitionDocument)]) -> BTreeSet<String> {
    let mut groups: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (node, replica) in said.iter().filter(|(_, replica)| replica.counts) {
        if let Some(root) = &replica.root {
            groups.entry(root).or_default().insert((*node).to_owned());
        }
    }
    groups.into_values().max_by_key(BTreeSet::len).unwrap_or_default()
}

fn obstacles(survey: &Survey, stops: &MemberDocument, copies: &Copies) -> Vec<Obstacle> {
    let mut obstacles = Vec::new();
    if let Some(change) = survey.cluster.transition.as_ref().filter(|one| one.partitions_left > 0) {
        obstacles.push(Obstacle::Moving { partitions: change.partitions_left });
    }
    obstacles.extend(too_few_copies(survey, stops, copies));
    let own = survey.nodes.iter().find(|node| node.member.id == stops.id);
    let hints = own.and_then(|own| own.response.as_ref().ok()).map(|said| &said.hints);
    obstacles.extend(hints.into_iter().flatten().map(|held| Obstacle::Hints {
        owner: held.owner.clone(),
        objects: held.objects,
        bytes: held.bytes,
    }));
    obstacles
}

fn too_few_copies(survey: &Survey, stops: &MemberDocument, copies: &Copies) -> Option<Obstacle> {
    let mut partitions = 0;
    let mut worst: Option<(usize, usize)> = None;
    let mut behind: BTreeSet<&str> = BTreeSet::new();
    for (partition, said) in told(survey) {
        let in_sync = &copies.in_sync[&partition];
        let owners = || said.iter().map(|(node, _)| *node);
        if !owners().any(|node| node == stops.name) && !in_sync.contains(&stops.name) {
            continue;
        }
        let wanted = said.iter().map(|(_, replica)| replica.wanted as usize).max().unwrap_or(0);
        let needed = wanted.max(said.len()) / 2 + 1;
        let left = in_sync.iter().filter(|node| **node != stops.name).count();
        if left < needed {
            partitions += 1;
            worst = Some(worst.map_or((left, needed), |worst| worst.min((left, needed))));
            behind.extend(owners().filter(|node| *node != stops.name && !in_sync.contains(*node)));
        }
    }
    let (left, needed) = worst?;
    let others = survey.cluster.members.iter().filter(|member| member.id != stops.id);
    let because = others
        .filter(|member| member.state == "down" || behind.contains(&*member.name))
        .map(because);
    Some(Obstacle::TooFewCopies { partitions, left, needed, because: because.collect() })
}

fn because(member: &MemberDocument) -> String {
    let name = &member.name;
    if member.state != "down" {
        return format!("{name} has not caught up");
    }
    let silent = member.silent_ms.map(|silent| {
        let lasted = humantime::format_duration(Duration::from_secs(silent / 1000));
        format!(" for {lasted}")
    });
    format!("{name} is down{}", silent.unwrap_or_default())
}

#[cfg(test)]
mod tests;
