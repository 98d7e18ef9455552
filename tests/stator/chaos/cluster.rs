//! A cluster of five nodes behind proxies.

use std::sync::Arc;

use tokio::runtime::Runtime;

use super::network::{Network, PROXY_HOST};
use crate::harness::{Cluster, Node};

/// How long healing may take. A write that reached two of three replicas and left no hint (because its
/// coordinator was killed) must wait for its partition's exchange, which runs every 45 to 75 seconds.
const CONVERGENCE_TIMEOUT: &str = "100s";

/// The number of nodes.
pub(super) const NODES: usize = 5;

/// The cluster under test. Dropping it kills the nodes; their directory is kept if the test fails.
pub(super) struct ChaosCluster {
    cluster: Cluster,
    pub(super) network: Arc<Network>,
}

impl ChaosCluster {
    /// Starts five members behind proxies, and waits until all are up.
    pub(super) fn new(runtime: &Runtime) -> Self {
        // Nodes must not outlive the test, even if it is killed.
        let parent = std::process::id().to_string();
        let args = ["--advertise", PROXY_HOST, "--stop-with-parent", &parent];
        let cluster = Cluster::unstarted(NODES, &args);
        let network = runtime.block_on(Network::start(&cluster.nodes));
        let mut this = Self { cluster, network };
        let port = this.nodes()[0].peer.rsplit_once(':').expect("an address has a port").1;
        let seed = format!("{PROXY_HOST}:{port}");
        this.cluster.form_with_seed(&["--init"], &seed);
        this
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.cluster.nodes
    }

    pub(super) fn node(&mut self, index: usize) -> &mut Node {
        &mut self.cluster.nodes[index]
    }

    /// Waits until every node is ready and sees all its peers as up.
    pub(super) fn wait_up(&self) {
        self.cluster.wait_up();
    }

    /// Kills a node, deletes its store, restarts it, and waits until all nodes see it as up.
    pub(super) fn lose_store(&mut self, index: usize) {
        let node = self.node(index);
        node.kill();
        node.lose_store();
        // One bucket has a single replica. The command refuses if the node had none of its partitions.
        node.cli(&["accept-loss", "--data", node.data.to_str().expect("a plain path")]);
        node.start(&[]);
        self.wait_up();
    }

    /// Waits until all replicas agree, or returns the reason why they don't.
    pub(super) fn converge(&self) -> Result<(), String> {
        self.cluster.converge(CONVERGENCE_TIMEOUT)
    }

    /// Keeps the data and logs for debugging, and writes `text` to `file` next to them.
    pub(super) fn save_artifacts(&mut self, file: &str, text: &str) {
        self.cluster.keep_data();
        let path = self.cluster.dir.path().join(file);
        if let Err(error) = std::fs::write(&path, text) {
            eprintln!("{} can't be written: {error}", path.display());
        }
    }
}

impl Drop for ChaosCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.cluster.keep_data();
        }
    }
}
