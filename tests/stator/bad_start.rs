//! Nodes that must refuse to start or join, with a helpful error. Also covers a stop signal during startup.

use std::fs::Permissions;
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::{Cluster, Node, Request, assert_success, run, stator, stderr, wait_until};

/// Runs `serve` and asserts that it exits with `code` and prints `text` on stderr.
fn assert_fails(command: Command, code: i32, text: &str) {
    let output = run(command);
    let message = stderr(&output);
    assert_eq!(output.status.code(), Some(code), "{message}");
    assert!(message.contains("error: "), "{message}");
    assert!(message.contains(text), "{text:?} is not in: {message}");
}

#[test]
fn invalid_settings_are_reported() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = Node::new(dir.path(), "n1");
    let file = dir.path().join("stator.toml");
    std::fs::write(&file, "nmae = \"n1\"\n").expect("writable");
    let config = file.to_str().expect("plain");
    assert_fails(node.command(&["--config", config]), 2, "unknown key \"nmae\"");
    assert_fails(node.command(&["--weight", "0"]), 2, "weight can't be \"0\"");
    assert_fails(
        node.command(&["--join", "n2:1", "--engine", "paper"]),
        2,
        "engine can't be \"paper\"",
    );
    assert_fails(node.command(&["--trace-ratio", "1.5"]), 2, "trace_ratio can't be \"1.5\"");
    for endpoint in ["https://collector:4318", "collector:4318", "http://"] {
        assert_fails(node.command(&["--otlp-endpoint", endpoint]), 2, "otlp_endpoint can't be");
    }
    #[cfg(not(feature = "otlp"))]
    assert_fails(
        node.command(&["--otlp-endpoint", "http://127.0.0.1:4318"]),
        2,
        "cargo build --release --features otlp",
    );
    let mut command = node.command(&[]);
    command.env("STATOR_REPLICAS", "none");
    assert_fails(command, 2, "environment STATOR_REPLICAS");
    assert!(!node.data.exists(), "invalid settings must not create the data directory");
}

#[test]
fn exposed_node_requires_private_secret_and_init() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let data = dir.path().join("data");
    let serve = |extra_args: &[&str]| {
        let mut command = stator(&["serve", "--data"]);
        command.arg(&data).args(extra_args);
        command
    };
    let exposed_args = ["--http", "0.0.0.0:0", "--init"];
    assert_fails(serve(&exposed_args), 2, "stator secret");

    let secret = dir.path().join("secret");
    write_secret(&secret, 0o644);
    let mut command = serve(&exposed_args);
    command.env("STATOR_SECRET_FILE", &secret);
    assert_fails(command, 2, "chmod 600");

    write_secret(&secret, 0o600);
    let mut command = serve(&exposed_args[..2]);
    command.env("STATOR_SECRET_FILE", &secret);
    assert_fails(command, 2, "--init");
}

/// Writes a new secret to `path`, with the file permissions `mode`.
fn write_secret(path: &Path, mode: u32) {
    std::fs::write(path, assert_success(&run(stator(&["secret"])))).expect("writable");
    std::fs::set_permissions(path, Permissions::from_mode(mode)).expect("ours");
}

#[test]
fn reports_ports_and_directories_in_use() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut running = Node::new(dir.path(), "n1");
    running.start(&["--init"]);

    let mut second = Node::new(dir.path(), "n2");
    second.data.clone_from(&running.data);
    assert_fails(second.command(&[]), 1, "in use by another process");

    let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has free ports");
    let address = listener.local_addr().expect("it is bound").to_string();
    let third = Node::new(dir.path(), "n3");
    assert_fails(third.command(&["--http", &address]), 1, &address);
    assert_fails(third.command(&["--peer", &address]), 1, &address);
    assert_fails(
        third.command(&["--http", &third.peer]),
        1,
        "--peer and --http have the same address",
    );

    // Creating a directory under a file fails, which simulates a read-only disk.
    let mut fourth = Node::new(dir.path(), "n4");
    std::fs::write(dir.path().join("file"), b"").expect("writable");
    fourth.data = dir.path().join("file/data");
    assert_fails(fourth.command(&[]), 1, "can't be written");
    assert_eq!(running.send(&Request::get("/readyz")).status, 200);
}

#[test]
fn rejects_store_of_another_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut n1 = Node::new(dir.path(), "n1");
    let mut n2 = Node::new(dir.path(), "n2");
    n1.start(&["--init"]);
    n2.start(&["--init"]);
    n1.kill();
    n2.kill();
    std::fs::remove_dir_all(n1.data.join("store")).expect("ours");
    std::fs::rename(n2.data.join("store"), n1.data.join("store")).expect("ours");
    assert_fails(n1.command(&[]), 1, "store");
}

#[test]
fn only_replica_starts_on_a_missing_or_older_store_only_after_accept_loss() {
    let (dir, mut node) = Node::standalone(&[]);
    let store = node.data.join("store");
    let copy = dir.path().join("copy");
    let mut accept_loss = stator(&["accept-loss", "--data"]);
    accept_loss.arg(&node.data);
    assert_success(&node.cli(&["put", "carts", "alice", "milk"]));
    node.freeze();
    let copied = Command::new("cp").arg("-R").args([&store, &copy]).status();
    assert!(copied.expect("there is a cp").success());
    node.resume();
    assert_success(&node.cli(&["put", "carts", "bob", "tea"]));
    node.stop();
    node.lose_store();
    std::fs::rename(&copy, &store).expect("writable");
    for (cause, status) in [("is an older copy", 200), ("is missing or empty", 404)] {
        // A refused start must not make the next one succeed.
        for _ in 0..2 {
            assert_fails(node.command(&[]), 1, cause);
        }
        assert_success(&accept_loss.output().expect("the binary was built"));
        node.start(&[]);
        node.wait_ready();
        wait_until("the store is served", || {
            (node.send(&Request::get("/v1/kv/carts/alice")).status == status).then_some(())
        });
        node.stop();
        node.lose_store();
    }
}

#[test]
fn only_replica_of_a_bucket_starts_on_a_missing_or_older_store_only_after_accept_loss() {
    let mut cluster = Cluster::with_flags(2, &["--replicas", "2"]);
    let node = &mut cluster.nodes[1];
    assert_success(&node.cli(&["bucket", "set", "single", "n=1"]));
    assert_success(&node.cli(&["put", "carts", "alice", "milk"]));
    let store = node.data.join("store");
    let copy = node.data.with_extension("copy");
    let mut accept_loss = stator(&["accept-loss", "--data"]);
    accept_loss.arg(&node.data);
    node.stop();
    let copied = Command::new("cp").arg("-R").args([&store, &copy]).status();
    assert!(copied.expect("there is a cp").success());
    node.start(&[]);
    node.wait_ready();
    node.stop();
    node.lose_store();
    std::fs::rename(&copy, &store).expect("writable");
    for (cause, report) in [("is an older copy", "n=1"), ("is missing or empty", "are lost")] {
        assert_fails(node.command(&[]), 1, cause);
        let accepted = accept_loss.output().expect("the binary was built");
        assert_success(&accepted);
        assert!(String::from_utf8_lossy(&accepted.stdout).contains(report), "{accepted:?}");
        node.start(&[]);
        node.wait_ready();
        wait_until("the other bucket is refilled", || {
            (node.send(&Request::get("/v1/kv/carts/alice?r=2")).status == 200).then_some(())
        });
        node.stop();
        node.lose_store();
    }
}

#[test]
fn wrong_secret_cannot_join_and_init_is_idempotent() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let secret = |name: &str| {
        write_secret(&dir.path().join(name), 0o600);
        let file = dir.path().join(format!("{name}.toml"));
        std::fs::write(&file, format!("secret_file = \"{name}\"\n")).expect("writable");
        file.to_str().expect("plain").to_owned()
    };
    let (good_config, bad_config) = (secret("right"), secret("wrong"));
    let mut founder = Node::new(dir.path(), "n1");
    founder.start(&["--init", "--config", &good_config]);
    let mut outsider = Node::new(dir.path(), "n2");
    outsider.start(&["--join", &founder.peer.clone(), "--config", &bad_config]);
    let mut joiner = Node::new(dir.path(), "n3");
    joiner.start(&["--join", &founder.peer.clone(), "--config", &good_config]);

    // n2 started first, so by the time n3 is staged, n2 has been rejected.
    wait_until("n3 is staged", || {
        let states = Cluster::states(&founder)?;
        states.iter().any(|(name, _)| name == "n3").then_some(())
    });
    wait_until("n2 logs the secret mismatch", || {
        outsider.read_log().contains("secret").then_some(())
    });
    let states = Cluster::states(&founder).expect("it answers");
    assert!(states.iter().all(|(name, _)| name != "n2"), "{states:?}");
    assert_eq!(outsider.send(&Request::get("/readyz")).status, 503);
    assert_eq!(outsider.send(&Request::get("/livez")).status, 200);

    // A leftover `--init`, e.g. in a unit file, has no effect once the directory belongs to a cluster.
    let before = founder.send(&Request::get("/v1/cluster")).json()["ring_version"].clone();
    founder.kill();
    founder.start(&["--init", "--config", &good_config]);
    founder.wait_ready();
    assert_eq!(founder.send(&Request::get("/v1/cluster")).json()["ring_version"], before);
}

fn unready_reason(node: &Node) -> Option<String> {
    let response = node.send(&Request::get("/readyz"));
    (response.status == 503)
        .then(|| response.json()["detail"].as_str().unwrap_or_default().to_owned())
}

/// A member with the wrong secret sees all its peers as dead. If it could force a new ring, they would adopt
/// that ring as soon as its secret was fixed.
#[test]
fn member_with_wrong_secret_cannot_force_recovery() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (secret, config) = (dir.path().join("secret"), dir.path().join("stator.toml"));
    write_secret(&secret, 0o600);
    std::fs::write(&config, "secret_file = \"secret\"\n").expect("writable");
    let config = ["--config", config.to_str().expect("plain")];
    let mut cluster = Cluster::with_flags(3, &config);

    let original_secret = std::fs::read(&secret).expect("readable");
    write_secret(&secret, 0o600);
    let node = &mut cluster.nodes[2];
    node.kill();
    node.start(&[]);
    wait_until("the node reports the secret mismatch", || {
        unready_reason(node)?.contains("another cluster secret").then_some(())
    });
    let output = node.cli(&["cluster", "recover", "--force"]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(stderr(&output).contains("another cluster secret"), "{}", stderr(&output));

    std::fs::write(&secret, original_secret).expect("writable");
    node.kill();
    node.start(&[]);
    cluster.wait_up();
}

#[test]
fn readyz_explains_join_to_non_peer_port() {
    let (dir, first) = Node::standalone(&[]);
    let mut second = Node::new(dir.path(), "n2");
    second.start(&["--join", &first.http]);
    let reason = wait_until("it has tried", || {
        unready_reason(&second).filter(|reason| reason.contains(&first.http))
    });
    assert!(reason.contains("the peer address of a member"), "{reason}");
}

/// Kills the child process when dropped.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Opening a damaged store can take hours. A FIFO with no writer simulates that.
#[test]
fn first_signal_interrupts_startup() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    for signal in [Signal::TERM, Signal::INT] {
        let node = Node::new(dir.path(), &format!("n{}", signal.as_raw()));
        let identity = node.data.join("identity");
        std::fs::create_dir_all(&identity).expect("writable");
        let mut pipe = Command::new("mkfifo");
        pipe.arg(identity.join("node"));
        assert_success(&run(pipe));
        let mut command = node.command(&[]);
        command.stderr(Stdio::null());
        let mut child = KillOnDrop(command.spawn().expect("the binary was built"));
        // The node binds its port only after installing its signal handlers.
        wait_until("the port is bound", || TcpStream::connect(&node.http).ok());
        kill_process(Pid::from_child(&child.0), signal).expect("the process is ours");
        let status = wait_until("it ends", || child.0.try_wait().expect("the process is ours"));
        assert!(status.success(), "{status}");
    }
}
