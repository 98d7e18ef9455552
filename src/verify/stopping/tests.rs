use stator_client::{ClusterDocument, HintsDocument, NodeDocument};
use stator_tool::survey::SurveyEntry;

use super::*;

/// A new node's report about its replica of a partition.
fn replica(in_sync: &[&str]) -> PartitionDocument {
    PartitionDocument {
        in_sync: Some(in_sync.iter().map(|&name| name.to_owned()).collect()),
        wanted: 3,
        counts: true,
        ..PartitionDocument::default()
    }
}

/// The same report from an old node.
fn old(root: &str, counts: bool) -> PartitionDocument {
    PartitionDocument { root: Some(root.to_owned()), counts, ..PartitionDocument::default() }
}

/// Three members with one partition. Only some of them answer.
fn survey(said: [Option<PartitionDocument>; 3]) -> Survey {
    let nodes = said.into_iter().zip(1..).map(|(said, number)| {
        let name = format!("n{number}");
        let state = if said.is_some() { "up" } else { "down" };
        let member = serde_json::json!({
            "name": name, "id": name, "state": state, "silent_ms": 65_000,
        });
        let said = said.map(|replica| NodeDocument {
            ring_version: 2,
            ring_partitions: 1,
            partitions: vec![replica],
            ..NodeDocument::default()
        });
        let member = serde_json::from_value(member).expect("a member needs no more");
        SurveyEntry { member, response: said.ok_or_else(|| "it is down".to_owned()) }
    });
    let nodes: Vec<SurveyEntry> = nodes.collect();
    let cluster = ClusterDocument {
        ring_version: 2,
        members: nodes.iter().map(|node| node.member.clone()).collect(),
        forced_versions: Vec::new(),
        transition: None,
        endures: None,
    };
    Survey { cluster, nodes }
}

/// What prevents the stop of a node after these looks.
fn told(surveys: &[Survey], stops: &str) -> Vec<String> {
    let mut copies = Copies::default();
    for survey in surveys {
        copies.look(survey);
    }
    let last = surveys.last().expect("a look");
    let member = last.cluster.members.iter().find(|member| member.name == stops);
    let found = obstacles(last, member.expect("a member"), &copies);
    found.iter().map(ToString::to_string).collect()
}

const ALL: &[&str] = &["n1", "n2", "n3"];

#[test]
fn any_one_can_be_stopped_while_all_copies_are_in_sync() {
    let whole = survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    assert!(told(&[whole], "n2").is_empty());
}

#[test]
fn who_is_needed_is_not_while_another_one_is_down_or_catches_up() {
    let down = || survey([Some(replica(&["n1", "n2"])), Some(replica(&["n1", "n2"])), None]);
    let expected =
        "1 partition would have 1 copy in sync of 2 that are needed; n3 is down for 1m 5s";
    assert_eq!(told(&[down()], "n1"), [expected]);
    assert!(told(&[down()], "n3").is_empty(), "that changes nothing");

    // n3 has returned and knows only about itself.
    let back = survey([
        Some(replica(&["n1", "n2"])),
        Some(replica(&["n1", "n2"])),
        Some(replica(&["n3"])),
    ]);
    let told = told(&[back], "n2");
    assert!(told[0].ends_with("n3 has not caught up"), "{told:?}");
}

#[test]
fn a_cluster_of_two_can_not_do_without_one() {
    let replica = || Some(PartitionDocument { wanted: 2, ..replica(&["n1", "n2"]) });
    let mut two = survey([replica(), replica(), None]);
    two.nodes.pop();
    two.cluster.members.pop();
    let expected = "1 partition would have 1 copy in sync of 2 that are needed; add a node, so \
                    that the cluster can spare one";
    assert_eq!(told(&[two], "n1"), [expected]);
}

#[test]
fn hints_for_others_and_a_change_of_the_ring_are_waited_for() {
    let whole = || survey([Some(replica(ALL)), Some(replica(ALL)), Some(replica(ALL))]);
    let mut holding = whole();
    let hints = HintsDocument { owner: "n3".to_owned(), objects: 2, ..HintsDocument::default() };
    holding.nodes[0].response.as_mut().expect("it answers").hints.push(hints);
    assert_eq!(told(&[holding], "n1"), ["it holds 2 hints for n3 (0 B)"]);
    let mut moving = whole();
    let change = serde_json::json!({ "version": 3, "partitions": 9, "partitions_left": 4 });
    moving.cluster.transition = serde_json::from_value(change).expect("a transition");
    assert!(told(&[moving], "n1")[0].contains("4 partitions still to be moved"));
}

#[test]
fn equal_roots_speak_for_nodes_that_do_not() {
    let at = |first, second, third| {
        survey([Some(old(first, true)), Some(old(second, true)), Some(old(third, true))])
    };
    let first_look = [at("a", "a", "b")];
    assert_eq!(told(&first_look, "n1").len(), 1, "n3 was not seen to be alike yet");
    assert!(told(&[at("a", "a", "b"), at("c", "c", "c"), at("d", "e", "f")], "n1").is_empty());
    let filling = survey([Some(old("a", true)), Some(old("a", true)), Some(old("a", false))]);
    assert_eq!(told(&[filling], "n1").len(), 1, "n3 does not count in reads");
}

#[test]
fn what_was_seen_of_a_node_that_is_gone_does_not_count() {
    let whole = survey([Some(old("a", true)), Some(old("a", true)), Some(old("a", true))]);
    let one_is_gone = survey([Some(old("b", true)), Some(old("b", true)), None]);
    assert_eq!(told(&[whole, one_is_gone], "n1").len(), 1);
}

#[test]
fn the_largest_group_of_equal_replicas_counts() {
    let (one, other) = (old("a", true), old("b", true));
    let group = most_alike(&[("n1", &one), ("n2", &other), ("n3", &other)]);
    assert_eq!(group, BTreeSet::from(["n2".to_owned(), "n3".to_owned()]));
}

#[test]
fn a_copy_that_is_whole_and_not_readable_yet_does_not_help() {
    let refilled = PartitionDocument { counts: false, ..replica(&["n1", "n2"]) };
    let all = || Some(replica(ALL));
    assert_eq!(
        told(&[survey([all(), all(), Some(refilled)])], "n1"),
        ["1 partition would have 1 copy in sync of 2 that are needed; n3 has not caught up"]
    );
}
