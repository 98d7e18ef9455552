//! The test suite's cluster as it is measured: nodes with default settings, asked over HTTP.

use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use stator_client::{Client, Detail, NodeDocument};
use tokio::time::sleep;

use crate::BoxError;
use crate::harness::{Cluster, DEFAULT_TIMEOUT_FLAGS, Node};

/// How long anything may take that has no time limit of its own.
const PATIENCE: Duration = Duration::from_mins(5);
/// How long replicas may take to agree.
pub(crate) const AGREES_WITHIN: &str = "15m";
/// How often what is waited for is looked at.
const LOOK: Duration = Duration::from_millis(50);
/// One for each core, as by default. The tests' nodes have two.
const SHARDS: [&str; 2] = ["--shards", "0"];

/// Nodes that are not started yet, and always will be with these flags.
pub(crate) fn to_be(count: usize, flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::unstarted(0, &[]);
    add(&mut cluster, count, flags);
    cluster
}

/// More of them.
pub(crate) fn add(cluster: &mut Cluster, count: usize, flags: &[&str]) {
    let parent = std::process::id().to_string();
    let ours =
        [&SHARDS[..], &DEFAULT_TIMEOUT_FLAGS, &["--stop-with-parent", &parent], flags].concat();
    cluster.add(count, &ours);
}

pub(crate) fn clients(cluster: &Cluster) -> Vec<Client> {
    cluster.nodes.iter().map(Node::api).collect()
}

/// What every node says of itself; none if one can't be asked.
pub(crate) async fn survey(clients: &[Client]) -> Option<Vec<NodeDocument>> {
    let mut said = Vec::with_capacity(clients.len());
    for client in clients {
        said.push(client.node(Detail::Sums).await.ok()?);
    }
    Some(said)
}

/// The same, as soon as all can be asked.
pub(crate) async fn told(cluster: &Cluster) -> Result<Vec<NodeDocument>, BoxError> {
    let clients = clients(cluster);
    until("every node says how it is", async || survey(&clients).await).await
}

/// Bytes that nodes have sent to compare and to repair replicas since they started.
pub(crate) fn bytes_sent(said: &[NodeDocument]) -> u64 {
    // Clients don't know these counts by name.
    let counts = ["exchange_bytes_sent", "repair_bytes_sent"];
    let of = |node: &NodeDocument| -> u64 {
        counts.iter().filter_map(|&count| node.since_start.more.get(count)).sum()
    };
    said.iter().map(of).sum()
}

/// What a node's store takes up on disk.
pub(crate) fn disk_bytes(node: &Node) -> u64 {
    let files = walkdir::WalkDir::new(node.data.join("store")).into_iter().filter_map(Result::ok);
    files.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

/// Asks again and again until there is an answer.
pub(crate) async fn until<T>(
    what: &str,
    ask: impl AsyncFnMut() -> Option<T>,
) -> Result<T, BoxError> {
    until_within(PATIENCE, what, ask).await
}

/// The same with a time limit of its own.
pub(crate) async fn until_within<T>(
    within: Duration,
    what: &str,
    mut ask: impl AsyncFnMut() -> Option<T>,
) -> Result<T, BoxError> {
    let deadline = Instant::now() + within;
    loop {
        if let Some(answer) = ask().await {
            return Ok(answer);
        }
        if Instant::now() >= deadline {
            return Err(format!("{what}: not within {} s", within.as_secs()).into());
        }
        sleep(LOOK).await;
    }
}
