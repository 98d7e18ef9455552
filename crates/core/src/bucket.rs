//! The properties of a bucket: how many replicas, which quorums, and how conflicts are resolved.
//!
//! Nodes learn of them by gossip and merge what they learn. If two nodes created a bucket at the same time,
//! the earlier creation decides what can't be changed later (`n` and `conflicts`). Everything else is in
//! [`Part`]s, and the latest change of each part wins.

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::{BucketName, ConflictRule};
use crate::quorum::{ImpossibleQuorum, QuorumOptions, ReadQuorum, ReplicaCount, WriteQuorum};
use crate::time::Stamp;

/// What is fixed when a bucket is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FixedProperties {
    /// How many replicas each object has, from 1 to the cluster's `replicas`. It may change with that number (rule 8).
    pub n: u8,
    /// How concurrent versions are resolved.
    pub conflicts: ConflictRule,
}

/// What can be changed at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MutableProperties {
    /// The quorums of requests that name none.
    pub quorum: QuorumOptions,
    /// How long values live that are stored without an expiry of their own; for ever if absent.
    pub ttl: Option<Duration>,
    /// A put that would raise an object's number of siblings above this limit is refused.
    pub max_siblings: u32,
}

/// Properties that must fit each other, and so change together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// `r` and `pr`.
    Reads,
    /// `w`, `pw`, `dw` and `node_confirms`.
    Writes,
    Mode,
    Ttl,
    MaxSiblings,
}

impl Part {
    /// All parts. New ones come last, since nodes send their changes to each other in this order.
    pub const ALL: [Self; 5] =
        [Self::Reads, Self::Writes, Self::Mode, Self::Ttl, Self::MaxSiblings];
}

impl MutableProperties {
    /// Takes over one part of other properties.
    pub const fn take(&mut self, part: Part, other: &Self) {
        let (mine, others) = (&mut self.quorum, &other.quorum);
        match part {
            Part::Reads => (mine.r, mine.pr) = (others.r, others.pr),
            Part::Writes => {
                (mine.w, mine.pw) = (others.w, others.pw);
                (mine.dw, mine.node_confirms) = (others.dw, others.node_confirms);
            }
            Part::Mode => mine.mode = others.mode,
            Part::Ttl => self.ttl = other.ttl,
            Part::MaxSiblings => self.max_siblings = other.max_siblings,
        }
    }
}

impl Default for MutableProperties {
    fn default() -> Self {
        Self { quorum: QuorumOptions::default(), ttl: None, max_siblings: 100 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketProperties {
    pub fixed: FixedProperties,
    pub mutable: MutableProperties,
}

impl BucketProperties {
    /// The properties of a bucket that nobody has configured, in a cluster with this many `replicas`.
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

    /// The read quorum of a request, if `existing` of the bucket's replicas exist.
    pub fn read_quorum(
        &self,
        existing: u8,
        asked: &QuorumOptions,
    ) -> Result<ReadQuorum, ImpossibleQuorum> {
        let count = ReplicaCount { wanted: self.fixed.n, existing };
        ReadQuorum::resolve(count, asked, &self.mutable.quorum)
    }

    /// The write quorum of a request, if `existing` of the bucket's replicas exist.
    pub fn write_quorum(
        &self,
        existing: u8,
        asked: &QuorumOptions,
    ) -> Result<WriteQuorum, ImpossibleQuorum> {
        let count = ReplicaCount { wanted: self.fixed.n, existing };
        WriteQuorum::resolve(count, asked, &self.mutable.quorum)
    }
}

/// When something was decided, and by which node.
pub type Moment = (Stamp, NodeId);

/// When each [`Part`] of a bucket's properties was last changed, and by which node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastChanges(pub [Moment; Part::ALL.len()]);

impl LastChanges {
    /// All parts were changed at once.
    pub const fn all(at: Moment) -> Self {
        Self([at; Part::ALL.len()])
    }

    pub fn latest(&self) -> Moment {
        let [first, others @ ..] = self.0;
        others.into_iter().fold(first, Moment::max)
    }

    /// The change that all parts have in common, if there is one.
    pub fn common(&self) -> Option<Moment> {
        let [first, others @ ..] = self.0;
        others.iter().all(|&other| other == first).then_some(first)
    }
}

/// What a node knows of a bucket that was created. Spread by gossip and merged with [`Self::merge`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketFact {
    pub fixed: FixedProperties,
    /// The cluster's `replicas` at the creation. None if that had never been changed, as in earlier releases.
    pub cluster_replicas: Option<u8>,
    /// When and by which node the bucket was created.
    pub made: Moment,
    pub mutable: MutableProperties,
    pub changed: LastChanges,
}

impl BucketFact {
    /// Merges what another node knows: the earliest creation and the latest change of each part win.
    /// Commutative, associative and idempotent. Returns whether anything was new.
    pub fn merge(&mut self, other: &Self) -> bool {
        let before = *self;
        if other.made < self.made {
            (self.made, self.fixed, self.cluster_replicas) =
                (other.made, other.fixed, other.cluster_replicas);
        }
        for (number, part) in Part::ALL.into_iter().enumerate() {
            if other.changed.0[number] > self.changed.0[number] {
                self.change(part, &other.mutable, other.changed.0[number]);
            }
        }
        *self != before
    }

    /// Changes one part.
    pub const fn change(&mut self, part: Part, properties: &MutableProperties, at: Moment) {
        self.mutable.take(part, properties);
        self.changed.0[part as usize] = at;
    }
}

#[cfg(test)]
mod tests;
