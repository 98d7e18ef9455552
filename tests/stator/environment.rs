//! How a node reacts to its environment: signals, its parent's exit, and a full disk.

use std::fs;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::harness::{Node, Request, assert_success, wait_until};

fn wait_for_log(node: &Node, text: &str, count: usize) {
    wait_until(text, || (node.read_log().matches(text).count() >= count).then_some(()));
}

#[test]
fn sighup_reloads_log_level_and_reopens_audit_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (config, audit) = (dir.path().join("stator.toml"), dir.path().join("audit.log"));
    let configure = |lines: &str| {
        fs::write(&config, format!("audit_log = \"audit.log\"\n{lines}")).expect("writable");
    };
    configure("log = \"error\"");
    let (_data, mut node) = Node::standalone(&["--config", config.to_str().expect("plain")]);
    assert!(!node.read_log().contains("INFO"), "{}", node.read_log());

    fs::rename(&audit, dir.path().join("audit.log.1")).expect("rotated");
    configure("log = \"info\"\nmax_buckets = 7");
    node.signal(Signal::HUP);
    wait_for_log(&node, "SIGHUP: reloaded", 1);
    assert!(node.read_log().contains("a restart is needed for the changes to max_buckets\n"));
    assert!(audit.exists());

    for (count, bad_config) in (1..).zip(["log = \"eror\"", "log = ", "lgo = \"off\""]) {
        configure(bad_config);
        node.signal(Signal::HUP);
        wait_for_log(&node, "the log level stays as it is", count);
    }
    assert_success(&node.cli(&["put", "carts", "alice", "milk"]));
    assert!(node.stop().success());
    assert!(node.read_log().contains("SIGTERM: finishing requests"), "the level is still info");
}

#[test]
fn node_stops_when_parent_is_killed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = Node::new(dir.path(), "n1");
    let serve = node.command(&[]);
    let mut parent = Command::new("sh");
    parent.args(["-c", "\"$0\" \"$@\" --stop-with-parent $$ & wait"]);
    parent.arg(serve.get_program()).args(serve.get_args());
    let mut parent = parent.stderr(Stdio::null()).spawn().expect("there is a shell");
    node.wait_ready();
    parent.kill().expect("the process is ours");
    parent.wait().expect("it ends");
    wait_until("the node stops", || {
        Request::get("/livez").try_send(&node.http).is_none().then_some(())
    });
}

/// Simulates a full disk with `/dev/full`, on which every write fails with `ENOSPC`.
#[cfg(target_os = "linux")]
#[test]
fn node_serves_without_space_for_identity_files() {
    use crate::harness::{run, stderr};

    let (_dir, mut node) = Node::standalone(&[]);
    for key in ["alice", "bob"] {
        assert_success(&node.cli(&["put", "carts", key, "milk"]));
    }
    node.stop();
    let identity = node.data.join("identity");
    let make_full = |name: &str| {
        let _ = fs::remove_file(identity.join(name));
        std::os::unix::fs::symlink("/dev/full", identity.join(name)).expect("linked");
    };
    for name in ["node.tmp", "cluster.tmp", "cluster.spare"] {
        make_full(name);
    }
    node.start(&[]);
    node.wait_ready();
    wait_for_log(&node, "wait, since the disk is full", 1);
    assert_success(&node.cli(&["delete", "carts", "bob"]));
    assert_eq!(assert_success(&node.cli(&["get", "carts", "alice"])), "milk");
    assert!(node.stop().success(), "a save that waits for space must not block shutdown");

    // If releasing the spare file doesn't help, startup fails with advice and loses no data.
    make_full("node.spare");
    let errors = stderr(&run(node.command(&[])));
    assert!(
        errors.contains("released some") && errors.contains("free some disk space"),
        "{errors}"
    );
    for name in ["node.tmp", "node.spare", "cluster.tmp", "cluster.spare"] {
        fs::remove_file(identity.join(name)).expect("removed");
    }
    node.start(&[]);
    node.wait_ready();
    assert_eq!(assert_success(&node.cli(&["get", "carts", "alice"])), "milk");
    assert_eq!(node.cli(&["get", "carts", "bob"]).status.code(), Some(4));
}
