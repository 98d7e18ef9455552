//! Child processes. The test binary runs one of its own ignored tests, which sends messages to the parent on
//! stdout.

use std::io::{BufRead, BufReader, Lines};
use std::path::{Path, PathBuf};
use std::process::{self, ChildStdout, Command, Stdio};
use std::{env, io};

const DIR_ENV_VAR: &str = "STATOR_STORE_TEST_DIR";
const MESSAGE_PREFIX: &str = "word: ";

pub(crate) struct Child {
    process: process::Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Child {
    /// Starts the ignored test `name` on a store in `dir`.
    pub(crate) fn run(name: &str, dir: &Path) -> Self {
        let mut command = Command::new(env::current_exe().expect("a test binary has a path"));
        let command =
            command.args(["--exact", name, "--ignored", "--nocapture"]).env(DIR_ENV_VAR, dir);
        let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().expect("starts");
        let output = process.stdout.take().expect("stdout is piped");
        Self { process, output: BufReader::new(output).lines() }
    }

    /// Returns the child's next message, or `None` once it has exited.
    pub(crate) fn next_message(&mut self) -> Option<String> {
        let mut lines = self.output.by_ref().map_while(Result::ok);
        lines.find_map(|line| line.strip_prefix(MESSAGE_PREFIX).map(str::to_owned))
    }

    /// Kills the child with `SIGKILL`.
    pub(crate) fn kill(&mut self) {
        self.process.kill().expect("it is our child");
        self.process.wait().expect("it is our child");
    }

    /// Lets the child exit, and asserts that its test passed.
    pub(crate) fn finish(mut self) {
        drop(self.process.stdin.take());
        while let Some(line) = self.output.next().and_then(Result::ok) {
            println!("child: {line}");
        }
        assert!(self.process.wait().expect("it is our child").success());
    }

    /// In the child: returns the store directory, or `None` if the test was not started by a parent.
    pub(crate) fn dir() -> Option<PathBuf> {
        env::var_os(DIR_ENV_VAR).map(PathBuf::from)
    }

    /// In the child: sends a message to the parent. Starts a new line first, in case the test runner left one
    /// unfinished.
    pub(crate) fn send(message: &str) {
        println!("\n{MESSAGE_PREFIX}{message}");
    }

    /// In the child: waits until the parent closes stdin.
    pub(crate) fn wait_for_parent() {
        let mut line = String::new();
        io::stdin().read_line(&mut line).expect("readable");
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        // Fails harmlessly if the child has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
