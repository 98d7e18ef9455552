//! Queries: what a node asks its own shards for operators and backups. Unlike requests, they involve no other node.
//!
//! A new query is a variant here, an arm in `shard::query`, and the right that the server requires for it.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::copy::{Copied, CopyRequest};
use crate::protocol::message::Route;
use crate::protocol::status::{NodeStatus, OwnCopy, ShardStatus};
use crate::protocol::stored::StoredPart;
use crate::time::Deadline;

/// How long to wait for an answer that needs no sync. Only an overloaded or hanging shard takes longer.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Matches an answer to its query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

#[derive(Clone, Debug)]
pub enum Query {
    Status,
    /// This node's own copy of an object.
    OwnCopy(ObjectKey),
    /// This node's part in what is stored.
    Stored {
        /// Nodes that don't answer. The next primary counts each of their partitions.
        without: BTreeSet<NodeId>,
    },
    /// A page of this node's replica of a partition, for a backup.
    Copy(Box<CopyRequest>),
    /// Raises the collection rounds of all partitions, so that strong keys get versions above this one.
    RaiseRounds(CollectRound),
}

impl Query {
    /// The shard that answers; `None` if every shard does.
    pub fn route(&self) -> Option<Route<'_>> {
        match self {
            Self::OwnCopy(key) => Some(Route::Key(key)),
            Self::Copy(request) => Some(Route::Partition(request.partition)),
            Self::Status | Self::Stored { .. } | Self::RaiseRounds(_) => None,
        }
    }

    /// How long to wait for the shards.
    pub const fn timeout(&self) -> Duration {
        match self {
            Self::Status | Self::OwnCopy(_) | Self::Stored { .. } | Self::Copy(_) => READ_TIMEOUT,
            Self::RaiseRounds(_) => Deadline::MAX_TIMEOUT,
        }
    }
}

/// A shard's answer to the [`Query`] of the same name.
#[derive(Clone, Debug)]
pub enum Answer {
    Status(Box<ShardStatus>),
    /// `None` if the shard knows no ring.
    OwnCopy(Option<Box<OwnCopy>>),
    Stored(StoredPart),
    Copy(Box<Copied>),
    /// The rounds are on disk.
    RaiseRounds,
}

/// A node's answers to one query. The default has none, as for a query that was refused.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    /// How many shards should have answered.
    pub expected: u8,
    /// The answers that arrived in time.
    pub received: Vec<Answer>,
}

impl Answers {
    /// The result of a query for one shard.
    pub fn one(answer: Option<Answer>) -> Self {
        Self { expected: 1, received: answer.into_iter().collect() }
    }

    /// Whether the query was executed by all of its shards.
    pub const fn is_complete(&self) -> bool {
        self.expected > 0 && self.received.len() == self.expected as usize
    }

    /// Adds up the answers to [`Query::Status`]. Missing shards count as silent, so that an overloaded node still
    /// reports what it can.
    pub fn into_status(self) -> NodeStatus {
        let shards = self.received.into_iter().filter_map(|answer| match answer {
            Answer::Status(status) => Some(*status),
            _ => None,
        });
        NodeStatus::of(self.expected, shards)
    }

    /// Adds up the answers to [`Query::Stored`].
    pub fn into_stored(self) -> StoredPart {
        let mut total = StoredPart::default();
        for answer in self.received {
            if let Answer::Stored(part) = answer {
                total.absorb(&part);
            }
        }
        total
    }

    /// The answer to [`Query::OwnCopy`]; `None` if the node knows no ring or was too busy.
    pub fn into_own_copy(mut self) -> Option<OwnCopy> {
        let Answer::OwnCopy(copy) = self.received.pop()? else { return None };
        copy.map(|copy| *copy)
    }

    /// The answer to [`Query::Copy`]; `None` if the node was too busy.
    pub fn into_copied(mut self) -> Option<Copied> {
        let Answer::Copy(copied) = self.received.pop()? else { return None };
        Some(*copied)
    }
}

#[cfg(test)]
mod tests;
