//! Queries every member of a cluster. One node lists the members, and each is then queried directly, since
//! only a node knows its own state.
//!
//! An unreachable node is reported as such, and doesn't fail the survey.

use std::time::Duration;

use futures_util::future::join_all;
use stator_client::timer::timeout;
use stator_client::{
    Client, ClientError, ClusterDocument, Detail, MemberDocument, NodeDocument, NodeReport,
};

/// The timeout for each node's response.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The responses of all members.
pub struct Survey<T = NodeDocument> {
    /// The seed node's view of the cluster.
    pub cluster: ClusterDocument,
    /// All members and joining nodes, in the order of `cluster.members`.
    pub nodes: Vec<SurveyEntry<T>>,
}

/// A node and its response.
#[derive(Clone, Debug)]
pub struct SurveyEntry<T = NodeDocument> {
    /// The node's entry in the member list.
    pub member: MemberDocument,
    /// The node's response, or why it could not be queried.
    pub response: Result<T, String>,
}

impl<T> Survey<T> {
    /// The successful responses.
    pub fn responses(&self) -> impl Iterator<Item = &T> {
        self.nodes.iter().filter_map(|node| node.response.as_ref().ok())
    }
}

/// Lists the members through `seed`, then fetches the status of each.
pub async fn query_status(seed: &Client, detail: Detail) -> Result<Survey, ClientError> {
    query_reports(seed, detail).await.map(Survey::from)
}

/// Like [`query_status`], but includes each machine's clock and disk health.
pub async fn query_reports(
    seed: &Client,
    detail: Detail,
) -> Result<Survey<NodeReport>, ClientError> {
    let query = async |client: Client| client.node_report(detail).await;
    query_all(seed, query, |response| (&response.node.id, &response.node.name)).await
}

impl From<Survey<NodeReport>> for Survey {
    /// Treats a node with a stalled disk as unreachable, since its copies can't be relied on.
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

/// Lists the members through `seed`, then runs `query` on all of them concurrently. `identify` extracts the
/// node's id and name from a response, to detect the wrong node at an address.
pub async fn query_all<T: Clone>(
    seed: &Client,
    query: impl AsyncFn(Client) -> Result<T, ClientError>,
    identify: fn(&T) -> (&str, &str),
) -> Result<Survey<T>, ClientError> {
    let cluster = seed.cluster().await?;
    // Query the seed at the given address, since its advertised one may be unreachable from this machine.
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
