//! Checks whether a cluster has converged: whether all replicas have everything that was written before
//! the check began. That can be determined while clients continue to write.
//!
//! The paper, 4.6 and 4.7. States only grow: once all replicas of a partition were seen with the same
//! Merkle root, each of them has everything that any of them had when the check began, and later writes
//! take nothing of that away. So it is enough to see the replicas of each partition agree once, at any
//! time. If a partition is written to so often that its roots never match, it passes once its owners
//! report that they have compared it since.
//!
//! Data that exists only as a hint is on no replica. Nodes are asked one after the other, so a hint may
//! be delivered between two answers and be seen at neither node. So observations count only after every
//! node was once seen without hints.

mod reason;
mod stopping;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stator_client::{Client, ClientError, Detail, NodeDocument, PartitionDocument};
use stator_tool::survey::{Survey, SurveyEntry, query_status};
use tokio::time::{Instant, sleep};

pub(crate) use reason::Reason;
pub(crate) use stopping::until_safe_to_stop;

/// The pause between two looks at the cluster.
const AGAIN: Duration = Duration::from_millis(200);

/// What nodes report about each partition, by node.
type Told<'a> = BTreeMap<u32, Vec<(&'a str, &'a PartitionDocument)>>;

pub(crate) struct Verdict {
    /// What prevents convergence; empty once the cluster has converged.
    pub(crate) reasons: Vec<Reason>,
    pub(crate) nodes: Vec<SurveyEntry>,
    /// The newest ring that any node knows.
    pub(crate) ring_version: u64,
    pub(crate) partitions: u64,
    pub(crate) waited: Duration,
}

impl Verdict {
    pub(crate) fn converged(&self) -> bool {
        self.reasons.is_empty()
    }
}

/// Looks at the cluster repeatedly until it has converged or the time is up. Returns an error only if
/// the node that lists the members does not answer at all.
pub(crate) async fn until_converged(
    first: &Client,
    within: Duration,
) -> Result<Verdict, ClientError> {
    let begun = Instant::now();
    let mut looks = Looks::default();
    let mut asked = Instant::now();
    let mut survey = query_status(first, Detail::Partitions).await?;
    loop {
        let seen = looks.look(&survey, asked);
        let is_over = begun.elapsed() >= within;
        match seen {
            Seen::Converged => return Ok(verdict(Vec::new(), survey, begun)),
            Seen::Apart(reasons) if is_over => return Ok(verdict(reasons, survey, begun)),
            // If a look found no problem, another one confirms it even after the time is up.
            Seen::Alike | Seen::Apart(_) => sleep(AGAIN).await,
        }
        survey = loop {
            asked = Instant::now();
            match query_status(first, Detail::Partitions).await {
                Ok(next) => break next,
                Err(error) if begun.elapsed() >= within => {
                    let lost = Reason::Lost { cause: error.to_string() };
                    return Ok(verdict(vec![lost], survey, begun));
                }
                Err(_) => sleep(AGAIN).await,
            }
        };
    }
}

/// The result of one look, given the earlier ones.
#[derive(Debug, PartialEq, Eq)]
enum Seen {
    /// Something prevents convergence.
    Apart(Vec<Reason>),
    /// Nothing does, but the observations don't suffice yet.
    Alike,
    /// The replicas of every partition were seen to agree.
    Converged,
}

/// Consecutive looks at the cluster, and what they have shown.
#[derive(Default)]
struct Looks {
    /// Nodes that were seen without hints. Their later hints are for later writes.
    without_hints: BTreeSet<String>,
    /// When the look ended that found the last node without hints.
    counts_since: Option<Instant>,
    /// Partitions whose replicas were seen to agree since then.
    alike: BTreeSet<u32>,
    /// The roots at the last look.
    roots: BTreeMap<u32, Vec<String>>,
}

impl Looks {
    /// Evaluates the nodes' reports, which were requested at `asked`.
    fn look(&mut self, survey: &Survey, asked: Instant) -> Seen {
        let mut reasons = troubles(survey);
        let told = told(survey);
        if !reasons.is_empty() {
            // A node that is missing or being refilled may have lost what it was seen to have.
            *self = Self::default();
            reasons.extend(told.iter().filter_map(|(&of, said)| differs(of, said)));
            return Seen::Apart(reasons);
        }
        let holding = self.hints(survey);
        let counts = self.counts_since.is_some();
        if holding.is_empty() && !counts {
            self.counts_since = Some(Instant::now());
        }
        if let Some(since) = self.counts_since.filter(|_| counts) {
            let age = asked.saturating_duration_since(since);
            let alike = told.iter().filter(|(_, said)| are_alike(said) || compared(said, age));
            self.alike.extend(alike.map(|(partition, _)| *partition));
        }
        let before = std::mem::replace(&mut self.roots, roots(&told));
        let missing = told.iter().filter(|(partition, _)| !self.alike.contains(*partition));
        let differing: Vec<Reason> = missing.filter_map(|(&of, said)| differs(of, said)).collect();
        let changing = differing.iter().any(|reason| match reason {
            Reason::Differs { partition, .. } => before
                .get(partition)
                .is_some_and(|before| self.roots.get(partition) != Some(before)),
            _ => false,
        });
        reasons.extend(holding);
        let change = survey.cluster.transition.as_ref();
        reasons.extend(change.map(|change| Reason::Moving { version: change.version }));
        reasons.extend(changing.then_some(Reason::Changing));
        reasons.extend(differing);
        reasons.extend(unowned(survey, told.len()));
        if !reasons.is_empty() {
            return Seen::Apart(reasons);
        }
        let all_counted = told.keys().all(|partition| self.alike.contains(partition));
        if counts && all_counted { Seen::Converged } else { Seen::Alike }
    }

    /// The hints of nodes that were never seen without hints.
    fn hints(&mut self, survey: &Survey) -> Vec<Reason> {
        let mut reasons = Vec::new();
        for (name, said) in documents(&survey.nodes) {
            if said.hints.is_empty() && !said.counting_hints {
                self.without_hints.insert(name.to_owned());
            }
            if !self.without_hints.contains(name) {
                reasons.extend(hints_of(name, said));
            }
        }
        reasons
    }
}

fn hints_of(name: &str, said: &NodeDocument) -> Vec<Reason> {
    let held = said.hints.iter().map(|held| Reason::Hints {
        node: name.to_owned(),
        owner: held.owner.clone(),
        objects: held.objects,
        bytes: held.bytes,
    });
    let counting = said.counting_hints.then(|| Reason::CountingHints { node: name.to_owned() });
    held.chain(counting).collect()
}

fn verdict(reasons: Vec<Reason>, survey: Survey, begun: Instant) -> Verdict {
    Verdict {
        reasons,
        ring_version: newest_ring(&survey),
        partitions: ring_partitions(&survey),
        nodes: survey.nodes,
        waited: begun.elapsed(),
    }
}

/// Problems that prevent convergence, whatever the partitions contain.
fn troubles(survey: &Survey) -> Vec<Reason> {
    let newest = newest_ring(survey);
    if newest == 0 {
        return vec![Reason::NoRing];
    }
    let mut reasons = Vec::new();
    // A node that only wants to join owns no partition.
    for node in survey.nodes.iter().filter(|node| node.member.state != "joining") {
        match &node.response {
            Err(cause) => reasons
                .push(Reason::NotAsked { node: node.member.name.clone(), cause: cause.clone() }),
            Ok(said) => of_node(&node.member.name, said, newest, &mut reasons),
        }
    }
    reasons
}

fn of_node(name: &str, said: &NodeDocument, newest: u64, reasons: &mut Vec<Reason>) {
    let node = || name.to_owned();
    if said.ring_version < newest {
        reasons.push(Reason::OlderRing { node: node(), knows: said.ring_version, newest });
    }
    if said.silent_shards > 0 {
        reasons.push(Reason::SilentShards { node: node(), shards: said.silent_shards });
    }
    if said.set_aside > 0 {
        reasons.push(Reason::SetAside { node: node(), objects: said.set_aside });
    }
    if said.trees_building > 0 {
        reasons.push(Reason::BuildingTrees { node: node(), partitions: said.trees_building });
    }
    if said.not_counting > 0 {
        reasons.push(Reason::Filling { node: node(), partitions: said.not_counting });
    }
}

/// Whether all replicas of a partition have the same root.
fn are_alike(said: &[(&str, &PartitionDocument)]) -> bool {
    said.iter().all(|(_, replica)| replica.root.is_some() && replica.root == said[0].1.root)
}

/// Whether all owners of a partition have compared it with each other within this time. Of two owners,
/// one makes the comparison and reports when that was.
fn compared(said: &[(&str, &PartitionDocument)], within: Duration) -> bool {
    let lately = |(_, replica): &(&str, &PartitionDocument)| {
        let compared = replica.compared_ms.map(Duration::from_millis);
        compared.is_some_and(|ago| ago < within)
    };
    said.len() as u64 >= said[0].1.wanted.max(1) && said.iter().all(lately)
}

fn differs(partition: u32, said: &[(&str, &PartitionDocument)]) -> Option<Reason> {
    let known = said.iter().filter_map(|(name, replica)| {
        let root = replica.root.clone()?;
        Some(((*name).to_owned(), root))
    });
    let roots: BTreeMap<String, String> = known.collect();
    let distinct: BTreeSet<&String> = roots.values().collect();
    (distinct.len() > 1).then_some(Reason::Differs { partition, roots })
}

/// Partitions that no node reports, although all were asked.
fn unowned(survey: &Survey, told: usize) -> Option<Reason> {
    let missing = ring_partitions(survey).saturating_sub(told as u64);
    (missing > 0).then_some(Reason::Unowned { partitions: missing })
}

fn roots(told: &Told<'_>) -> BTreeMap<u32, Vec<String>> {
    let each = told.iter().map(|(&partition, said)| {
        (partition, said.iter().filter_map(|(_, replica)| replica.root.clone()).collect())
    });
    each.collect()
}

fn told(survey: &Survey) -> Told<'_> {
    let mut told = Told::new();
    for (name, said) in documents(&survey.nodes) {
        for each in &said.partitions {
            told.entry(each.partition).or_default().push((name, each));
        }
    }
    told
}

fn documents(nodes: &[SurveyEntry]) -> impl Iterator<Item = (&str, &NodeDocument)> {
    nodes.iter().filter_map(|node| Some((node.member.name.as_str(), node.response.as_ref().ok()?)))
}

fn newest_ring(survey: &Survey) -> u64 {
    let told = documents(&survey.nodes).map(|(_, said)| said.ring_version);
    told.fold(survey.cluster.ring_version, u64::max)
}

fn ring_partitions(survey: &Survey) -> u64 {
    let told = documents(&survey.nodes).map(|(_, said)| said.ring_partitions);
    told.max().unwrap_or_default()
}

#[cfg(test)]
mod tests;
