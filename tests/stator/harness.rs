//! The integration test harness: runs nodes and commands as processes, sends raw HTTP, and polls with a
//! deadline. `benches/always_on` uses it too.
//!
//! The harness retries nothing: a retry could hide a wrong answer, or apply a write twice. Instead, timeouts are
//! long enough to outlast a stalled machine, and tests poll with [`wait_until`] for anything asynchronous.

mod cluster;
mod http;
mod node;
mod process;
mod redis;
mod stalls;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

pub(crate) use cluster::{Cluster, version_to_commit};
pub(crate) use http::{Request, Response, encode, json_lines};
pub(crate) use node::{Node, REQUEST_TIMEOUT};
pub(crate) use process::{BINARY, free_ports, in_shell, stator};
pub(crate) use redis::Redis;
pub(crate) use stalls::StallWatch;

/// The timeout for anything that is expected to finish.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_mins(1);

/// The partitions of a test cluster. With the default of 1,024, a dev build spends seconds on each pass over them.
pub(crate) const PARTITIONS: usize = if cfg!(debug_assertions) { 64 } else { 256 };
/// A cluster secret that passes for one from `stator secret`.
pub(crate) const SECRET: &str = "q7Vh0xKc3mZt-Ry9LwEu2NfB_8sJdPa5GiXo1TkMe6Y";

/// Sets a stop flag on drop, so that scoped threads end even if the test panics.
pub(crate) struct StopGuard<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Finds one of `names` on the `PATH`, for a check that needs more than a Rust toolchain. If there is none, the
/// caller skips the check. With `CI=true` the test fails instead, so that a skipped check can't break unnoticed.
pub(crate) fn optional_program(names: &[&str]) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let program = std::env::split_paths(&path)
        .flat_map(|dir| names.iter().map(move |name| dir.join(name)))
        .find(|candidate| candidate.is_file());
    if program.is_none() {
        let names = names.join(" or ");
        let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
        assert!(!is_ci, "with CI=true no test may be skipped: install {names}");
        eprintln!("skipped: {names} is not installed");
    }
    program
}

/// Gives a command on one object the longest timeout, unless it sets its own. By default, the command gives up
/// after five seconds, which two stalls in a row exceed.
fn extend_timeout(command: &mut Command) {
    let arguments: Vec<_> = command.get_args().map(|argument| argument.to_string_lossy()).collect();
    let [name, _bucket, _key, ..] = &arguments[..] else { return };
    let excludes_flag = |argument: &str| {
        argument == "--" || argument.starts_with("--timeout") || argument.starts_with("--prefix")
    };
    if matches!(&**name, "put" | "get" | "delete")
        && !arguments.iter().any(|argument| excludes_flag(argument))
    {
        command.arg(format!("--timeout={}s", REQUEST_TIMEOUT.as_secs()));
    }
}

/// Runs a command to completion with the given bytes on stdin.
pub(crate) fn run_with_stdin(mut command: Command, stdin: &[u8]) -> Output {
    extend_timeout(&mut command);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the binary was built");
    let mut pipe = child.stdin.take().expect("stdin is piped");
    let bytes = stdin.to_vec();
    let stdin_writer = std::thread::spawn(move || {
        // A command that rejects its arguments exits without reading stdin.
        let _ = pipe.write_all(&bytes);
    });
    let pid = Pid::from_child(&child);
    let (sender, receiver) = channel();
    std::thread::spawn(move || sender.send(child.wait_with_output()));
    let output = receiver.recv_timeout(2 * TEST_TIMEOUT).unwrap_or_else(|_| {
        // Don't let a hung command outlive its test.
        let _ = kill_process(pid, Signal::KILL);
        panic!("{command:?} did not end within {} s", 2 * TEST_TIMEOUT.as_secs())
    });
    stdin_writer.join().expect("the stdin writer does not panic");
    output.expect("the command's output can be read")
}

/// Runs a command to completion.
pub(crate) fn run(command: Command) -> Output {
    run_with_stdin(command, b"")
}

/// Calls `poll` until it returns a value. Panics with `description` on timeout.
pub(crate) fn wait_until<T>(description: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TEST_TIMEOUT;
    // Many polls start a process, so frequent ones would take a whole core during a long wait.
    let mut pause = Duration::from_millis(25);
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "{description}: not within {} s",
            TEST_TIMEOUT.as_secs()
        );
        std::thread::sleep(pause);
        pause = (pause + pause / 10).min(Duration::from_millis(500));
    }
}

/// Asserts that a command succeeded, and returns its stdout.
pub(crate) fn assert_success(output: &Output) -> String {
    assert!(output.status.success(), "{}{}", stdout(output), stderr(output));
    stdout(output)
}

/// Asserts a command's exit status, and that its stderr has each of `phrases`.
#[track_caller]
pub(crate) fn assert_exit(output: &Output, status: i32, phrases: &[&str]) {
    let errors = stderr(output);
    assert_eq!(output.status.code(), Some(status), "{errors}");
    assert!(phrases.iter().all(|phrase| errors.contains(phrase)), "{phrases:?}: {errors}");
}

/// Parses a command's stdout as JSON.
pub(crate) fn json(output: &Output) -> Value {
    let parsed = serde_json::from_slice(&output.stdout);
    parsed.unwrap_or_else(|error| panic!("{error}: {}{}", stdout(output), stderr(output)))
}

/// Resolves a path relative to the repository root.
pub(crate) fn path(name: impl AsRef<Path>) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// Reads a file relative to the repository root.
pub(crate) fn read(name: impl AsRef<Path>) -> String {
    let path = path(name);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// A command's stderr as text.
pub(crate) fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A command's stdout as text.
pub(crate) fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}
