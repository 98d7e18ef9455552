//! Which node a strong request or a change feed goes to: the one that answered last.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::endpoint::Endpoint;
use crate::transport::Client;

/// How long a node may take to list the cluster's members.
const PATIENCE: Duration = Duration::from_secs(1);

/// The nodes that can be asked. Each can carry out any request.
#[derive(Debug)]
pub(crate) struct Route {
    /// Those that the program has named.
    named: Vec<Endpoint>,
    /// The next one to ask comes first.
    nodes: Mutex<Vec<Client>>,
}

impl Route {
    pub(crate) fn new(named: &[Client]) -> Self {
        let endpoints = named.iter().map(|node| node.endpoint().clone()).collect();
        Self { named: endpoints, nodes: Mutex::new(named.to_vec()) }
    }

    /// The node to ask, and whether there are others.
    pub(crate) fn next(&self) -> (Client, bool) {
        let nodes = self.nodes();
        (nodes[0].clone(), nodes.len() > 1)
    }

    /// Asks others before this node, which has not answered.
    pub(crate) fn leave(&self, node: &Client) {
        let mut nodes = self.nodes();
        if nodes[0].endpoint() == node.endpoint() {
            nodes.rotate_left(1);
        }
    }

    /// Learns the cluster's members, to ask them besides the nodes that the program has named.
    pub(crate) async fn learn(&self) {
        let (node, _) = self.next();
        let Ok(Ok(members)) = tokio::time::timeout(PATIENCE, node.members()).await else { return };
        let members =
            members.iter().filter(|member| !["joining", "removed"].contains(&&*member.state));
        let members = members.filter_map(|member| node.endpoint().of_member(&member.http).ok());
        let members: Vec<Endpoint> = members.collect();
        let mut nodes = self.nodes();
        let is_known = |node: &Endpoint| self.named.contains(node) || members.contains(node);
        nodes.retain(|node| is_known(node.endpoint()));
        for member in members {
            if nodes.iter().all(|node| *node.endpoint() != member) {
                nodes.push(Client::new(member));
            }
        }
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<Client>> {
        self.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
