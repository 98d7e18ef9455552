//! One node: a process of the binary, its directory, its ports.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::harness::{Answer, Request, answered, behind, free_ports, run, run_with, stator, until};

/// For nodes that must answer as fast as by default.
pub(crate) const DEFAULT_DEADLINE: [&str; 2] = ["--request-timeout", "2s"];

/// A node. Dropping it kills its process.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) peer: String,
    pub(crate) http: String,
    pub(crate) resp: String,
    pub(crate) data: PathBuf,
    /// Flags of every start.
    settings: Vec<String>,
    log: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// A node that is not started yet, with a directory and a log below `dir`.
    pub(crate) fn new(dir: &Path, name: &str) -> Self {
        let port = free_ports(3);
        Self {
            name: name.to_owned(),
            peer: format!("127.0.0.1:{port}"),
            http: format!("127.0.0.1:{}", port + 1),
            resp: format!("127.0.0.1:{}", port + 2),
            data: dir.join(name),
            settings: Vec::new(),
            log: dir.join(format!("{name}.log")),
            child: None,
        }
    }

    /// A node that is a cluster of its own, started with these flags and ready, and its directory.
    pub(crate) fn alone(flags: &[&str]) -> (TempDir, Self) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut node = Self::new(dir.path(), "n1");
        node.start(flags);
        node.wait_ready();
        (dir, node)
    }

    /// Waits until it says that it is ready.
    pub(crate) fn wait_ready(&self) {
        until(&format!("{} is ready", self.name), || {
            Request::get("/readyz").try_send(&self.http).filter(|answer| answer.status == 200)
        });
    }

    /// The same node, which is started with these flags from now on.
    pub(crate) fn with(mut self, settings: &[&str]) -> Self {
        self.settings.extend(settings.iter().map(|&setting| setting.to_owned()));
        self
    }

    /// The command that starts it.
    pub(crate) fn command(&self, more: &[&str]) -> Command {
        let mut command = stator(&["serve", "--name", &self.name, "--peer", &self.peer]);
        command.args(["--http", &self.http]);
        command.args(["--resp", &self.resp, "--shards", "2", "--data"]).arg(&self.data);
        command.args(&self.settings).args(more);
        // Most requests outlast a machine that stands still for three seconds.
        command.env("STATOR_REQUEST_TIMEOUT", "4s");
        // A quarter of the default, since an unoptimised build spends seconds on each pass over all partitions.
        if more.contains(&"--init") {
            command.env("STATOR_PARTITIONS", "256");
        }
        command
    }

    /// Starts it, and waits until its HTTP API answers.
    pub(crate) fn start(&mut self, more: &[&str]) {
        self.start_as(self.command(more));
    }

    /// The same, from a shell that allows its children so many open files, and that they ask for
    /// more.
    pub(crate) fn start_with_few_files(&mut self, files: u32, more: &[&str]) {
        self.start_behind(&format!("ulimit -Sn {files}"), more);
    }

    /// The same, from one that allows its children no more than so many.
    pub(crate) fn start_within_files(&mut self, files: u32, more: &[&str]) {
        self.start_behind(&format!("ulimit -n {files}"), more);
    }

    /// The same, from one that has run `setup`.
    pub(crate) fn start_behind(&mut self, setup: &str, more: &[&str]) {
        self.start_as(behind(setup, &self.command(more)));
    }

    fn start_as(&mut self, mut command: Command) {
        let log = File::options().create(true).append(true).open(&self.log);
        let log = log.expect("the directory is writable");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().expect("the binary was built"));
        until(&format!("{} answers", self.name), || {
            self.assert_running();
            // A node that requires TLS says so.
            Request::get("/livez").try_send(&self.http).filter(|it| [200, 400].contains(&it.status))
        });
    }

    /// Kills it as a power cut would: no signal that it could handle.
    pub(crate) fn kill(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        child.kill().expect("the process is ours");
        child.wait().expect("a killed process ends");
    }

    /// The process's id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("the node was started").id()
    }

    /// Stops all of its threads where they are, and waits until they are: a signal that was sent
    /// has not arrived yet.
    pub(crate) fn stand_still(&self) {
        self.signal(Signal::STOP);
        until("every thread stands still", || {
            if !cfg!(target_os = "linux") {
                let mut ps = Command::new("ps");
                ps.args(["-o", "state=", "-p", &self.pid().to_string()]);
                return run(ps).stdout.contains(&b'T').then_some(());
            }
            let threads = std::fs::read_dir(format!("/proc/{}/task", self.pid())).ok()?;
            let mut stats = threads.map(|thread| {
                std::fs::read_to_string(thread.expect("the process is there").path().join("stat"))
            });
            // The state follows the name, which is in parentheses and may hold any of them.
            let stands =
                |stat: String| stat.rsplit_once(") ").is_some_and(|it| it.1.starts_with('T'));
            stats.all(|stat| stat.is_ok_and(stands)).then_some(())
        });
    }

    /// Lets it go on after [`Self::stand_still`].
    pub(crate) fn go_on(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends a signal to its process.
    pub(crate) fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.pid().cast_signed()).expect("a process has an id");
        kill_process(pid, signal).expect("the process is ours");
    }

    /// Stops it as an operator does, and waits for its end.
    pub(crate) fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }

    /// Deletes what a dead node has stored, but not who it is.
    pub(crate) fn lose_store(&self) {
        assert!(self.child.is_none(), "{} still runs", self.name);
        std::fs::remove_dir_all(self.data.join("store")).expect("a node that ran has a store");
    }

    /// Waits for the process to end by itself.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("the node was started");
        until("the node ends", || child.try_wait().expect("the process is ours"))
    }

    /// What it has logged.
    pub(crate) fn logged(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Sends a request over a connection of its own.
    pub(crate) fn send(&self, request: &Request) -> Answer {
        let is_failure =
            |answer: &Option<Answer>| answer.as_ref().is_none_or(|it| it.status >= 500);
        let answer = answered(|| request.try_send(&self.http), is_failure);
        answer.unwrap_or_else(|| panic!("{} gave no answer", self.name))
    }

    /// The crate's client of its HTTP API.
    pub(crate) fn api(&self) -> stator_client::Client {
        stator_client::Client::new(self.http.parse().expect("the harness made the address"))
    }

    /// A command that talks to this node, not yet run.
    pub(crate) fn client(&self, arguments: &[&str]) -> Command {
        let mut command = stator(arguments);
        command.env("STATOR_ENDPOINT", format!("http://{}", self.http));
        command
    }

    /// Runs a command against this node.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        run(self.client(arguments))
    }

    /// Runs a command against this node with these bytes on stdin.
    pub(crate) fn cli_with(&self, arguments: &[&str], stdin: &[u8]) -> Output {
        run_with(self.client(arguments), stdin)
    }

    /// Fails if it has ended by itself.
    pub(crate) fn assert_running(&mut self) {
        if let Some(status) = self.ended() {
            panic!("{} ended by itself ({status}): {}", self.name, self.logged());
        }
    }

    /// How it has ended by itself, if it has.
    pub(crate) fn ended(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().expect("the process is ours")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let Some(child) = &mut self.child else { return };
        let _ = child.kill();
        let _ = child.wait();
        if std::thread::panicking() {
            eprintln!("--- log of {}\n{}", self.name, self.logged());
        }
    }
}
