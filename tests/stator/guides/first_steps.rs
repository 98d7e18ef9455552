//! Runs the `console` blocks of "Get started". Together with the test of the `sh` examples, this covers every
//! shell sample in the introductory pages.

use std::process::{Child, Command, Stdio};

use super::markdown::Page;
use super::session::Session;
use crate::harness::{
    Cluster, Node, PARTITIONS, assert_success, free_ports, optional_program, read, run, stator,
    stdout, wait_until,
};

const GET_STARTED: &str = "docs/get-started.md";

/// Samples that trigger a build, and are therefore run by CI rather than by these tests.
const RUN_BY_CI: [&str; 2] = ["cargo run -- demo", "cargo test --workspace"];

/// Extracts a page's `console` lines, except those in `RUN_BY_CI`.
fn console_lines(file: &str) -> Vec<String> {
    let mut lines = Page::parse(&read(file)).lines_in("console");
    for line in &mut lines {
        *line = line.trim_start_matches("$ ").to_owned();
    }
    lines.retain(|line| !RUN_BY_CI.iter().any(|start| line.starts_with(start)));
    lines
}

/// Splits the samples into those for the running demo and those that start nodes manually.
fn split_samples() -> (Vec<String>, Vec<String>) {
    let mut lines = console_lines(GET_STARTED);
    let secret = lines.iter().position(|line| line.starts_with("stator secret"));
    let manual = lines.split_off(secret.expect("a new cluster begins with its secret"));
    (lines, manual)
}

#[test]
fn every_sample_is_tested() {
    for file in ["README.md", GET_STARTED, "docs/recipes.md"] {
        for language in Page::parse(&read(file)).languages() {
            let is_known = ["sh", "console", "text"].contains(&language);
            assert!(is_known, "{file}: no test runs blocks marked {language:?}; use `sh`");
        }
        let lines = console_lines(file);
        assert!(file == GET_STARTED || lines.is_empty(), "{file}: no test runs {lines:?}");
    }
    let ci = read(".ci/run");
    for sample in RUN_BY_CI {
        assert!(ci.lines().any(|line| line.trim_start().starts_with(sample)), "{sample}");
    }
}

#[test]
fn writes_continue_after_node_is_killed() {
    let mut cluster = Cluster::three();
    for line in split_samples().0 {
        if line.starts_with("alias ") {
            assert!(version_via_alias(&line).starts_with("stator "));
        } else if line.starts_with("kill -9 ") {
            assert_finds_only(&line, &cluster.nodes[1]);
            cluster.nodes[1].kill();
            cluster.wait_down(0, "n2");
        } else {
            Session::new(&cluster)
                .execute(&line)
                .unwrap_or_else(|reason| panic!("{line}\n{reason}"));
        }
    }
}

/// Defines the alias and runs `stator --version` through it. Uses a temporary directory in which
/// `target/debug/stator` links to the binary under test.
fn version_via_alias(alias: &str) -> String {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let debug = dir.path().join("target/debug");
    std::fs::create_dir_all(&debug).expect("writable");
    std::os::unix::fs::symlink(stator(&[]).get_program(), debug.join("stator")).expect("writable");
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{alias}\ncd /\nstator --version")).current_dir(&dir);
    assert_success(&run(shell))
}

/// Runs the sample's `pgrep` without its `kill`, so that a wrong pattern can't kill an unrelated process.
fn assert_finds_only(kill: &str, node: &Node) {
    let pattern = kill.split('\'').nth(1).expect("a quoted pattern");
    assert_eq!(kill, format!("kill -9 \"$(pgrep -f '{pattern}')\""));
    let pattern = pattern.replace("127.0.0.1:7421", &node.http);
    let Some(pgrep) = optional_program(&["pgrep"]) else { return };
    let output = Command::new(pgrep).args(["-f", &pattern]).output().expect("pgrep runs");
    assert_eq!(stdout(&output).trim(), node.pid().to_string());
}

/// A process that a sample has started with `&`.
struct Job(Child);

impl Drop for Job {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A real shell in which `stator` is the binary under test, and ports 74xx are remapped to free ones.
struct Terminal {
    dir: tempfile::TempDir,
    base_port: u16,
    exports: Vec<String>,
}

impl Terminal {
    fn command(&self, line: &str) -> Command {
        let mut script = format!(
            "export PATH=\"${{0%/*}}:$PATH\" STATOR_ENDPOINT=http://127.0.0.1:7411\n{}\n{line}",
            self.exports.join("\n")
        );
        // Replace the ports in two passes, since a free port may itself begin with 74.
        script = script.replace("127.0.0.1:74", "PORT-");
        for offset in 10..40 {
            let address = format!("127.0.0.1:{}", self.base_port + offset);
            script = script.replace(&format!("PORT-{offset}"), &address);
        }
        let binary = stator(&[]);
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(script).arg(binary.get_program()).current_dir(&self.dir);
        for (name, _) in binary.get_envs() {
            shell.env_remove(name);
        }
        shell
    }

    fn output(&self, line: &str) -> String {
        stdout(&run(self.command(line)))
    }
}

#[test]
fn manually_started_nodes_form_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut terminal = Terminal { dir, base_port: free_ports(40), exports: vec![] };
    let mut jobs = vec![];
    for line in split_samples().1 {
        if line.starts_with("export ") {
            terminal.exports.push(line);
        } else if let Some(server) = line.strip_suffix(" &") {
            let mut command = terminal.command(&format!("exec {server}"));
            if server.contains("--init") {
                command.env("STATOR_PARTITIONS", PARTITIONS.to_string());
            }
            command.stdout(Stdio::null()).stderr(Stdio::null());
            jobs.push(Job(command.spawn().expect("there is a shell")));
        } else if line == "stator cluster plan" {
            wait_until("both joins are staged", || {
                let plan = terminal.output(&line);
                (plan.lines().filter(|row| row.starts_with("join ")).count() == 2).then_some(())
            });
        } else {
            assert_success(&run(terminal.command(&line)));
        }
    }
    wait_until("all three nodes store a write", || {
        let is_member = terminal.output("stator locate carts mia").contains("n3");
        let put = run(terminal.command("stator put carts mia apple -w 3"));
        (is_member && put.status.success()).then_some(())
    });
}
