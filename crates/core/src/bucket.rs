//! The properties of a bucket: how many replicas, which quorums, and how conflicts are resolved.
//!
//! Properties spread by gossip and are merged. If two nodes create a bucket concurrently, the earlier
//! creation determines the immutable properties (`n` and `conflicts`). The others are divided into
//! [`PropertyGroup`]s, and the latest change to each group wins. A creation may lose in a split, so a bucket
//! also records which immutable properties a client was promised ([`Choices`], rule 7).

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule};
use crate::quorum::{ImpossibleQuorum, QuorumSettings, ReadQuorum, ReplicaCount, WriteQuorum};
use crate::time::Stamp;

/// Properties that are fixed when a bucket is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedProperties {
    /// The number of replicas of each object, from 1 to the cluster's `replicas`. It may change when that
    /// setting does (safety rule 8).
    pub n: u8,
    /// How concurrent versions are resolved.
    pub conflicts: ConflictRule,
}

/// Properties that can be changed at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MutableProperties {
    /// The default quorums for requests.
    pub quorum: QuorumSettings,
    /// The default time to live for values without their own expiry. `None` means no expiry.
    pub ttl: Option<Duration>,
    /// A put that would raise an object's number of siblings above this limit is refused.
    pub max_siblings: u32,
}

/// Properties that must be consistent with each other, and therefore change together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PropertyGroup {
    /// `r` and `pr`.
    Reads,
    /// `w`, `pw`, `dw`, `node_confirms` and `region_confirms`.
    Writes,
    Mode,
    Ttl,
    MaxSiblings,
}

impl PropertyGroup {
    /// All groups. Append new ones at the end, because this is their order on the wire.
    pub const ALL: [Self; 5] =
        [Self::Reads, Self::Writes, Self::Mode, Self::Ttl, Self::MaxSiblings];
}

impl MutableProperties {
    /// Copies one group of properties from `other`.
    pub const fn copy_group(&mut self, group: PropertyGroup, other: &Self) {
        let (ours, theirs) = (&mut self.quorum, &other.quorum);
        match group {
            PropertyGroup::Reads => (ours.r, ours.pr) = (theirs.r, theirs.pr),
            PropertyGroup::Writes => {
                (ours.w, ours.pw) = (theirs.w, theirs.pw);
                (ours.dw, ours.node_confirms) = (theirs.dw, theirs.node_confirms);
                ours.region_confirms = theirs.region_confirms;
            }
            PropertyGroup::Mode => ours.mode = theirs.mode,
            PropertyGroup::Ttl => self.ttl = other.ttl,
            PropertyGroup::MaxSiblings => self.max_siblings = other.max_siblings,
        }
    }
}

impl Default for MutableProperties {
    fn default() -> Self {
        Self { quorum: QuorumSettings::default(), ttl: None, max_siblings: 100 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketProperties {
    pub fixed: FixedProperties,
    pub mutable: MutableProperties,
}

impl BucketProperties {
    /// The properties of an unconfigured bucket in a cluster with this many `replicas`.
    pub fn defaults(bucket: &BucketName, replicas: u8) -> Self {
        let conflicts = if bucket.is_redis_database() || bucket.is_strong() {
            ConflictRule::LastWriteWins
        } else {
            ConflictRule::Siblings
        };
        Self {
            fixed: FixedProperties { n: replicas, conflicts },
            mutable: MutableProperties::default(),
        }
    }

    /// Resolves a request's read quorum. `existing` is the number of replicas that the bucket actually has.
    pub fn read_quorum(
        &self,
        existing: u8,
        requested: &QuorumSettings,
    ) -> Result<ReadQuorum, ImpossibleQuorum> {
        let count = ReplicaCount { configured: self.fixed.n, existing };
        ReadQuorum::resolve(count, requested, &self.mutable.quorum)
    }

    /// Resolves a request's write quorum. `existing` is the number of replicas that the bucket actually has.
    pub fn write_quorum(
        &self,
        existing: u8,
        requested: &QuorumSettings,
    ) -> Result<WriteQuorum, ImpossibleQuorum> {
        let count = ReplicaCount { configured: self.fixed.n, existing };
        WriteQuorum::resolve(count, requested, &self.mutable.quorum)
    }
}

/// When a change was made, and by which node.
pub type Moment = (Stamp, NodeId);

/// When each [`PropertyGroup`] of a bucket's properties was last changed, and by which node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastChanges(pub [Moment; PropertyGroup::ALL.len()]);

impl LastChanges {
    /// Marks all groups as changed at `at`.
    pub const fn all(at: Moment) -> Self {
        Self([at; PropertyGroup::ALL.len()])
    }

    pub fn latest(&self) -> Moment {
        let [first, others @ ..] = self.0;
        others.into_iter().fold(first, Moment::max)
    }

    /// The moment of the last change, if it is the same for all groups.
    pub fn common(&self) -> Option<Moment> {
        let [first, others @ ..] = self.0;
        others.iter().all(|&other| other == first).then_some(first)
    }
}

/// A value of a fixed property that was acknowledged to a client. Later choices compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Choice<T> {
    pub at: Moment,
    pub value: T,
}

/// The latest acknowledged choice of each fixed property.
///
/// Choices travel with their bucket, but digests leave them out. Older releases drop them, so their digests
/// would never match, and they could neither list nor drop buckets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Choices {
    pub n: Option<Choice<u8>>,
    pub conflicts: Option<Choice<ConflictRule>>,
}

impl Choices {
    /// Keeps the later choice of each property.
    pub fn merge(&mut self, other: &Self) {
        self.n = self.n.max(other.n);
        self.conflicts = self.conflicts.max(other.conflicts);
    }

    /// The stamp of the latest choice.
    pub fn latest(&self) -> Option<Stamp> {
        self.n.map(|choice| choice.at.0).max(self.conflicts.map(|choice| choice.at.0))
    }
}

/// An acknowledged choice that an earlier creation of the bucket has overruled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostChoice {
    /// `n` or `conflicts`.
    pub property: &'static str,
    pub chosen: String,
    pub actual: String,
}

/// The replicated record of a created bucket. Spread by gossip and merged with [`Self::merge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketFact {
    pub fixed: FixedProperties,
    /// The cluster's `replicas` when the bucket was created. `None` if that setting had never been changed,
    /// which is always the case for older releases.
    pub cluster_replicas: Option<u8>,
    /// When and by which node the bucket was created.
    pub created_at: Moment,
    pub mutable: MutableProperties,
    pub last_changes: LastChanges,
    pub choices: Choices,
}

impl BucketFact {
    /// Merges another node's record: the earliest creation and the latest change to each group win.
    /// Commutative, associative and idempotent. Returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = *self;
        if other.created_at < self.created_at {
            (self.created_at, self.fixed, self.cluster_replicas) =
                (other.created_at, other.fixed, other.cluster_replicas);
        }
        for (index, group) in PropertyGroup::ALL.into_iter().enumerate() {
            if other.last_changes.0[index] > self.last_changes.0[index] {
                self.set_group(group, &other.mutable, other.last_changes.0[index]);
            }
        }
        self.choices.merge(&other.choices);
        *self != before
    }

    /// Sets one group from `properties`.
    pub const fn set_group(
        &mut self,
        group: PropertyGroup,
        properties: &MutableProperties,
        at: Moment,
    ) {
        self.mutable.copy_group(group, properties);
        self.last_changes.0[group as usize] = at;
    }
}

#[cfg(test)]
mod tests;
