use stator_client::{ClusterDocument, HintsDocument, MemberDocument, PartitionDocument};

use super::*;

/// The report of a node with replicas of two partitions, which have the given roots.
fn node_report(roots: [Option<&str>; 2]) -> NodeDocument {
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

fn survey(reports: impl IntoIterator<Item = Result<NodeDocument, String>>) -> Survey {
    let nodes: Vec<SurveyEntry> = reports
        .into_iter()
        .zip(1..)
        .map(|(report, number)| SurveyEntry {
            member: member(&format!("n{number}"), "up"),
            response: report,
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
        regions: Vec::new(),
        nodes,
    }
}

fn member(name: &str, state: &str) -> MemberDocument {
    serde_json::from_value(serde_json::json!({ "name": name, "id": name, "state": state }))
        .expect("a valid member")
}

/// The problems found by a single poll.
fn check(survey: &Survey) -> Vec<Reason> {
    match ConvergenceTracker::default().observe(survey, Instant::default(), Instant::default()) {
        Convergence::Blocked(reasons) => reasons,
        Convergence::Unconfirmed => Vec::new(),
        Convergence::Converged => panic!("a single poll must not prove convergence"),
    }
}

const ROOTS: [Option<&str>; 2] = [Some("a0"), Some("b0")];

#[test]
fn equal_roots_without_hints_pass() {
    assert_eq!(check(&survey([Ok(node_report(ROOTS)), Ok(node_report(ROOTS))])), []);
}

#[test]
fn unsettled_ring_change_blocks_convergence() {
    let mut moving = survey([Ok(node_report(ROOTS)), Ok(node_report(ROOTS))]);
    moving.cluster.transition = serde_json::from_str(r#"{"version": 2}"#).expect("a change");
    assert_eq!(check(&moving), [Reason::Moving { version: 2 }]);
}

#[test]
fn reports_unreachable_node() {
    let reasons = check(&survey([Ok(node_report(ROOTS)), Err("it is down".to_owned())]));
    let expected = Reason::NotAsked { node: "n2".to_owned(), cause: "it is down".to_owned() };
    assert_eq!(reasons, [expected]);
}

#[test]
fn reports_hint_holder_and_owner() {
    let mut with_hints = node_report(ROOTS);
    let hints = HintsDocument {
        owner: "n2".to_owned(),
        objects: 3,
        bytes: 2048,
        ..HintsDocument::default()
    };
    with_hints.hints.push(hints);
    let reasons = check(&survey([Ok(with_hints), Ok(node_report(ROOTS))]));
    assert_eq!(reasons.len(), 1);
    assert_eq!(reasons[0].to_string(), "n1 holds 3 hints for n2 (2.0 KiB)");
}

#[test]
fn divergence_groups_nodes_by_root() {
    let other = [Some("a0"), Some("ffffffffffff")];
    let reasons =
        check(&survey([Ok(node_report(ROOTS)), Ok(node_report(other)), Ok(node_report(ROOTS))]));
    assert_eq!(reasons.len(), 1);
    assert_eq!(reasons[0].to_string(), "partition 1 differs: n1, n3 at b0; n2 at ffffffff");
}

#[test]
fn incomplete_node_state_blocks_convergence() {
    let reason_for = |change: fn(&mut NodeDocument)| {
        let mut node = node_report(ROOTS);
        change(&mut node);
        let reasons = check(&survey([Ok(node_report(ROOTS)), Ok(node)]));
        assert_eq!(reasons.len(), 1, "{reasons:?}");
        reasons[0].to_string()
    };
    assert!(reason_for(|node| node.ring_version = 1).contains("n2 has ring version 1"));
    assert!(reason_for(|node| node.silent_shards = 1).contains("1 shard of n2"));
    assert!(reason_for(|node| node.counting_hints = true).contains("n2 is still counting"));
    assert!(reason_for(|node| node.set_aside = 4).contains("n2 has 4 damaged objects"));
    assert!(reason_for(|node| node.not_counting = 3).ends_with("count in reads of 3 partitions"));
    let building = check(&survey([Ok(node_report(ROOTS)), Ok(node_report([Some("a0"), None]))]));
    assert_eq!(
        building,
        [Reason::BuildingTrees { node: "n2".to_owned(), partitions: 1 }],
        "a tree that is being built is neither equal nor different"
    );
}

#[test]
fn reports_unowned_partition() {
    let mut node = node_report(ROOTS);
    node.partitions.pop();
    assert_eq!(check(&survey([Ok(node)])), [Reason::Unowned { partitions: 1 }]);
}

#[test]
fn ignores_joining_node() {
    let mut input = survey([Ok(node_report(ROOTS)), Err("not started".to_owned())]);
    input.nodes[1].member = member("n2", "joining");
    assert_eq!(check(&input), []);
}

#[test]
fn missing_ring_blocks_convergence() {
    let mut input = survey([Ok(NodeDocument::default())]);
    input.cluster.ring_version = 0;
    assert_eq!(check(&input), [Reason::NoRing]);
}

/// Feeds the surveys to a tracker, one second apart, and returns the status after each.
fn observe_all(surveys: &[Survey]) -> Vec<Convergence> {
    let start = Instant::default();
    let mut tracker = ConvergenceTracker::default();
    let seconds = |second: usize| start.after(Duration::from_secs(second as u64));
    surveys
        .iter()
        .enumerate()
        .map(|(second, survey)| tracker.observe(survey, seconds(second), seconds(second)))
        .collect()
}

#[test]
fn convergence_requires_poll_after_hints_drain() {
    let in_sync = || survey([Ok(node_report(ROOTS)), Ok(node_report(ROOTS))]);
    assert_eq!(
        observe_all(&[in_sync(), in_sync()]),
        [Convergence::Unconfirmed, Convergence::Converged]
    );
    let mut with_hints = node_report(ROOTS);
    with_hints.hints.push(HintsDocument {
        owner: "n2".to_owned(),
        objects: 1,
        ..HintsDocument::default()
    });
    let with_hints = survey([Ok(with_hints), Ok(node_report(ROOTS))]);
    let statuses = observe_all(&[with_hints, in_sync(), in_sync()]);
    assert!(matches!(statuses[0], Convergence::Blocked(_)), "{statuses:?}");
    assert_eq!(
        statuses[1..],
        [Convergence::Unconfirmed, Convergence::Converged],
        "earlier agreement does not count"
    );
}

#[test]
fn partitions_may_match_in_different_polls() {
    let with_roots = |first, second| survey([Ok(node_report(first)), Ok(node_report(second))]);
    let statuses = observe_all(&[
        with_roots(ROOTS, ROOTS),
        with_roots([Some("a1"), Some("b1")], [Some("a1"), Some("b0")]),
        with_roots([Some("a2"), Some("b2")], [Some("a1"), Some("b2")]),
    ]);
    let message = match &statuses[1] {
        Convergence::Blocked(reasons) => reasons.iter().map(Reason::to_string).collect::<String>(),
        other => panic!("{other:?}"),
    };
    assert!(
        message.contains("written to so often") && message.contains("partition 1 differs"),
        "{message}"
    );
    assert_eq!(statuses[2], Convergence::Converged);
    // Agreement observed before a node became unreachable says nothing about its current data.
    let statuses = observe_all(&[
        with_roots(ROOTS, ROOTS),
        with_roots([Some("a1"), Some("b1")], [Some("a1"), Some("b0")]),
        survey([Ok(node_report(ROOTS)), Err("it is down".to_owned())]),
        with_roots(ROOTS, ROOTS),
        with_roots([Some("a2"), Some("b2")], [Some("a1"), Some("b2")]),
    ]);
    assert!(matches!(statuses[4], Convergence::Blocked(_)), "{statuses:?}");
}

#[test]
fn busy_partition_converges_after_recent_exchange() {
    let busy = |first: &str, age_ms: u64| {
        let node = |root: &str, age_ms| {
            let mut node = node_report([Some(root), Some("b0")]);
            node.partitions[0].compared_ms = Some(age_ms);
            node.partitions[0].wanted = 2;
            node
        };
        // The second node doesn't initiate exchanges, so it reports an age of 0.
        survey([Ok(node(first, age_ms)), Ok(node("a0", 0))])
    };
    let statuses = observe_all(&[busy("a1", 500), busy("a2", 5_000), busy("a3", 1_000)]);
    assert!(
        matches!(statuses[1], Convergence::Blocked(_)),
        "the exchange predates the check: {statuses:?}"
    );
    assert_eq!(statuses[2], Convergence::Converged);
}
