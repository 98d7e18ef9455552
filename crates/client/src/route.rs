//! Routes strong requests, typed requests and change feeds to the node that last responded.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{Response, StatusCode};
use parking_lot::Mutex;

use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::outcome::{Effect, Outcome};
use crate::timer;
use crate::transport::{Call, Client, problem, upload_time};

/// How long a node may take to list the cluster's members.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// The request is idempotent.
    Always,
    IfRefused,
}

/// The candidate nodes. Any of them can coordinate any request.
#[derive(Debug)]
pub(crate) struct Route {
    /// The endpoints that the application configured.
    seeds: Vec<Endpoint>,
    /// The preferred node comes first.
    nodes: Mutex<Vec<Client>>,
}

impl Route {
    pub(crate) fn new(seeds: &[Client]) -> Self {
        let endpoints = seeds.iter().map(|node| node.endpoint().clone()).collect();
        Self { seeds: endpoints, nodes: Mutex::new(seeds.to_vec()) }
    }

    /// Returns the preferred node, and whether there are others.
    pub(crate) fn current(&self) -> (Client, bool) {
        let nodes = self.nodes.lock();
        (nodes[0].clone(), nodes.len() > 1)
    }

    /// Moves an unresponsive node to the back of the list.
    pub(crate) fn demote(&self, node: &Client) {
        let mut nodes = self.nodes.lock();
        if nodes[0].endpoint() == node.endpoint() {
            nodes.rotate_left(1);
        }
    }

    /// Tries the nodes in order until one gives a definitive response or `timeout` expires.
    pub(crate) async fn send(
        &self,
        call: Call,
        retry: RetryPolicy,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        let (deadline, mut indeterminate) = (Instant::now() + clamp_duration(timeout), None);
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let (endpoint, has_others) = self.current();
            let attempt =
                send_once(&endpoint, call.clone().with_timeout(remaining.min(call.server_timeout)));
            // A stalled node keeps its connections open, so leave time to try the others.
            let attempt_timeout = if has_others { timeout / 4 } else { Duration::MAX };
            let attempt_timeout = attempt_timeout.saturating_add(upload_time(call.body.len()));
            let result = timer::timeout(attempt_timeout, attempt).await;
            let error = match result
                .unwrap_or_else(|_| Err(endpoint.timeout_error(attempt_timeout, call.effect)))
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_indeterminate = error.outcome() == Outcome::Indeterminate;
            if !is_indeterminate && !error.is_retryable() {
                return Err(indeterminate.unwrap_or(error));
            }
            self.demote(&endpoint);
            if Instant::now() + RETRY_DELAY >= deadline
                || is_indeterminate && retry == RetryPolicy::IfRefused
            {
                // An earlier attempt may still take effect, so a later refusal must not hide it.
                return Err(if is_indeterminate { error } else { indeterminate.unwrap_or(error) });
            }
            if is_indeterminate {
                indeterminate = Some(error);
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Fetches the cluster's members, and adds them to the configured nodes as candidates.
    pub(crate) async fn refresh(&self) {
        let (node, _) = self.current();
        let Ok(Ok(members)) = timer::timeout(MEMBERS_TIMEOUT, node.members()).await else {
            return;
        };
        let members = members.iter().filter(|member| !member.is_joining() && !member.is_removed());
        let members = members.filter_map(|member| node.endpoint().of_member(&member.http).ok());
        let members: Vec<Endpoint> = members.collect();
        let mut nodes = self.nodes.lock();
        let is_known = |node: &Endpoint| self.seeds.contains(node) || members.contains(node);
        nodes.retain(|node| is_known(node.endpoint()));
        for member in members {
            if nodes.iter().all(|node| *node.endpoint() != member) {
                nodes.push(Client::new(member));
            }
        }
    }
}

/// Sends a request once. Any response that isn't definitive becomes an error.
async fn send_once(client: &Client, call: Call) -> Result<Response<Bytes>, ClientError> {
    let effect = call.effect;
    let response = client.fetch(call).await?;
    client.check_node(response.status(), response.headers(), effect)?;
    let is_decided = match response.status() {
        StatusCode::PRECONDITION_FAILED => true,
        StatusCode::NOT_FOUND | StatusCode::MULTIPLE_CHOICES => effect == Effect::Read,
        status => status.is_success(),
    };
    if is_decided { Ok(response) } else { Err(problem(&response, effect)) }
}
