//! The nodes that a backup reads, and what they report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use stator_client::human::name_list;
use stator_client::{Client, ClientError, Detail, NodeDocument};
use stator_core::backup::{HintsReport, Survey};
use stator_core::identity::NodeId;
use stator_core::protocol::copy::{Copied, CopyRequest};
use stator_core::ring::RingVersion;
use stator_tool::failure::Failure;
use stator_tool::survey::{Survey as Answers, ask_all};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

/// How old a look at the cluster may be while something is amiss.
const RECENT: Duration = Duration::from_secs(1);
/// How old it may be otherwise. Any look since the backup began is safe, and each costs the nodes milliseconds.
const OLDEST: Duration = Duration::from_secs(30);
/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Cluster {
    look: Mutex<Look>,
}

/// What the members reported last.
#[derive(Clone)]
pub(crate) struct Look {
    at: Option<Instant>,
    /// The node that has listed the members. It may be another than the one that the command names.
    pub(crate) first: Client,
    /// The other members, for when that one dies.
    others: Vec<Client>,
    pub(crate) survey: Arc<Survey>,
    pub(crate) nodes: Arc<BTreeMap<NodeId, Reached>>,
    pub(crate) names: Arc<BTreeMap<NodeId, String>>,
}

pub(crate) struct Reached {
    client: Client,
    pub(crate) document: NodeDocument,
}

impl Cluster {
    pub(crate) fn new(first: Client) -> Self {
        let (survey, nodes, names) = Default::default();
        let look = Look { at: None, first, others: Vec::new(), survey, nodes, names };
        Self { look: Mutex::new(look) }
    }

    /// Fails without the right that a backup requires. A look would name a lesser one.
    pub(crate) async fn check_rights(&self) -> Result<(), ClientError> {
        let first = self.look.lock().await.first.clone();
        first.backup_settings().await.err().filter(is_denied).map_or(Ok(()), Err)
    }

    /// Tells all nodes that the backup is complete. Fails only if none records it, since alerts take the latest time
    /// of all nodes.
    pub(crate) async fn record_backup(&self) -> Result<(), ClientError> {
        let nodes = Arc::clone(&self.look.lock().await.nodes);
        let results = join_all(nodes.values().map(|node| node.client.record_backup())).await;
        results.into_iter().reduce(Result::or).unwrap_or(Ok(()))
    }

    /// Forgets what the nodes have reported: a backup may only rely on looks since its start.
    pub(crate) async fn forget(&self) {
        let mut last = self.look.lock().await;
        (last.at, last.survey) = Default::default();
    }

    /// The last look at the cluster, unless it is old.
    pub(crate) async fn last_look(&self) -> Option<Look> {
        let last = self.look.lock().await;
        last.is_younger_than(OLDEST).then(|| last.clone())
    }

    /// A recent look at the cluster.
    pub(crate) async fn look(&self) -> Result<Look, ClientError> {
        let mut last = self.look.lock().await;
        if last.is_younger_than(RECENT) {
            return Ok(last.clone());
        }
        let (first, own, found) = last.ask_any().await?;
        let mut others = Vec::new();
        let (mut reports, mut nodes, mut names) =
            (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for node in found.nodes.into_iter().filter(|node| node.member.state != "joining") {
            let Some(member) = id(&node.member.id) else { continue };
            names.insert(member, node.member.name.clone());
            reports.insert(member, node.said.as_ref().ok().map(report));
            // The address that the first node advertises may not be reachable from this machine.
            let endpoint = first.endpoint().of_member(&node.member.http).ok();
            let other = endpoint.filter(|_| node.member.id != own).map(Client::new);
            others.extend(other.clone());
            let Ok(document) = node.said else { continue };
            let client = other.unwrap_or_else(|| first.clone());
            nodes.insert(member, Reached { client, document });
        }
        let mut survey = Survey::clone(&last.survey);
        survey.record(&reports);
        let (survey, nodes, names) = (Arc::new(survey), Arc::new(nodes), Arc::new(names));
        *last = Look { at: Some(Instant::now()), first, others, survey, nodes, names };
        Ok(last.clone())
    }

    /// Waits until every node within reach has got the hints for it, but not for ever: a node that is always busy counts
    /// as missing.
    pub(crate) async fn settle(&self, within: Duration) -> Result<Look, ClientError> {
        let until = Instant::now() + within;
        loop {
            let look = self.look().await?;
            let is_settled = look.nodes.keys().all(|node| look.survey.has_all_hints(*node));
            if is_settled || Instant::now() >= until {
                return Ok(look);
            }
            sleep(RECENT).await;
        }
    }
}

/// Whether the token is refused, which asking again can't change.
pub(crate) const fn is_denied(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem(problem) if matches!(problem.status, 401 | 403))
}

fn id(text: &str) -> Option<NodeId> {
    u64::from_str_radix(text, 16).ok().map(NodeId::new)
}

fn report(document: &NodeDocument) -> HintsReport {
    HintsReport {
        ring: RingVersion(document.ring_version),
        owners: document.hints.iter().filter_map(|hints| id(&hints.id)).collect(),
        is_misplaced: document.misplaced_hints || document.counting_hints,
        is_missing_data: document.not_counting > 0,
    }
}

impl Look {
    fn is_younger_than(&self, age: Duration) -> bool {
        self.at.is_some_and(|at| at.elapsed() < age)
    }

    /// Asks all members about themselves. Returns the node that has listed them, with its id.
    async fn ask_any(&self) -> Result<(Client, String, Answers), ClientError> {
        let ask = async |client: &Client| {
            let own = client.node(Detail::Sums).await?.id;
            Ok((client.clone(), own, ask_all(client, Detail::Partitions).await?))
        };
        let error = match ask(&self.first).await {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };
        for other in &self.others {
            if let Ok(found) = ask(other).await {
                return Ok(found);
            }
        }
        Err(error)
    }

    /// The nodes that report a replica of a partition.
    pub(crate) fn owners(&self, partition: u32) -> Vec<NodeId> {
        let has_it = |node: &Reached| {
            node.document.partitions.iter().any(|replica| replica.partition == partition)
        };
        self.nodes.iter().filter(|(_, node)| has_it(node)).map(|(node, _)| *node).collect()
    }

    /// Whether all members are well and have a partition as the backup has it.
    pub(crate) fn all_have(&self, partition: u32, root: &str) -> bool {
        let replicas = self.nodes.values().flat_map(|node| &node.document.partitions);
        let mut replicas = replicas.filter(|replica| replica.partition == partition).peekable();
        let all_reached = self.names.keys().all(|node| self.survey.is_reachable(*node));
        let all_settled = || self.nodes.keys().all(|node| self.survey.has_all_hints(*node));
        let is_same = |replica: &stator_client::PartitionDocument| {
            replica.counts && replica.set_aside == 0 && replica.root.as_deref() == Some(root)
        };
        all_reached && replicas.peek().is_some() && replicas.all(is_same) && all_settled()
    }

    /// The names of nodes, sorted, since their ids are random.
    pub(crate) fn named(&self, nodes: &BTreeSet<NodeId>) -> String {
        let name =
            |node: &NodeId| self.names.get(node).cloned().unwrap_or_else(|| node.to_string());
        name_list(nodes.iter().map(name))
    }

    /// Says why these nodes could not be read. There are none if no owner of a partition has answered.
    pub(crate) fn why_missing(&self, nodes: &BTreeSet<NodeId>) -> String {
        if nodes.is_empty() {
            return "no owner of some partitions can be reached".to_owned();
        }
        let (behind, down): (BTreeSet<NodeId>, _) =
            nodes.iter().partition(|node| self.nodes.contains_key(node));
        let verb = if behind.len() == 1 { "is" } else { "are" };
        let causes = [
            (!down.is_empty()).then(|| format!("{} can't be reached", self.named(&down))),
            (!behind.is_empty())
                .then(|| format!("{} {verb} not in sync or too slow", self.named(&behind))),
        ];
        causes.into_iter().flatten().collect::<Vec<_>>().join(", and ")
    }

    /// Asks a node; none if it does not answer. An error is one that asking again can't change.
    pub(crate) async fn ask(
        &self,
        node: NodeId,
        asked: &CopyRequest,
    ) -> Result<Option<Copied>, Failure> {
        let Some(Reached { client, document }) = self.nodes.get(&node) else { return Ok(None) };
        match timeout(TIMEOUT, client.copy(asked)).await {
            Ok(Ok(copied)) => Ok(Some(copied)),
            Ok(Err(ClientError::Problem(problem))) if problem.slug == "no-such-path" => {
                let what = format!("{} runs a version that can't be backed up", document.name);
                Err(Failure::new(what).try_next("upgrade all nodes first"))
            }
            Ok(Err(error)) if is_denied(&error) => Err(error.into()),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }
}
