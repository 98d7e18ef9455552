//! A fixed hash of a partition and a node. It gives each partition its own order of all nodes (rendezvous
//! hashing), in which a node that joins or leaves never changes the order of the others.
//!
//! Every node computes the hash independently and must get the same result, so it must never change between
//! releases. It needn't be cryptographic: node ids are random, and ranking early has no benefit.

use crate::identity::NodeId;
use crate::token::Partition;

/// The position of `node` in the partition's order of all nodes; lower is earlier.
///
/// This is the finaliser of `SplitMix64` (Steele, Lea, Flood, 2014), applied to both numbers.
pub(super) const fn rank(partition: Partition, node: NodeId) -> u64 {
    let salt = (partition.get() as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut bits = node.get() ^ salt;
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
