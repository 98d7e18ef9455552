//! Regions with real nodes: the commands, the APIs and their errors. The simulator checks the guarantees.

use serde_json::Value;

use crate::harness::{
    Cluster, Node, Redis, Request, assert_success, json_lines, run, stderr, stdout,
    version_to_commit, wait_until,
};

fn commit(node: &Node) -> String {
    let plan = assert_success(&node.cli(&["cluster", "plan"]));
    let version = version_to_commit(&plan).unwrap_or_else(|| panic!("nothing to commit:\n{plan}"));
    assert_success(&node.cli(&["cluster", "commit", "--version", &version, "--wait"]));
    plan
}

/// n1 and n2 in `eu`, which was founded without a name and has an object; n3 in `us`.
fn two_regions() -> Cluster {
    let mut cluster = Cluster::with_founder_flags(2, &["--init", "--partitions", "8"]);
    assert_eq!(cluster.nodes[0].send(&Request::put("/v1/kv/carts/old", "apple")).status, 204);
    wait_until("the nodes know each other's formats", || {
        cluster.nodes[0].cli(&["cluster", "rename-region", "eu"]).status.success().then_some(())
    });
    commit(&cluster.nodes[0]);
    cluster.add(1, &["--region", "us"]);
    cluster.join(2, &cluster.nodes[0].peer.clone());
    cluster
}

fn names(nodes: &Value) -> Vec<String> {
    let name = |node: &Value| format!("{}@{}", node["name"], node["region"]).replace('"', "");
    let mut names: Vec<_> = nodes.as_array().expect("a list").iter().map(name).collect();
    names.sort();
    names
}

#[test]
fn clients_see_one_region_and_can_wait_for_both() {
    let cluster = two_regions();
    let [eu, _, us] = &cluster.nodes[..] else { unreachable!() };
    let get = |node: &Node, path: &str| node.send(&Request::get(path)).json();
    assert_eq!(us.send(&Request::get("/v1/kv/carts/old")).body, b"apple");
    assert_eq!(names(&get(eu, "/v1/members")["members"]), ["n1@eu", "n2@eu"]);
    assert_eq!(names(&get(us, "/v1/members?region=all")["members"]), ["n1@eu", "n2@eu", "n3@us"]);
    assert_eq!(names(&get(us, "/v1/locate/carts/old")["primaries"]), ["n3@us"]);
    assert_eq!(
        names(&get(us, "/v1/locate/carts/old?region=all")["primaries"]),
        ["n1@eu", "n2@eu", "n3@us"]
    );
    assert_eq!(Redis::connect(&us.resp).command("SENTINEL SENTINELS stator"), "[]");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let members = runtime.block_on(async { us.api().members().await }).expect("listed");
    assert_eq!(members.iter().map(|member| &*member.name).collect::<Vec<_>>(), ["n3"]);

    let written = eu.send(&Request::put("/v1/kv/carts/new?region_confirms=all", "pear"));
    assert!(
        written.header("stator-replicas").is_some_and(|counts| counts.ends_with("; regions=2"))
    );
    assert_eq!(us.send(&Request::get("/v1/kv/carts/new")).body, b"pear");
    let impossible = eu.send(&Request::put("/v1/kv/carts/new?region_confirms=3", "fig"));
    assert_eq!((impossible.status, &*impossible.problem().0), (422, "impossible-quorum"));
    let output = eu.cli(&["put", "carts", "new", "fig", "--region-confirms", "3"]);
    assert!(stderr(&output).contains("the cluster has 2 regions"), "{}", stderr(&output));
    let reply = Redis::connect(&eu.resp).call(&[
        "STATOR.PUT",
        "carts",
        "new",
        "",
        "fig",
        "REGION_CONFIRMS",
        "3",
    ]);
    assert!(reply.contains("the cluster has 2 regions"), "{reply}");
    wait_until("each object counts once", || {
        (get(eu, "/v1/stored")["buckets"][0]["stored"]["objects"] == 2).then_some(())
    });

    let feed = json_lines(&eu.send(&Request::get("/v1/changes/carts?follow=false")));
    let position = feed.last().and_then(|line| line["position"].as_str()).expect("a position");
    assert_eq!(
        us.send(&Request::get(format!("/v1/changes/carts?follow=false&since={position}"))).status,
        410
    );
}

/// The first attempt of each may have timed out after it took effect in one region.
#[test]
fn changes_that_seem_done_still_need_the_other_region() {
    let mut cluster = two_regions();
    let mut redis = Redis::connect(&cluster.nodes[0].resp);
    assert_success(&cluster.nodes[0].cli(&["bucket", "set", "redis.0", "region_confirms=2"]));
    for (command, reply) in [
        ("SET gone a", "+OK"),
        ("DEL gone", ":1"),
        ("DEL gone", ":0"),
        ("SET kept a", "+OK"),
        ("PERSIST kept", ":0"),
        ("SET brief a PX 1", "+OK"),
        ("ZADD ranks 1 a 5 b", ":2"),
        ("ZREMRANGEBYSCORE ranks 0 2", ":1"),
        ("ZREMRANGEBYSCORE ranks 0 2", ":0"),
    ] {
        assert_eq!(redis.command(command), reply, "{command}");
    }
    let delete =
        |node: &Node| node.cli(&["delete", "carts", "o", "--prefix", "--region-confirms", "2"]);
    assert!(assert_success(&delete(&cluster.nodes[0])).contains("1 key"));
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    let (backup, lines) = (path("backup"), path("orders.jsonl"));
    let eu = &cluster.nodes[0];
    assert_success(&eu.cli(&["bucket", "set", "orders", "region_confirms=2"]));
    assert_success(&eu.cli(&["put", "orders", "1", "apple"]));
    assert_success(&eu.cli(&["backup", &backup]));
    assert_success(&eu.cli(&["export", "orders", &lines]));
    let tools: [&[&str]; 2] =
        [&["restore", &backup, "orders"], &["import", "orders", &lines, "--overwrite"]];
    for tool in tools {
        assert_success(&eu.cli(tool));
    }
    let confirmed = || Request::get("/v1/kv/orders/1").header("Stator-Confirm", "regions");
    assert_eq!(eu.send(&confirmed()).header("etag"), eu.send(&confirmed()).header("etag"));
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    cluster.wait_down(1, "n3");
    let eu = &cluster.nodes[0];
    assert_eq!(eu.send(&Request::get("/v1/kv/orders/1")).status, 200);
    assert_eq!(eu.send(&confirmed()).status, 503);
    let listing = Request::get("/v1/kv/redis.0?prefix=gone").header("Stator-Confirm", "regions");
    assert_eq!(eu.send(&listing).status, 503);
    for tool in tools {
        assert!(!eu.cli(tool).status.success(), "{tool:?}");
    }
    for command in [
        "DEL gone",
        "GETDEL gone",
        "EXPIRE gone 0",
        "PERSIST kept",
        "GETEX kept PERSIST",
        "PEXPIRE brief 1",
        "ZREMRANGEBYSCORE ranks 0 2",
        "FLUSHDB",
    ] {
        let reply = redis.command(command);
        assert!(reply.contains("1 of 2 regions"), "{command}: {reply}");
    }
    assert_eq!(redis.command("DEL unknown"), ":0");
    assert!(!delete(&cluster.nodes[0]).status.success());
}

#[test]
fn removing_the_sources_of_a_refill_needs_consent() {
    let mut cluster = two_regions();
    cluster.nodes.iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes[..2] {
        node.lose_store();
        node.start(&[]);
    }
    cluster.wait_down(0, "n3");
    let eu = &cluster.nodes[0];
    let status = stdout(&eu.cli(&["cluster", "status"]));
    assert!(status.contains("Reads fail in 8 of 8 partitions, and writes in 8"), "{status}");
    assert_success(&eu.cli(&["cluster", "remove", "--region", "us"]));
    let plan = assert_success(&eu.cli(&["cluster", "plan"]));
    assert!(
        plan.starts_with("DANGER: other owners of 8 partitions") && plan.contains("--give-up n3"),
        "{plan}"
    );
    let refusal = eu.cli(&["cluster", "commit", "--version", "5"]);
    assert!(
        !refusal.status.success() && stderr(&refusal).contains("DANGER"),
        "{}",
        stderr(&refusal)
    );
}

#[test]
fn stopped_owner_may_also_need_the_removed_region() {
    let mut cluster = two_regions();
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    assert_success(&cluster.nodes[0].cli(&["cluster", "remove", "--region", "us"]));
    let plan = |cluster: &Cluster| assert_success(&cluster.nodes[0].cli(&["cluster", "plan"]));
    wait_until("n2 has reported", || (!plan(&cluster).contains("DANGER")).then_some(()));
    cluster.nodes[1].kill();
    cluster.wait_down(0, "n2");
    assert!(plan(&cluster).starts_with("DANGER: other owners"), "{}", plan(&cluster));
}

#[test]
fn removing_a_leaver_that_a_refill_needs_requires_consent() {
    let mut cluster = two_regions();
    assert_success(&cluster.nodes[0].cli(&["cluster", "leave", "--region", "us"]));
    cluster.nodes[2].kill();
    let eu = &cluster.nodes[0];
    let version = version_to_commit(&stdout(&eu.cli(&["cluster", "plan"]))).expect("a plan");
    assert_success(&eu.cli(&["cluster", "commit", "--version", &version]));
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    for node in &mut cluster.nodes[..2] {
        node.lose_store();
        node.start(&[]);
    }
    cluster.wait_down(0, "n3");
    let remove = |flags: &[&str]| cluster.nodes[0].cli(&[&["cluster", "remove"], flags].concat());
    let refusal = remove(&["--region", "us"]);
    assert!(stderr(&refusal).contains("DANGER"), "{}{}", stdout(&refusal), stderr(&refusal));
    assert_success(&remove(&["--dead", "n3", "--give-up", "n3"]));
}

#[test]
fn forced_recovery_without_the_sources_of_a_refill_needs_consent() {
    let mut cluster = two_regions();
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes[2].lose_store();
    cluster.nodes[2].start(&[]);
    let us = &cluster.nodes[2];
    let recover = |flags: &[&str]| us.cli(&[&["cluster", "recover", "--force"], flags].concat());
    wait_until("both nodes of eu are down", || {
        let output = recover(&[]);
        assert!(!output.status.success(), "{}", stdout(&output));
        let refusal = stderr(&output);
        (refusal.contains("DANGER") && refusal.contains("n1") && refusal.contains("n2"))
            .then_some(())
    });
    assert!(!recover(&["--give-up", "n1"]).status.success());
    assert_success(&recover(&["--give-up", "n1,n2"]));
}

#[test]
fn forced_recovery_in_a_region_that_is_being_filled_needs_consent() {
    let mut cluster = Cluster::unstarted(1, &[]);
    cluster.nodes[0].start(&["--init", "--partitions", "8"]);
    cluster.nodes[0].wait_ready();
    cluster.add(2, &["--region", "us"]);
    cluster.start_joining(1, &cluster.nodes[0].peer.clone());
    let plan = wait_until("both joins are staged", || {
        let plan = stdout(&cluster.nodes[0].cli(&["cluster", "plan"]));
        (plan.contains("n2") && plan.contains("n3")).then_some(plan)
    });
    cluster.nodes[2].kill();
    let version = version_to_commit(&plan).expect("a plan");
    assert_success(&cluster.nodes[0].cli(&["cluster", "commit", "--version", &version]));
    wait_until("n2 is a member", || {
        let actual = Cluster::document(&cluster.nodes[1])?["ring_version"].as_u64()?;
        (version.parse() == Ok(actual)).then_some(())
    });
    cluster.nodes[0].kill();
    wait_until("n1 is down", || {
        let output = cluster.nodes[1].cli(&["cluster", "recover", "--force"]);
        assert!(!output.status.success(), "{}", stdout(&output));
        stderr(&output).contains("DANGER: no other node has a complete copy of 8").then_some(())
    });
}

#[test]
fn wrong_or_missing_region_stops_the_node() {
    let mut cluster = two_regions();
    let newcomer = Node::new(cluster.dir.path(), "n4");
    let output = run(newcomer.command(&["--join", &cluster.nodes[0].peer]));
    assert!(
        !output.status.success() && stderr(&output).contains("has the regions eu, us"),
        "{}",
        stderr(&output)
    );
    assert_eq!(version_to_commit(&stdout(&cluster.nodes[0].cli(&["cluster", "plan"]))), None);
    cluster.nodes[1].stop();
    let output = run(cluster.nodes[1].command(&["--region", "us"]));
    assert!(
        !output.status.success() && stderr(&output).contains("n2 is in region eu, not us"),
        "{}",
        stderr(&output)
    );
}

#[test]
fn lost_region_is_reported_and_removed() {
    let mut cluster = two_regions();
    let eu = &cluster.nodes[0];
    assert_success(&eu.cli(&["bucket", "set", "orders", "region_confirms=2"]));
    let refusal = stderr(&eu.cli(&["cluster", "remove", "--region", "us"]));
    assert!(refusal.contains("region us is not dead"), "{refusal}");
    cluster.nodes[2].kill();
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&[]);
    cluster.nodes[0].wait_ready();
    cluster.wait_down(0, "n3");
    let eu = &cluster.nodes[0];
    let status = assert_success(&eu.cli(&["cluster", "status"]));
    assert!(
        status.starts_with("Degraded: region us can't be reached")
            && status.contains("such as orders"),
        "{status}"
    );
    assert_eq!(eu.send(&Request::put("/v1/kv/carts/new", "pear")).status, 204);
    assert_eq!(eu.send(&Request::put("/v1/kv/orders/new", "pear")).status, 503);
    let metrics = String::from_utf8(eu.send(&Request::get("/metrics")).body).expect("text");
    assert!(metrics.contains(r#"stator_region_compared_age_seconds{region="us"}"#), "{metrics}");

    let backup = cluster.dir.path().join("backup").display().to_string();
    let output = eu.cli(&["backup", &backup, "--region", "eu"]);
    assert!(
        assert_success(&output).contains("2 objects")
            && stderr(&output).contains("only region eu was read")
    );
    let (_dir, single) = Node::standalone(&[]);
    let output = single.cli(&["restore", &backup]);
    assert!(
        output.status.code() == Some(1) && stderr(&output).contains("orders had region_confirms=2"),
        "{}",
        stderr(&output)
    );

    assert_success(&eu.cli(&["cluster", "remove", "--region", "us"]));
    let refusal = stderr(&eu.cli(&["cluster", "plan"]));
    assert!(refusal.contains("too few regions would be left for"), "{refusal}");
    assert_success(&eu.cli(&["bucket", "set", "orders", "region_confirms=none"]));
    assert!(commit(eu).contains("this removes the region us"));
    assert_eq!(eu.send(&Request::put("/v1/kv/orders/new", "pear")).status, 204);
}

#[test]
fn copy_and_backup_fail_without_a_region_that_acknowledges_writes_alone() {
    let mut cluster = two_regions();
    let backup = cluster.dir.path().join("backup").display().to_string();
    let state = cluster.dir.path().join("copy").display().to_string();
    let copy = ["bucket", "copy", "carts", "copied", "--state-file", &state];
    assert_success(&cluster.nodes[0].cli(&copy));
    cluster.nodes[2].kill();
    cluster.wait_down(0, "n3");
    for (command, cause) in [
        (&copy[..], "may lack writes from other regions"),
        (&["backup", &backup, "--wait", "1s"], "n3 can't be reached"),
    ] {
        let output = cluster.nodes[0].cli(command);
        assert!(!output.status.success() && stderr(&output).contains(cause), "{}", stderr(&output));
    }
}
