use std::collections::BTreeMap;

use stator_core::identity::ClusterId;
use stator_core::membership::admin::{ChangeStatus, ClusterStatus, MemberState, MemberStatus};
use stator_core::membership::facts::Addresses;
use stator_core::protocol::collect::CollectRound;
use stator_core::protocol::status::{Activity, LastComparison, PartitionStatus, ScrubStats};
use stator_core::ring::{Member, RegionId, Ring, RingVersion, Weight};
use stator_core::time::WallTime;
use stator_core::token::{Partition, PartitionCount};

use super::*;

const N1: NodeId = NodeId::new(1);

fn with_gets(gets: u64) -> Sample {
    Sample { stats: NodeStats { gets, ..NodeStats::default() }, ..Sample::default() }
}

fn history(samples: impl IntoIterator<Item = u64>) -> History {
    let history = History::default();
    samples.into_iter().for_each(|gets| history.lock().add(with_gets(gets)));
    history
}

fn gets(history: &History) -> Vec<u64> {
    history.steps().into_iter().map(|step| step.gets).collect()
}

#[test]
fn only_complete_steps_are_reported() {
    assert_eq!(gets(&history([])), [0; 0]);
    assert_eq!(gets(&history([7; SAMPLES_PER_STEP])), [0; 0], "no step is over yet");
    // One get per second from the first sample on.
    assert_eq!(gets(&history(0..=10)), [5, 5]);
    assert_eq!(gets(&history(0..=14)), [5, 5], "the third step is not over");
}

#[test]
fn failures_are_those_that_clients_got() {
    let requests = |kind, first: u64| stator_node::RequestStats {
        kind,
        outcomes: vec![
            (RequestOutcome::Refused, first),
            (RequestOutcome::Indeterminate, 2 * first),
            (RequestOutcome::NotFound, 9),
        ],
        micros: stator_node::Distribution::default(),
    };
    let requests = vec![
        requests(OperationKind::Get, 1),
        requests(OperationKind::Put, 10),
        requests(OperationKind::Delete, 100),
    ];
    let apis = vec![stator_node::ApiStats { api: stator_node::Api::Http, slow: 0, requests }; 2];
    let stats = trim_stats(NodeStats { apis, puts_refused: 1, ..NodeStats::default() });
    assert_eq!((stats.gets_failed, stats.puts_refused, stats.puts_indeterminate), (6, 220, 440));
}

#[test]
fn step_boundaries_survive_eviction() {
    // A step that starts at sample `s` has `10 * s + 25` gets, so its count reveals where it starts.
    let squares = |samples: u64| history((0..samples).map(|second| second * second));
    for extra in [0, 1, 4, 5, 17] {
        let counts = gets(&squares(MAX_SAMPLES as u64 + extra));
        assert!(counts.iter().all(|gets| gets % 50 == 25), "{extra}: {counts:?}");
        assert!(counts.len() >= MAX_SAMPLES / SAMPLES_PER_STEP - 2, "{extra}: {}", counts.len());
    }
    assert_eq!(squares(MAX_SAMPLES as u64 + 17).lock().samples.len(), MAX_SAMPLES);
}

fn member(id: u64, name: &str, state: MemberState) -> MemberStatus {
    MemberStatus {
        id: NodeId::new(id),
        name: name.to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        addresses: Addresses::default(),
        state,
        phi: 0.0,
        share: 0.5,
        ring: RingVersion(1),
        silent_for: None,
        region: "default".to_owned(),
    }
}

fn cluster(state: MemberState, change: Option<ChangeStatus>) -> ClusterStatus {
    let founder = Member {
        name: "n1".to_owned(),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(4).expect("a power of two");
    let ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), founder);
    let members = vec![member(1, "n1", MemberState::Up), member(2, "n2", state)];
    ClusterStatus { ring: Some(ring.into()), members, change }
}

#[test]
fn events_report_changes_since_last_comparison() {
    let mut detector = EventDetector::default();
    let mut compare = |cluster: &ClusterStatus, activity: &Activity| {
        detector.compare(N1, "n1", NodeState { activity, replicas: &BTreeMap::new(), cluster })
    };
    let idle = Activity::default();
    let up = cluster(MemberState::Up, None);
    assert_eq!(compare(&up, &idle), [""; 0], "no baseline yet");
    assert_eq!(compare(&up, &idle), [""; 0]);
    let hints = Activity { hints: [(NodeId::new(2), 3)].into(), ..Activity::default() };
    let down = cluster(MemberState::Down, None);
    assert_eq!(compare(&down, &hints), ["n2 is down"]);
    assert_eq!(compare(&down, &hints), [""; 0], "hints may still be delivered promptly");
    assert_eq!(compare(&down, &hints), ["n1 keeps hints for n2"]);
    assert_eq!(compare(&down, &hints), [""; 0], "already reported");
    assert_eq!(
        compare(&ClusterStatus::default(), &idle),
        [""; 0],
        "a membership timeout yields no events"
    );
    assert_eq!(compare(&up, &idle), ["n2 is up", "n1 has no more hints for n2"]);
    let change = ChangeStatus {
        version: RingVersion(2),
        partitions: 9,
        partitions_left: 9,
        replicas_left: 3,
        waits_for: Vec::new(),
    };
    let moving = compare(&cluster(MemberState::Up, Some(change)), &idle);
    assert_eq!(moving, ["9 partitions start to move to their owners in ring 2"]);
    assert_eq!(compare(&up, &idle), ["all partitions moved by ring 2 are settled"]);
}

/// Only one of the shards has learned of the new ring so far.
#[test]
fn new_owner_reports_all_incoming_partitions() {
    let change = ChangeStatus {
        version: RingVersion(2),
        partitions: 4,
        partitions_left: 4,
        replicas_left: 4,
        waits_for: Vec::new(),
    };
    let incoming = PartitionStatus {
        root: None,
        is_readable: false,
        actor: None,
        quarantined: 0,
        bytes: 0,
        round: CollectRound::default(),
        scrub_stats: ScrubStats::default(),
        scrubbed_at: None,
        last_comparison: LastComparison::ByPeers,
    };
    let state = NodeState {
        activity: &Activity::default(),
        replicas: &[(Partition::new(2), incoming)].into(),
        cluster: &cluster(MemberState::Up, Some(change)),
    };
    let events = EventDetector::default().compare(N1, "n1", state);
    assert!(events.iter().any(|text| text.starts_with("n1 takes over 4 partitions")), "{events:?}");
}

#[test]
fn old_events_are_evicted() {
    let history = History::default();
    let at = WallTime::from_millis(0);
    history.lock().push_events((0..MAX_EVENTS + 5).map(|n| Event { at, text: n.to_string() }));
    let texts: Vec<String> = history.events(2).into_iter().map(|event| event.text).collect();
    assert_eq!(texts, ["104", "103"]);
    assert_eq!(history.events(usize::MAX).len(), MAX_EVENTS);
}
