//! Forms a cluster of real nodes with the documented commands.

use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Node, Request, assert_success, stderr, stdout, wait_until};

/// A cluster whose nodes are killed when it is dropped.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) dir: TempDir,
}

impl Cluster {
    /// Starts a three-node cluster: `serve --init`, two `serve --join`, `cluster plan` and `cluster commit`.
    pub(crate) fn three() -> Self {
        Self::new(3)
    }

    /// A three-node cluster shared by all tests that don't inject faults or change cluster-wide settings.
    /// Each test must use its own buckets or Redis database.
    pub(crate) fn shared() -> &'static Self {
        static SHARED: LazyLock<(Child, Cluster)> = LazyLock::new(|| {
            let cluster = Cluster::three();
            (cluster.spawn_cleanup(), cluster)
        });
        &SHARED.1
    }

    /// Spawns a shell that kills the nodes and deletes their data when this process exits, which the shell
    /// sees as EOF on its stdin. Needed because statics are never dropped.
    fn spawn_cleanup(&self) -> Child {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", r#"trap '' INT; read -r _; kill -9 "$@"; rm -rf "$0""#])
            .arg(self.dir.path());
        shell.args(self.nodes.iter().map(|node| node.pid().to_string()));
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        shell.spawn().expect("there is a shell")
    }

    /// Starts a cluster of `count` nodes.
    pub(crate) fn new(count: usize) -> Self {
        Self::with_founder_flags(count, &["--init"])
    }

    /// Like [`Self::new`], but starts the first node with `flags`.
    pub(crate) fn with_founder_flags(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted(count, &[]);
        cluster.form(flags);
        cluster
    }

    /// Like [`Self::new`], but passes `flags` to every node on every start.
    pub(crate) fn with_flags(count: usize, flags: &[&str]) -> Self {
        let mut cluster = Self::unstarted(count, flags);
        cluster.form(&["--init"]);
        cluster
    }

    /// Creates `count` nodes without starting them. `flags` apply to every start.
    pub(crate) fn unstarted(count: usize, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut cluster = Self { nodes: Vec::new(), dir };
        cluster.add(count, flags);
        cluster
    }

    /// Adds `count` unstarted nodes.
    pub(crate) fn add(&mut self, count: usize, flags: &[&str]) {
        let numbers = self.nodes.len() + 1..=self.nodes.len() + count;
        let node = |number| Node::new(self.dir.path(), &format!("n{number}")).with_flags(flags);
        self.nodes.extend(numbers.map(node));
    }

    /// Starts all nodes and forms a cluster. The first node gets `founder_flags`.
    pub(crate) fn form(&mut self, founder_flags: &[&str]) {
        let seed = self.nodes[0].peer.clone();
        self.form_with_seed(founder_flags, &seed);
    }

    /// Like [`Self::form`], but the other nodes join through `seed`.
    pub(crate) fn form_with_seed(&mut self, founder_flags: &[&str], seed: &str) {
        self.nodes[0].start(founder_flags);
        self.join(1, seed);
    }

    /// Starts `nodes[from..]` with `--join`, without committing the change.
    pub(crate) fn start_joining(&mut self, from: usize, seed: &str) {
        for node in &mut self.nodes[from..] {
            node.start(&["--join", seed]);
        }
    }

    /// Joins `nodes[from..]` in a single ring change, and waits until all nodes are ready.
    pub(crate) fn join(&mut self, from: usize, seed: &str) {
        self.start_joining(from, seed);
        let version = self.wait_for_plan(self.nodes.len() - from);
        assert_success(&self.nodes[0].cli(&["cluster", "commit", "--version", &version]));
        self.nodes.iter().for_each(Self::wait_settled);
        self.wait_ready();
    }

    /// Waits until at least `joins` nodes are staged to join, and returns the version to commit.
    fn wait_for_plan(&self, joins: usize) -> String {
        wait_until("all joins are staged", || {
            let text = stdout(&self.nodes[0].cli(&["cluster", "plan"]));
            let staged = text.lines().filter(|line| line.starts_with("join ")).count();
            version_to_commit(&text).filter(|_| staged >= joins)
        })
    }

    /// Waits until a node is a member and sees a settled ring.
    pub(crate) fn wait_settled(node: &Node) {
        wait_until(&format!("{} sees a settled ring", node.name), || {
            let document = Self::document(node)?;
            let is_member = document["ring_version"].as_u64()? > 1;
            (is_member && document["transition"].is_null()).then_some(())
        });
    }

    /// Waits until every node is ready, sees all members as up, and can read from them.
    pub(crate) fn wait_ready(&self) {
        self.wait_up_and(Self::reaches_all);
    }

    /// Waits until every node is ready and sees all members as up. Unlike `wait_ready`, this doesn't test
    /// reads, because a replica that is being refilled can't serve them yet.
    pub(crate) fn wait_up(&self) {
        self.wait_up_and(|_| true);
    }

    fn wait_up_and(&self, is_ready: fn(&Node) -> bool) {
        for node in &self.nodes {
            wait_until(&format!("{} serves the whole cluster", node.name), || {
                let ready = Request::get("/readyz").try_send(&node.http)?;
                let members = Self::states(node)?;
                let all_up = members.len() == self.nodes.len()
                    && members.iter().all(|(_, state)| state == "up");
                (ready.status == 200 && all_up && is_ready(node)).then_some(())
            });
        }
    }

    /// Reads a few absent keys from all replicas, to check that every shard is connected. `/readyz` isn't
    /// enough, because a restarted node reports ready before its peers notice that it is back.
    fn reaches_all(node: &Node) -> bool {
        (0..8).all(|number| {
            let probe = Request::get(format!("/v1/kv/absent/{number}?r=all"));
            probe.try_send(&node.http).is_some_and(|response| response.status == 404)
        })
    }

    /// Waits until `observer` sees `peer` as down.
    pub(crate) fn wait_down(&self, observer: usize, peer: &str) {
        let node = &self.nodes[observer];
        wait_until(&format!("{} sees {peer} down", node.name), || {
            let members = Self::states(node)?;
            members.iter().any(|(name, state)| name == peer && state == "down").then_some(())
        });
    }

    /// Fetches a node's view of the cluster.
    pub(crate) fn document(node: &Node) -> Option<Value> {
        let response = Request::get("/v1/cluster").try_send(&node.http)?;
        serde_json::from_slice(&response.body).ok()
    }

    /// Waits until `stator verify` passes, or returns its output as the error.
    pub(crate) fn converge(&self, timeout: &str) -> Result<(), String> {
        let mut verify = self.nodes[0].cli_command(&["verify", "--timeout", timeout]);
        let output = verify.output().expect("the binary was built");
        if output.status.success() {
            return Ok(());
        }
        Err(format!("not converged after {timeout}: {}{}", stdout(&output), stderr(&output)))
    }

    /// Fetches the name and state of each member, as seen by `node`.
    pub(crate) fn states(node: &Node) -> Option<Vec<(String, String)>> {
        let document = Self::document(node)?;
        let members = document["members"].as_array()?;
        let text = |value: &Value| value.as_str().map(str::to_owned);
        members
            .iter()
            .map(|member| Some((text(&member["name"])?, text(&member["state"])?)))
            .collect()
    }

    /// Keeps the nodes' data and logs for debugging.
    pub(crate) fn keep_data(&mut self) {
        self.dir.disable_cleanup(true);
        eprintln!("data and logs of the nodes are kept in {}", self.dir.path().display());
    }
}

/// Extracts the version from the output of `stator cluster plan`, if there is anything to commit.
pub(crate) fn version_to_commit(plan: &str) -> Option<String> {
    let command = plan.lines().find(|line| line.starts_with("commit it with:"))?;
    Some(command.rsplit_once("--version ")?.1.to_owned())
}
