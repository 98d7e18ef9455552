//! Checks whether a cluster has converged, meaning that every replica has all writes made before the check
//! began. The check works even while clients keep writing.
//!
//! See sections 4.6 and 4.7 of the paper. Replica states only grow, so it suffices to see each partition's
//! replicas agree once: if their Merkle roots match, each replica has everything that any of them had when
//! the check started, and later writes can't undo that. A partition may be too busy for its roots ever to
//! match. In that case it passes once its owners report an exchange that took place after the check started.
//!
//! Data that exists only as a hint is not on any replica. Nodes aren't queried at the same instant, so a hint
//! that is delivered during a poll may show up on neither its sender nor its recipient. Observations
//! therefore count only after every node has been seen without hints.

mod reason;
mod safe_to_stop;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use stator_client::{ClientError, Detail, NodeDocument, PartitionDocument};
use stator_core::time::Instant;
use stator_status::survey::{Survey, SurveyEntry};

use crate::cluster::Remote;
use crate::survey::{query_all, query_reports_through, query_status};

pub use reason::Reason;
pub use safe_to_stop::{Obstacle, obstacles, until_safe_to_stop};

/// The delay between polls of the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// For each partition, the name and report of every node with a replica.
type PartitionReports<'a> = BTreeMap<u32, Vec<(&'a str, &'a PartitionDocument)>>;

pub struct Verdict {
    /// What prevents convergence; empty once the cluster has converged.
    pub reasons: Vec<Reason>,
    pub nodes: Vec<SurveyEntry>,
    /// The newest ring that any node knows.
    pub ring_version: u64,
    pub partitions: u64,
    pub elapsed: Duration,
}

impl Verdict {
    pub fn is_converged(&self) -> bool {
        self.reasons.is_empty()
    }
}

/// Polls the cluster until it converges or `timeout` expires. Fails only if the node that lists the members
/// doesn't respond to the first request.
pub async fn wait_for_convergence(
    client: &Remote,
    timeout: Duration,
) -> Result<Verdict, ClientError> {
    let started_at = client.instant();
    let mut tracker = ConvergenceTracker::default();
    let mut requested_at = client.instant();
    let mut survey = query_status(client, Detail::Partitions).await?;
    loop {
        let status = tracker.observe(&survey, requested_at, client.instant());
        let status = match status {
            Convergence::Converged if let Some(reason) = check_settled(client).await => {
                Convergence::Blocked(vec![reason])
            }
            status => status,
        };
        let timed_out = client.elapsed(started_at) >= timeout;
        match status {
            Convergence::Converged => {
                return Ok(verdict(Vec::new(), survey, client.elapsed(started_at)));
            }
            Convergence::Blocked(reasons) if timed_out => {
                return Ok(verdict(reasons, survey, client.elapsed(started_at)));
            }
            // A clean poll is always followed by a confirming one, even after the timeout.
            Convergence::Unconfirmed | Convergence::Blocked(_) => client.sleep(POLL_INTERVAL).await,
        }
        survey = loop {
            requested_at = client.instant();
            match query_status(client, Detail::Partitions).await {
                Ok(next) => break next,
                Err(error) if client.elapsed(started_at) >= timeout => {
                    let lost = Reason::Lost { cause: error.to_string() };
                    return Ok(verdict(vec![lost], survey, client.elapsed(started_at)));
                }
                Err(_) => client.sleep(POLL_INTERVAL).await,
            }
        };
    }
}

/// Waits until each partition whose owners all respond was seen in agreement. Returns `false` after `timeout`.
pub(crate) async fn wait_for_complete_partitions(
    client: &Remote,
    timeout: Duration,
) -> Result<bool, ClientError> {
    let started_at = client.instant();
    let mut in_sync = BTreeSet::new();
    loop {
        let age = client.elapsed(started_at);
        let survey = Survey::from(client.retry(|| query_reports_through(client)).await?);
        let mut reports = partition_reports(&survey);
        reports.retain(|_, replicas| replicas.len() as u64 >= replicas[0].1.wanted);
        let agreeing = reports
            .iter()
            .filter(|(_, replicas)| roots_match(replicas) || recently_compared(replicas, age));
        in_sync.extend(agreeing.map(|(partition, _)| *partition));
        let is_done = reports.keys().all(|partition| in_sync.contains(partition));
        if is_done || age >= timeout {
            return Ok(is_done);
        }
        client.sleep(POLL_INTERVAL).await;
    }
}

/// Asks each member whether a ring change is in progress. The seed may know of its end first, and the others would wait for
/// the seed if it were stopped then.
async fn check_settled(seed: &Remote) -> Option<Reason> {
    let query = |client: Remote| async move {
        Ok((
            client.node_report(Detail::Sums).await?.node,
            client.overview().await?.cluster.transition,
        ))
    };
    let survey = match query_all(seed, query, |(node, _)| (&node.id, &node.name)).await {
        Ok(survey) => survey,
        Err(error) => return Some(Reason::Lost { cause: error.to_string() }),
    };
    let mut members = survey.nodes.into_iter().filter(|node| !node.member.is_joining());
    members.find_map(|SurveyEntry { member, response }| match response {
        Ok((_, change)) => Some(Reason::Moving { version: change?.version }),
        Err(cause) => Some(Reason::NotAsked { node: member.name, cause }),
    })
}

/// The status after a poll, taking earlier polls into account.
#[derive(Debug, PartialEq, Eq)]
enum Convergence {
    /// Something prevents convergence.
    Blocked(Vec<Reason>),
    /// No problem was found, but another poll is needed to confirm.
    Unconfirmed,
    /// The replicas of every partition were seen to agree.
    Converged,
}

/// Accumulates evidence of convergence over successive polls.
#[derive(Default)]
struct ConvergenceTracker {
    /// Nodes that have been seen without hints. Any hints that they store afterwards are for newer writes.
    drained_nodes: BTreeSet<String>,
    /// The time by which every node had been seen without hints. Only later observations count.
    drained_at: Option<Instant>,
    /// Partitions whose replicas have been seen to agree since `drained_at`.
    in_sync: BTreeSet<u32>,
    /// The Merkle roots at the previous poll.
    roots: BTreeMap<u32, Vec<String>>,
}

impl ConvergenceTracker {
    /// Evaluates the reports from a poll that took from `requested_at` to `answered_at`.
    fn observe(
        &mut self,
        survey: &Survey,
        requested_at: Instant,
        answered_at: Instant,
    ) -> Convergence {
        let mut reasons = node_problems(survey);
        let reports = partition_reports(survey);
        if !reasons.is_empty() {
            // Start over: a node that is unreachable or refilling may have lost data since it was observed.
            *self = Self::default();
            reasons.extend(
                reports.iter().filter_map(|(&partition, replicas)| divergence(partition, replicas)),
            );
            return Convergence::Blocked(reasons);
        }
        let hint_reasons = self.check_hints(survey);
        let was_drained = self.drained_at.is_some();
        if hint_reasons.is_empty() && !was_drained {
            self.drained_at = Some(answered_at);
        }
        if let Some(since) = self.drained_at.filter(|_| was_drained) {
            let age = requested_at.since(since);
            let in_sync = reports
                .iter()
                .filter(|(_, replicas)| roots_match(replicas) || recently_compared(replicas, age));
            self.in_sync.extend(in_sync.map(|(partition, _)| *partition));
        }
        let previous = std::mem::replace(&mut self.roots, roots(&reports));
        let unconfirmed =
            reports.iter().filter(|(partition, _)| !self.in_sync.contains(*partition));
        let differing: Vec<Reason> = unconfirmed
            .filter_map(|(&partition, replicas)| divergence(partition, replicas))
            .collect();
        let is_changing = differing.iter().any(|reason| match reason {
            Reason::Differs { partition, .. } => previous
                .get(partition)
                .is_some_and(|previous| self.roots.get(partition) != Some(previous)),
            _ => false,
        });
        reasons.extend(hint_reasons);
        let change = survey.cluster.transition.as_ref();
        reasons.extend(change.map(|change| Reason::Moving { version: change.version }));
        reasons.extend(is_changing.then_some(Reason::Changing));
        reasons.extend(differing);
        reasons.extend(unowned(survey, reports.len()));
        if !reasons.is_empty() {
            return Convergence::Blocked(reasons);
        }
        let all_in_sync = reports.keys().all(|partition| self.in_sync.contains(partition));
        if was_drained && all_in_sync { Convergence::Converged } else { Convergence::Unconfirmed }
    }

    /// Marks nodes without hints as drained, and returns the pending hints of the nodes that haven't drained
    /// yet.
    fn check_hints(&mut self, survey: &Survey) -> Vec<Reason> {
        let mut reasons = Vec::new();
        for (name, report) in node_reports(&survey.nodes) {
            if !report.may_have_hints_for(|_| true) {
                self.drained_nodes.insert(name.to_owned());
            }
            if !self.drained_nodes.contains(name) {
                reasons.extend(pending_hints(name, report));
            }
        }
        reasons
    }
}

fn pending_hints(name: &str, report: &NodeDocument) -> Vec<Reason> {
    let hints = report.hints.iter().map(|hints| Reason::Hints {
        node: name.to_owned(),
        owner: hints.owner.clone(),
        objects: hints.objects,
        bytes: hints.bytes,
    });
    let counting = report.counting_hints.then(|| Reason::CountingHints { node: name.to_owned() });
    hints.chain(counting).collect()
}

fn verdict(reasons: Vec<Reason>, survey: Survey, elapsed: Duration) -> Verdict {
    Verdict {
        reasons,
        ring_version: newest_ring(&survey),
        partitions: ring_partitions(&survey),
        nodes: survey.nodes,
        elapsed,
    }
}

/// Finds node-level problems, which block convergence regardless of the partitions' contents.
fn node_problems(survey: &Survey) -> Vec<Reason> {
    let newest = newest_ring(survey);
    if newest == 0 {
        return vec![Reason::NoRing];
    }
    let mut reasons = Vec::new();
    // Skip joining nodes, which own no partitions yet.
    for node in survey.nodes.iter().filter(|node| !node.member.is_joining()) {
        match &node.response {
            Err(cause) => reasons
                .push(Reason::NotAsked { node: node.member.name.clone(), cause: cause.clone() }),
            Ok(report) => check_node(&node.member.name, report, newest, &mut reasons),
        }
    }
    reasons
}

fn check_node(name: &str, report: &NodeDocument, newest: u64, reasons: &mut Vec<Reason>) {
    let node = || name.to_owned();
    if report.ring_version < newest {
        reasons.push(Reason::OlderRing { node: node(), knows: report.ring_version, newest });
    }
    if report.silent_shards > 0 {
        reasons.push(Reason::SilentShards { node: node(), shards: report.silent_shards });
    }
    if report.set_aside > 0 {
        reasons.push(Reason::SetAside { node: node(), objects: report.set_aside });
    }
    if report.trees_building > 0 {
        reasons.push(Reason::BuildingTrees { node: node(), partitions: report.trees_building });
    }
    if report.not_counting > 0 {
        reasons.push(Reason::Filling { node: node(), partitions: report.not_counting });
    }
}

/// Whether all replicas of a partition have the same root.
fn roots_match(replicas: &[(&str, &PartitionDocument)]) -> bool {
    replicas.iter().all(|(_, replica)| replica.root.is_some() && replica.root == replicas[0].1.root)
}

/// Whether every pair of a partition's owners has completed an exchange within `max_age`. Only one owner in
/// each pair runs the exchange and reports its age.
fn recently_compared(replicas: &[(&str, &PartitionDocument)], max_age: Duration) -> bool {
    let is_recent = |(_, replica): &(&str, &PartitionDocument)| {
        let age = replica.compared_ms.map(Duration::from_millis);
        age.is_some_and(|age| age < max_age)
    };
    replicas.len() as u64 >= replicas[0].1.wanted.max(1) && replicas.iter().all(is_recent)
}

fn divergence(partition: u32, replicas: &[(&str, &PartitionDocument)]) -> Option<Reason> {
    let entries = replicas.iter().filter_map(|(name, replica)| {
        let root = replica.root.clone()?;
        Some(((*name).to_owned(), root))
    });
    let roots: BTreeMap<String, String> = entries.collect();
    let distinct: BTreeSet<&String> = roots.values().collect();
    (distinct.len() > 1).then_some(Reason::Differs { partition, roots })
}

/// Reports partitions that no node has, even though all nodes responded.
fn unowned(survey: &Survey, reported: usize) -> Option<Reason> {
    let missing = ring_partitions(survey).saturating_sub(reported as u64);
    (missing > 0).then_some(Reason::Unowned { partitions: missing })
}

fn roots(reports: &PartitionReports<'_>) -> BTreeMap<u32, Vec<String>> {
    let entries = reports.iter().map(|(&partition, replicas)| {
        (partition, replicas.iter().filter_map(|(_, replica)| replica.root.clone()).collect())
    });
    entries.collect()
}

fn partition_reports(survey: &Survey) -> PartitionReports<'_> {
    let mut reports = PartitionReports::new();
    for (name, report) in node_reports(&survey.nodes) {
        for replica in &report.partitions {
            reports.entry(replica.partition).or_default().push((name, replica));
        }
    }
    reports
}

fn node_reports(nodes: &[SurveyEntry]) -> impl Iterator<Item = (&str, &NodeDocument)> {
    nodes.iter().filter_map(|node| Some((node.member.name.as_str(), node.response.as_ref().ok()?)))
}

fn newest_ring(survey: &Survey) -> u64 {
    let versions = node_reports(&survey.nodes).map(|(_, report)| report.ring_version);
    versions.fold(survey.cluster.ring_version, u64::max)
}

fn ring_partitions(survey: &Survey) -> u64 {
    let counts = node_reports(&survey.nodes).map(|(_, report)| report.ring_partitions);
    counts.max().unwrap_or_default()
}

#[cfg(test)]
mod tests;
