//! A node under test: its process, data directory and ports.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::harness::process::{BINARY, isolated_command};
use crate::harness::{
    PARTITIONS, Request, Response, free_ports, in_shell, run, run_with_stdin, stator, wait_until,
};

/// The longest timeout that a node accepts, so that requests outlast a stalled machine.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A node. Dropping it kills its process.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) peer: String,
    pub(crate) http: String,
    pub(crate) resp: String,
    /// The address on which the ports of `http` and `resp` listen.
    pub(crate) client_host: &'static str,
    pub(crate) data: PathBuf,
    /// The binary to run on the next start.
    pub(crate) binary: PathBuf,
    /// Flags passed on every start.
    flags: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// Creates an unstarted node, with its data and log under `dir`.
    pub(crate) fn new(dir: &Path, name: &str) -> Self {
        let port = free_ports(3);
        Self {
            name: name.to_owned(),
            peer: format!("127.0.0.1:{port}"),
            http: format!("127.0.0.1:{}", port + 1),
            resp: format!("127.0.0.1:{}", port + 2),
            client_host: "127.0.0.1",
            data: dir.join(name),
            binary: BINARY.into(),
            flags: Vec::new(),
            log: dir.join(format!("{name}.log")),
            child: None,
        }
    }

    /// Starts a single-node cluster with `flags` and waits until it is ready. Also returns its directory.
    pub(crate) fn standalone(flags: &[&str]) -> (TempDir, Self) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut node = Self::new(dir.path(), "n1");
        node.start(flags);
        node.wait_ready();
        (dir, node)
    }

    /// Waits until `/readyz` succeeds.
    pub(crate) fn wait_ready(&self) {
        wait_until(&format!("{} is ready", self.name), || {
            Request::get("/readyz").try_send(&self.http).filter(|response| response.status == 200)
        });
    }

    /// Adds flags that apply to every start.
    pub(crate) fn with_flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|&flag| flag.to_owned()));
        self
    }

    /// Builds the node's `stator serve` command.
    pub(crate) fn command(&self, extra_flags: &[&str]) -> Command {
        let mut command = isolated_command(&self.binary);
        command.args(["serve", "--name", &self.name, "--peer", &self.peer]);
        for (flag, address) in [("--http", &self.http), ("--resp", &self.resp)] {
            command.arg(flag).arg(address.replace("127.0.0.1", self.client_host));
        }
        command.args(["--shards", "2", "--data"]).arg(&self.data);
        command.args(&self.flags).args(extra_flags);
        command.env("STATOR_REQUEST_TIMEOUT", format!("{REQUEST_TIMEOUT:?}"));
        let is_first = !self.data.exists() && !extra_flags.contains(&"--join");
        if is_first || extra_flags.contains(&"--init") {
            command.env("STATOR_PARTITIONS", PARTITIONS.to_string());
        }
        command
    }

    /// Starts the node, and waits until its HTTP API responds.
    pub(crate) fn start(&mut self, extra_flags: &[&str]) {
        self.spawn(self.command(extra_flags));
    }

    /// Like [`Self::start`], but with a soft limit on open files, which the node may raise.
    pub(crate) fn start_with_soft_file_limit(&mut self, limit: u32, extra_flags: &[&str]) {
        self.start_in_shell(&format!("ulimit -Sn {limit}"), extra_flags);
    }

    /// Like [`Self::start`], but with a hard limit on open files.
    pub(crate) fn start_with_hard_file_limit(&mut self, limit: u32, extra_flags: &[&str]) {
        self.start_in_shell(&format!("ulimit -n {limit}"), extra_flags);
    }

    /// Like [`Self::start`], but from a shell that first runs `setup`.
    pub(crate) fn start_in_shell(&mut self, setup: &str, extra_flags: &[&str]) {
        self.spawn(in_shell(setup, &self.command(extra_flags)));
    }

    fn spawn(&mut self, mut command: Command) {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.expect("the directory is writable");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().expect("the binary was built"));
        wait_until(&format!("{} answers", self.name), || {
            self.assert_running();
            // A node that requires TLS responds to plain HTTP with 400.
            Request::get("/livez")
                .try_send(&self.http)
                .filter(|response| [200, 400].contains(&response.status))
        });
    }

    /// Kills the node with SIGKILL, so that it can't shut down cleanly.
    pub(crate) fn kill(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        child.kill().expect("the process is ours");
        child.wait().expect("a killed process ends");
    }

    /// The process's id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node was started").id()
    }

    /// Sends SIGSTOP and waits until every thread has stopped, since signals are delivered asynchronously.
    pub(crate) fn freeze(&self) {
        self.signal(Signal::STOP);
        wait_until("every thread has stopped", || {
            if !cfg!(target_os = "linux") {
                let mut ps = Command::new("ps");
                ps.args(["-o", "state=", "-p", &self.pid().to_string()]);
                return run(ps).stdout.contains(&b'T').then_some(());
            }
            let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid())).ok()?;
            let mut stats = threads.map(|thread| {
                std::fs::read_to_string(thread.expect("the process is there").path().join("stat"))
            });
            // The state follows the parenthesised name, which may itself contain parentheses.
            let is_stopped =
                |stat: String| stat.rsplit_once(") ").is_some_and(|parts| parts.1.starts_with('T'));
            stats.all(|stat| stat.is_ok_and(is_stopped)).then_some(())
        });
    }

    /// Resumes the node after [`Self::freeze`].
    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends a signal to the node's process.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid().cast_signed()).expect("a process has an id");
        kill_process(pid, signal).expect("the process is ours");
    }

    /// Stops the node gracefully with SIGTERM, and waits for it to exit.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Deletes a stopped node's store, but keeps its identity.
    pub(crate) fn lose_store(&self) {
        assert!(self.child.is_none(), "{} still runs", self.name);
        std::fs::remove_dir_all(self.data.join("store")).expect("a node that ran has a store");
    }

    /// Waits for the process to exit.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the node was started");
        wait_until("the node ends", || child.try_wait().expect("the process is ours"))
    }

    /// The node's log so far.
    pub(crate) fn read_log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends a request on a new connection.
    pub(crate) fn send(&self, request: &Request) -> Response {
        request.try_send(&self.http).unwrap_or_else(|| panic!("{} did not respond", self.name))
    }

    /// A `stator_client` client for the node's HTTP API.
    pub(crate) fn api(&self) -> stator_client::Client {
        stator_client::Client::new(self.http.parse().expect("the harness made the address"))
    }

    /// Builds a `stator` command that targets this node.
    pub(crate) fn cli_command(&self, arguments: &[&str]) -> Command {
        let mut command = stator(arguments);
        command.env("STATOR_ENDPOINT", format!("http://{}", self.http));
        command
    }

    /// Runs a command against this node.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        run(self.cli_command(arguments))
    }

    /// Like [`Self::cli`], but splits `line` into arguments at spaces, and runs it in the folder of the node's files.
    pub(crate) fn run_line(&self, line: &str) -> Output {
        let mut command = self.cli_command(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(self.data.parent().expect("the data is in a folder"));
        run(command)
    }

    /// Runs a command against this node with these bytes on stdin.
    pub(crate) fn cli_with_stdin(&self, arguments: &[&str], stdin: &[u8]) -> Output {
        run_with_stdin(self.cli_command(arguments), stdin)
    }

    /// Panics if the node has exited on its own.
    pub(crate) fn assert_running(&mut self) {
        if let Some(status) = self.exit_status() {
            panic!("{} ended by itself ({status}): {}", self.name, self.read_log());
        }
    }

    /// The exit status, if the node has exited on its own.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().expect("the process is ours")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let Some(child) = &mut self.child else { return };
        let _ = child.kill();
        let _ = child.wait();
        if std::thread::panicking() {
            eprintln!("--- log of {}\n{}", self.name, self.read_log());
        }
    }
}
