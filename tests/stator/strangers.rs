//! A node that other machines can reach serves no stranger, even before it has users.

use std::process::Output;

use tempfile::TempDir;

use crate::harness::{Node, Redis, Request, SECRET, assert_success, run, stderr};

/// A node whose client ports listen on all addresses. The test still connects over loopback.
struct ExposedNode {
    node: Node,
    _dir: TempDir,
}

impl ExposedNode {
    fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut node = Node::new(dir.path(), "n1");
        node.client_host = "0.0.0.0";
        let flags = [&["--init", "--advertise", "127.0.0.1"], flags].concat();
        node.start_in_shell(&format!("export STATOR_SECRET={SECRET}"), &flags);
        node.wait_ready();
        Self { node, _dir: dir }
    }

    fn as_operator(&self, arguments: &[&str]) -> Output {
        let mut command = self.node.cli_command(arguments);
        command.env("STATOR_SECRET", SECRET);
        run(command)
    }

    #[track_caller]
    fn assert_closed(&self) {
        let put = || Request::put("/v1/kv/carts/alice", "poison");
        for request in [
            put(),
            put().header("Authorization", "Bearer made-up"),
            put().header("Authorization", "Basic bWFkZTp1cA=="),
            Request::get("/v1/kv/carts/alice"),
            Request::get("/v1/buckets"),
        ] {
            let response = self.node.send(&request);
            assert_eq!(response.status, 401, "{response:?}");
            assert!(response.json()["detail"].to_string().contains("stator user add"));
        }
        let mut redis = Redis::connect(&self.node.resp);
        assert!(redis.command("AUTH made up").starts_with('-'));
        for line in ["FLUSHALL", "GET k", "SUBSCRIBE news", "EVAL return 0"] {
            let reply = redis.command(line);
            assert!(reply.starts_with("-NOAUTH") && reply.contains("stator user add"), "{reply}");
        }
    }
}

#[test]
fn exposed_node_without_users_serves_only_the_secret() {
    let exposed = ExposedNode::start(&[]);
    exposed.assert_closed();
    assert_success(&exposed.as_operator(&["put", "carts", "alice", "milk"]));
    let add = ["user", "add", "me", "--token", "--grant", "all:*", "--grant", "cluster"];
    let token = assert_success(&exposed.as_operator(&add));
    let get = Request::get("/v1/kv/carts/alice");
    let get = get.header("Authorization", &format!("Bearer {}", token.trim()));
    assert_eq!(exposed.node.send(&get).body, b"milk");

    assert_success(&exposed.as_operator(&["user", "remove", "--all"]));
    exposed.assert_closed();
}

#[test]
fn no_auth_opens_the_data_until_there_is_a_user() {
    let exposed = ExposedNode::start(&["--no-auth"]);
    let node = &exposed.node;
    assert_eq!(Redis::connect(&node.resp).command("SET k v"), "+OK");
    assert_eq!(node.send(&Request::get("/v1/kv/redis.0/k")).body, b"v");
    assert!(!node.cli(&["user", "add", "thief", "--token", "--grant", "cluster"]).status.success());

    assert_success(&exposed.as_operator(&["user", "add", "me", "--token", "--grant", "cluster"]));
    assert_eq!(node.send(&Request::get("/v1/kv/redis.0/k")).status, 401);
}

#[test]
fn guessable_or_sample_secret_founds_no_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let node = Node::new(dir.path(), "n1");
    let example = crate::harness::read("packaging/kubernetes/secret.example.yaml");
    let sample = example.split_whitespace().find(|word| word.starts_with("replace-me-with"));
    for secret in ["passwordpasswordpassword12345678", sample.expect("it has a secret")] {
        let mut serve = node.command(&["--init"]);
        serve.env("STATOR_SECRET", secret);
        let message = stderr(&run(serve));
        assert!(
            message.contains("founds no cluster") && message.contains("stator secret"),
            "{message}"
        );
    }
}
