//! Key placement. MD5 maps each key to a 128-bit token on the ring, and the ring is divided into Q equal
//! partitions (sections 4.1 to 4.3 and 6.2 of the paper, strategy 3).
//!
//! An object's token is the MD5 of `bucket "/" key`, read as a big-endian number, so that anyone can check a
//! placement with `printf carts/alice | md5sum`. Two objects whose joined names are equal share a token but
//! remain distinct: a token locates an object and doesn't identify it.

use std::fmt;

use md5::{Digest, Md5};

/// A position on the ring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(u128);

impl Token {
    /// Computes the token for `key` in `bucket`.
    pub fn for_key(bucket: &[u8], key: &[u8]) -> Self {
        let mut md5 = Md5::new();
        md5.update(bucket);
        md5.update(b"/");
        md5.update(key);
        Self(u128::from_be_bytes(md5.finalize().into()))
    }

    /// Computes the token for a member of this object. It shares the upper 64 bits of the object's token, so
    /// all members form a contiguous range in the object's partition.
    pub fn for_member(self, member: &[u8]) -> Self {
        Self(self.member_range().0.0 | Self::for_key(b"", member).0 & u128::from(u64::MAX))
    }

    /// The first and the last token that a member of this object can have.
    pub const fn member_range(self) -> (Self, Self) {
        let low_mask = u64::MAX as u128;
        (Self(self.0 & !low_mask), Self(self.0 | low_mask))
    }

    pub const fn new(bits: u128) -> Self {
        Self(bits)
    }

    pub const fn get(self) -> u128 {
        self.0
    }

    /// The token as big-endian bytes. Stored keys begin with these bytes, so the store is sorted in ring
    /// order.
    pub const fn to_be_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({self})")
    }
}

/// One of the Q equal slices of the ring, counted from 0 in token order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Partition(u32);

impl Partition {
    /// The partition with this index. [`PartitionCount`] says which partitions exist.
    pub const fn new(index: u32) -> Self {
        Self(index)
    }

    pub const fn index(self) -> usize {
        self.0 as usize
    }

    /// The shard that serves this partition on a node with `shards` shards. Nodes with the same shard count
    /// agree on it, so their messages stay on one thread.
    pub const fn shard(self, shards: u8) -> u8 {
        (self.0 % shards as u32) as u8
    }

    /// The index in its wire representation.
    pub const fn get(self) -> u32 {
        self.0
    }
}

/// A shard's position among the shards of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSlot {
    pub index: u8,
    pub count: u8,
}

impl ShardSlot {
    /// Whether a partition belongs to this shard.
    pub fn owns(self, partition: Partition) -> bool {
        partition.shard(self.count) == self.index
    }
}

/// Q, the number of partitions. A power of two, chosen when the cluster is founded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionCount {
    bits: u8,
}

/// A number of partitions that is not a power of two, or too large.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} partitions: the number must be a power of two from 1 to {max}", max = PartitionCount::MAX)]
pub struct InvalidPartitionCount(pub u32);

impl PartitionCount {
    /// The largest Q.
    pub const MAX: u32 = 1 << 20;
    /// Enough for 60 nodes with 15 shards each.
    pub const DEFAULT: Self = Self { bits: 10 };

    /// Fails unless `count` is a power of two, at most [`Self::MAX`].
    pub const fn new(count: u32) -> Result<Self, InvalidPartitionCount> {
        if !count.is_power_of_two() || count > Self::MAX {
            return Err(InvalidPartitionCount(count));
        }
        Ok(Self { bits: count.trailing_zeros() as u8 })
    }

    pub const fn get(self) -> u32 {
        1 << self.bits
    }

    /// The partition that `token` falls into: the token's leading bits.
    pub fn partition_of(self, token: Token) -> Partition {
        if self.bits == 0 {
            return Partition(0);
        }
        Partition((token.0 >> (128 - u32::from(self.bits))) as u32)
    }

    /// The first and the last token of a partition.
    pub fn range_of(self, partition: Partition) -> (Token, Token) {
        if self.bits == 0 {
            return (Token(0), Token(u128::MAX));
        }
        let shift = 128 - u32::from(self.bits);
        let first = u128::from(partition.0) << shift;
        (Token(first), Token(first | ((1 << shift) - 1)))
    }

    /// Every partition, in token order.
    pub fn all(self) -> impl ExactSizeIterator<Item = Partition> + use<> {
        (0..self.get()).map(Partition)
    }
}

#[cfg(test)]
mod tests;
