//! Per-shard requests and responses for listing in key order (rule 26, indexes).

use bytes::Bytes;

use crate::identity::NodeId;
use crate::object::{BucketName, Generation, Key};
use crate::protocol::request::{Evidence, ListEntry};
use crate::ring::RingVersion;
use crate::token::Partition;

/// The keys from `start` up to but not including `end`, and the order in which they are listed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyBounds {
    pub start: Bytes,
    pub end: Option<Bytes>,
    pub is_descending: bool,
}

impl KeyBounds {
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start && self.end.as_ref().is_none_or(|end| key < end)
    }

    /// Whether one key is listed before another.
    pub fn precedes(&self, a: &[u8], b: &[u8]) -> bool {
        if self.is_descending { a > b } else { a < b }
    }
}

/// A request for a shard's next page of keys in a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysRequest {
    pub node: NodeId,
    pub shard: u8,
    pub bucket: BucketName,
    pub prefix: Bytes,
    pub bounds: KeyBounds,
    /// The page begins after this key, in the listing's order.
    pub after: Option<Key>,
    /// The page size across the whole ring. The shard returns its share.
    pub limit: u32,
    /// The newest ring that the reader knows.
    pub ring: RingVersion,
    /// The partitions requested from this node.
    pub partitions: Vec<Partition>,
    /// The subset of `partitions` that is moving and is still read from the old owners (rule 17).
    pub unmoved: Vec<Partition>,
}

impl KeysRequest {
    pub fn selects(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
            && self.bounds.contains(key)
            && self.after.as_ref().is_none_or(|after| self.bounds.precedes(after.as_bytes(), key))
    }

    /// A partition on the requested shard, used to route the request.
    pub const fn partition(&self) -> Partition {
        Partition::new(self.shard as u32)
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct KeysPage {
    /// How many shards the node has.
    pub shards: u8,
    /// The bucket's generation on this node.
    pub generation: Generation,
    /// Whether the shard is still building its index, in which case the reader retries.
    pub is_building: bool,
    /// The requested partitions that this page covers.
    pub partitions: Vec<Partition>,
    /// Entries in ascending key order. They include deleted keys and have no positions.
    pub entries: Vec<ListEntry>,
    /// The page is complete up to this key, in the listing's order; `None` on the last page.
    pub end_key: Option<Key>,
    pub evidence: Option<Evidence>,
}
