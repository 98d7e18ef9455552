use stator_client::{ClusterDocument, HintsDocument, MemberDocument, PartitionDocument};

use super::*;

/// A node's report on two partitions, of which both nodes are replicas.
fn said(roots: [Option<&str>; 2]) -> NodeDocument {
    let partitions = roots.iter().zip(0..).map(|(root, partition)| PartitionDocument {
        partition,
        root: root.map(str::to_owned),
        counts: true,
        ..PartitionDocument::default()
    });
    NodeDocument {
        ring_version: 2,
        ring_partitions: 2,
        shards: 1,
        replicas: 2,
        trees_building: roots.iter().filter(|root| root.is_none()).count() as u64,
        partitions: partitions.collect(),
        ..NodeDocument::default()
    }
}

fn survey(said: impl IntoIterator<Item = Result<NodeDocument, String>>) -> Survey {
    let nodes: Vec<SurveyEntry> = said
        .into_iter()
        .zip(1..)
        .map(|(said, number)| SurveyEntry {
            member: member(&format!("n{number}"), "up"),
            response: said,
        })
        .collect();
    let members = nodes.iter().map(|node| node.member.clone()).collect();
    Survey {
        cluster: ClusterDocument {
            ring_version: 2,
            members,
            forced_versions: Vec::new(),
            transition: None,
            endures: None,
        },
        nodes,
    }
}

fn member(name: &str, state: &str) -> MemberDocument {
    serde_json::from_value(serde_json::json!({ "name": name, "id": name, "state": state }))
        .expect("a member needs no more")
}

/// The problems that the first look finds.
fn judge(survey: &Survey) -> Vec<Reason> {
    match Looks::default().look(survey, Instant::now()) {
        Seen::Apart(reasons) => reasons,
        Seen::Alike => Vec::new(),
        Seen::Converged => panic!("one look is not believed"),
    }
}

const ALIKE: [Option<&str>; 2] = [Some("a0"), Some("b0")];

#[test]
fn nodes_that_are_alike_and_hold_no_hints_have_converged() {
    assert_eq!(judge(&survey([Ok(said(ALIKE)), Ok(said(ALIKE))])), []);
}

#[test]
fn a_ring_change_that_is_not_settled_may_still_move_data() {
    let mut moving = survey([Ok(said(ALIKE)), Ok(said(ALIKE))]);
    moving.cluster.transition = serde_json::from_str(r#"{"version": 2}"#).expect("a change");
    assert_eq!(judge(&moving), [Reason::Moving { version: 2 }]);
}

#[test]
fn a_node_that_can_not_be_asked_is_named() {
    let reasons = judge(&survey([Ok(said(ALIKE)), Err("it is down".to_owned())]));
    let expected = Reason::NotAsked { node: "n2".to_owned(), cause: "it is down".to_owned() };
    assert_eq!(reasons, [expected]);
}

#[test]
fn hints_are_told_with_who_holds_them_for_whom() {
    let mut holding = said(ALIKE);
    let held = HintsDocument {
        owner: "n2".to_owned(),
        objects: 3,
        bytes: 2048,
        ..HintsDocument::default()
    };
    holding.hints.push(held);
    let reasons = judge(&survey([Ok(holding), Ok(said(ALIKE))]));
    assert_eq!(reasons.len(), 1);
    assert_eq!(reasons[0].to_string(), "n1 holds 3 hints for n2 (2.0 KiB)");
}

#[test]
fn a_partition_that_differs_is_told_with_who_is_alike() {
    let other = [Some("a0"), Some("ffffffffffff")];
    let reasons = judge(&survey([Ok(said(ALIKE)), Ok(said(other)), Ok(said(ALIKE))]));
    assert_eq!(reasons.len(), 1);
    assert_eq!(reasons[0].to_string(), "partition 1 differs: n1, n3 at b0; n2 at ffffffff");
}

#[test]
fn what_is_not_known_yet_is_no_agreement() {
    let not_yet = |change: fn(&mut NodeDocument)| {
        let mut node = said(ALIKE);
        change(&mut node);
        let reasons = judge(&survey([Ok(said(ALIKE)), Ok(node)]));
        assert_eq!(reasons.len(), 1, "{reasons:?}");
        reasons[0].to_string()
    };
    assert!(not_yet(|node| node.ring_version = 1).contains("n2 has ring version 1"));
    assert!(not_yet(|node| node.silent_shards = 1).contains("1 shard of n2"));
    assert!(not_yet(|node| node.counting_hints = true).contains("n2 is still counting"));
    assert!(not_yet(|node| node.set_aside = 4).contains("n2 has 4 damaged objects"));
    assert!(not_yet(|node| node.not_counting = 3).ends_with("count in reads of 3 partitions"));
    let building = judge(&survey([Ok(said(ALIKE)), Ok(said([Some("a0"), None]))]));
    assert_eq!(
        building,
        [Reason::BuildingTrees { node: "n2".to_owned(), partitions: 1 }],
        "a tree that is being built is neither alike nor different"
    );
}

#[test]
fn a_partition_that_nobody_tells_of_is_missed() {
    let mut node = said(ALIKE);
    node.partitions.pop();
    assert_eq!(judge(&survey([Ok(node)])), [Reason::Unowned { partitions: 1 }]);
}

#[test]
fn a_node_that_only_wants_to_join_is_not_waited_for() {
    let mut found = survey([Ok(said(ALIKE)), Err("not started".to_owned())]);
    found.nodes[1].member = member("n2", "joining");
    assert_eq!(judge(&found), []);
}

#[test]
fn without_a_ring_nothing_has_converged() {
    let mut found = survey([Ok(NodeDocument::default())]);
    found.cluster.ring_version = 0;
    assert_eq!(judge(&found), [Reason::NoRing]);
}

/// Looks at the cluster once a second, with these reports.
fn looks(surveys: &[Survey]) -> Vec<Seen> {
    let begun = Instant::now();
    let mut looks = Looks::default();
    let seconds = |second: usize| begun + Duration::from_secs(second as u64);
    surveys.iter().enumerate().map(|(second, said)| looks.look(said, seconds(second))).collect()
}

#[test]
fn one_look_is_not_believed_since_a_hint_may_be_on_its_way_between_two_answers() {
    let alike = || survey([Ok(said(ALIKE)), Ok(said(ALIKE))]);
    assert_eq!(looks(&[alike(), alike()]), [Seen::Alike, Seen::Converged]);
    let mut holding = said(ALIKE);
    holding.hints.push(HintsDocument { owner: "n2".to_owned(), ..HintsDocument::default() });
    let holding = survey([Ok(holding), Ok(said(ALIKE))]);
    let seen = looks(&[holding, alike(), alike()]);
    assert!(matches!(seen[0], Seen::Apart(_)), "{seen:?}");
    assert_eq!(seen[1..], [Seen::Alike, Seen::Converged], "what was alike before does not count");
}

#[test]
fn under_load_each_partition_has_to_be_seen_alike_once() {
    let at = |first, second| survey([Ok(said(first)), Ok(said(second))]);
    let seen = looks(&[
        at(ALIKE, ALIKE),
        at([Some("a1"), Some("b1")], [Some("a1"), Some("b0")]),
        at([Some("a2"), Some("b2")], [Some("a1"), Some("b2")]),
    ]);
    let busy = match &seen[1] {
        Seen::Apart(reasons) => reasons.iter().map(Reason::to_string).collect::<String>(),
        other => panic!("{other:?}"),
    };
    assert!(busy.contains("written to so often") && busy.contains("partition 1 differs"), "{busy}");
    assert_eq!(seen[2], Seen::Converged);
    // Agreement from before a node was missing says nothing about that node's present data.
    let seen = looks(&[
        at(ALIKE, ALIKE),
        at([Some("a1"), Some("b1")], [Some("a1"), Some("b0")]),
        survey([Ok(said(ALIKE)), Err("it is down".to_owned())]),
        at(ALIKE, ALIKE),
        at([Some("a2"), Some("b2")], [Some("a1"), Some("b2")]),
    ]);
    assert!(matches!(seen[4], Seen::Apart(_)), "{seen:?}");
}

#[test]
fn a_partition_that_never_looks_alike_counts_once_its_owners_have_compared_it_since() {
    let busy = |first: &str, ago: u64| {
        let node = |root: &str, ago| {
            let mut node = said([Some(root), Some("b0")]);
            node.partitions[0].compared_ms = Some(ago);
            node.partitions[0].wanted = 2;
            node
        };
        // The second node makes no comparisons itself.
        survey([Ok(node(first, ago)), Ok(node("a0", 0))])
    };
    let seen = looks(&[busy("a1", 500), busy("a2", 5_000), busy("a3", 1_000)]);
    assert!(matches!(seen[1], Seen::Apart(_)), "that was before the question: {seen:?}");
    assert_eq!(seen[2], Seen::Converged);
}
