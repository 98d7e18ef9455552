//! Move levels derive from nodes' reports, never decrease, and determine which requests are refused.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn new_transition() -> Transition {
    Transition::new(ring(1, &[0, 1, 2]), ring(2, &[2, 3, 4])).expect("it moves")
}

fn epoch_at(level: MoveLevel) -> Epoch {
    Epoch { ring: RingVersion(2), level }
}

const OLD_EPOCH: Epoch = Epoch::settled(RingVersion(1));
const NEXT_EPOCH: Epoch = Epoch::settled(RingVersion(3));

fn report(bits: u8, ring: u64) -> MoveReport {
    let set =
        |bit: u8| if bits >> bit & 1 == 1 { BTreeSet::from([PARTITION]) } else { BTreeSet::new() };
    MoveReport {
        ring: RingVersion(ring),
        confirmed: set(0),
        reads_new: set(1),
        handed_over: set(2),
        ..MoveReport::default()
    }
}

fn arb_reports() -> impl Strategy<Value = BTreeMap<NodeId, MoveReport>> {
    let entry = ((0..6u64).prop_map(node), (0..8u8, 1..4u64).prop_map(|(b, ring)| report(b, ring)));
    proptest::collection::btree_map(entry.0, entry.1, 0..7)
}

fn with_reports(from: &Transition, reports: &BTreeMap<NodeId, MoveReport>) -> Transition {
    let mut transition = from.clone();
    let progress = reports.iter().map(|(node, progress)| (*node, progress)).collect();
    transition.raise_levels(&MoveReports { progress, dead: &no_nodes() });
    transition
}

proptest! {
    #[test]
    fn raising_levels_is_monotonic_and_idempotent(
        steps in proptest::collection::vec(arb_reports(), 1..6)
    ) {
        let mut transition = new_transition();
        for reports in steps {
            let next = with_reports(&transition, &reports);
            prop_assert!(next.level(PARTITION) >= transition.level(PARTITION));
            prop_assert_eq!(&with_reports(&next, &reports), &next);
            transition = next;
        }
    }

    #[test]
    fn extra_reports_never_lower_level(base in arb_reports(), extra in arb_reports()) {
        let mut combined = base.clone();
        for (node, progress) in &extra {
            let merged = combined.entry(*node).or_insert_with(|| progress.clone());
            if merged.ring == progress.ring {
                merged.confirmed.extend(&progress.confirmed);
                merged.reads_new.extend(&progress.reads_new);
            }
        }
        prop_assert!(with_reports(&new_transition(), &combined).level(PARTITION) >= with_reports(&new_transition(), &base).level(PARTITION));
    }

    #[test]
    fn refusal_persists_at_later_levels(
        me in 0..6u64,
        epoch in prop_oneof![
            Just(OLD_EPOCH), Just(NEXT_EPOCH), Just(epoch_at(MoveLevel::Both)), Just(epoch_at(MoveLevel::ReadNew)),
            Just(epoch_at(MoveLevel::New)),
        ]
    ) {
        let mut previous = (false, false);
        for level in [MoveLevel::Both, MoveLevel::ReadNew, MoveLevel::New] {
            let mut transition = new_transition();
            transition.raise_level(PARTITION, level);
            let current = (
                transition.refuses_write(node(me), PARTITION, epoch),
                transition.refuses_read(node(me), PARTITION, epoch),
            );
            prop_assert!(current.0 >= previous.0 && current.1 >= previous.1);
            prop_assert!(epoch < transition.epoch(PARTITION) || current == (false, false), "an up-to-date sender is served");
            previous = current;
        }
        prop_assert_eq!(previous.0, epoch < epoch_at(MoveLevel::Both) || epoch < NEXT_EPOCH && epoch < epoch_at(MoveLevel::New) && me < 2);
    }
}

/// Checks every combination of dead nodes, sources and acknowledging nodes, for up to five owners.
#[test]
fn write_quorum_includes_source_or_dead_node() {
    for n in 1..=5_u64 {
        let old: Vec<NodeId> = (0..n).map(node).collect();
        let subset = |bits: u8| -> BTreeSet<NodeId> {
            old.iter().copied().filter(|owner| bits >> owner.get() & 1 == 1).collect()
        };
        let sets: Vec<BTreeSet<NodeId>> = (0..1_u8 << n).map(subset).collect();
        for (dead, w) in sets.iter().flat_map(|dead| (1..=n as u8).map(move |w| (dead, w))) {
            let sources = sources_needed(&old, w, dead);
            let is_enough =
                |pulled: &&BTreeSet<NodeId>| pulled.is_disjoint(dead) && pulled.len() >= sources;
            for pulled in sets.iter().filter(is_enough) {
                for acked in sets.iter().filter(|acked| acked.len() >= usize::from(w)) {
                    let overlaps = !acked.is_disjoint(pulled);
                    assert!(overlaps || !acked.is_disjoint(dead), "{acked:?} {pulled:?} {dead:?}");
                }
            }
        }
    }
}

#[test]
fn level_requires_reports_for_same_ring() {
    let mut reports: BTreeMap<NodeId, MoveReport> = BTreeMap::new();
    let level = |reports: &BTreeMap<NodeId, MoveReport>| {
        with_reports(&new_transition(), reports).level(PARTITION)
    };
    for new in [2, 3] {
        reports.insert(node(new), report(1, 2));
        assert_eq!(level(&reports), Some(MoveLevel::Both));
    }
    reports.insert(node(4), report(1, 3));
    assert_eq!(level(&reports), Some(MoveLevel::Both), "the report is for another ring");
    reports.insert(node(4), report(1, 2));
    assert_eq!(level(&reports), Some(MoveLevel::ReadNew));
    for owner in 0..4 {
        reports.insert(node(owner), report(2, 2));
        assert_ne!(level(&reports), Some(MoveLevel::New));
    }
    reports.insert(node(4), report(2, 2));
    assert_eq!(level(&reports), Some(MoveLevel::New));
}

#[test]
fn settles_once_departing_owners_hand_over() {
    let transition = new_transition();
    let mut reports: BTreeMap<NodeId, MoveReport> =
        (0..5).map(|n| (node(n), report(2, 2))).collect();
    let is_settled = |reports: &BTreeMap<NodeId, MoveReport>, dead: BTreeSet<NodeId>| {
        let progress = reports.iter().map(|(node, progress)| (*node, progress)).collect();
        transition.is_settled(&MoveReports { progress, dead: &dead })
    };
    assert!(!is_settled(&reports, no_nodes()));
    reports.insert(node(0), report(6, 2));
    assert!(!is_settled(&reports, no_nodes()));
    assert!(is_settled(&reports, BTreeSet::from([node(1)])), "dead nodes are not awaited");
    reports.insert(node(1), report(6, 2));
    assert!(is_settled(&reports, no_nodes()));
}

#[test]
fn level_stays_if_all_new_owners_are_dead() {
    let mut transition = new_transition();
    let dead = BTreeSet::from([2, 3, 4].map(node));
    assert!(!transition.raise_levels(&MoveReports { progress: BTreeMap::new(), dead: &dead }));
}

#[test]
fn reordering_owners_counts_as_move() {
    assert_eq!(Transition::new(ring(1, &[0, 1]), ring(2, &[0, 1])), None);
    assert!(Transition::new(ring(1, &[0, 1]), ring(2, &[1, 0])).is_some());
}

#[test]
fn writes_go_to_both_rings_until_reads_have_moved() {
    let mut transition = new_transition();
    let rings_at = |transition: &Transition, min_level| {
        let placement = transition.placement(PARTITION, min_level);
        (
            placement.read_ring.version.0,
            placement.second_ring.map(|ring| ring.version.0),
            placement.epoch.level,
        )
    };
    assert_eq!(rings_at(&transition, MoveLevel::Old), (1, Some(2), MoveLevel::Both));
    assert_eq!(rings_at(&transition, MoveLevel::ReadNew), (2, Some(1), MoveLevel::ReadNew));
    assert_eq!(rings_at(&transition, MoveLevel::New), (2, None, MoveLevel::New));
    transition.settle();
    assert_eq!(rings_at(&transition, MoveLevel::Old), (2, None, MoveLevel::New));
}

#[test]
fn resume_restores_levels() {
    let mut transition = new_transition();
    transition.resume(&report(2, 3));
    assert_eq!(transition.level(PARTITION), Some(MoveLevel::Both), "that was another change");
    transition.resume(&report(2, 2));
    assert_eq!(transition.level(PARTITION), Some(MoveLevel::ReadNew));
    assert_eq!(transition.reads_new(), BTreeSet::from([PARTITION]));
}
