//! Asks every member of a cluster about itself: one node lists the members, and then each is asked,
//! since only a node itself knows what it has.
//!
//! A node that can't be asked is reported as such. The others' answers are still used.

use std::time::Duration;

use futures_util::future::join_all;
use stator_client::{
    Client, ClientError, ClusterDocument, Detail, MemberDocument, NodeDocument, NodeReport,
};
use tokio::time::timeout;

/// How long a node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The answers of all members.
pub struct Survey<T = NodeDocument> {
    /// The cluster, as the node that was asked first sees it.
    pub cluster: ClusterDocument,
    /// All members and nodes that want to join, in the same order.
    pub nodes: Vec<SurveyEntry<T>>,
}

/// A node and its answer.
#[derive(Clone, Debug)]
pub struct SurveyEntry<T = NodeDocument> {
    /// The node, as another one sees it.
    pub member: MemberDocument,
    /// The node's answer, or why it could not be asked.
    pub response: Result<T, String>,
}

impl<T> Survey<T> {
    /// The answers of the nodes that could be asked.
    pub fn responses(&self) -> impl Iterator<Item = &T> {
        self.nodes.iter().filter_map(|node| node.response.as_ref().ok())
    }
}

/// Asks one node for the members, and then all of them for their condition.
pub async fn query_status(seed: &Client, detail: Detail) -> Result<Survey, ClientError> {
    query_reports(seed, detail).await.map(Survey::from)
}

/// Like [`query_status`], with the condition of each machine.
pub async fn query_reports(
    seed: &Client,
    detail: Detail,
) -> Result<Survey<NodeReport>, ClientError> {
    let query = async |client: Client| client.node_report(detail).await;
    query_all(seed, query, |response| (&response.node.id, &response.node.name)).await
}

impl From<Survey<NodeReport>> for Survey {
    /// A node whose disk hangs counts as one that can't be asked, since nothing may rely on its copies.
    fn from(reports: Survey<NodeReport>) -> Self {
        let check_disk = |report: NodeReport| {
            if report.disk_stalled {
                Err("its disk does not answer".to_owned())
            } else {
                Ok(report.node)
            }
        };
        let nodes = reports.nodes.into_iter();
        let nodes = nodes.map(|node| SurveyEntry {
            member: node.member,
            response: node.response.and_then(check_disk),
        });
        Self { cluster: reports.cluster, nodes: nodes.collect() }
    }
}

/// Asks one node for the members, and then all of them the same question at once. `identify` reads the id and
/// the name of a node in its answer, so that no node is taken for another.
pub async fn query_all<T: Clone>(
    seed: &Client,
    query: impl AsyncFn(Client) -> Result<T, ClientError>,
    identify: fn(&T) -> (&str, &str),
) -> Result<Survey<T>, ClientError> {
    let cluster = seed.cluster().await?;
    // Ask the first node at the address given here: the one that it advertises may not be reachable from
    // this machine.
    let seed_response = query_node(seed.clone(), &query).await;
    let queries = cluster.members.iter().map(async |member| {
        let response = match &seed_response {
            Ok(response) if identify(response).0 == member.id => Ok(response.clone()),
            _ => query_member(seed, member, &query, identify).await,
        };
        SurveyEntry { member: member.clone(), response }
    });
    let nodes = join_all(queries).await;
    Ok(Survey { cluster, nodes })
}

async fn query_member<T>(
    seed: &Client,
    member: &MemberDocument,
    query: &impl AsyncFn(Client) -> Result<T, ClientError>,
    identify: fn(&T) -> (&str, &str),
) -> Result<T, String> {
    if member.http.is_empty() {
        return Err("its HTTP address is not known".to_owned());
    }
    let endpoint = seed.endpoint().of_member(&member.http).map_err(|error| format!("{error}"))?;
    let response = query_node(Client::new(endpoint), query).await?;
    let (id, name) = identify(&response);
    if id != member.id {
        return Err(format!("another node, {name}, answers at its address, {}", member.http));
    }
    Ok(response)
}

async fn query_node<T>(
    client: Client,
    query: &impl AsyncFn(Client) -> Result<T, ClientError>,
) -> Result<T, String> {
    let endpoint = client.endpoint().clone();
    match timeout(TIMEOUT, query(client)).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("{endpoint} did not answer within {} s", TIMEOUT.as_secs())),
    }
}
