//! Runs the test harness's nodes with default settings, polls their status, and balances requests over them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use stator_client::{Client, ClientError, Detail, NodeDocument};
use tokio::time::sleep;

use crate::Result;
use crate::harness::{Cluster, Node};

const DEFAULT_TIMEOUT_FLAGS: [&str; 2] = ["--request-timeout", "2s"];

pub(crate) const CONVERGE_TIMEOUT: &str = "15m";
const WAIT_TIMEOUT: Duration = Duration::from_mins(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Adds unstarted nodes with the default shard count and timeout, which the harness otherwise overrides.
pub(crate) fn add_nodes(cluster: &mut Cluster, count: usize, flags: &[&str]) {
    let parent = std::process::id().to_string();
    let common = ["--shards", "0", "--stop-with-parent", &parent];
    cluster.add(count, &[&common[..], &DEFAULT_TIMEOUT_FLAGS, flags].concat());
}

pub(crate) fn clients(nodes: &[Node]) -> Vec<Client> {
    nodes.iter().map(Node::api).collect()
}

/// Calls `poll` until it returns a value.
pub(crate) async fn wait_until<T>(
    description: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(value) = poll().await {
            return Ok(value);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("timed out waiting until {description}").into())
}

/// Polls the status of `nodes` until all respond and `condition` holds.
pub(crate) async fn wait_for_status(
    nodes: &[Node],
    description: &str,
    condition: impl Fn(&[NodeDocument]) -> bool,
) -> Result<Vec<NodeDocument>> {
    let clients = clients(nodes);
    let poll = async || {
        let status = try_join_all(clients.iter().map(|client| client.node(Detail::Sums))).await;
        status.ok().filter(|status| condition(status))
    };
    wait_until(description, poll).await
}

pub(crate) async fn status(nodes: &[Node]) -> Result<Vec<NodeDocument>> {
    wait_for_status(nodes, "all nodes respond", |_| true).await
}

/// Returns the total bytes that `nodes` have sent for replica comparison and repair since startup.
pub(crate) fn bytes_sent(nodes: &[NodeDocument]) -> u64 {
    let counters = ["exchange_bytes_sent", "repair_bytes_sent"];
    nodes.iter().flat_map(|node| counters.map(|name| node.since_start.more[name])).sum()
}

/// A round-robin load balancer that skips nodes while they are unreachable or not ready.
pub(crate) struct Balancer {
    nodes: Vec<(Client, AtomicBool)>,
    next: AtomicUsize,
}

impl Balancer {
    pub(crate) fn start(nodes: &[Node]) -> Arc<Self> {
        let nodes = nodes.iter().map(|node| (node.api(), AtomicBool::new(true))).collect();
        let balancer = Arc::new(Self { nodes, next: AtomicUsize::new(0) });
        let weak = Arc::downgrade(&balancer);
        tokio::spawn(async move {
            while let Some(balancer) = weak.upgrade() {
                for (client, is_ready) in &balancer.nodes {
                    is_ready.store(client.ready().await.is_ok(), Ordering::Relaxed);
                }
                sleep(HEALTH_CHECK_INTERVAL).await;
            }
        });
        balancer
    }

    /// Sends a request to the next ready node. Tries another only if the connection was refused.
    pub(crate) async fn send<T>(
        &self,
        request: impl AsyncFn(&Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let first = self.next.fetch_add(1, Ordering::Relaxed) % self.nodes.len();
        for (client, is_ready) in self.nodes[first..].iter().chain(&self.nodes[..first]) {
            if is_ready.load(Ordering::Relaxed) {
                match request(client).await {
                    Err(ClientError::Unreachable { .. }) => {
                        is_ready.store(false, Ordering::Relaxed);
                    }
                    result => return result,
                }
            }
        }
        Err(ClientError::Invalid("no node is ready".to_owned()))
    }
}
