//! A replacement takes over the old member's replicas, and nothing else moves.

use proptest::prelude::*;

use super::history::{Cluster, join, weight, weight_of};
use crate::identity::NodeId;
use crate::ring::{Change, Ring, StagedChange, plan};

const NEW_NODE: NodeId = NodeId::new(900);

fn replace(old: NodeId) -> Change {
    Change { node: old, change: StagedChange::ReplaceBy(NEW_NODE) }
}

fn table_after_replacing(ring: &Ring, old: NodeId) -> Vec<Vec<NodeId>> {
    let rename = |node: &NodeId| if *node == old { NEW_NODE } else { *node };
    ring.table.iter().map(|list| list.iter().map(rename).collect()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn replacement_inherits_exactly_old_replicas(
        weights in prop::collection::vec(weight(), 1..12),
        zones in 1_u8..=4,
        old_index in any::<prop::sample::Index>(),
        joins in any::<prop::sample::Selector>(),
    ) {
        let mut cluster = Cluster::new(64, 3);
        cluster.grow(weights.len(), zones, |index| weights[index]);
        let (old, member) = cluster.ring.members.iter().nth(old_index.index(weights.len() + 1))
            .map(|(node, member)| (*node, member.clone()))
            .expect("the index is in range");
        let mut changes = vec![replace(old)];
        if joins.select([0, 1]) == 1 {
            // The joining node's own weight is overridden by the old member's.
            let zone = member.zone.trim_start_matches("zone-").parse().expect("a zone number");
            changes.push(Change { node: NEW_NODE, change: join(NEW_NODE, zone, 7) });
        }
        let before = cluster.ring.clone();
        let next = cluster.commit(&changes);
        prop_assert_eq!(&next.ring.table, &table_after_replacing(&before, old));
        prop_assert!(next.moves.iter().all(|transfer| (transfer.to, transfer.from) == (NEW_NODE, Some(old))));
        prop_assert_eq!(next.ring.members[&NEW_NODE].weight, member.weight);
        prop_assert!(next.ring.removed.contains(&old));
    }
}

#[test]
fn replacement_without_join_inherits_name_and_zone() {
    let mut cluster = Cluster::new(16, 3);
    cluster.grow(3, 2, |_| 100);
    let old = NodeId::new(2);
    let member = cluster.ring.members[&old].clone();
    let next = cluster.commit(&[replace(old)]);
    assert_eq!(next.ring.members[&NEW_NODE], member);
}

#[test]
fn staged_weight_overrides_inherited_weight() {
    let mut cluster = Cluster::new(16, 3);
    cluster.grow(3, 1, |_| 100);
    let changes = [
        replace(NodeId::new(2)),
        Change { node: NEW_NODE, change: join(NEW_NODE, 0, 100) },
        Change { node: NEW_NODE, change: StagedChange::Weight(weight_of(300)) },
    ];
    let next = plan(&cluster.ring, &changes).expect("possible");
    assert_eq!(next.ring.members[&NEW_NODE].weight, weight_of(300));
}
