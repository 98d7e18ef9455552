//! Property tests over random cluster histories. Every new ring must satisfy safety rule 14 (planning).

mod bounds;
mod certificate;
mod history;
mod reference;
mod replace;
mod shards;
mod sizes;

use super::{Member, Ring, RingVersion, Weight};
use crate::identity::{ClusterId, NodeId};
use crate::ring::RegionId;
use crate::token::PartitionCount;

/// A ring at version 2, for other modules' tests. The first `replicas` members own the only partition.
pub(crate) fn single_partition_ring(members: u64, replicas: u8) -> Ring {
    let ids: Vec<NodeId> = (1..=members).map(NodeId::new).collect();
    let member = |id: NodeId| Member {
        name: format!("n{}", id.get()),
        zone: "z".to_owned(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(1).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(1), partitions, replicas, ids[0], member(ids[0]));
    ring.version = RingVersion(2);
    ring.members = ids.iter().map(|&id| (id, member(id))).collect();
    ring.table = vec![ids.into_iter().take(usize::from(replicas)).collect()];
    ring
}

#[test]
fn conversion_keeps_replica_count_of_cancelled_raise() {
    let mut ring = single_partition_ring(3, 3);
    assert_eq!(ring.current_replicas(), 3);
    ring.table[0].truncate(1);
    ring.cancellation = Some(super::Cancellation::default());
    assert_eq!(ring.deciding(ring.converted).current_replicas(), 1);
}
