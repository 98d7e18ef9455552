use serde_json::json;

use super::*;

/// A cluster with nodes in these states. Down nodes were last seen 312 s ago.
fn cluster(
    states: &[&str],
    data_tolerance: u32,
    quorum_tolerance: u32,
    partitions_short: u32,
) -> ClusterDocument {
    let members = states.iter().zip(1..).map(|(state, number)| {
        let silent = (*state == "down").then_some(312_000);
        let name = format!("n{number}");
        json!({ "name": name, "id": name, "zone": name, "state": state, "silent_ms": silent })
    });
    let losses =
        |nodes, short| json!({ "nodes": nodes, "zones": nodes, "partitions_short": short });
    let endures = json!({
        "data": losses(data_tolerance, partitions_short), "quorum": losses(quorum_tolerance, 0),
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

fn degraded(partition: u32, in_sync: &[&str]) -> UnderReplicatedDocument {
    let in_sync = in_sync.iter().map(|&name| name.to_owned()).collect();
    UnderReplicatedDocument { partition, in_sync, wanted: 3 }
}

#[test]
fn healthy_summary() {
    let (cluster, node) = (cluster(&["up", "up", "up"], 2, 1, 0), node());
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&node)]);
    assert_eq!(
        health.to_string(),
        "Healthy: all 3 nodes are up, and all data is fully replicated. Reads and writes work."
    );
    assert_eq!(health.endures, cluster.endures);
}

#[test]
fn degraded_summary_has_downtime_impact_and_advice() {
    let (cluster, mut node) = (cluster(&["up", "up", "down"], 1, 0, 0), node());
    node.under_replicated = Some(vec![degraded(7, &["n1", "n2"])]);
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Err("refused")]);
    assert_eq!(
        health.to_string(),
        "Degraded: n3 has been down for 5m 12s. Reads and writes work. Start n3 again on the same data; if \
         that is lost for good, see `stator cluster remove --help`."
    );
}

#[test]
fn refilling_copy_is_unreadable_despite_peer_reports() {
    let (cluster, mut intact) = (cluster(&["down", "up", "up"], 1, 0, 0), node());
    intact.under_replicated = Some(vec![degraded(7, &["n2", "n3"])]);
    let mut refilling = node();
    refilling.under_replicated = Some(vec![degraded(7, &["n2"])]);
    let health = Health::of(&cluster, [Err("refused"), Ok(&intact), Ok(&refilling)]);
    assert_eq!(
        (health.state, &health.under_replicated),
        (HealthState::Failing, &vec![degraded(7, &["n2"])])
    );
    assert!(health.works.contains("fail for objects in 1 of 64 partitions"), "{health}");
}

#[test]
fn uncompared_copies_are_readable() {
    // n1 has just restarted, and n2 is restarting now.
    let (cluster, mut node) = (cluster(&["up", "down", "up"], 1, 0, 0), node());
    node.under_replicated = Some(vec![degraded(7, &["n1"])]);
    let other = NodeDocument { under_replicated: Some(vec![degraded(7, &["n3"])]), ..node.clone() };
    let health = Health::of(&cluster, [Ok(&node), Err("refused"), Ok(&other)]);
    assert_eq!(health.state, HealthState::Degraded, "{health}");
}

#[test]
fn fallbacks_cover_down_or_empty_owners() {
    let (two_down, mut node) = (cluster(&["up", "up", "down", "down"], 0, 0, 0), node());
    node.under_replicated = Some(vec![degraded(7, &["n1"])]);
    let other = NodeDocument { under_replicated: Some(vec![degraded(8, &["n2"])]), ..node.clone() };
    let refused = Err("refused");
    let health = Health::of(&two_down, [Ok(&node), Ok(&other), refused, refused]);
    let expected = "Reads and writes work, except for strong keys in 2 of 64 partitions, which need a \
                 majority of their owners";
    assert_eq!((health.state, &*health.works), (HealthState::Degraded, expected));

    // n2 has lost its data, and n3 is its only possible fallback.
    let one_down = cluster(&["up", "up", "up", "down"], 0, 0, 0);
    let empty = NodeDocument { under_replicated: Some(vec![degraded(7, &["n1"])]), ..node.clone() };
    let fallback = self::node();
    let health = Health::of(&one_down, [Ok(&node), Ok(&empty), Ok(&fallback), refused]);
    assert_eq!(health.state, HealthState::Degraded, "{health}");
    let health = Health::of(&two_down, [Ok(&node), Ok(&empty), refused, refused]);
    assert_eq!(health.state, HealthState::Failing, "{health}");
}

#[test]
fn peer_reports_override_restarted_owner() {
    let mut cluster = cluster(&["up", "up", "up"], 0, 0, 1);
    cluster.members[0].hints = Some(0);
    let mut refilling = node();
    refilling.under_replicated = Some(vec![degraded(7, &[])]);
    let mut intact = node();
    intact.under_replicated = Some(vec![degraded(7, &["n2", "n3"])]);
    let health = Health::of(&cluster, [Ok(&refilling), Ok(&intact), Ok(&intact)]);
    assert_eq!((health.state, &*health.works), (HealthState::Degraded, "Reads and writes work"));
}

#[test]
fn removed_node_is_reported_only_when_queried() {
    let mut cluster = cluster(&["removed", "up", "up"], 1, 0, 0);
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
fn copies_stay_readable_during_scale_out() {
    let (mut cluster, mut node) = (cluster(&["up", "up", "up"], 0, 0, 0), node());
    cluster.transition = Some(serde_json::from_value(json!({ "version": 2 })).expect("a change"));
    node.under_replicated = Some(vec![degraded(7, &["n1"])]);
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&node)]);
    assert_eq!(health.state, HealthState::Degraded, "{health}");
}

#[test]
fn failing_without_quorum() {
    let (cluster, node) = (cluster(&["up", "down", "down"], 0, 0, 0), node());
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
fn failing_when_too_many_disks_are_full() {
    let (cluster, node) = (cluster(&["up", "up", "up"], 2, 1, 0), node());
    let full = NodeDocument { disk_reserved: true, ..node.clone() };
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&full)]);
    assert_eq!((health.state, &*health.works), (HealthState::Degraded, "Reads and writes work"));
    let health = Health::of(&cluster, [Ok(&node), Ok(&full), Ok(&full)]);
    assert_eq!(
        health.to_string(),
        "Failing: the disk of n2 and n3 is nearly full, so new values are refused there. Reads and deletes \
         work; new values are refused. Free disk space on n2 and n3."
    );
    let without_copies = self::cluster(&["up", "up", "up"], 0, 0, 4);
    let health = Health::of(&without_copies, [Ok(&full), Ok(&full), Ok(&full)]);
    assert!(health.works.starts_with("New values are refused; objects in 4 of 64"), "{health}");
}

#[test]
fn empty_node_does_not_count_as_copy() {
    let (cluster, mut intact) = (cluster(&["up", "up", "up"], 2, 1, 0), node());
    intact.under_replicated = Some(vec![degraded(7, &["n1"])]);
    let mut empty = node();
    // This node knows only that it has no copy itself.
    empty.under_replicated = Some(vec![degraded(7, &[])]);
    let health = Health::of(&cluster, [Ok(&intact), Ok(&empty), Ok(&empty)]);
    assert_eq!(health.state, HealthState::Failing, "only one node can answer reads");
    assert_eq!(health.under_replicated, [degraded(7, &["n1"])]);
    let endures = health.endures.expect("it is known");
    assert_eq!(endures.data.nodes, 0, "n1 has the only copy");
    assert_eq!(endures.quorum.partitions_short, 1);
}

#[test]
fn isolated_node_gets_network_advice() {
    let (cluster, node) = (cluster(&["up", "up", "down"], 1, 0, 0), node());
    let health = Health::of(&cluster, [Ok(&node), Ok(&node), Ok(&node)]);
    assert!(health.to_do.contains("check the network"), "{health}");
    assert!(!health.to_do.contains("Start n3"), "{health}");
}

#[test]
fn old_nodes_without_copy_reports_are_healthy() {
    let mut cluster = cluster(&["up", "up"], 1, 0, 0);
    cluster.endures = None;
    let old = NodeDocument { under_replicated: None, ..node() };
    let health = Health::of(&cluster, [Ok(&old), Ok(&old)]);
    assert_eq!((health.state, health.endures), (HealthState::Healthy, None));
}

/// Summarises a 60-node cluster, with n1, n4, … in zone a. If `down_nodes_respond`, the client can still
/// query the nodes that are down.
fn large_cluster(is_down: fn(usize) -> bool, down_nodes_respond: bool) -> Health {
    let states: Vec<&str> =
        (1..=60).map(|number| if is_down(number) { "down" } else { "up" }).collect();
    let (mut cluster, node) = (cluster(&states, 1, 0, 0), node());
    for (member, zone) in cluster.members.iter_mut().zip(["a", "b", "c"].into_iter().cycle()) {
        zone.clone_into(&mut member.zone);
    }
    let reports = states
        .iter()
        .map(|state| if down_nodes_respond || *state == "up" { Ok(&node) } else { Err("refused") });
    Health::summary(&cluster, reports, &[])
}

#[test]
fn large_cluster_names_down_zone() {
    let health = large_cluster(|number| number % 3 == 2, false);
    assert_eq!(health.what, "20 of 60 nodes have been down for up to 5m 12s (all of zone b)");
    assert!(health.to_do.starts_with("Start the nodes of zone b again"), "{health}");
    let health = large_cluster(|number| number % 3 == 2, true);
    assert!(health.to_do.starts_with("The nodes of zone b can be reached from here"), "{health}");
}

#[test]
fn large_cluster_names_each_down_node_once() {
    let health = large_cluster(|number| [2, 10, 11].contains(&number), false);
    assert_eq!(
        health.what,
        "3 of 60 nodes have been down for up to 5m 12s (1 in zone a, 2 in zone b)"
    );
    assert!(health.to_do.starts_with("Start n2, n10 and n11 again"), "{health}");
    assert_eq!(large_cluster(|number| number == 7, false).what, "n7 has been down for 5m 12s");
}

#[test]
fn commit_is_advised_only_with_majority() {
    let (node, refused, departing) = (node(), Err("refused"), ["n3".to_owned()]);
    let one_down = cluster(&["up", "up", "down"], 1, 0, 0);
    assert_eq!(
        Health::summary(&one_down, [Ok(&node), Ok(&node), refused], &departing).to_do,
        "A change that takes n3 out of the ring is staged: review it with `stator cluster plan`, and commit it"
    );
    let two_down = cluster(&["up", "down", "down"], 0, 0, 0);
    let health = Health::summary(&two_down, [Ok(&node), refused, refused], &departing);
    assert!(health.to_do.starts_with("Start n2 and n3 again"), "{health}");
}

#[test]
fn refill_beside_damaged_object_points_to_manual() {
    let (cluster, mut intact) = (cluster(&["up", "up", "up"], 1, 0, 0), node());
    intact.under_replicated = Some(vec![degraded(7, &["n2", "n3"])]);
    for set_aside in [0, 1] {
        let second = NodeDocument { set_aside, ..intact.clone() };
        let health = Health::of(&cluster, [Ok(&intact), Ok(&second), Ok(&intact)]);
        assert_eq!(health.to_do.contains("A lost store"), set_aside > 0, "{health}");
    }
}

#[test]
fn quarantined_objects_degrade_cluster() {
    let (cluster, damaged) =
        (cluster(&["up", "up", "up"], 2, 1, 0), NodeDocument { set_aside: 1, ..node() });
    let health = Health::of(&cluster, [Ok(&damaged), Ok(&damaged), Ok(&node())]);
    assert_eq!(
        (health.state, &*health.what),
        (HealthState::Degraded, "there are damaged objects on n1 and n2")
    );
}

#[test]
fn broken_links_are_named_once() {
    let (cluster, node) = (cluster(&["up", "up", "up"], 2, 1, 0), node());
    let ([n1, n2, n3], mut availability) =
        (["n1", "n2", "n3"].map(str::to_owned), AvailabilityDocument::default());
    let silent = [vec![n2.clone()], vec![n1, n3.clone()], vec![n2]];
    let members = cluster.members.iter().zip(silent.iter().map(Vec::as_slice));
    availability.find_broken_links(&members.collect::<Vec<_>>());
    availability.unqueried = vec![n3];
    let health = Health::with_availability(&cluster, [Ok(&node); 3], Some(&availability), None);
    assert_eq!(
        (health.state, &*health.what),
        (HealthState::Degraded, "n2 has no contact with n1 and n3")
    );
    assert!(health.works.ends_with("can tell: it gets no report from n3"), "{health}");
}

#[test]
fn node_that_only_sends_is_not_called_down() {
    let (mut cluster, node) = (cluster(&["up", "up", "down"], 1, 0, 0), node());
    (cluster.members[2].phi, cluster.members[2].silent_ms) = (9.0, Some(400));
    assert_eq!(Health::of(&cluster, [Ok(&node); 3]).what, "n3 sends messages, but receives none");
}

#[test]
fn non_members_say_that_they_refuse_requests() {
    let (mut joining, node) = (cluster(&["joining", "up", "up"], 1, 0, 0), node());
    joining.members[0].hints = Some(0);
    let health = Health::of(&joining, [Ok(&node); 3]);
    assert!(health.works.contains("n1 itself refuses requests"), "{health}");

    let mut forgotten = cluster(&["removed", "down", "down"], 0, 0, 64);
    forgotten.members[0].hints = Some(0);
    let member = NodeDocument { ring_version: 3, ..node.clone() };
    let health = Health::of(&forgotten, [Ok(&node), Ok(&member), Ok(&member)]);
    assert_eq!(health.what, "n1 has left the cluster");
}

fn healthy() -> Health {
    Health::of(&cluster(&["up"], 0, 0, 0), [Ok(&node())])
}

#[test]
fn lost_choice_is_named_once() {
    let lost = json!({ "bucket": "logins", "property": "conflicts", "chosen": "lww", "actual": "siblings" });
    let report = json!({ "name": "n1", "id": "1", "lost_choices": [lost] });
    let report: NodeReport = serde_json::from_value(report).expect("a report");
    let health = healthy().with_lost_choices([&report, &report]);
    assert_eq!(health.state, HealthState::Degraded);
    assert_eq!(
        health.what,
        "bucket logins has conflicts=siblings instead of the acknowledged conflicts=lww, since an \
         unreachable node had created it first"
    );
    assert_eq!(healthy().with_lost_choices([&NodeReport::default()]), healthy());
}

#[test]
fn nodes_that_refuse_for_their_clocks_are_named() {
    let report = |name: &str, refuses_all: bool| {
        let report = json!({
            "name": name, "id": name, "refuses_expired_keys": refuses_all, "refuses_expired_strong_keys": true,
        });
        serde_json::from_value::<NodeReport>(report).expect("a report")
    };
    let health = healthy().with_clock_refusals([&report("n1", false), &report("n2", true)]);
    assert_eq!(health.state, HealthState::Degraded);
    assert_eq!(health.what, "no majority confirms the time of n1 and n2");
    let refusals = "Requests for expired strong keys are refused on n1 and n2, and updates of expired \
                    counters, sets and maps on n2";
    assert!(health.works.ends_with(refusals), "{health}");
    assert_eq!(healthy().with_clock_refusals([&NodeReport::default()]), healthy());
}
