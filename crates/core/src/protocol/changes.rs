//! What a reader of the change feed asks a shard about its change log (rule 23, the change feed).

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::identity::NodeId;
use crate::object::{BucketName, Content, Key, ObjectState};
use crate::time::WallTime;
use crate::token::Partition;

/// How long a real node keeps the entries of a change log by default.
pub const CHANGE_RETENTION: Duration = Duration::from_hours(24);

/// A place in a change log. The shards of a node derive their offsets from one clock, so the lowest of them can stand
/// for all, and a reader's position needs only one for each node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offset {
    /// The number of the node's start.
    pub boot: u64,
    /// About the time since that start.
    pub micros: u64,
}

impl Offset {
    pub const fn previous(self) -> Self {
        Self { micros: self.micros.saturating_sub(1), ..self }
    }

    pub const fn next(self) -> Self {
        Self { micros: self.micros.saturating_add(1), ..self }
    }
}

/// Names the newest entry that a log had on disk when it was read. A log without that entry was restored from an older
/// copy. An [`Offset`] can't show that: it advances without entries, and boot numbers repeat after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub offset: Offset,
    /// When the entry was written. Another entry may get the same offset after a restore.
    pub written: WallTime,
}

/// Stands for the versions of an object. Unlike a digest, it stays the same when the version vector is pruned. Its
/// lowest bit says whether there is a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// Of an object that has not even a tombstone.
    pub const ABSENT: Self = Self(0);

    /// Says that a member of a set or a map has changed, which the head does not show. No state has it.
    pub const MEMBER: Self = Self(u64::MAX);

    pub fn of(state: &ObjectState) -> Self {
        let dots = state.siblings().iter().map(|sibling| sibling.dot);
        let dots =
            dots.chain(state.entries().iter().map(|entry| entry.dot)).fold(0, |so_far, dot| {
                xxh3_64_with_seed(&dot.counter.to_be_bytes(), so_far ^ dot.actor.get())
            });
        let is_typed = state.entries().iter().any(|entry| entry.cell.is_value());
        Self(Self::with_version(state, dots).0 | u64::from(is_typed))
    }

    /// For a strong key, whose dot also changes with writes that are refused. A new expiry leaves its version as it is.
    pub fn with_version(state: &ObjectState, version: u64) -> Self {
        let expiry = state.siblings().iter().find_map(|sibling| match &sibling.content {
            Content::Value(value) if !sibling.is_stripped() => {
                Some(value.metadata.expires_at.unwrap_or_default())
            }
            _ => None,
        });
        match expiry {
            Some(at) => Self(xxh3_64_with_seed(&at.as_millis().to_be_bytes(), version) | 1),
            None => Self(version << 1),
        }
    }

    pub const fn is_deleted(self) -> bool {
        self.0 & 1 == 0
    }

    /// Whether this says nothing new to somebody who has the `known` state.
    pub fn follows_from(self, known: Option<Self>) -> bool {
        known.is_some_and(|known| self == known || self == Self::ABSENT && known.is_deleted())
    }
}

/// A request for one page of a shard's change log. The first one for a bucket starts that log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesRequest {
    pub node: NodeId,
    pub shard: u8,
    pub bucket: BucketName,
    /// Keys that don't begin like this are left out.
    pub prefix: Bytes,
    /// How far the reader has read this log; none if it has not begun.
    pub after: Option<Offset>,
    /// That of the reader's last page of this log, if it still knows it.
    pub checkpoint: Option<Checkpoint>,
    /// Whether the reader may return later. Otherwise the log ends soon after its last request.
    pub may_resume: bool,
}

impl ChangesRequest {
    /// A partition that belongs to the requested shard, by which the request is routed.
    pub const fn partition(&self) -> Partition {
        Partition::new(self.shard as u32)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangesPage {
    /// How many shards the node has.
    pub shards: u8,
    pub entries: Vec<ChangeEntry>,
    /// Partitions in which any key may have changed.
    pub partitions: Vec<Partition>,
    /// Where the next page begins.
    pub reached: Offset,
    pub has_more: bool,
    /// Whether the reader has missed a part of the log, and tombstones may have been collected in that time.
    pub may_lack_deletions: bool,
    pub checkpoint: Option<Checkpoint>,
    /// Whether the log lacks the reader's checkpoint. Keys that the reader has got may then be gone without a tombstone.
    pub is_rolled_back: bool,
}

/// A key that has changed on a replica's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeEntry {
    pub offset: Offset,
    pub key: Key,
    pub fingerprint: Fingerprint,
    /// Whether gets are sure to return this state soon, unless the log gets a later entry for the key.
    pub is_current: bool,
    /// If nothing but some members of a collection has changed, their names.
    pub members: Option<Vec<Bytes>>,
}
