//! Fetches the ring from any known node. At startup, or if none responds, the client falls back to its seeds
//! and to the members that an HTTP endpoint lists.
//!
//! HTTP only supplies addresses. A node found that way must still have the cluster's client key, or the
//! connection fails.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock};
use stator_core::ring::RingVersion;
use stator_wire::client::{CallRequest, CallResponse};
use tokio::sync::Mutex as AsyncMutex;

use super::link::{DialError, Link, dial, display_address};
use super::pool::Pool;
use super::topology::Topology;
use crate::error::ClientError;
use crate::outcome::Outcome;
use crate::timer;
use crate::transport::{Client, resolver};

/// How long one node may take to send its ring.
const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay before a failed bootstrap is retried.
const BOOTSTRAP_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The minimum time between two refreshes of the topology.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_millis(200);
/// How often to check whether suspected nodes have recovered.
const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Holds the topology and keeps it up to date.
#[derive(Debug)]
pub(crate) struct Discovery {
    topology: RwLock<Arc<Topology>>,
    /// Native addresses to bootstrap from.
    seeds: Vec<String>,
    /// HTTP endpoints to bootstrap from.
    endpoints: Vec<Client>,
    state: Mutex<State>,
    /// Held by the task that is fetching the ring.
    fetch_lock: AsyncMutex<()>,
}

#[derive(Debug, Default)]
struct State {
    last_refresh: Option<Instant>,
    last_failure: Option<(Instant, ClientError)>,
}

impl Discovery {
    /// Starts with an empty topology.
    pub(crate) fn new(seeds: Vec<String>, endpoints: Vec<Client>) -> Self {
        let (topology, state) = (RwLock::default(), Mutex::default());
        Self { topology, seeds, endpoints, state, fetch_lock: AsyncMutex::default() }
    }

    /// The current topology.
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.read())
    }

    /// Returns a non-empty topology, bootstrapping it first if necessary.
    pub(crate) async fn get_or_bootstrap(&self, pool: &Pool) -> Result<Arc<Topology>, ClientError> {
        let topology = self.topology();
        if topology.nodes().next().is_some() {
            return Ok(topology);
        }
        let _guard = self.fetch_lock.lock().await;
        let topology = self.topology();
        if topology.nodes().next().is_some() {
            return Ok(topology);
        }
        let last_failure = self.state.lock().last_failure.clone();
        if let Some((at, error)) = last_failure
            && at.elapsed() < BOOTSTRAP_RETRY_DELAY
        {
            return Err(error);
        }
        let result = self.bootstrap(pool).await;
        self.state.lock().last_failure =
            result.as_ref().err().map(|error| (Instant::now(), error.clone()));
        result
    }

    /// Whether it is time to check on suspected nodes. They get hardly any requests, so only a refresh would
    /// reveal that they have recovered.
    pub(crate) fn is_refresh_due(&self) -> bool {
        let is_old = |at: Instant| at.elapsed() >= SUSPECT_CHECK_INTERVAL;
        self.topology().has_suspects() && self.state.lock().last_refresh.is_none_or(is_old)
    }

    /// Fetches the ring again, unless the topology already has `min_version`. Callers pass `None` when nodes
    /// are unreachable or may have recovered. Refreshes are rate-limited, and only one runs at a time.
    pub(crate) async fn refresh(&self, pool: &Pool, min_version: Option<RingVersion>) {
        let Ok(_guard) = self.fetch_lock.try_lock() else { return };
        if min_version.is_some_and(|version| version <= self.topology().version()) {
            return;
        }
        {
            let mut state = self.state.lock();
            if state.last_refresh.is_some_and(|at| at.elapsed() < MIN_REFRESH_INTERVAL) {
                return;
            }
            state.last_refresh = Some(Instant::now());
        }
        if !self.fetch_from_known(pool).await && min_version.is_none() {
            // If no node answers, the old topology is better than none.
            let _ = self.bootstrap(pool).await;
        }
    }

    /// Fetches the ring from the known nodes. Returns whether any of them responded.
    async fn fetch_from_known(&self, pool: &Pool) -> bool {
        let topology = self.topology();
        for (node, addresses) in topology.nodes() {
            let Ok(link) = pool.link(node, &addresses.native, FETCH_TIMEOUT).await else {
                continue;
            };
            if let Some(topology) = fetch_topology(&link).await {
                self.update(topology, pool);
                return true;
            }
        }
        false
    }

    /// Queries the seeds, then the members that the endpoints list. Each group is queried concurrently, so a
    /// hung node causes no delay. If all fail, a refused key is reported in preference to an unreachable
    /// node.
    async fn bootstrap(&self, pool: &Pool) -> Result<Arc<Topology>, ClientError> {
        let mut last_error = None;
        if let Some(topology) = self.fetch_from_any(self.seeds.clone(), pool, &mut last_error).await
        {
            return Ok(topology);
        }
        let mut documents: FuturesUnordered<_> =
            self.endpoints.iter().map(member_addresses).collect();
        while let Some(document) = documents.next().await {
            let addresses = match document {
                Ok(addresses) => addresses,
                Err(error) => {
                    record_error(&mut last_error, error);
                    continue;
                }
            };
            if let Some(topology) = self.fetch_from_any(addresses, pool, &mut last_error).await {
                return Ok(topology);
            }
        }
        Err(last_error.unwrap_or_else(|| ClientError::Unreachable {
            endpoint: "any address".to_owned(),
            cause: "no address of a node is known".to_owned(),
        }))
    }

    /// Returns the topology from the first of these addresses that responds.
    async fn fetch_from_any(
        &self,
        addresses: Vec<String>,
        pool: &Pool,
        last_error: &mut Option<ClientError>,
    ) -> Option<Arc<Topology>> {
        let mut fetches: FuturesUnordered<_> =
            addresses.iter().map(|address| self.fetch_from(address, pool)).collect();
        while let Some(result) = fetches.next().await {
            match result {
                Ok(Some(topology)) => return Some(topology),
                Ok(None) => {}
                Err(error) => record_error(last_error, error),
            }
        }
        None
    }

    /// Fetches the topology from `address`. Returns `None` if that node knows no members.
    async fn fetch_from(
        &self,
        address: &str,
        pool: &Pool,
    ) -> Result<Option<Arc<Topology>>, ClientError> {
        resolver::await_first(address)
            .await
            .map_err(|error| dial_error(address, DialError::Unreachable(error.to_string())))?;
        let (link, welcome) = dial(address, None, pool.identity(), FETCH_TIMEOUT)
            .await
            .map_err(|error| dial_error(address, error))?;
        let Some(topology) = fetch_topology(&link).await else { return Ok(None) };
        pool.adopt(welcome.node, link);
        let has_members = topology.nodes().next().is_some();
        Ok(has_members.then(|| self.update(topology, pool)))
    }

    /// Replaces the topology unless the current one is newer.
    pub(crate) fn update(&self, topology: Topology, pool: &Pool) -> Arc<Topology> {
        let topology = Arc::new(topology);
        let mut current = self.topology.write();
        if topology.version() >= current.version() {
            pool.retain(|node| topology.address(node).is_some());
            *current = topology;
        }
        Arc::clone(&current)
    }
}

/// Fetches the members' native addresses from an HTTP endpoint.
async fn member_addresses(endpoint: &Client) -> Result<Vec<String>, ClientError> {
    endpoint.await_address().await?;
    let outcome = Outcome::Refused;
    let members = timer::timeout(FETCH_TIMEOUT, endpoint.members()).await.unwrap_or_else(|_| {
        let endpoint = endpoint.endpoint().to_string();
        Err(ClientError::TimedOut { endpoint, waited: FETCH_TIMEOUT, outcome })
    })?;
    let addresses = members.into_iter().map(|member| member.address);
    Ok(addresses.filter(|address| !address.is_empty()).collect())
}

async fn fetch_topology(link: &Link) -> Option<Topology> {
    let response = link.control_call(CallRequest::Ring, FETCH_TIMEOUT).await?;
    match response.outcome {
        Ok(CallResponse::Ring(ring)) => Some(Topology::from(*ring)),
        _ => None,
    }
}

fn record_error(last_error: &mut Option<ClientError>, error: ClientError) {
    if !matches!(last_error, Some(ClientError::KeyRefused { .. })) {
        *last_error = Some(error);
    }
}

/// Converts a dial error to a [`ClientError`].
pub(crate) fn dial_error(address: &str, error: DialError) -> ClientError {
    let (endpoint, cause) = (display_address(address), error.to_string());
    match error {
        DialError::Refused(_) => ClientError::KeyRefused { endpoint, cause },
        DialError::Unreachable(_) | DialError::WrongNode { .. } => {
            ClientError::Unreachable { endpoint, cause }
        }
    }
}
