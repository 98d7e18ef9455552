use serde_json::json;

use super::*;

/// A cluster of nodes in these states. Nodes that are down were last heard from 312 s ago.
fn cluster(states: &[&str], tolerable: (u32, u32), partitions_short: u32) -> ClusterDocument {
    let members = states.iter().zip(1..).map(|(state, number)| {
        let silent = (*state == "down").then_some(312_000);
        let name = format!("n{number}");
        json!({ "name": name, "id": name, "zone": name, "state": state, "silent_ms": silent })
    });
    let losses =
        |nodes, short| json!({ "nodes": nodes, "zones": nodes, "partitions_short": short });
    let endures = json!({
        "data": losses(tolerable.0, partitions_short), "quorum": losses(tolerable.1, 0),
    });
    let document = json!({
        "ring_version": 2, "members": members.collect::<Vec<_>>(), "endures": endures,
    });
    serde_json::from_value(document).expect("a cluster")
}

fn node() -> NodeDocument {
    NodeDocument {
        ring_partitions: 64,
        under_replicated: Some(Vec::new()),
        ..NodeDocument::default()
    }
}

fn lacking(partition: u32, in_sync: &[&str]) -> UnderReplicatedDocument {
    let in_sync = in_sync.iter().map(|&name| name.to_owned()).collect();
    UnderReplicatedDocument { partition, in_sync, wanted: 3 }
}

#[test]
fn one_line_says_that_all_is_well() {
    let (cluster, node) = (cluster(&["up", "up", "up"], (2, 1), 0), node());
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&node)]);
    assert_eq!(
        health.to_string(),
        "Healthy: all 3 nodes are up, and everything has all its copies. Reads and writes work."
    );
    assert_eq!(health.endures, cluster.endures);
}

#[test]
fn one_line_says_who_is_down_for_how_long_what_works_and_what_to_do() {
    let (cluster, mut node) = (cluster(&["up", "up", "down"], (1, 0), 0), node());
    node.under_replicated = Some(vec![lacking(7, &["n1", "n2"])]);
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Err("refused")]);
    assert_eq!(
        health.to_string(),
        "Degraded: n3 has been down for 5m 12s. Reads and writes work. Start n3 again on the same data; if \
         that is lost for good, see `stator cluster remove --help`."
    );
}

#[test]
fn a_copy_that_is_being_refilled_is_not_read_whatever_the_others_think() {
    let (cluster, mut full) = (cluster(&["down", "up", "up"], (1, 0), 0), node());
    full.under_replicated = Some(vec![lacking(7, &["n2", "n3"])]);
    let mut refilled = node();
    refilled.under_replicated = Some(vec![lacking(7, &["n2"])]);
    let health = Health::of(&cluster, [Err("refused"), Ok(&full), Ok(&refilled)]);
    assert_eq!(
        (health.state, &health.under_replicated),
        (HealthState::Failing, &vec![lacking(7, &["n2"])])
    );
    assert!(health.works.contains("fail for objects in 1 of 64 partitions"), "{health}");
}

#[test]
fn copies_that_have_yet_to_be_compared_are_read() {
    // n1 has just started again, and n2 is being started again now.
    let (cluster, mut node) = (cluster(&["up", "down", "up"], (1, 0), 0), node());
    node.under_replicated = Some(vec![lacking(7, &["n1"])]);
    let other = NodeDocument { under_replicated: Some(vec![lacking(7, &["n3"])]), ..node.clone() };
    let health = Health::of(&cluster, [Ok(&node), Err("refused"), Ok(&other)]);
    assert_eq!(health.state, HealthState::Degraded, "{health}");
}

#[test]
fn fallbacks_answer_for_owners_that_are_down_or_have_lost_data() {
    let (two_down, mut node) = (cluster(&["up", "up", "down", "down"], (0, 0), 0), node());
    node.under_replicated = Some(vec![lacking(7, &["n1"])]);
    let other = NodeDocument { under_replicated: Some(vec![lacking(8, &["n2"])]), ..node.clone() };
    let refused = Err("refused");
    let health = Health::of(&two_down, [Ok(&node), Ok(&other), refused, refused]);
    let works = "Reads and writes work, except for strong keys in 2 of 64 partitions, which need a \
                 majority of their owners";
    assert_eq!((health.state, &*health.works), (HealthState::Degraded, works));

    // n2 has lost its data and n3 stands in for it; n3 is the only other node that can.
    let one_down = cluster(&["up", "up", "up", "down"], (0, 0), 0);
    let empty = NodeDocument { under_replicated: Some(vec![lacking(7, &["n1"])]), ..node.clone() };
    let fallback = self::node();
    let health = Health::of(&one_down, [Ok(&node), Ok(&empty), Ok(&fallback), refused]);
    assert_eq!(health.state, HealthState::Degraded, "{health}");
    let health = Health::of(&two_down, [Ok(&node), Ok(&empty), refused, refused]);
    assert_eq!(health.state, HealthState::Failing, "{health}");
}

#[test]
fn an_owner_that_has_just_started_does_not_know_the_others_copies() {
    let mut cluster = cluster(&["up", "up", "up"], (0, 0), 1);
    cluster.members[0].hints = Some(0);
    let mut refilled = node();
    refilled.under_replicated = Some(vec![lacking(7, &[])]);
    let mut full = node();
    full.under_replicated = Some(vec![lacking(7, &["n2", "n3"])]);
    let health = Health::of(&cluster, [Ok(&refilled), Ok(&full), Ok(&full)]);
    assert_eq!((health.state, &*health.works), (HealthState::Degraded, "Reads and writes work"));
}

#[test]
fn who_was_removed_says_so_and_who_was_given_up_is_not_to_be_started() {
    let mut cluster = cluster(&["removed", "up", "up"], (1, 0), 0);
    let (node, removed) = (node(), NodeDocument { removed: true, ..node() });
    let health = Health::of(&cluster, [Ok(&removed), Ok(&node), Ok(&node)]);
    assert_eq!(health.state, HealthState::Healthy, "another node was asked: {health}");
    assert!(!health.to_string().contains("n1"), "{health}");
    cluster.members[0].hints = Some(0);
    let health = Health::of(&cluster, [Ok(&removed), Ok(&node), Ok(&node)]);
    assert!(health.to_string().starts_with("Failing: n1 was removed from the cluster"), "{health}");
    assert!(health.to_do.contains("empty data directory"), "{health}");
}

#[test]
fn while_one_node_becomes_three_its_copies_are_read() {
    let (mut cluster, mut node) = (cluster(&["up", "up", "up"], (0, 0), 0), node());
    cluster.transition = Some(serde_json::from_value(json!({ "version": 2 })).expect("a change"));
    node.under_replicated = Some(vec![lacking(7, &["n1"])]);
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&node)]);
    assert_eq!(health.state, HealthState::Degraded, "{health}");
}

#[test]
fn with_too_few_nodes_for_a_quorum_requests_fail() {
    let (cluster, node) = (cluster(&["up", "down", "down"], (0, 0), 0), node());
    let health = Health::of(&cluster, [Ok(&node), Err("refused"), Err("refused")]);
    assert_eq!(health.state, HealthState::Failing);
    assert!(
        health.what.starts_with("n2 has been down for 5m 12s and n3 has been down for 5m 12s"),
        "{health}"
    );
    assert!(health.works.contains("fail"), "{health}");
    assert!(health.to_string().contains("`stator cluster recover --help`"), "{health}");
}

#[test]
fn with_too_few_disks_that_have_room_writes_fail() {
    let (cluster, node) = (cluster(&["up", "up", "up"], (2, 1), 0), node());
    let full = NodeDocument { disk_reserved: true, ..node.clone() };
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&full)]);
    assert_eq!((health.state, &*health.works), (HealthState::Degraded, "Reads and writes work"));
    let health = Health::of(&cluster, [Ok(&node), Ok(&full), Ok(&full)]);
    assert_eq!(
        health.to_string(),
        "Failing: the disk of n2 and n3 is nearly full, so new values are refused there. Reads and deletes \
         work; new values are refused. Free disk space on n2 and n3."
    );
    let without_copies = self::cluster(&["up", "up", "up"], (0, 0), 4);
    let health = Health::of(&without_copies, [Ok(&full), Ok(&full), Ok(&full)]);
    assert!(health.works.starts_with("New values are refused; objects in 4 of 64"), "{health}");
}

#[test]
fn a_node_that_is_up_and_empty_is_no_copy() {
    let (cluster, mut full) = (cluster(&["up", "up", "up"], (2, 1), 0), node());
    full.under_replicated = Some(vec![lacking(7, &["n1"])]);
    let mut empty = node();
    // This node knows only that it has no copy itself.
    empty.under_replicated = Some(vec![lacking(7, &[])]);
    let health = Health::of(&cluster, [Ok(&full), Ok(&empty), Ok(&empty)]);
    assert_eq!(health.state, HealthState::Failing, "only one node can answer reads");
    assert_eq!(health.under_replicated, [lacking(7, &["n1"])]);
    let endures = health.endures.expect("it is known");
    assert_eq!(endures.data.nodes, 0, "n1 has the only copy");
    assert_eq!(endures.quorum.partitions_short, 1);
}

#[test]
fn a_node_that_only_its_peers_can_not_reach_is_not_to_be_started() {
    let (cluster, node) = (cluster(&["up", "up", "down"], (1, 0), 0), node());
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&node)]);
    assert!(health.to_do.contains("check the network"), "{health}");
    assert!(!health.to_do.contains("Start n3"), "{health}");
}

#[test]
fn old_nodes_say_nothing_of_their_copies() {
    let mut cluster = cluster(&["up", "up"], (1, 0), 0);
    cluster.endures = None;
    let old = NodeDocument { under_replicated: None, ..node() };
    let health = Health::of(&cluster, [Ok(&old), Ok(&old)]);
    assert_eq!((health.state, health.endures), (HealthState::Healthy, None));
}

/// The summary of sixty nodes, of which n1, n4, … are in zone a. `answer` is whether those that are down can be queried.
fn sixty(is_down: fn(usize) -> bool, answer: bool) -> Health {
    let states: Vec<&str> =
        (1..=60).map(|number| if is_down(number) { "down" } else { "up" }).collect();
    let (mut cluster, node) = (cluster(&states, (1, 0), 0), node());
    for (member, zone) in cluster.members.iter_mut().zip(["a", "b", "c"].into_iter().cycle()) {
        zone.clone_into(&mut member.zone);
    }
    let said = states
        .iter()
        .map(|state| if answer || *state == "up" { Ok(&node) } else { Err("refused") });
    Health::summary(&cluster, said, &[])
}

#[test]
fn a_large_cluster_names_the_zone_that_is_down() {
    let health = sixty(|number| number % 3 == 2, false);
    assert_eq!(health.what, "20 of 60 nodes have been down for up to 5m 12s (all of zone b)");
    assert!(health.to_do.starts_with("Start the nodes of zone b again"), "{health}");
    let health = sixty(|number| number % 3 == 2, true);
    assert!(health.to_do.starts_with("The nodes of zone b can be reached from here"), "{health}");
}

#[test]
fn a_large_cluster_names_each_node_that_is_down_once() {
    let health = sixty(|number| [2, 10, 11].contains(&number), false);
    assert_eq!(
        health.what,
        "3 of 60 nodes have been down for up to 5m 12s (1 in zone a, 2 in zone b)"
    );
    assert!(health.to_do.starts_with("Start n2, n10 and n11 again"), "{health}");
    assert_eq!(sixty(|number| number == 7, false).what, "n7 has been down for 5m 12s");
}

#[test]
fn a_staged_replacement_is_to_be_committed_if_a_majority_can() {
    let (node, refused, departing) = (node(), Err("refused"), ["n3".to_owned()]);
    let one_down = cluster(&["up", "up", "down"], (1, 0), 0);
    assert_eq!(
        Health::summary(&one_down, [Ok(&node), Ok(&node), refused], &departing).to_do,
        "A change that takes n3 out of the ring is staged: review it with `stator cluster plan`, and commit it"
    );
    let two_down = cluster(&["up", "down", "down"], (0, 0), 0);
    let health = Health::summary(&two_down, [Ok(&node), refused, refused], &departing);
    assert!(health.to_do.starts_with("Start n2 and n3 again"), "{health}");
}
