//! A node that dies permanently while it is joining.
//!
//! Safety rule 17: a partition transfer waits for all new owners. Declaring a new owner dead unblocks the
//! transfer without losing any acknowledged write.

use serde_json::Value;

use crate::harness::{
    Cluster, Node, Redis, Request, assert_success, stderr, stdout, version_to_commit, wait_until,
};

const KEYS: usize = 200;

fn put_all(node: &Node, prefix: &str) {
    for number in 0..KEYS {
        let response = node.send(&Request::put(format!("/v1/kv/ledger/{prefix}/{number}"), prefix));
        assert_eq!(
            response.status,
            204,
            "put {number}: {}",
            String::from_utf8_lossy(&response.body)
        );
    }
}

fn assert_all_readable(node: &Node, prefix: &str) {
    for number in 0..KEYS {
        let path = format!("/v1/kv/ledger/{prefix}/{number}?r=all&quorum=strict");
        let response = node.send(&Request::get(path));
        assert_eq!(
            (response.status, &response.body[..]),
            (200, prefix.as_bytes()),
            "{prefix}/{number}"
        );
    }
}

/// Returns the ring change in progress, from the cluster status.
fn transition(node: &Node) -> Value {
    node.send(&Request::get("/v1/cluster")).json()["transition"].clone()
}

/// Commits the current plan and returns the command's output.
fn commit(node: &Node) -> String {
    let plan = assert_success(&node.cli(&["cluster", "plan"]));
    let version = version_to_commit(&plan).unwrap_or_else(|| panic!("nothing to commit:\n{plan}"));
    assert_success(&node.cli(&["cluster", "commit", "--version", &version]))
}

#[test]
fn removing_dead_joiner_loses_no_data() {
    let cluster = Cluster::three();
    let first = &cluster.nodes[0];
    put_all(first, "before");

    let mut fourth = Node::new(cluster.dir.path(), "n4");
    fourth.start(&["--join", &first.peer]);
    wait_until("the join is staged", || {
        let plan = first.send(&Request::get("/v1/cluster/plan")).json();
        let changes = plan["changes"].as_array()?.clone();
        changes.iter().any(|change| change["node"] == "n4").then_some(())
    });
    // Pause the node before it can receive a partition, so that it dies mid-join.
    fourth.freeze();
    commit(first);
    wait_until("the change waits for n4 alone", || {
        (transition(first)["waits_for"] == serde_json::json!(["n4"])).then_some(())
    });
    fourth.kill();
    put_all(&cluster.nodes[1], "meanwhile");
    assert_all_readable(first, "before");

    assert_success(&cluster.nodes[2].cli(&["cluster", "weight", "n1", "300"]));
    let plan = cluster.nodes[2].send(&Request::get("/v1/cluster/plan")).json();
    let version = plan["version"].as_u64().expect("a version").to_string();
    let output = cluster.nodes[2].cli(&["cluster", "commit", "--version", &version]);
    assert_eq!(output.status.code(), Some(1), "{}", stdout(&output));
    assert!(
        stderr(&output).contains("n4"),
        "the error names the blocking node: {}",
        stderr(&output)
    );
    assert_success(&cluster.nodes[2].cli(&["cluster", "discard"]));

    let removal = ["cluster", "remove", "--dead", "n4"];
    assert_success(&first.cli(&removal));
    let output = commit(first);
    assert!(output.contains("no longer waits for n4"), "{output}");
    cluster.nodes.iter().for_each(Cluster::wait_settled);
    assert_success(&first.cli(&removal));
    commit(first);
    cluster.nodes.iter().for_each(Cluster::wait_settled);
    wait_until("n4 is gone from the ring", || {
        let members = Cluster::states(first)?;
        (members.len() == 3 && members.iter().all(|(_, state)| state == "up")).then_some(())
    });
    for node in &cluster.nodes {
        assert_all_readable(node, "before");
        assert_all_readable(node, "meanwhile");
    }
    cluster.converge("60s").expect("all replicas agree");
}

/// Returns the arguments of the commit command that the plan prints.
fn commit_command(node: &Node) -> Vec<String> {
    let plan = assert_success(&node.cli(&["cluster", "plan"]));
    let command = plan.lines().find_map(|line| line.strip_prefix("commit it with: stator "));
    let command = command.unwrap_or_else(|| panic!("nothing to commit:\n{plan}"));
    command.split(' ').map(str::to_owned).collect()
}

#[test]
fn discarded_join_can_be_staged_again() {
    let (dir, first) = Node::standalone(&[]);
    let mut second = Node::new(dir.path(), "n2");
    second.start(&["--join", &first.peer, "--weight", "250"]);
    wait_until("the join is staged", || {
        stdout(&first.cli(&["cluster", "plan"])).contains("n2").then_some(())
    });
    let output = assert_success(&first.cli(&["cluster", "discard"]));
    assert!(output.contains("`stator cluster join NODE` stages them again: n2"), "{output}");
    wait_until("the plan names the waiting node", || {
        stdout(&first.cli(&["cluster", "plan"])).contains("n2 waits to join").then_some(())
    });
    assert_success(&first.cli(&["cluster", "join", "n2"]));
    let plan = assert_success(&first.cli(&["cluster", "plan"]));
    assert!(plan.starts_with("join n2") && plan.contains("weight 250"), "{plan}");
}

#[test]
fn commit_command_rejects_changed_plan() {
    let (_dir, node) = Node::standalone(&[]);
    let run = |args: &[String]| node.cli(&args.iter().map(String::as_str).collect::<Vec<_>>());
    assert_success(&node.cli(&["cluster", "zone", "n1", "east"]));
    let stale_command = commit_command(&node);
    assert_success(&node.cli(&["cluster", "weight", "n1", "300"]));
    let output = run(&stale_command);
    assert_eq!(output.status.code(), Some(1), "{}", stdout(&output));
    assert!(stderr(&output).contains("check the plan again"), "{}", stderr(&output));
    assert_success(&run(&commit_command(&node)));
}

/// Returns the reason if the node is not ready.
fn unready_reason(node: &Node) -> Option<String> {
    let response = node.send(&Request::get("/readyz"));
    (response.status == 503)
        .then(|| response.json()["detail"].as_str().unwrap_or_default().to_owned())
}

#[test]
fn duplicate_node_name_does_not_displace_member() {
    let (dir, first) = Node::standalone(&[]);
    put_all(&first, "mine");
    let mut twin = Node::new(dir.path(), "twin");
    twin.name = "n1".to_owned();
    twin.start(&["--join", &first.peer]);
    let reason = wait_until("the twin reports the name conflict", || {
        unready_reason(&twin).filter(|reason| reason.contains("another node called n1 is up"))
    });
    assert!(reason.contains("--name") && twin.read_log().contains(&reason), "{reason}");
    wait_until("the plan shows the name conflict", || {
        let plan = stdout(&first.cli(&["cluster", "plan"]));
        (plan.contains("nothing is staged") && plan.contains("another node")).then_some(())
    });
    assert_all_readable(&first, "mine");

    // An operator can still replace the running node explicitly.
    let status = first.send(&Request::get("/v1/cluster")).json();
    let members = status["members"].as_array().expect("members").clone();
    let joiner =
        members.iter().find(|member| member["state"] == "joining").expect("a joining member");
    let id = joiner["id"].as_str().expect("an id");
    assert_success(&first.cli(&["cluster", "replace", "n1", id]));
    commit(&first);
    twin.wait_ready();
    Cluster::wait_settled(&twin);
    assert_all_readable(&twin, "mine");
}

#[test]
fn unnamed_nodes_get_unique_stable_names() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut nodes: Vec<Node> = ["a", "b", "c"].map(|name| Node::new(dir.path(), name)).into();
    for node in &mut nodes {
        node.name.clear();
    }
    let seed = nodes[0].peer.clone();
    nodes[0].start(&[]);
    nodes[1].start(&["--join", &seed]);
    nodes[2].start(&["--join", &seed]);
    let names = |node: &Node| {
        let plan = node.send(&Request::get("/v1/cluster/plan")).json();
        let names = plan["changes"].as_array()?.iter().map(|change| change["node"].to_string());
        Some(names.collect::<Vec<_>>()).filter(|names| names.len() == 2)
    };
    let before = wait_until("both want to join", || names(&nodes[0]));
    assert_ne!(before[0], before[1]);
    nodes[1].kill();
    nodes[1].start(&["--join", &seed]);
    assert_eq!(wait_until("both want to join", || names(&nodes[0])), before);
    commit(&nodes[0]);
    wait_until("all are members", || {
        let members = Cluster::states(&nodes[0])?;
        let up = members.iter().filter(|(_, state)| state == "up").count();
        (up == 3 && members.iter().any(|(name, _)| name == "n1")).then_some(())
    });
}

#[test]
fn removed_node_hands_over_the_writes_that_only_it_has() {
    let mut cluster = Cluster::three();
    put_all(&cluster.nodes[0], "before");
    // Write while the other nodes are down, so that only n3 has the object.
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    let put = Request::put("/v1/kv/ledger/alone?w=1&timeout=5s", "n3 has it");
    wait_until("n3 accepts the write", || {
        (cluster.nodes[2].send(&put).status == 204).then_some(())
    });
    cluster.nodes[2].kill();
    cluster.nodes[0].start(&[]);
    cluster.nodes[1].start(&[]);

    let first = &cluster.nodes[0];
    cluster.wait_down(0, "n3");
    assert_success(&first.cli(&["cluster", "remove", "--dead", "n3"]));
    commit(first);
    Cluster::wait_settled(first);
    assert_success(&first.cli(&["delete", "ledger", "before/0"]));

    cluster.nodes[2].start(&[]);
    let third = &cluster.nodes[2];
    wait_until("n3 knows that it was removed", || {
        unready_reason(third).filter(|reason| reason.contains("removed"))
    });
    let response = third.send(&Request::get("/v1/kv/ledger/before/1"));
    assert_eq!(response.status, 503, "a removed node serves no requests");
    let first = &cluster.nodes[0];
    wait_until("the handover has ended", || {
        unready_reason(third).filter(|reason| reason.contains("has handed over all"))
    });
    let response = first.send(&Request::get("/v1/kv/ledger/alone"));
    assert_eq!((response.status, &response.body[..]), (200, &b"n3 has it"[..]));
    assert_eq!(first.send(&Request::get("/v1/kv/ledger/before/0")).status, 404, "it stays deleted");

    cluster.nodes[2].kill();
    let first = &cluster.nodes[0];
    let data = cluster.nodes[2].data.to_str().expect("a plain path");
    assert_success(&first.cli(&["delete", "ledger", "alone"]));
    assert_success(&first.cli(&["cluster", "rescue", "--data", data]));
    assert_eq!(
        first.send(&Request::get("/v1/kv/ledger/alone")).status,
        404,
        "so does a rescued key"
    );

    let refusal = stderr(&Cluster::shared().nodes[0].cli(&["cluster", "rescue", "--data", data]));
    assert!(refusal.contains("n3 was a member of another cluster"), "{refusal}");
}

/// Removes a node, starts it again after `change`, and waits until the status names what it has kept.
fn assert_nothing_is_handed_over_after(change: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::with_founder_flags(3, &["--partitions", "8"]);
    cluster.nodes[2].stop();
    cluster.wait_down(0, "n3");
    crate::rescue::remove_third_node(&cluster.nodes[0]);
    change(&mut cluster);
    cluster.nodes[2].start(&[]);
    let status = wait_until("the status names n3", || {
        let status = stdout(&cluster.nodes[0].cli(&["cluster", "status"]));
        status.contains("The removed node n3 has handed nothing over").then_some(status)
    });
    assert!(status.contains("a restore") && status.contains("cluster rescue"), "{status}");
    let reason = unready_reason(&cluster.nodes[2]).expect("it serves nothing");
    assert!(reason.contains("see its log") && !reason.contains("--data"), "{reason}");
}

#[test]
fn removed_node_hands_nothing_over_after_a_flush() {
    assert_nothing_is_handed_over_after(|cluster| {
        let mut redis = Redis::connect(&cluster.nodes[0].resp);
        wait_until("the flush succeeds", || (redis.command("FLUSHDB") == "+OK").then_some(()));
    });
}

#[test]
fn removed_node_hands_nothing_over_after_a_declared_restore() {
    assert_nothing_is_handed_over_after(|cluster| {
        cluster.nodes[..2].iter_mut().for_each(Node::kill);
        for node in &mut cluster.nodes[..2] {
            let data = node.data.to_str().expect("a plain path");
            assert_success(&node.cli(&["declare-restore", "--data", data, "--whole-cluster"]));
            node.start(&[]);
        }
    });
}

#[test]
fn cluster_that_is_founded_with_join_takes_no_data_before_its_first_commit() {
    let mut cluster = Cluster::unstarted(2, &[]);
    let [first, second] = [0, 1].map(|index| cluster.nodes[index].peer.clone());
    cluster.nodes[1].start(&["--join", &first]);
    cluster.nodes[0].start(&["--init", "--join", &second]);
    let founder = &cluster.nodes[0];
    wait_until("the cluster is founded", || {
        unready_reason(founder).filter(|reason| reason.contains("first commit"))
    });
    let put = Request::put("/v1/kv/ledger/early", "one copy");
    assert_eq!(founder.send(&put).status, 503);
    let status = stdout(&founder.cli(&["cluster", "status"]));
    assert!(status.contains("Failing") && status.contains("first commit"), "{status}");
    wait_until("the join is staged", || {
        version_to_commit(&stdout(&founder.cli(&["cluster", "plan"])))
    });
    commit(founder);
    cluster.wait_ready();
    assert_eq!(founder.send(&put).status, 204);
}

#[test]
fn removing_live_member_as_dead_requires_give_up() {
    let cluster = Cluster::three();
    let first = &cluster.nodes[0];
    assert_success(&first.cli(&["cluster", "remove", "--dead", "n3"]));
    let plan = assert_success(&first.cli(&["cluster", "plan"]));
    assert!(plan.starts_with("DANGER: n3 is up"), "{plan}");
    let command = plan.lines().find_map(|line| line.strip_prefix("commit it with: stator "));
    let command: Vec<&str> = command.expect("the command is shown").split(' ').collect();
    let (base_args, give_up_args) = command.split_at(command.len() - 2);
    assert_eq!(give_up_args, ["--give-up", "n3"]);
    let output = first.cli(base_args);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("--give-up n3"), "{}", stderr(&output));
    assert_success(&first.cli(&command));
    wait_until("n3 knows that it was removed", || {
        unready_reason(&cluster.nodes[2]).filter(|reason| reason.contains("removed"))
    });
}

#[test]
fn members_reconnect_after_all_addresses_change() {
    let mut cluster = Cluster::three();
    put_all(&cluster.nodes[0], "before");
    cluster.nodes.iter_mut().for_each(Node::kill);
    let dir = cluster.dir.path().to_owned();
    for node in &mut cluster.nodes {
        // Same data directory, new ports.
        let moved = Node::new(&dir, &node.name);
        *node = moved;
    }
    let seed = cluster.nodes[0].peer.clone();
    cluster.nodes[0].start(&[]);
    cluster.start_joining(1, &seed);
    cluster.wait_ready();
    assert_all_readable(&cluster.nodes[2], "before");
}

#[test]
fn join_that_does_not_fit_needs_flag_and_can_be_cancelled() {
    let (dir, first) = Node::standalone(&["--partitions", "1"]);
    assert_success(&first.cli(&["put", "carts", "mia", "apple"]));
    let mut full = Node::new(dir.path(), "n2");
    full.start(&["--join", &first.peer, "--disk-reserve", "1000000GiB"]);
    let cluster = |arguments: &[&str]| first.cli(&[&["cluster"], arguments].concat());
    let wait_for = |command, text: &str| {
        wait_until(text, || assert_success(&cluster(&[command])).contains(text).then_some(()));
    };
    wait_for("plan", "n2 gains about 1 MiB, but has disk space for only 0 MiB");
    assert!(stderr(&cluster(&["commit", "--version", "2"])).contains("--ignore-space"));
    assert!(stderr(&cluster(&["cancel"])).contains("no change to cancel"));
    assert_success(&cluster(&["commit", "--version", "2", "--ignore-space"]));
    wait_for("status", "The move to n2 is paused");
    assert!(assert_success(&cluster(&["cancel", "--wait"])).contains("version 3 is settled"));
    assert_success(&cluster(&["leave", "n2"]));
    assert_success(&cluster(&["commit", "--version", "4", "--wait"]));
    assert_eq!(assert_success(&first.cli(&["get", "carts", "mia"])), "apple");
}
