//! The nodes that a backup reads, and their status reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use stator_client::human::name_list;
use stator_client::{ClientError, Detail, NodeDocument, RegionDocument};
use stator_core::backup::{HintsReport, Survey};
use stator_core::identity::NodeId;
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::ring::RingVersion;
use stator_core::time::Instant;
use stator_status::survey::ClusterReport;
use tokio::sync::Mutex;

use crate::cluster::Remote;
use crate::cluster::is_unauthorized;
use crate::failure::Failure;
use crate::survey::query_reports;

/// The maximum age of the cluster view while the backup is waiting or retrying.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum age of the cluster view while the backup is making progress. This can be long, since any view
/// taken after the backup started is safe, and each poll costs the nodes a few milliseconds.
const MAX_VIEW_AGE: Duration = Duration::from_secs(30);
/// The timeout for a node's response.
const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_TIMEOUT_DOUBLINGS: u32 = 5;

pub(crate) struct Nodes {
    view: Mutex<ClusterView>,
    /// The only region to read.
    pub(crate) region: Option<String>,
}

/// The members' latest reports.
#[derive(Clone)]
pub(crate) struct ClusterView {
    polled_at: Option<Instant>,
    /// The node that listed the members. After a failover, this differs from the command's endpoint.
    pub(crate) seed: Remote,
    /// The other members, used if the seed fails.
    others: Vec<Remote>,
    /// Rises when a page times out, since a large one may never arrive in time over a slow link.
    timeout_doublings: Arc<AtomicU32>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) nodes: Arc<BTreeMap<NodeId, ReachableNode>>,
    pub(crate) names: Arc<BTreeMap<NodeId, String>>,
    /// The partitions that all owners had lost, unless an operator has acknowledged that.
    pub(crate) lost_partitions: BTreeSet<u32>,
}

pub(crate) struct ReachableNode {
    client: Remote,
    pub(crate) document: NodeDocument,
}

impl Nodes {
    pub(crate) fn new(seed: Remote) -> Self {
        let (timeout_doublings, survey, nodes, names) = Default::default();
        let view = ClusterView {
            polled_at: None,
            seed,
            others: Vec::new(),
            timeout_doublings,
            survey,
            nodes,
            names,
            lost_partitions: BTreeSet::new(),
        };
        Self { view: Mutex::new(view), region: None }
    }

    /// Checks for the backup permission up front. Otherwise, the first poll would be denied with an error
    /// that names a weaker permission.
    pub(crate) async fn check_permission(&self) -> Result<(), ClientError> {
        let seed = self.view.lock().await.seed.clone();
        seed.backup_settings().await.err().filter(is_unauthorized).map_or(Ok(()), Err)
    }

    /// Notifies all nodes that the backup is complete. One success is enough, since alerts use the latest
    /// backup time across all nodes.
    pub(crate) async fn record_backup(&self) -> Result<(), ClientError> {
        let nodes = Arc::clone(&self.view.lock().await.nodes);
        let results = join_all(nodes.values().map(|node| node.client.record_backup())).await;
        results.into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }

    /// Discards the cached reports, since a backup may only rely on polls made after its start.
    pub(crate) async fn invalidate(&self) {
        let mut cached = self.view.lock().await;
        (cached.polled_at, cached.survey) = Default::default();
    }

    /// Returns the cached view, unless it is too old.
    pub(crate) async fn cached_view(&self) -> Option<ClusterView> {
        let cached = self.view.lock().await;
        cached.is_younger_than(MAX_VIEW_AGE).then(|| cached.clone())
    }

    /// Returns a recent view, polling the cluster if necessary.
    pub(crate) async fn poll(&self) -> Result<ClusterView, ClientError> {
        let mut cached = self.view.lock().await;
        if cached.is_younger_than(POLL_INTERVAL) {
            return Ok(cached.clone());
        }
        let (seed, seed_id, report) = cached.survey_members().await?;
        let lost_partitions =
            report.responses().flat_map(|node| &node.lost_partitions).copied().collect();
        let responses = stator_status::survey::Survey::<NodeDocument>::from(report);
        let mut survey = Survey::clone(&cached.survey);
        let regions = responses.regions;
        survey.distant = self.distant_members(&regions);
        survey.required =
            member_ids(regions.iter().filter(|region| regions.len() > 1 && region.replicas <= 1));
        survey.regions = regions.iter().map(|region| member_ids([region].into_iter())).collect();
        survey.skips_distant = self.region.is_some();
        let mut others = Vec::new();
        let (mut reports, mut nodes, mut names) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for node in responses.nodes.into_iter().filter(|node| !node.member.is_joining()) {
            let Some(member) = parse_id(&node.member.id) else { continue };
            names.insert(member, node.member.name.clone());
            if survey.is_skipped(member) {
                continue;
            }
            reports.insert(member, node.response.as_ref().ok().map(hints_report));
            // The endpoint may be a load balancer, so it stands for a node only if that node's address doesn't lead to it.
            let mut other = seed.member(&node.member, None).ok();
            if node.member.id == seed_id
                && let Some(client) = &other
                && !leads_to(client, &seed_id).await
            {
                other = None;
            }
            others.extend(other.clone());
            let Ok(document) = node.response else { continue };
            let client = other.unwrap_or_else(|| seed.clone());
            nodes.insert(member, ReachableNode { client, document });
        }
        survey.record(&reports);
        let (survey, nodes, names) = (Arc::new(survey), Arc::new(nodes), Arc::new(names));
        *cached = ClusterView {
            polled_at: Some(seed.instant()),
            seed,
            others,
            timeout_doublings: Arc::clone(&cached.timeout_doublings),
            survey,
            nodes,
            names,
            lost_partitions,
        };
        Ok(cached.clone())
    }

    /// Fails unless the chosen region exists and has all data. Returns whether there are others.
    pub(crate) async fn check_region(&self) -> Result<bool, Failure> {
        let Some(name) = &self.region else { return Ok(false) };
        let seed = self.view.lock().await.seed.clone();
        let mut regions = seed.overview().await?.regions;
        if regions.is_empty() {
            return Err(Failure::usage("the node runs a version without regions")
                .with_advice("leave out --region"));
        }
        regions.retain(|region| region.in_service);
        if regions.iter().all(|region| region.name != *name) {
            let names = name_list(regions.iter().map(|region| &region.name));
            return Err(Failure::usage(format!("no region {name} is in service"))
                .with_advice(format!("leave out --region, or name one of these: {names}")));
        }
        Ok(regions.len() > 1)
    }

    /// The members outside the chosen region, or else outside the seed's.
    fn distant_members(&self, regions: &[RegionDocument]) -> BTreeSet<NodeId> {
        let is_near = |region: &RegionDocument| {
            self.region.as_ref().map_or(region.is_local, |name| *name == region.name)
        };
        member_ids(regions.iter().filter(|region| !is_near(region)))
    }

    /// Waits up to `max_wait` for every reachable node to receive its hints. A node that never catches up
    /// counts as missing.
    pub(crate) async fn settle(&self, max_wait: Duration) -> Result<ClusterView, ClientError> {
        let started_at = self.view.lock().await.seed.instant();
        loop {
            let view = self.poll().await?;
            let is_settled = view.nodes.keys().all(|node| view.survey.has_all_hints(*node));
            if is_settled || view.seed.elapsed(started_at) >= max_wait {
                return Ok(view);
            }
            view.seed.sleep(POLL_INTERVAL).await;
        }
    }
}

async fn leads_to(client: &Remote, id: &str) -> bool {
    matches!(client.timeout(TIMEOUT, client.node_report(Detail::Sums)).await, Some(Ok(report)) if report.node.id == id)
}

fn member_ids<'a>(regions: impl Iterator<Item = &'a RegionDocument>) -> BTreeSet<NodeId> {
    regions.flat_map(|region| &region.members).filter_map(|id| parse_id(id)).collect()
}

pub(crate) fn parse_id(text: &str) -> Option<NodeId> {
    u64::from_str_radix(text, 16).ok().map(NodeId::new)
}

fn hints_report(document: &NodeDocument) -> HintsReport {
    HintsReport {
        ring: RingVersion(document.ring_version),
        owners: document.hints.iter().filter_map(|hints| parse_id(&hints.id)).collect(),
        is_misplaced: document.misplaced_hints || document.counting_hints,
        is_missing_data: document.not_counting > 0,
    }
}

impl ClusterView {
    /// The node whose buckets and users are saved. During a cut, the seed may not know those of the chosen region.
    pub(crate) fn settings_source(&self) -> &Remote {
        let mut clients = self.nodes.values().map(|node| &node.client);
        let reads_seed = clients.clone().any(|client| client.endpoint() == self.seed.endpoint());
        clients.next().filter(|_| self.survey.skips_distant && !reads_seed).unwrap_or(&self.seed)
    }

    /// The nodes that may know more than [`Self::settings_source`], which may be cut off from its peers.
    pub(crate) fn other_sources(&self) -> impl Iterator<Item = &Remote> {
        let source = self.settings_source().endpoint();
        self.nodes
            .values()
            .map(|node| &node.client)
            .filter(move |client| client.endpoint() != source)
    }

    /// Queries all nodes. Only [`Self::settings_source`] must respond.
    pub(crate) async fn query_all<T>(
        &self,
        query: impl Fn(&Remote) -> BoxFuture<'_, Result<T, ClientError>>,
    ) -> Result<Vec<T>, ClientError> {
        let first = query(self.settings_source()).await?;
        let others =
            join_all(self.other_sources().map(|client| client.timeout(TIMEOUT, query(client))))
                .await;
        Ok(others.into_iter().flatten().flatten().chain([first]).collect())
    }

    fn is_younger_than(&self, age: Duration) -> bool {
        self.polled_at.is_some_and(|at| self.seed.elapsed(at) < age)
    }

    /// Surveys the cluster through the first node that responds. Also returns that node's client and id.
    async fn survey_members(&self) -> Result<(Remote, String, ClusterReport), ClientError> {
        let survey_via = async |client: &Remote| {
            let seed_id = client.node_report(Detail::Sums).await?.node.id;
            Ok((client.clone(), seed_id, query_reports(client, Detail::Partitions).await?))
        };
        let error = match survey_via(&self.seed).await {
            Ok(result) => return Ok(result),
            Err(error) => error,
        };
        for other in &self.others {
            // A member's address may lead to another cluster, for example outside a tunnel.
            if let Ok(result) = survey_via(other).await
                && parse_id(&result.1).is_some_and(|id| self.names.contains_key(&id))
            {
                return Ok(result);
            }
        }
        Err(error)
    }

    /// The nodes that report a replica of a partition.
    pub(crate) fn owners(&self, partition: u32) -> Vec<NodeId> {
        let has_replica = |node: &ReachableNode| {
            node.document.partitions.iter().any(|replica| replica.partition == partition)
        };
        self.nodes.iter().filter(|(_, node)| has_replica(node)).map(|(node, _)| *node).collect()
    }

    /// Whether all members are reachable and settled, and every replica of `partition` is intact with this
    /// Merkle root.
    pub(crate) fn all_match_root(&self, partition: u32, root: &str) -> bool {
        let replicas = self.nodes.values().flat_map(|node| &node.document.partitions);
        let mut replicas = replicas.filter(|replica| replica.partition == partition).peekable();
        let all_reached = self
            .names
            .keys()
            .all(|&node| self.survey.is_reachable(node) || self.survey.is_skipped(node));
        let all_settled = || self.nodes.keys().all(|node| self.survey.has_all_hints(*node));
        let is_same = |replica: &stator_client::PartitionDocument| {
            replica.counts && replica.set_aside == 0 && replica.root.as_deref() == Some(root)
        };
        all_reached && replicas.peek().is_some() && replicas.all(is_same) && all_settled()
    }

    /// Formats a list of nodes, sorted by name rather than by their random ids.
    pub(crate) fn format_names(&self, nodes: &BTreeSet<NodeId>) -> String {
        let name =
            |node: &NodeId| self.names.get(node).cloned().unwrap_or_else(|| node.to_string());
        name_list(nodes.iter().map(name))
    }

    /// Whether a node has set damaged objects aside.
    pub(crate) fn has_damage(&self, node: NodeId) -> bool {
        let replicas = self.nodes.get(&node).map(|node| &node.document.partitions);
        replicas.into_iter().flatten().any(|replica| replica.set_aside > 0)
    }

    /// Explains why `nodes` could not be read. An empty set means that none of a partition's owners
    /// responded.
    pub(crate) fn explain_missing(&self, nodes: &BTreeSet<NodeId>) -> String {
        if nodes.is_empty() {
            return "no owner of some partitions can be reached".to_owned();
        }
        let (behind, down): (BTreeSet<NodeId>, _) =
            nodes.iter().partition(|node| self.nodes.contains_key(node));
        let (damaged, behind): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            behind.into_iter().partition(|node| self.has_damage(*node));
        let verb = if behind.len() == 1 { "is" } else { "are" };
        let is_moving = self.nodes.values().any(|node| node.document.misplaced_hints);
        let state =
            if is_moving { "waiting for a ring change to end" } else { "not in sync or too slow" };
        let causes = [
            (!down.is_empty()).then(|| format!("{} can't be reached", self.format_names(&down))),
            (!damaged.is_empty())
                .then(|| format!("objects are damaged on {}", self.format_names(&damaged))),
            (!behind.is_empty()).then(|| format!("{} {verb} {state}", self.format_names(&behind))),
        ];
        causes.into_iter().flatten().collect::<Vec<_>>().join(", and ")
    }

    /// Sends a copy request to `node`. Returns `None` if it doesn't respond, and an error only if a retry
    /// can't help.
    pub(crate) async fn send(
        &self,
        node: NodeId,
        request: &CopyRequest,
    ) -> Result<Option<Copied>, Failure> {
        let Some(ReachableNode { client, document }) = self.nodes.get(&node) else {
            return Ok(None);
        };
        let doublings = self.timeout_doublings.load(Ordering::Relaxed);
        match client.timeout(TIMEOUT * (1 << doublings), client.copy(request)).await {
            Some(Ok(response)) => Ok(Some(response)),
            Some(Err(ClientError::Problem(problem))) if problem.slug == "no-such-path" => {
                let message = format!("{} runs a version that can't be backed up", document.name);
                Err(Failure::new(message).with_advice("upgrade all nodes first"))
            }
            Some(Err(error)) if is_unauthorized(&error) => Err(error.into()),
            Some(Err(_)) => Ok(None),
            None => {
                self.timeout_doublings
                    .fetch_max(MAX_TIMEOUT_DOUBLINGS.min(doublings + 1), Ordering::Relaxed);
                Ok(None)
            }
        }
    }
}
