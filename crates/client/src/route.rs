//! Which node a strong or typed request or a change feed goes to: the one that answered last.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Response, StatusCode};

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::outcome::{Effect, Outcome};
use crate::transport::{Call, Client, SERVER_TIMEOUT, problem, upload_time};

/// How long a node may take to list the cluster's members.
const PATIENCE: Duration = Duration::from_secs(1);
/// The pause before a request is repeated.
const PAUSE: Duration = Duration::from_millis(25);

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// It has the same effect however often it is carried out.
    Always,
    IfRefused,
}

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

    /// Sends a request to the nodes in turn until one has decided about it, or the time is over.
    pub(crate) async fn send(
        &self,
        call: Call,
        repeat: Repeat,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let (until, mut doubt) = (Instant::now() + clamp_duration(timeout), None);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let (endpoint, has_others) = self.next();
            let asked = ask(&endpoint, call.clone().within(left.min(SERVER_TIMEOUT)));
            // A node that stands still keeps its connections. Others may answer in time.
            let patience = if has_others { timeout / 4 } else { Duration::MAX };
            let patience = patience.saturating_add(upload_time(call.body.len()));
            let answer = tokio::time::timeout(patience, asked).await;
            let error =
                match answer.unwrap_or_else(|_| Err(endpoint.timed_out(patience, call.effect))) {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                };
            let is_in_doubt = error.outcome() == Outcome::Indeterminate;
            if !is_in_doubt && !error.is_retryable() {
                return Err(error);
            }
            self.leave(&endpoint);
            if Instant::now() + PAUSE >= until || is_in_doubt && repeat == Repeat::IfRefused {
                // What one node may still carry out is not refused because another can't be reached.
                return Err(if is_in_doubt { error } else { doubt.unwrap_or(error) });
            }
            if is_in_doubt {
                doubt = Some(error);
            }
            tokio::time::sleep(PAUSE).await;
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

/// Sends a request, and returns a node's decision about it.
async fn ask(client: &Client, call: Call) -> Result<Response<Bytes>, ClientError> {
    let effect = call.effect;
    let answer = client.whole(call).await?;
    client.check_node(answer.status(), answer.headers(), effect)?;
    let is_decided = match answer.status() {
        StatusCode::PRECONDITION_FAILED => true,
        StatusCode::NOT_FOUND | StatusCode::MULTIPLE_CHOICES => effect == Effect::Read,
        status => status.is_success(),
    };
    if is_decided { Ok(answer) } else { Err(problem(&answer, effect)) }
}
