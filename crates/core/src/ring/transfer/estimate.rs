//! Estimates how long a ring change will take, for operators who are about to commit it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::identity::NodeId;
use crate::ring::{Move, Ring};

/// The time needed to propagate the steps of a change, even if it moves almost no data.
const MIN_DURATION: Duration = Duration::from_secs(2);

/// Estimates the duration of `moves`, if each replica has `replica_bytes` and each node transfers
/// `bytes_per_second` in the background. The busiest node determines the result. A partition's owners in
/// `old_ring` share the work of sending it: those in the receiver's region, if there are any.
pub fn duration(
    moves: &[Move],
    old_ring: &Ring,
    replica_bytes: u64,
    bytes_per_second: u64,
) -> Duration {
    if moves.is_empty() {
        return Duration::ZERO;
    }
    let mut bytes_by_node: BTreeMap<NodeId, u64> = BTreeMap::new();
    for transfer in moves {
        *bytes_by_node.entry(transfer.to).or_default() += replica_bytes;
        let region = transfer.from.and_then(|from| old_ring.region(old_ring.region_of(from)?));
        let sources = region
            .unwrap_or(old_ring)
            .table
            .get(transfer.partition.index())
            .map_or(&[][..], Vec::as_slice);
        for &source in sources {
            *bytes_by_node.entry(source).or_default() += replica_bytes / sources.len() as u64;
        }
    }
    let max_bytes = bytes_by_node.into_values().max().unwrap_or(0);
    MIN_DURATION + Duration::from_secs(max_bytes / bytes_per_second.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ClusterId;
    use crate::ring::{Member, RegionId, Weight};
    use crate::token::{Partition, PartitionCount};

    const MIB: u64 = 1 << 20;

    /// A single-node ring with four partitions, and the moves that copy every partition to two more nodes.
    fn growing_from_one() -> (Ring, Vec<Move>) {
        let partitions = PartitionCount::new(4).expect("a power of two");
        let member = Member {
            name: "n1".to_owned(),
            zone: "z".to_owned(),
            weight: Weight::DEFAULT,
            region: RegionId::FIRST,
        };
        let ring = Ring::bootstrap(ClusterId::new(1), partitions, 3, NodeId::new(1), member);
        let moves_to = |node| {
            let partitions = (0..4).map(Partition::new);
            partitions.map(move |partition| Move { partition, from: None, to: NodeId::new(node) })
        };
        let moves = moves_to(2).chain(moves_to(3)).collect();
        (ring, moves)
    }

    #[test]
    fn duration_scales_with_bytes_and_rate() {
        let (ring, moves) = growing_from_one();
        let estimate = |bytes, rate| duration(&moves, &ring, bytes, rate);
        assert_eq!(duration(&[], &ring, MIB, MIB), Duration::ZERO);
        assert_eq!(estimate(100, 64 * MIB), MIN_DURATION, "300 small objects");
        // The first node sends four partitions to each of the two others.
        assert_eq!(estimate(100 * MIB, 8 * MIB), MIN_DURATION + Duration::from_secs(100));
        assert_eq!(estimate(100 * MIB, 80 * MIB), MIN_DURATION + Duration::from_secs(10));
    }
}
