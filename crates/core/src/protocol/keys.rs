//! A listing in key order: what it asks each shard of each node (rule 26, indexes).

use bytes::Bytes;

use crate::identity::NodeId;
use crate::object::{BucketName, Generation, Key};
use crate::protocol::request::{Evidence, ListEntry};
use crate::ring::RingVersion;
use crate::token::Partition;

/// A request for the next keys that one shard has of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysRequest {
    pub node: NodeId,
    pub shard: u8,
    pub bucket: BucketName,
    pub prefix: Bytes,
    pub after: Option<Key>,
    /// How many keys the reader wants of the whole ring. The shard returns its share of them.
    pub limit: u32,
    /// The newest ring that the reader knows.
    pub ring: RingVersion,
    /// The partitions for which the reader asks this node.
    pub partitions: Vec<Partition>,
    /// Those of them that move, and that the reader still reads from their old owners (rule 17).
    pub unmoved: Vec<Partition>,
}

impl KeysRequest {
    /// A partition that belongs to the requested shard, by which the request is routed.
    pub const fn partition(&self) -> Partition {
        Partition::new(self.shard as u32)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeysPage {
    /// How many shards the node has.
    pub shards: u8,
    /// That of the bucket, as the node knows it.
    pub generation: Generation,
    /// Whether the shard has only taken a step of building its index. The reader asks again.
    pub is_building: bool,
    /// The requested partitions for which this page counts.
    pub partitions: Vec<Partition>,
    /// In key order, with deleted keys, and without positions.
    pub entries: Vec<ListEntry>,
    /// The page has every key up to this one; none if it has all.
    pub reached: Option<Key>,
    pub evidence: Option<Evidence>,
}
