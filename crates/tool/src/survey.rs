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
    pub nodes: Vec<Surveyed<T>>,
}

/// A node and its answer.
#[derive(Clone, Debug)]
pub struct Surveyed<T = NodeDocument> {
    /// The node, as another one sees it.
    pub member: MemberDocument,
    /// The node's answer, or why it could not be asked.
    pub said: Result<T, String>,
}

impl<T> Survey<T> {
    /// The answers of the nodes that could be asked.
    pub fn answers(&self) -> impl Iterator<Item = &T> {
        self.nodes.iter().filter_map(|node| node.said.as_ref().ok())
    }
}

/// Asks one node for the members, and then all of them for their condition.
pub async fn ask_all(first: &Client, detail: Detail) -> Result<Survey, ClientError> {
    ask_for_reports(first, detail).await.map(Survey::from)
}

/// Like [`ask_all`], with the condition of each machine.
pub async fn ask_for_reports(
    first: &Client,
    detail: Detail,
) -> Result<Survey<NodeReport>, ClientError> {
    let question = async |client: Client| client.node_report(detail).await;
    ask_each(first, question, |said| (&said.node.id, &said.node.name)).await
}

impl From<Survey<NodeReport>> for Survey {
    /// A node whose disk hangs counts as one that can't be asked, since nothing may rely on its copies.
    fn from(reports: Survey<NodeReport>) -> Self {
        let usable = |report: NodeReport| {
            if report.disk_stalled {
                Err("its disk does not answer".to_owned())
            } else {
                Ok(report.node)
            }
        };
        let nodes = reports.nodes.into_iter();
        let nodes =
            nodes.map(|node| Surveyed { member: node.member, said: node.said.and_then(usable) });
        Self { cluster: reports.cluster, nodes: nodes.collect() }
    }
}

/// Asks one node for the members, and then all of them the same question at once. `who` reads the id and
/// the name of a node in its answer, so that no node is taken for another.
pub async fn ask_each<T: Clone>(
    first: &Client,
    question: impl AsyncFn(Client) -> Result<T, ClientError>,
    who: fn(&T) -> (&str, &str),
) -> Result<Survey<T>, ClientError> {
    let cluster = first.cluster().await?;
    // Ask the first node at the address given here: the one that it advertises may not be reachable from
    // this machine.
    let own = ask(first.clone(), &question).await;
    let asked = cluster.members.iter().map(async |member| {
        let said = match &own {
            Ok(own) if who(own).0 == member.id => Ok(own.clone()),
            _ => ask_member(first, member, &question, who).await,
        };
        Surveyed { member: member.clone(), said }
    });
    let nodes = join_all(asked).await;
    Ok(Survey { cluster, nodes })
}

async fn ask_member<T>(
    first: &Client,
    member: &MemberDocument,
    question: &impl AsyncFn(Client) -> Result<T, ClientError>,
    who: fn(&T) -> (&str, &str),
) -> Result<T, String> {
    if member.http.is_empty() {
        return Err("its HTTP address is not known".to_owned());
    }
    let endpoint = first.endpoint().of_member(&member.http).map_err(|error| format!("{error}"))?;
    let said = ask(Client::new(endpoint), question).await?;
    let (id, name) = who(&said);
    if id != member.id {
        return Err(format!("another node, {name}, answers at its address, {}", member.http));
    }
    Ok(said)
}

async fn ask<T>(
    client: Client,
    question: &impl AsyncFn(Client) -> Result<T, ClientError>,
) -> Result<T, String> {
    let endpoint = client.endpoint().clone();
    match timeout(TIMEOUT, question(client)).await {
        Ok(Ok(said)) => Ok(said),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("{endpoint} did not answer within {} s", TIMEOUT.as_secs())),
    }
}
