//! Sends HTTP requests to the nodes of a cluster: discovery, load balancing, failover and retries.
//!
//! Requests start the discovery and the probes that are due, but never wait for them. An idle client runs no
//! task.

mod nodes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::runtime::Handle;

pub(crate) use self::nodes::Balancing;
use self::nodes::Nodes;
use crate::cluster::MemberDocument;
use crate::endpoint::Endpoint;
use crate::error::ClientError;
use crate::human::clamp_duration;
use crate::outcome::{Effect, Outcome};
use crate::retry::{RetryBudget, backoff, jitter, random};
use crate::timer::{self, Timer};
use crate::transport::{Call, Client, PROBE_TIMEOUT, problem, upload_time};

/// How long a request is retried by default.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to list the cluster's members.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(1);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(30);
const DISCOVERY_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The maximum number of nodes that [`Attempts::fail_over`] lets a request reach.
const MAX_NODES_REACHED: u32 = 3;
/// The longest wait for the deadline of an attempt in doubt, which a proxy or a node may still deliver.
const MAX_SETTLING: Duration = DEFAULT_TIMEOUT;

/// When a request may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// The request is a read, or has an id.
    Always,
    /// The write is idempotent, but a delayed attempt could undo later writes. So each attempt has a deadline.
    WithDeadline,
    IfRefused,
}

/// The candidate nodes. Any of them can coordinate any request.
#[derive(Debug)]
pub(crate) struct Route {
    balancing: Balancing,
    nodes: Mutex<Nodes>,
    discovery: Mutex<Discovery>,
    pub(crate) budget: RetryBudget,
}

#[derive(Debug)]
struct Discovery {
    due_at: Instant,
    /// The cluster's id, which a probed node must report too.
    cluster: Option<String>,
    /// The members' addresses at the last [`Route::refresh`].
    addresses: Vec<String>,
}

#[derive(Deserialize)]
struct Membership {
    members: Vec<MemberDocument>,
    cluster: Option<String>,
}

impl Route {
    pub(crate) fn new(seeds: &[Client], balancing: Balancing) -> Arc<Self> {
        let now = Instant::now();
        Arc::new(Self {
            balancing,
            nodes: Mutex::new(Nodes::new(seeds, balancing, random())),
            discovery: Mutex::new(Discovery { due_at: now, cluster: None, addresses: Vec::new() }),
            budget: RetryBudget::new(now),
        })
    }

    /// Returns the preferred node, and whether there are others.
    pub(crate) fn current(&self) -> (Client, bool) {
        let nodes = self.nodes.lock();
        let node = nodes.best(&[]).expect("the seeds remain");
        (node.clone(), nodes.best(std::slice::from_ref(node.endpoint())).is_some())
    }

    /// Returns the node whose turn it is.
    pub(crate) fn next_node(self: &Arc<Self>) -> Client {
        self.start_due_checks();
        let mut nodes = self.nodes.lock();
        nodes.next_turn();
        nodes.best(&[]).expect("the seeds remain").clone()
    }

    /// Avoids a node that has failed.
    pub(crate) fn demote(&self, node: &Client) {
        self.nodes.lock().record_failure(node.endpoint(), Instant::now());
    }

    /// Starts a request that may be retried for `timeout`.
    pub(crate) fn attempts(self: &Arc<Self>, timeout: Duration) -> Attempts<'_> {
        Attempts {
            route: self,
            node: self.next_node(),
            deadline: Instant::now() + clamp_duration(timeout),
            tried: Vec::new(),
            retries: 0,
            nodes_reached: 0,
            is_in_flight: true,
        }
    }

    /// Tries the nodes in turn until one gives a definitive response or `timeout` expires.
    pub(crate) async fn send(
        self: &Arc<Self>,
        call: Call,
        retry: RetryPolicy,
        timeout: Duration,
    ) -> Result<Response<Bytes>, ClientError> {
        // An upload to a frozen node must leave time for another one.
        let upload = upload_time(call.body.len()) + call.shared_upload_time().min(PROBE_TIMEOUT);
        let (mut attempts, mut indeterminate) =
            (self.attempts(timeout.saturating_add(upload)), None);
        // Until then, an abandoned attempt may still start.
        let mut in_flight_until = None;
        loop {
            let lookup = attempts.await_address().await;
            let (node, started_at) = (&attempts.node, Instant::now());
            let remaining = attempts.deadline.saturating_duration_since(started_at);
            let server_timeout = match retry {
                RetryPolicy::IfRefused => remaining,
                _ => remaining.min(call.server_timeout),
            };
            let mut call = call.clone().with_timeout(server_timeout);
            // A stalled node keeps its connections open, so leave time to try the others.
            let has_others =
                self.nodes.lock().best(std::slice::from_ref(node.endpoint())).is_some();
            let share = match retry {
                _ if !has_others => Duration::MAX,
                RetryPolicy::IfRefused => remaining.max(timeout / 4),
                _ => timeout / 4,
            };
            let share = share.saturating_add(upload_time(call.body.len()));
            let lifetime = share.min(call.head_timeout()) + call.shared_upload_time();
            if retry == RetryPolicy::WithDeadline {
                call.headers.insert("stator-deadline", node.clock.deadline(lifetime));
            }
            let attempt = async {
                lookup?;
                let response = send_once(node, call.clone());
                let result = node.wait_for(&call, &mut Timer::new(share), response).await;
                result.unwrap_or_else(|| Err(node.timeout_error(share, call.effect)))
            };
            let result = attempt.await;
            attempts.record(result.as_ref().err());
            let Err(error) = result else {
                if let Some(until) = in_flight_until {
                    tokio::time::sleep_until(tokio::time::Instant::from_std(until)).await;
                }
                return result;
            };
            let is_indeterminate = error.outcome() == Outcome::Indeterminate;
            if is_indeterminate && retry == RetryPolicy::WithDeadline {
                let until = (started_at + lifetime).min(Instant::now() + MAX_SETTLING);
                in_flight_until = in_flight_until.max(Some(until));
            }
            let may_retry = if is_indeterminate {
                retry != RetryPolicy::IfRefused
            } else {
                error.is_retryable()
            };
            if !(may_retry && attempts.retry(&error).await) {
                // An earlier attempt may still take effect, so a later refusal must not hide it.
                return Err(if is_indeterminate { error } else { indeterminate.unwrap_or(error) });
            }
            if is_indeterminate {
                indeterminate = Some(error);
            }
        }
    }

    /// Runs a request that has its own timeout, by the rules of [`Attempts::fail_over`].
    pub(crate) async fn execute<T, F>(
        self: &Arc<Self>,
        request: impl Fn(Client) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let (mut attempts, mut refusal) = (self.attempts(DEFAULT_TIMEOUT), None);
        loop {
            let result = request(attempts.node.clone()).await;
            attempts.record(result.as_ref().err());
            let error = match result {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let is_unreachable = matches!(error, ClientError::Unreachable { .. });
            if !attempts.fail_over(&error).await {
                // A node's reason says more than a closed port.
                return Err(refusal.filter(|_| is_unreachable).unwrap_or(error));
            }
            if matches!(error, ClientError::Problem(_)) {
                refusal = Some(error);
            }
        }
    }

    /// Makes the cluster's members candidates for a failover. A route that spreads requests finds them itself.
    pub(crate) async fn refresh(self: &Arc<Self>) {
        if self.balancing == Balancing::Spread {
            return self.start_due_checks();
        }
        let (node, _) = self.current();
        let membership =
            async { Some((node.members().await.ok()?, node.cluster_id().await.ok()?)) };
        if let Ok(Some((members, cluster))) = timer::timeout(MEMBERS_TIMEOUT, membership).await {
            let addresses: Vec<String> = serving_addresses(&members).cloned().collect();
            if std::mem::replace(&mut self.discovery.lock().addresses, addresses.clone())
                != addresses
            {
                self.set_members(&node, &members, cluster.as_deref());
                tokio::spawn(Arc::clone(self).remove_strangers(node, members, cluster));
            }
        }
    }

    /// Forgets the addresses at which another cluster responds. Older nodes don't refuse such requests themselves.
    async fn remove_strangers(
        self: Arc<Self>,
        source: Client,
        mut members: Vec<MemberDocument>,
        cluster: Option<String>,
    ) {
        let find_stranger = async |member: &MemberDocument| {
            let node = Client::new(source.endpoint().of_member(&member.http).ok()?);
            let theirs = timer::timeout(MEMBERS_TIMEOUT, node.members()).await.ok()?.ok()?;
            theirs.iter().all(|other| other.id != member.id).then(|| member.id.clone())
        };
        let strangers: Vec<_> =
            join_all(members.iter().map(find_stranger)).await.into_iter().flatten().collect();
        if !strangers.is_empty() {
            members.retain(|member| !strangers.contains(&member.id));
            self.set_members(&source, &members, cluster.as_deref());
        }
    }

    fn set_members(&self, source: &Client, members: &[MemberDocument], cluster: Option<&str>) {
        let members = serving_addresses(members)
            .filter_map(|address| source.endpoint().of_member(address).ok());
        let mut nodes = self.nodes.lock();
        nodes.set_members(&members.collect::<Vec<_>>(), Instant::now());
        nodes.expect_cluster(cluster);
    }

    fn start_due_checks(self: &Arc<Self>) {
        let (Balancing::Spread, Ok(runtime)) = (self.balancing, Handle::try_current()) else {
            return;
        };
        let now = Instant::now();
        let probes = self.nodes.lock().claim_probes(now);
        if !probes.is_empty() {
            runtime.spawn(Arc::clone(self).probe(probes));
        }
        let mut discovery = self.discovery.lock();
        if discovery.due_at <= now {
            discovery.due_at = now + DISCOVERY_INTERVAL;
            runtime.spawn(Arc::clone(self).discover());
        }
    }

    async fn discover(self: Arc<Self>) {
        let source = self.nodes.lock().discovery_source().clone();
        match fetch_membership(&source).await {
            Ok(Membership { members, cluster }) => {
                self.set_members(&source, &members, cluster.as_deref());
                self.discovery.lock().cluster = cluster;
                self.start_due_checks();
            }
            Err(error) if is_node_failure(&error) => {
                self.demote(&source);
                self.discovery.lock().due_at = Instant::now() + DISCOVERY_RETRY_DELAY;
            }
            // The node is too old, or refuses the credentials. The seeds remain in use.
            Err(_) => {}
        }
    }

    async fn probe(self: Arc<Self>, nodes: Vec<Client>) {
        let probe = async |node: &Client| {
            let result = fetch_membership(node).await;
            let expected = self.discovery.lock().cluster.clone();
            let has_passed = match result {
                Ok(membership) => expected.is_none() || membership.cluster == expected,
                // If no node lists the members, any response must do.
                Err(error) => expected.is_none() && !is_node_failure(&error),
            };
            if has_passed {
                self.nodes.lock().record_probe_success(node.endpoint());
            }
        };
        join_all(nodes.iter().map(probe)).await;
    }
}

fn serving_addresses(members: &[MemberDocument]) -> impl Iterator<Item = &String> {
    members
        .iter()
        .filter(|member| !member.is_joining() && !member.is_removed())
        .map(|member| &member.http)
}

/// The attempts of one request.
pub(crate) struct Attempts<'a> {
    route: &'a Route,
    /// The node for the current attempt.
    pub(crate) node: Client,
    deadline: Instant,
    /// The nodes that have failed in this round.
    tried: Vec<Endpoint>,
    /// The number of backoffs so far.
    retries: u32,
    nodes_reached: u32,
    is_in_flight: bool,
}

impl Drop for Attempts<'_> {
    /// A caller with a shorter timeout cancels each request to a frozen node before it fails.
    fn drop(&mut self) {
        if self.is_in_flight {
            self.route.nodes.lock().require_probe(self.node.endpoint(), Instant::now());
        }
    }
}

impl Attempts<'_> {
    /// Waits for the first lookup of the node's name. If that succeeds, its time doesn't count.
    async fn await_address(&mut self) -> Result<(), ClientError> {
        let started_at = Instant::now();
        self.node.await_address().await?;
        self.deadline += started_at.elapsed();
        Ok(())
    }

    /// Records how the current attempt has ended.
    pub(crate) fn record(&mut self, error: Option<&ClientError>) {
        self.is_in_flight = false;
        match error {
            None => {
                self.route.nodes.lock().record_success(self.node.endpoint());
                self.route.budget.record_success();
            }
            Some(error) if is_node_failure(error) => {
                // A rate limit says nothing about the node's health.
                if !matches!(error, ClientError::Problem(problem) if problem.status == 429) {
                    self.route.demote(&self.node);
                }
                self.tried.push(self.node.endpoint().clone());
            }
            Some(_) => {}
        }
    }

    /// Moves on to a node that hasn't been tried, if the request has certainly had no effect. A pinned route
    /// moves on only if nothing was sent. Returns whether to try again.
    pub(crate) async fn fail_over(&mut self, error: &ClientError) -> bool {
        let Some(next) = self.untried_node() else { return false };
        if matches!(error, ClientError::Unreachable { .. } | ClientError::Tls { .. }) {
            (self.node, self.is_in_flight) = (next, true);
            return true;
        }
        self.nodes_reached += 1;
        self.route.balancing == Balancing::Spread
            && error.is_retryable()
            && self.nodes_reached < MAX_NODES_REACHED
            && self.retry(error).await
    }

    /// Waits for the next attempt and selects its node. Returns `false` if no time is left for one.
    async fn retry(&mut self, error: &ClientError) -> bool {
        let (now, untried) = (Instant::now(), self.untried_node());
        // Moving on from a dead node adds no load to the cluster, so it is free.
        let is_free = untried.is_some() && !matches!(error, ClientError::Problem(_));
        if !is_free {
            let backoff = jitter(backoff(self.retries));
            let Some(delay) = self.route.budget.reserve(now, backoff, self.deadline) else {
                return false;
            };
            self.retries += 1;
            tokio::time::sleep(delay).await;
        }
        self.node = untried.unwrap_or_else(|| {
            self.tried.clear();
            self.route.current().0
        });
        self.is_in_flight = now < self.deadline;
        self.is_in_flight
    }

    fn untried_node(&self) -> Option<Client> {
        self.route.nodes.lock().best(&self.tried).cloned()
    }
}

/// Whether another node may do better.
pub(crate) fn is_node_failure(error: &ClientError) -> bool {
    error.is_retryable()
        || error.outcome() == Outcome::Indeterminate
        || matches!(error, ClientError::Tls { .. } | ClientError::NotANode { .. })
}

async fn fetch_membership(node: &Client) -> Result<Membership, ClientError> {
    let request = node.fetch_json(Call::get("/v1/members".to_owned()));
    let result = timer::timeout(MEMBERS_TIMEOUT, request).await;
    result.unwrap_or_else(|_| Err(node.timeout_error(MEMBERS_TIMEOUT, Effect::Read)))
}

/// Sends a request once. Any response that isn't definitive becomes an error.
pub(crate) async fn send_once(client: &Client, call: Call) -> Result<Response<Bytes>, ClientError> {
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

#[cfg(test)]
mod tests;
