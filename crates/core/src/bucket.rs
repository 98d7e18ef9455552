//! The properties of a bucket: how many replicas, which quorums, and how conflicts are resolved.
//!
//! Properties spread by gossip and are merged. If two nodes create a bucket concurrently, the earlier
//! creation determines the immutable properties (`n` and `conflicts`). Of each other
//! [`Property`], the latest change wins. A creation may lose in a split, so a bucket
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

/// One of the [`MutableProperties`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    R,
    Pr,
    W,
    Pw,
    Dw,
    NodeConfirms,
    RegionConfirms,
    Mode,
    Ttl,
    MaxSiblings,
}

impl Property {
    /// All properties. Append new ones at the end, because this is their order on the wire.
    pub const ALL: [Self; 10] = [
        Self::R,
        Self::Pr,
        Self::W,
        Self::Pw,
        Self::Dw,
        Self::NodeConfirms,
        Self::RegionConfirms,
        Self::Mode,
        Self::Ttl,
        Self::MaxSiblings,
    ];

    /// The position of the stamp that the property shares with others before the fourth data format.
    const fn group(self) -> usize {
        match self {
            Self::R | Self::Pr => 0,
            Self::W | Self::Pw | Self::Dw | Self::NodeConfirms | Self::RegionConfirms => 1,
            Self::Mode => 2,
            Self::Ttl => 3,
            Self::MaxSiblings => 4,
        }
    }
}

impl MutableProperties {
    /// Copies one property from `other`.
    pub const fn copy(&mut self, property: Property, other: &Self) {
        let ours = &mut self.quorum;
        let theirs = &other.quorum;
        match property {
            Property::R => ours.r = theirs.r,
            Property::Pr => ours.pr = theirs.pr,
            Property::W => ours.w = theirs.w,
            Property::Pw => ours.pw = theirs.pw,
            Property::Dw => ours.dw = theirs.dw,
            Property::NodeConfirms => ours.node_confirms = theirs.node_confirms,
            Property::RegionConfirms => ours.region_confirms = theirs.region_confirms,
            Property::Mode => ours.mode = theirs.mode,
            Property::Ttl => self.ttl = other.ttl,
            Property::MaxSiblings => self.max_siblings = other.max_siblings,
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

/// Precedes every change.
pub const NEVER: Moment = (Stamp::from_bits(0), NodeId::new(0));

/// When each [`Property`] of a bucket was last changed, and by which node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastChanges(pub [Moment; Property::ALL.len()]);

/// The stamps of a bucket before the fourth data format, each of which covers a group of properties.
pub type GroupChanges = [Moment; 5];

impl LastChanges {
    /// Marks all properties as changed at `at`.
    pub const fn all(at: Moment) -> Self {
        Self([at; Property::ALL.len()])
    }

    pub fn latest(&self) -> Moment {
        let [first, others @ ..] = self.0;
        others.into_iter().fold(first, Moment::max)
    }

    /// The moment of the last change, if it is the same for all properties.
    pub fn common(&self) -> Option<Moment> {
        let [first, others @ ..] = self.0;
        others.iter().all(|&other| other == first).then_some(first)
    }

    pub fn from_groups(groups: GroupChanges) -> Self {
        Self(Property::ALL.map(|property| groups[property.group()]))
    }

    /// The latest change in each group.
    pub fn groups(&self) -> GroupChanges {
        let mut groups = [NEVER; _];
        for (property, changed_at) in Property::ALL.into_iter().zip(self.0) {
            groups[property.group()] = changed_at.max(groups[property.group()]);
        }
        groups
    }

    /// The stamps as a release before the fourth data format keeps them.
    pub fn grouped(&self) -> Self {
        Self::from_groups(self.groups())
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
    /// Merges another node's record: the earliest creation and the latest change to each property win.
    /// Commutative, associative and idempotent. Returns whether anything changed.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = *self;
        if other.created_at < self.created_at {
            (self.created_at, self.fixed, self.cluster_replicas) =
                (other.created_at, other.fixed, other.cluster_replicas);
        }
        for (property, changed_at) in Property::ALL.into_iter().zip(other.last_changes.0) {
            if changed_at > self.last_changes.0[property as usize] {
                self.set(property, &other.mutable, changed_at);
            }
        }
        self.choices.merge(&other.choices);
        *self != before
    }

    /// Sets one property from `values`.
    pub const fn set(&mut self, property: Property, values: &MutableProperties, at: Moment) {
        self.mutable.copy(property, values);
        self.last_changes.0[property as usize] = at;
    }
}

#[cfg(test)]
mod tests;
