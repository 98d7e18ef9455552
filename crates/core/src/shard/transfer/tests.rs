mod algebra;
mod model;
mod schedule;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::*;
use crate::driver::Disk;
use crate::identity::{ClusterId, NodeId};
use crate::ring::transfer::{Epoch, MoveLevel, MoveReport, MoveReports, Transition};
use crate::ring::{Member, RegionId, Ring, RingVersion, Weight};
use crate::token::{Partition, PartitionCount};

const PARTITION: Partition = Partition::new(0);

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

/// A ring of one partition with these owners.
fn ring(version: u64, owners: &[u64]) -> Arc<Ring> {
    let member = |n: &u64| Member {
        name: format!("n{n}"),
        zone: String::new(),
        weight: Weight::DEFAULT,
        region: RegionId::FIRST,
    };
    let partitions = PartitionCount::new(1).expect("a power of two");
    let mut ring = Ring::bootstrap(ClusterId::new(7), partitions, 3, node(0), member(&0));
    ring.version = RingVersion(version);
    ring.members = (0..6).map(|number| (node(number), member(&number))).collect();
    ring.table = vec![owners.iter().map(|owner| node(*owner)).collect()];
    Arc::new(ring)
}

fn no_nodes() -> BTreeSet<NodeId> {
    BTreeSet::new()
}

#[test]
fn unreadable_handovers_restart_in_same_ring() {
    let (mut transfers, mut disk) = (Transfers::default(), Disk::default());
    disk.fails_scans = true;
    assert!(transfers.load_handovers(RingVersion(3), &disk));
    assert_eq!(transfers.outbound.handed_over().ring(), RingVersion(3));
    assert!(!transfers.load_handovers(RingVersion(3), &disk), "later views keep the progress");
}
