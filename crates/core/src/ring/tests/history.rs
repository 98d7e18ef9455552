//! Random joins, departures, weights and zones. Each step is checked with [`super::bounds`].

use proptest::prelude::*;

use super::bounds::{check, check_minimal_moves};
use crate::identity::{ClusterId, NodeId};
use crate::ring::{Change, Member, Plan, RegionId, Ring, StagedChange, WHOLE_RING, Weight, plan};
use crate::token::PartitionCount;

/// An operator's next change. Members are identified by their index in the member list.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Join { zone: u8, weight: u32 },
    Leave(usize),
    Replace { old: usize, zone: u8 },
    SetWeight(usize, u32),
    SetZone(usize, u8),
    SetReplicas(u8),
}

pub(super) fn weight() -> impl Strategy<Value = u32> {
    prop_oneof![4 => Just(100_u32), 2 => 1_u32..400, 1 => 1_u32..=Weight::MAX]
}

pub(super) fn action(zones: u8) -> impl Strategy<Value = Action> {
    let zone = move || 0..zones;
    let index = any::<prop::sample::Index>().prop_map(|index| index.index(1 << 16));
    prop_oneof![
        6 => (zone(), weight()).prop_map(|(zone, weight)| Action::Join { zone, weight }),
        2 => index.clone().prop_map(Action::Leave),
        1 => (index.clone(), zone()).prop_map(|(old, zone)| Action::Replace { old, zone }),
        1 => (index.clone(), weight()).prop_map(|(node, weight)| Action::SetWeight(node, weight)),
        1 => (1_u8..=5).prop_map(Action::SetReplicas),
        1 => (index, zone()).prop_map(|(node, zone)| Action::SetZone(node, zone)),
    ]
}

/// A sequence of commits with a few changes each, in one to five zones.
fn history() -> impl Strategy<Value = Vec<Vec<Action>>> {
    (1_u8..=5).prop_flat_map(|zones| {
        prop::collection::vec(prop::collection::vec(action(zones), 1..6), 1..7)
    })
}

/// A cluster whose members have consecutive ids.
#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) ring: Ring,
    next_id: u64,
}

impl Cluster {
    pub(super) fn new(partitions: u32, replicas: u8) -> Self {
        let partitions = PartitionCount::new(partitions).expect("a power of two");
        let member = member(1, 0, 100);
        let ring = Ring::bootstrap(ClusterId::new(1), partitions, replicas, NodeId::new(1), member);
        Self { ring, next_id: 2 }
    }

    /// Converts actions to staged changes. At most one change is staged per member, and at least one member
    /// stays.
    pub(super) fn stage(&mut self, actions: &[Action]) -> Vec<Change> {
        let members: Vec<NodeId> = self.ring.members.keys().copied().collect();
        let mut touched = Vec::new();
        let mut changes = Vec::new();
        for action in actions {
            let node = match action {
                Action::Join { .. } => self.new_id(),
                Action::SetReplicas(_) => WHOLE_RING,
                Action::Leave(index)
                | Action::Replace { old: index, .. }
                | Action::SetWeight(index, _)
                | Action::SetZone(index, _) => members[index % members.len()],
            };
            let is_last_member =
                matches!(action, Action::Leave(_)) && touched.len() + 1 >= members.len();
            if changes.iter().any(|change: &Change| change.node == node) || is_last_member {
                continue;
            }
            if members.contains(&node) {
                touched.push(node);
            }
            let change = match action {
                Action::Join { zone, weight } => join(node, *zone, *weight),
                Action::Leave(_) => StagedChange::Leave,
                Action::Replace { zone, .. } => {
                    let new = self.new_id();
                    changes.push(Change { node: new, change: join(new, *zone, 100) });
                    StagedChange::ReplaceBy(new)
                }
                Action::SetWeight(_, weight) => StagedChange::Weight(weight_of(*weight)),
                Action::SetZone(_, zone) => StagedChange::Zone(zone_name(*zone)),
                Action::SetReplicas(replicas) => StagedChange::Replicas(*replicas),
            };
            changes.push(Change { node, change });
        }
        changes
    }

    fn new_id(&mut self) -> NodeId {
        self.next_id += 1;
        NodeId::new(self.next_id - 1)
    }

    /// Plans the changes, checks the plan, and commits it.
    pub(super) fn commit(&mut self, changes: &[Change]) -> Plan {
        let next = plan(&self.ring, changes).expect("the changes are possible");
        check(&self.ring, &next);
        check_minimal_moves(&self.ring, &next);
        self.ring = next.ring.clone();
        next
    }

    /// Adds `count` nodes with these weights, alternating between the zones.
    pub(super) fn grow(&mut self, count: usize, zones: u8, weight: impl Fn(usize) -> u32) -> Plan {
        let actions: Vec<Action> = (0..count)
            .map(|index| Action::Join { zone: index as u8 % zones, weight: weight(index) })
            .collect();
        let changes = self.stage(&actions);
        self.commit(&changes)
    }
}

pub(super) fn weight_of(weight: u32) -> Weight {
    Weight::new(weight).expect("within its bounds")
}

fn zone_name(zone: u8) -> String {
    format!("zone-{zone}")
}

fn member(id: u64, zone: u8, weight: u32) -> Member {
    Member {
        name: format!("n{id}"),
        zone: zone_name(zone),
        weight: weight_of(weight),
        region: RegionId::FIRST,
    }
}

pub(super) fn join(node: NodeId, zone: u8, weight: u32) -> StagedChange {
    member(node.get(), zone, weight).into()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn every_ring_satisfies_planning_rule(
        history in history(),
        bits in 0_u32..9,
        replicas in prop_oneof![4 => Just(3_u8), 1 => 1_u8..=6],
    ) {
        let mut cluster = Cluster::new(1 << bits, replicas);
        for actions in &history {
            let changes = cluster.stage(actions);
            cluster.commit(&changes);
            let replan = plan(&cluster.ring, &[]).expect("nothing changes");
            prop_assert_eq!(&replan.moves, &vec![]);
            prop_assert_eq!(&replan.ring.table, &cluster.ring.table);
        }
    }

    #[test]
    fn plan_is_independent_of_change_order(actions in prop::collection::vec(action(3), 1..8)) {
        let mut cluster = Cluster::new(64, 3);
        cluster.grow(5, 3, |_| 100);
        let mut changes = cluster.stage(&actions);
        let forwards = plan(&cluster.ring, &changes).expect("the changes are possible");
        let replan = plan(&cluster.ring, &changes).expect("the changes are possible");
        prop_assert_eq!(&forwards, &replan);
        changes.reverse();
        let backwards = plan(&cluster.ring, &changes).expect("the changes are possible");
        prop_assert_eq!(&forwards.ring, &backwards.ring);
        prop_assert_eq!(&forwards.moves, &backwards.moves);
    }

}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn plans_thirty_nodes_with_random_weights(
        weights in prop::collection::vec(weight(), 29),
        zones in 1_u8..=5,
        leaving_id in 1_u64..=30,
    ) {
        let mut cluster = Cluster::new(256, 3);
        cluster.grow(29, zones, |index| weights[index]);
        let change = StagedChange::Leave;
        cluster.commit(&[Change { node: NodeId::new(leaving_id), change }]);
    }
}

#[test]
fn removal_and_join_in_hundred_nodes_move_only_own_replicas() {
    let mut cluster = Cluster::new(1024, 3);
    cluster.grow(99, 4, |index| 50 + 10 * (index as u32 % 7));
    let dead_node = NodeId::new(40);
    let removal_plan =
        cluster.commit(&[Change { node: dead_node, change: StagedChange::RemoveDead }]);
    assert!(removal_plan.ring.removed.contains(&dead_node));
    assert!(removal_plan.moves.iter().all(|transfer| transfer.from == Some(dead_node)));
    let join_plan = cluster.grow(1, 4, |_| 100);
    assert!(join_plan.moves.iter().all(|transfer| transfer.to == NodeId::new(101)));
}

#[test]
fn first_owners_stay_balanced_as_cluster_grows() {
    for (commits, joins_per_commit) in [(1, 2), (1, 4), (2, 1), (4, 1), (1, 11), (9, 1)] {
        let mut cluster = Cluster::new(256, 3);
        for _ in 0..commits {
            cluster.grow(joins_per_commit, 1, |_| 100);
        }
        let members = cluster.ring.members.len();
        for node in cluster.ring.members.keys() {
            let first_count = cluster.ring.table.iter().filter(|list| list[0] == *node).count();
            assert!(
                (first_count * members).abs_diff(256) <= members,
                "{node} is first {first_count} times of 256 among {members}"
            );
        }
    }
}

#[test]
fn join_moves_at_most_one_replica_per_partition() {
    let mut cluster = Cluster::new(256, 3);
    cluster.grow(5, 1, |_| 100);
    let next = cluster.grow(2, 1, |_| 100);
    let mut partitions: Vec<u32> =
        next.moves.iter().map(|transfer| transfer.partition.get()).collect();
    let moves = partitions.len();
    partitions.sort_unstable();
    partitions.dedup();
    assert_eq!(partitions.len(), moves, "no partition loses two of its replicas");
}
