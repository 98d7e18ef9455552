//! Requests and responses for reading a shard's change log (rule 23, the change feed).

use std::time::Duration;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::identity::NodeId;
use crate::object::{BucketName, Content, Key, ObjectState};
use crate::time::WallTime;
use crate::token::Partition;

/// Default retention of change log entries in production.
pub const CHANGE_RETENTION: Duration = Duration::from_hours(24);

/// A position in a change log. All shards of a node derive their offsets from one clock, so a reader only
/// needs to store the lowest offset per node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Offset {
    /// The node's boot number.
    pub boot: u64,
    /// Approximate time since that boot.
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

/// Identifies the newest durable entry of a log at the time of a read. A log without that entry was restored
/// from an older copy. An [`Offset`] can't detect this: it advances without entries, and boot numbers repeat
/// after a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub offset: Offset,
    /// When the entry was written. Another entry may get the same offset after a restore.
    pub written_at: WallTime,
}

/// A hash of an object's versions. Unlike a digest, it is unaffected by version vector pruning. The lowest
/// bit is set if the object has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint(pub u64);

impl Fingerprint {
    /// The fingerprint of an object with neither a value nor a tombstone.
    pub const ABSENT: Self = Self(0);

    /// Marks a change to a set or map member, which leaves the head unchanged. No state has this fingerprint.
    pub const MEMBER: Self = Self(u64::MAX);

    pub fn from_state(state: &ObjectState) -> Self {
        let dots = state.siblings().iter().map(|sibling| sibling.dot);
        let dots =
            dots.chain(state.entries().iter().map(|entry| entry.dot)).fold(0, |hash, dot| {
                xxh3_64_with_seed(&dot.counter.to_be_bytes(), hash ^ dot.actor.get())
            });
        let version = dots ^ state.newest_renewal().unwrap_or_default().to_bits();
        let is_typed =
            state.entries().iter().any(|entry| entry.cell.is_value()) || state.may_have_members();
        Self(Self::with_version(state, version).0 | u64::from(is_typed))
    }

    /// Fingerprints a strong key by its version, because refused writes also change its dot. The expiry is
    /// hashed too, since it can change without a new version.
    pub fn with_version(state: &ObjectState, version: u64) -> Self {
        let expiry = state.siblings().iter().find_map(|sibling| match &sibling.content {
            Content::Value(value) if !sibling.is_stripped() => {
                Some(value.metadata.expires_at.unwrap_or_default())
            }
            _ => None,
        });
        match expiry {
            Some(expires_at) => {
                Self(xxh3_64_with_seed(&expires_at.as_millis().to_be_bytes(), version) | 1)
            }
            None => Self(version << 1),
        }
    }

    pub const fn is_deleted(self) -> bool {
        self.0 & 1 == 0
    }

    /// Whether this change is redundant for a reader that has the `known` state.
    pub fn is_implied_by(self, known: Option<Self>) -> bool {
        known.is_some_and(|known| self == known || self == Self::ABSENT && known.is_deleted())
    }
}

/// A request for one page of a shard's change log. The first request for a bucket enables its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangesRequest {
    pub node: NodeId,
    pub shard: u8,
    pub bucket: BucketName,
    /// Only keys with this prefix are returned.
    pub prefix: Bytes,
    /// The last offset read from this log; `None` on the first request.
    pub after: Option<Offset>,
    /// The checkpoint from the previous page of this log, if the reader still has it.
    pub checkpoint: Option<Checkpoint>,
    /// Whether the reader may resume later. If not, logging stops soon after the reader's last request.
    pub may_resume: bool,
}

impl ChangesRequest {
    /// A partition on the requested shard, used to route the request.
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
    /// The offset to resume from.
    pub end_offset: Offset,
    pub has_more: bool,
    /// Whether the reader missed part of the log and tombstones may have been collected during the gap.
    pub may_miss_deletions: bool,
    pub checkpoint: Option<Checkpoint>,
    /// Whether the reader's checkpoint is missing from the log. If so, keys already delivered may have
    /// vanished without a tombstone.
    pub is_rolled_back: bool,
}

/// A key that has changed on a replica's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeEntry {
    pub offset: Offset,
    pub key: Key,
    pub fingerprint: Fingerprint,
    /// Whether gets are guaranteed to return this state soon, unless a later entry supersedes it.
    pub is_current: bool,
    /// The names of the changed members, if the change affected only members of a collection.
    pub members: Option<Vec<Bytes>>,
}
