//! Learning the ring from any known node. At the start, and if no known node answers, the client uses
//! the addresses that it was given and those that an HTTP endpoint lists.
//!
//! HTTP only tells the client where to look: a node found that way must have the cluster's client
//! key, or no connection is made.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use stator_core::ring::RingVersion;
use stator_wire::client::{CallRequest, CallResponse};
use tokio::sync::Mutex as AsyncMutex;

use super::link::{DialError, Link, dial, shown};
use super::lock;
use super::pool::Pool;
use super::topology::Topology;
use crate::error::ClientError;
use crate::outcome::Outcome;
use crate::transport::Client;

/// How long one node may take to send its ring.
const ASK: Duration = Duration::from_secs(1);
/// How long a client that found no node waits before it searches again.
const LOOKS_AGAIN: Duration = Duration::from_millis(500);
/// The minimum time between two refreshes of the topology.
const EVERY: Duration = Duration::from_millis(200);
/// How often to ask whether suspected nodes have returned.
const ASKS_AFTER_SUSPECTS: Duration = Duration::from_secs(5);

/// The topology, and what is needed to keep it up to date.
#[derive(Debug)]
pub(crate) struct Learning {
    topology: RwLock<Arc<Topology>>,
    /// Native addresses to start from.
    seeds: Vec<String>,
    /// HTTP endpoints to start from.
    endpoints: Vec<Client>,
    state: Mutex<State>,
    /// Held by the task that is learning the ring.
    turn: AsyncMutex<()>,
}

#[derive(Debug, Default)]
struct State {
    tried: Option<Instant>,
    failed: Option<(Instant, ClientError)>,
}

impl Learning {
    /// Starts with an empty topology.
    pub(crate) fn new(seeds: Vec<String>, endpoints: Vec<Client>) -> Self {
        let (topology, state) = (RwLock::default(), Mutex::default());
        Self { topology, seeds, endpoints, state, turn: AsyncMutex::default() }
    }

    /// The current topology.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// A topology with at least one node, learned now if there is none yet.
    pub(crate) async fn known(&self, pool: &Pool) -> Result<Arc<Topology>, ClientError> {
        let topology = self.topology();
        if topology.nodes().next().is_some() {
            return Ok(topology);
        }
        let _turn = self.turn.lock().await;
        let topology = self.topology();
        if topology.nodes().next().is_some() {
            return Ok(topology);
        }
        let failed = lock(&self.state).failed.clone();
        if let Some((at, error)) = failed
            && at.elapsed() < LOOKS_AGAIN
        {
            return Err(error);
        }
        let learned = self.begin(pool).await;
        lock(&self.state).failed =
            learned.as_ref().err().map(|error| (Instant::now(), error.clone()));
        learned
    }

    /// Whether it is time to ask if suspected nodes have returned. They get hardly any requests, so
    /// nothing else would show it.
    pub(crate) fn is_due(&self) -> bool {
        let is_old = |at: Instant| at.elapsed() >= ASKS_AFTER_SUSPECTS;
        self.topology().suspects_anybody() && lock(&self.state).tried.is_none_or(is_old)
    }

    /// Learns the ring again: if version `newer` is newer than the topology, or, without `newer`,
    /// because nodes can't be reached at the topology's addresses or may have returned. One task at a
    /// time does so, and not too often.
    pub(crate) async fn refresh(&self, pool: &Pool, newer: Option<RingVersion>) {
        let Ok(_turn) = self.turn.try_lock() else { return };
        if newer.is_some_and(|newer| newer <= self.topology().version()) {
            return;
        }
        {
            let mut state = lock(&self.state);
            if state.tried.is_some_and(|at| at.elapsed() < EVERY) {
                return;
            }
            state.tried = Some(Instant::now());
        }
        if !self.ask_known(pool).await && newer.is_none() {
            // If no node answers, the old topology is better than none.
            let _ = self.begin(pool).await;
        }
    }

    /// Asks the nodes of the topology. Returns whether one of them answered.
    async fn ask_known(&self, pool: &Pool) -> bool {
        let topology = self.topology();
        for (node, addresses) in topology.nodes() {
            let Ok(link) = pool.link(node, &addresses.native, ASK).await else { continue };
            if let Some(topology) = ask(&link).await {
                self.draw(topology, pool);
                return true;
            }
        }
        false
    }

    /// Asks the seeds, then the nodes that the endpoints list, all at the same time, so that a node
    /// that hangs delays nothing. If all fail, a refusal of this client is reported rather than an
    /// unreachable node.
    async fn begin(&self, pool: &Pool) -> Result<Arc<Topology>, ClientError> {
        let mut failed = None;
        if let Some(topology) = self.ask_all(self.seeds.clone(), pool, &mut failed).await {
            return Ok(topology);
        }
        let mut documents: FuturesUnordered<_> = self.endpoints.iter().map(members).collect();
        while let Some(document) = documents.next().await {
            let addresses = match document {
                Ok(addresses) => addresses,
                Err(error) => {
                    note(&mut failed, error);
                    continue;
                }
            };
            if let Some(topology) = self.ask_all(addresses, pool, &mut failed).await {
                return Ok(topology);
            }
        }
        Err(failed.unwrap_or_else(|| ClientError::Unreachable {
            endpoint: "any address".to_owned(),
            cause: "no address of a node is known".to_owned(),
        }))
    }

    /// The topology of the first node that answers at one of these addresses.
    async fn ask_all(
        &self,
        addresses: Vec<String>,
        pool: &Pool,
        failed: &mut Option<ClientError>,
    ) -> Option<Arc<Topology>> {
        let mut asked: FuturesUnordered<_> =
            addresses.iter().map(|address| self.ask_at(address, pool)).collect();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok(Some(topology)) => return Some(topology),
                Ok(None) => {}
                Err(error) => note(failed, error),
            }
        }
        None
    }

    /// The topology of the node at an address; none if that node knows no members.
    async fn ask_at(
        &self,
        address: &str,
        pool: &Pool,
    ) -> Result<Option<Arc<Topology>>, ClientError> {
        let (link, welcome) = dial(address, None, pool.identity(), ASK)
            .await
            .map_err(|error| no_link(address, error))?;
        let Some(topology) = ask(&link).await else { return Ok(None) };
        pool.adopt(welcome.node, link);
        let shows_somebody = topology.nodes().next().is_some();
        Ok(shows_somebody.then(|| self.draw(topology, pool)))
    }

    /// Replaces the topology unless the current one is newer.
    pub(crate) fn draw(&self, topology: Topology, pool: &Pool) -> Arc<Topology> {
        let topology = Arc::new(topology);
        let mut current = self.topology.write().unwrap_or_else(PoisonError::into_inner);
        if topology.version() >= current.version() {
            pool.keep(|node| topology.address(node).is_some());
            *current = topology;
        }
        Arc::clone(&current)
    }
}

/// The native addresses of a cluster's members, as an endpoint lists them.
async fn members(endpoint: &Client) -> Result<Vec<String>, ClientError> {
    let outcome = Outcome::Refused;
    let members = tokio::time::timeout(ASK, endpoint.members()).await.unwrap_or_else(|_| {
        let endpoint = endpoint.endpoint().to_string();
        Err(ClientError::TimedOut { endpoint, waited: ASK, outcome })
    })?;
    let addresses = members.into_iter().map(|member| member.address);
    Ok(addresses.filter(|address| !address.is_empty()).collect())
}

async fn ask(link: &Link) -> Option<Topology> {
    let answer = link.call(CallRequest::Ring, Instant::now() + ASK, Duration::ZERO).await.ok()?;
    match answer.outcome {
        Ok(CallResponse::Ring(picture)) => Some(Topology::from(*picture)),
        _ => None,
    }
}

fn note(failed: &mut Option<ClientError>, error: ClientError) {
    if !matches!(failed, Some(ClientError::KeyRefused { .. })) {
        *failed = Some(error);
    }
}

/// The error for a connection that could not be made, in this crate's types.
pub(crate) fn no_link(address: &str, error: DialError) -> ClientError {
    let (endpoint, cause) = (shown(address), error.to_string());
    match error {
        DialError::Refused(_) => ClientError::KeyRefused { endpoint, cause },
        DialError::Unreachable(_) | DialError::Another { .. } => {
            ClientError::Unreachable { endpoint, cause }
        }
    }
}
