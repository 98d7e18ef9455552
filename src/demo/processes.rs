//! The demo's nodes: processes of this binary, each with its own directory and log.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use stator_core::quote::shell_path;
use tokio::process::{Child, Command};

use crate::config::generate;
use crate::demo::narrator::Narrator;
use crate::demo::ports::NodePorts;
use crate::failure::{CommandResult, Failure};

/// How long a node may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Fewer than the default, since even an empty partition takes CPU time to move.
const PARTITIONS: &str = "64";
/// How often the demo checks that all nodes are still running.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The cache size of each node. Small, because all nodes share this machine's memory.
const CACHE_BYTES: &str = "67108864";

/// A node and its process. Dropping this kills the process.
struct NodeProcess {
    ports: NodePorts,
    /// None while the node is dead.
    child: Option<Child>,
    log: PathBuf,
}

pub(super) struct Cluster {
    nodes: Vec<NodeProcess>,
    data: PathBuf,
    secret: PathBuf,
}

impl Cluster {
    pub(super) fn secret(&self) -> &Path {
        &self.secret
    }

    /// Starts all nodes. The first creates the cluster, and the others ask to join it.
    pub(super) fn start(data: &Path, ports: &[NodePorts]) -> Result<Self, Failure> {
        let secret = secret_file(data)?;
        let mut cluster = Self { nodes: Vec::new(), data: data.to_owned(), secret };
        for node in ports {
            cluster.add(node)?;
        }
        Ok(cluster)
    }

    /// Starts a node, with `--init` if it is the first and with `--join` otherwise.
    pub(super) fn add(&mut self, node: &NodePorts) -> Result<(), Failure> {
        let cluster_args = match self.nodes.first() {
            None => ["--init", "--partitions", PARTITIONS].map(str::to_owned).to_vec(),
            Some(founder) => vec!["--join".to_owned(), founder.ports.advertised().to_string()],
        };
        let child = Some(self.spawn(node, &cluster_args)?);
        let log = self.data.join(format!("{}.log", node.name));
        self.nodes.push(NodeProcess { ports: node.clone(), child, log });
        Ok(())
    }

    pub(super) fn index_of(&self, name: &str) -> Result<usize, Failure> {
        let index = self.nodes.iter().position(|node| node.ports.name == name);
        index.ok_or_else(|| Failure::new(format!("{name} is not a node of this demo")))
    }

    pub(super) fn name(&self, node: usize) -> &str {
        &self.nodes[node].ports.name
    }

    /// Kills a node without notice, like a power failure.
    pub(super) async fn kill(&mut self, node: usize) -> Result<(), Failure> {
        let node = &mut self.nodes[node];
        let Some(mut child) = node.child.take() else { return Ok(()) };
        let name = &node.ports.name;
        child.kill().await.map_err(|error| Failure::new(format!("can't kill {name}: {error}")))
    }

    /// Restarts a dead node, which needs neither `--init` nor `--join`.
    pub(super) fn restart(&mut self, node: usize) -> Result<(), Failure> {
        if self.nodes[node].child.is_none() {
            let child = self.spawn(&self.nodes[node].ports, &[])?;
            self.nodes[node].child = Some(child);
        }
        Ok(())
    }

    /// Deletes everything that a dead node has stored, except its identity.
    pub(super) fn delete_store(&self, node: usize) -> Result<PathBuf, Failure> {
        let store = self.data.join(&self.nodes[node].ports.name).join("store");
        std::fs::remove_dir_all(&store)
            .map_err(|error| Failure::new(format!("can't delete {}: {error}", store.display())))?;
        Ok(store)
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.child.as_ref()?.id()).collect()
    }

    pub(super) fn log_path(&self, node: &NodePorts) -> String {
        self.data.join(format!("{}.log", node.name)).display().to_string()
    }

    /// Fails if a node has exited without being killed by the demo.
    pub(super) fn check_alive(&mut self) -> Result<(), Failure> {
        for node in &mut self.nodes {
            let exit = node.child.as_mut().map(Child::try_wait);
            if let Some(Ok(Some(status))) = exit {
                return Err(node.exit_error(status));
            }
        }
        Ok(())
    }

    /// Monitors the nodes until all have exited. Users may kill nodes to see what happens, so each exit is
    /// reported along with a restart command, and the other nodes keep running.
    pub(super) async fn watch(&mut self, narrator: &Narrator) -> CommandResult {
        loop {
            for node in &mut self.nodes {
                let exit = node.child.as_mut().map(Child::try_wait);
                let Some(Ok(Some(status))) = exit else { continue };
                node.child = None;
                narrator.print(&format!("\n{}", node.exit_error(status)))?;
                narrator
                    .print(&format!("  restart it with: {}", node.restart_command(&self.data)))?;
            }
            if self.nodes.iter().all(|node| node.child.is_none()) {
                return Err(Failure::new("no node is running any more"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks all nodes to stop, waits, and kills those that don't.
    pub(super) async fn stop(&mut self) {
        for node in &self.nodes {
            let pid = node
                .child
                .as_ref()
                .and_then(Child::id)
                .and_then(|id| Pid::from_raw(id.cast_signed()));
            // Ignore errors: the process may already have exited.
            let _ = pid.map(|pid| kill_process(pid, Signal::TERM));
        }
        let deadline = tokio::time::Instant::now() + STOP_TIMEOUT;
        for child in self.nodes.iter_mut().filter_map(|node| node.child.as_mut()) {
            if tokio::time::timeout_at(deadline, child.wait()).await.is_err() {
                let _ = child.kill().await;
            }
        }
    }

    fn spawn(&self, node: &NodePorts, cluster_args: &[String]) -> Result<Child, Failure> {
        let spawn_error = |stage: &str, error: std::io::Error| {
            Failure::new(format!("can't start {}: {stage}: {error}", node.name))
        };
        let log = self.data.join(format!("{}.log", node.name));
        let log_file = File::options().create(true).append(true).open(&log);
        let log_file = log_file.map_err(|error| spawn_error("its log", error))?;
        let binary = std::env::current_exe().map_err(|error| spawn_error("its binary", error))?;
        let mut command = Command::new(binary);
        command.arg("serve").args(["--name", &node.name, "--data"]);
        command.arg(self.data.join(&node.name));
        command.args(["--peer", &node.peer.to_string(), "--http", &node.http.to_string()]);
        command.args(["--resp", &node.resp.to_string()]);
        command.args(["--shards", "1", "--cache-bytes", CACHE_BYTES]);
        // All nodes share one machine, so a stall would otherwise fail a step.
        command.args(["--request-timeout", "10s"]);
        // Make the nodes exit with the demo, even if it is killed with SIGKILL.
        command.args(["--stop-with-parent", &std::process::id().to_string()]);
        command.args(cluster_args).args(node.region_flags());
        // Don't inherit `STATOR_*` variables, which may be meant for another node.
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("STATOR_") {
                command.env_remove(name);
            }
        }
        command.env("STATOR_SECRET_FILE", &self.secret);
        // A separate process group shields the nodes from Ctrl-C, so that the demo can shut them down
        // cleanly.
        command.process_group(0).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log_file);
        command.spawn().map_err(|error| spawn_error("its process", error))
    }
}

impl NodeProcess {
    /// The command that starts the node by hand.
    fn restart_command(&self, data: &Path) -> String {
        let NodePorts { name, peer, http, resp, .. } = &self.ports;
        let (secret, data) = (data.join("secret"), data.join(name));
        format!(
            "STATOR_SECRET_FILE={} stator serve --name {name} --data {} --peer {peer} --http \
             {http} --resp {resp} {}",
            shell_path(secret),
            shell_path(data),
            self.ports.region_flags().join(" ")
        )
        .trim_end()
        .to_owned()
    }

    fn exit_error(&self, status: ExitStatus) -> Failure {
        let log = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().rev().take(5).collect();
        let tail = lines.into_iter().rev().collect::<Vec<_>>().join("\n  ");
        Failure::new(format!(
            "{} has exited ({status}); the end of its log:\n  {tail}",
            self.ports.name
        ))
        .with_advice(format!("see {}", self.log.display()))
    }
}

/// Returns the path of the cluster secret file, creating the file if necessary. It is kept with the data so
/// that the cluster can be restarted.
fn secret_file(data: &Path) -> Result<PathBuf, Failure> {
    let path = data.join("secret");
    if path.exists() {
        return Ok(path);
    }
    let secret = generate()?;
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .and_then(|mut file| writeln!(file, "{secret}"))
        .map_err(|error| Failure::new(format!("can't write {}: {error}", path.display())))?;
    Ok(path)
}
