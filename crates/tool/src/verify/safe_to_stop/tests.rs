use stator_client::{ClusterDocument, HintsDocument, NodeDocument};
use stator_status::survey::SurveyEntry;

use super::*;

/// A replica report that lists the copies in sync.
fn replica(in_sync: &[&str]) -> PartitionDocument {
    PartitionDocument {
        in_sync: Some(in_sync.iter().map(|&name| name.to_owned()).collect()),
        wanted: 3,
        counts: true,
        ..PartitionDocument::default()
    }
}

/// A survey of three members with one partition. `None` is a member that is down.
fn survey(replicas: [Option<PartitionDocument>; 3]) -> Survey {
    let nodes = replicas.into_iter().zip(1..).map(|(replica, number)| {
        let name = format!("n{number}");
        let state = if replica.is_some() { "up" } else { "down" };
        let member = serde_json::json!({
            "name": name, "id": name, "state": state, "silent_ms": 65_000,
        });
        let report = replica.map(|replica| NodeDocument {
            ring_version: 2,
            ring_partitions: 1,
            partitions: vec![replica],
            ..NodeDocument::default()
        });
        let member = serde_json::from_value(member).expect("a valid member");
        SurveyEntry { member, response: report.ok_or_else(|| "it is down".to_owned()) }
    });
    let nodes: Vec<SurveyEntry> = nodes.collect();
    let cluster = ClusterDocument {
        ring_version: 2,
        members: nodes.iter().map(|node| node.member.clone()).collect(),
        forced_versions: Vec::new(),
        transition: None,
        endures: None,
    };
    Survey { cluster, regions: Vec::new(), nodes }
}

fn with_machines(survey: &Survey) -> ClusterReport {
    let response = |node: &SurveyEntry| {
        let mut report = NodeReport::default();
        report.node = NodeDocument { id: node.member.id.clone(), ..node.response.clone()? };
        Ok(report)
    };
    Survey::new(survey.cluster.clone(), survey.regions.clone(), survey.nodes.iter().map(response))
}

/// The obstacles to stopping `target`, as text.
fn obstacle_messages(survey: &Survey, target: &str) -> Vec<String> {
    let member = survey.cluster.members.iter().find(|member| member.name == target);
    obstacles(&with_machines(survey), member.expect("a member"), Duration::ZERO)
        .iter()
        .map(ToString::to_string)
        .collect()
}

const ALL: &[&str] = &["n1", "n2", "n3"];

#[test]
fn stop_is_safe_when_all_copies_are_in_sync() {
    let healthy = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    assert!(obstacle_messages(&healthy, "n2").is_empty());
}

#[test]
fn split_is_judged_from_the_queried_side() {
    let far_side = || Some(replica(&["n2", "n3"]));
    let mut split = survey([Some(replica(&["n1"])), far_side(), far_side()]);
    split.cluster.members[1..].iter_mut().for_each(|member| member.state = "down".to_owned());
    let messages = obstacle_messages(&split, "n1");
    assert!(messages[0].contains("would have 0 copies in sync"), "{messages:?}");
}

#[test]
fn stop_is_unsafe_while_peer_is_down_or_lagging() {
    let down = || survey([Some(replica(&["n1", "n2"])), Some(replica(&["n1", "n2"])), None]);
    let expected =
        "1 partition would have 1 copy in sync of 2 that are needed; n3 is down for 1m 5s";
    assert_eq!(obstacle_messages(&down(), "n1"), [expected]);
    assert!(obstacle_messages(&down(), "n3").is_empty(), "n3 is already down");

    // n3 has returned and knows only about itself.
    let recovering = survey([
        Some(replica(&["n1", "n2"])),
        Some(replica(&["n1", "n2"])),
        Some(replica(&["n3"])),
    ]);
    let messages = obstacle_messages(&recovering, "n2");
    assert!(messages[0].ends_with("n3 has not caught up"), "{messages:?}");
}

#[test]
fn stop_is_unsafe_in_two_node_cluster() {
    let replica = || Some(PartitionDocument { wanted: 2, ..replica(&["n1", "n2"]) });
    let mut two_nodes = survey([replica(), replica(), None]);
    two_nodes.nodes.pop();
    two_nodes.cluster.members.pop();
    let expected = "1 partition would have 1 copy in sync of 2 that are needed; add a node, so \
                    that the cluster can spare one";
    assert_eq!(obstacle_messages(&two_nodes, "n1"), [expected]);
}

#[test]
fn hints_and_ring_changes_block_stop() {
    let healthy = || survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    let mut with_hints = healthy();
    let hints = HintsDocument { owner: "n3".to_owned(), objects: 2, ..HintsDocument::default() };
    with_hints.nodes[0].response.as_mut().expect("it answers").hints.push(hints);
    assert_eq!(obstacle_messages(&with_hints, "n1"), ["it holds 2 hints for n3 (0 B)"]);
    let mut moving = healthy();
    let change = serde_json::json!({ "version": 3, "partitions": 9, "partitions_left": 4 });
    moving.cluster.transition = serde_json::from_value(change).expect("a transition");
    assert!(obstacle_messages(&moving, "n1")[0].contains("4 partitions still to be moved"));
}

#[test]
fn unreadable_copy_does_not_count() {
    let refilled = PartitionDocument { counts: false, ..replica(&["n1", "n2"]) };
    let in_sync = || Some(replica(ALL));
    assert_eq!(
        obstacle_messages(&survey([in_sync(), in_sync(), Some(refilled)]), "n1"),
        ["1 partition would have 1 copy in sync of 2 that are needed; n3 has not caught up"]
    );
}

#[test]
fn replica_with_quarantined_object_is_no_complete_copy() {
    let damaged = PartitionDocument { set_aside: 1, ..replica(ALL) };
    let survey = survey([Some(damaged), Some(replica(ALL)), Some(replica(ALL))]);
    assert!(obstacle_messages(&survey, "n3")[0].ends_with("n1 has not caught up"));
    assert!(obstacle_messages(&survey, "n1").is_empty());
}

#[test]
fn silent_node_is_no_copy_although_its_peers_still_list_it() {
    let mut survey = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    survey.nodes[1].response = Err("timed out".to_owned());
    assert!(obstacle_messages(&survey, "n3")[0].ends_with("n2 can't be queried from here"));
    assert_eq!(
        obstacle_messages(&survey, "n2"),
        ["it is up, but can't be queried from here: timed out"]
    );
}

#[test]
fn remaining_nodes_must_reach_each_other() {
    let survey = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    let nodes = ["n1", "n2"].map(str::to_owned);
    let mut report = with_machines(&survey);
    report.nodes[0].response.as_mut().expect("it is up").silent_peers = vec!["n2".to_owned()];
    let obstacles =
        |target: usize| obstacles(&report, &survey.cluster.members[target], Duration::ZERO);
    assert_eq!(obstacles(1), []);
    assert_eq!(obstacles(2), [Obstacle::BrokenLink { nodes }]);
}

#[test]
fn endpoint_with_stale_ring_approves_nothing() {
    let mut stale = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    stale.nodes[2].response.as_mut().expect("it is up").ring_version += 1;
    assert_eq!(
        obstacle_messages(&stale, "n3")[0],
        "n3 has a newer ring than the endpoint, so ask n3"
    );
}

#[test]
fn region_that_is_away_blocks_only_a_stop_that_costs_a_majority() {
    // The other region is one node that is down, and stands for all its owners.
    let messages = |all_owners: u64, local_copies: &[&str], has_witness: bool| {
        let replica = || Some(PartitionDocument { wanted: all_owners, ..replica(local_copies) });
        let mut survey = survey([replica(), replica(), replica()]);
        let far = serde_json::json!({ "name": "far", "id": "far", "state": "down" });
        survey.cluster.members.push(serde_json::from_value(far).expect("a member"));
        if has_witness {
            let witness = serde_json::json!({ "name": "witness", "id": "witness", "state": "up" });
            let member: MemberDocument = serde_json::from_value(witness).expect("a member");
            survey.cluster.members.insert(survey.nodes.len(), member.clone());
            let response = Err("its HTTP port is closed".to_owned());
            survey.nodes.push(SurveyEntry { member, response });
        }
        let region = |name, members| serde_json::json!({ "name": name, "members": members, "replicas": 3, "in_service": true, "is_local": false });
        let regions = serde_json::json!([region("eu", ALL), region("us", &["far"])]);
        survey.regions = serde_json::from_value(regions).expect("regions");
        assert!(obstacle_messages(&survey, "far").concat().contains("ask a node there"));
        obstacle_messages(&survey, "n1").len()
    };
    assert_eq!(messages(6, ALL, false), 0, "three of six are no majority anyway");
    assert_eq!(messages(4, ALL, false), 1, "three of four are one");
    assert_eq!(messages(6, &["n1", "n2"], false), 1, "the region needs its own quorum");
    assert_eq!(
        messages(7, ALL, true),
        1,
        "a member that can't be queried may be the fourth of seven"
    );
}

#[test]
fn member_beyond_a_cut_is_no_copy_although_it_responds() {
    let mut survey = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    survey.cluster.members[2].state = "down".to_owned();
    assert!(obstacle_messages(&survey, "n2")[0].ends_with("n3 is down for 1m 5s"));
}

#[test]
fn region_beyond_a_cut_gives_no_majority_although_it_responds() {
    let replica = |in_sync| Some(PartitionDocument { wanted: 6, ..replica(in_sync) });
    let mut survey = survey([replica(ALL), replica(ALL), replica(ALL)]);
    let far = serde_json::json!({ "name": "far", "id": "far", "state": "down" });
    let member: MemberDocument = serde_json::from_value(far).expect("a member");
    survey.cluster.members.push(member.clone());
    let partitions = replica(&["far"]).into_iter().collect();
    let response = survey.nodes[0].response.clone().map(|node| NodeDocument { partitions, ..node });
    survey.nodes.push(SurveyEntry { member, response });
    let region = |name, members| serde_json::json!({ "name": name, "members": members, "replicas": 3, "in_service": true, "is_local": false });
    let regions = serde_json::json!([region("eu", ALL), region("us", &["far"])]);
    survey.regions = serde_json::from_value(regions).expect("regions");
    let mut report = with_machines(&survey);
    let target = &survey.cluster.members[1];
    assert_eq!(
        obstacles(&report, target, Duration::ZERO).len(),
        1,
        "n2 still forms a majority with it"
    );
    report.nodes[1].response.as_mut().expect("it is up").silent_peers = vec!["far".to_owned()];
    assert_eq!(obstacles(&report, target, Duration::ZERO), []);
}

#[test]
fn owner_that_lacks_an_earlier_write_is_no_copy() {
    let survey = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    let mut report = with_machines(&survey);
    report.nodes[0].response.as_mut().expect("it is up").peer_lags_ms = [("n3".into(), 24)].into();
    let obstacles = |target: usize, waited_ms| {
        obstacles(&report, &survey.cluster.members[target], Duration::from_millis(waited_ms))
    };
    assert!(obstacles(0, 0)[0].to_string().ends_with("n3 has not caught up"));
    assert_eq!(obstacles(0, 200), [], "the write is younger than the command");
    assert_eq!(obstacles(2, 0), []);
}

#[test]
fn target_with_silent_shards_may_own_any_partition() {
    let mut survey = survey([Some(replica(&["n1"])), Some(replica(ALL)), None]);
    let target = survey.nodes[1].response.as_mut().expect("it is up");
    target.partitions.clear();
    target.silent_shards = 1;
    let expected = "it is up, but can't be queried from here: some of its shards don't answer";
    assert_eq!(obstacle_messages(&survey, "n2"), [expected]);
}
