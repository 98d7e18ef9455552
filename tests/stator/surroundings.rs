//! A node among the other programs of its machine: their signals, their end, and the disk that they fill.

use std::fs;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use crate::harness::{Node, Request, succeeds, until};

fn wait_for_log(node: &Node, text: &str, count: usize) {
    until(text, || (node.logged().matches(text).count() >= count).then_some(()));
}

#[test]
fn sighup_reloads_the_log_level_and_reopens_the_audit_log() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (config, audit) = (dir.path().join("stator.toml"), dir.path().join("audit.log"));
    let configure = |lines: &str| {
        fs::write(&config, format!("audit_log = \"audit.log\"\n{lines}")).expect("writable");
    };
    configure("log = \"error\"");
    let (_data, mut node) = Node::alone(&["--config", config.to_str().expect("plain")]);
    assert!(!node.logged().contains("INFO"), "{}", node.logged());

    fs::rename(&audit, dir.path().join("audit.log.1")).expect("rotated");
    configure("log = \"info\"\nmax_buckets = 7");
    node.signal(Signal::HUP);
    wait_for_log(&node, "SIGHUP: reloaded", 1);
    assert!(node.logged().contains("a restart is needed for the changes to max_buckets\n"));
    assert!(audit.exists());

    for (count, mistake) in (1..).zip(["log = \"eror\"", "log = ", "lgo = \"off\""]) {
        configure(mistake);
        node.signal(Signal::HUP);
        wait_for_log(&node, "the log level stays as it is", count);
    }
    succeeds(&node.cli(&["put", "carts", "alice", "milk"]));
    assert!(node.stop().success());
    assert!(node.logged().contains("SIGTERM: finishing requests"), "the level is still info");
}

#[test]
fn a_node_stops_with_a_parent_that_is_killed() {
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
    until("the node stops", || Request::get("/livez").try_send(&node.http).is_none().then_some(()));
}

/// Every write to `/dev/full` fails as on a full disk.
#[cfg(target_os = "linux")]
#[test]
fn a_node_starts_and_serves_without_room_for_its_identity() {
    use crate::harness::{run, stderr};

    let (_dir, mut node) = Node::alone(&[]);
    for key in ["alice", "bob"] {
        succeeds(&node.cli(&["put", "carts", key, "milk"]));
    }
    node.stop();
    let identity = node.data.join("identity");
    let deny = |name: &str| {
        let _ = fs::remove_file(identity.join(name));
        std::os::unix::fs::symlink("/dev/full", identity.join(name)).expect("linked");
    };
    for name in ["node.tmp", "cluster.tmp", "cluster.spare"] {
        deny(name);
    }
    node.start(&[]);
    node.wait_ready();
    wait_for_log(&node, "wait, since the disk is full", 1);
    succeeds(&node.cli(&["delete", "carts", "bob"]));
    assert_eq!(succeeds(&node.cli(&["get", "carts", "alice"])), "milk");
    assert!(node.stop().success(), "a save that waits for room does not keep the process");

    // If no released space helps, the start ends with advice and has lost nothing.
    deny("node.spare");
    let told = stderr(&run(node.command(&[])));
    assert!(told.contains("released some") && told.contains("free some disk space"), "{told}");
    for name in ["node.tmp", "node.spare", "cluster.tmp", "cluster.spare"] {
        fs::remove_file(identity.join(name)).expect("removed");
    }
    node.start(&[]);
    node.wait_ready();
    assert_eq!(succeeds(&node.cli(&["get", "carts", "alice"])), "milk");
    assert_eq!(node.cli(&["get", "carts", "bob"]).status.code(), Some(4));
}
