//! Queries that a node sends to its own shards on behalf of operators and backups. Unlike requests, they
//! involve no other node.
//!
//! To add a query, add a variant here, a match arm in `shard/status.rs`, and its required permission in the
//! server.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::copy::{Copied, CopyRequest};
use crate::protocol::message::Route;
use crate::protocol::status::{Activity, NodeStatus, OwnCopy, ShardStatus};
use crate::protocol::stored::PartialUsage;
use crate::time::Deadline;
use crate::token::Partition;

/// Timeout for queries that need no sync. Only an overloaded or stalled shard exceeds it.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Matches a response to its query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub u64);

#[derive(Clone, Debug)]
pub enum Query {
    Status,
    Activity,
    /// This node's own copy of an object.
    OwnCopy(ObjectKey),
    /// This node's share of the storage statistics.
    Stored {
        /// Unresponsive nodes. Their partitions are counted by the next primary.
        excluded: BTreeSet<NodeId>,
    },
    /// A page of this node's replica of a partition, for a backup.
    Copy(Box<CopyRequest>),
    /// Raises the collection round of every partition, so that strong keys get versions above the given
    /// round.
    RaiseRounds(CollectRound),
    /// Clears [`ShardStatus::lost_partitions`].
    AcknowledgeLoss,
    /// Makes this node start no collection round for a while. A round would make the rest of a rescue doubtful.
    PauseCollection,
}

impl Query {
    /// The target shard, or `None` for all shards.
    pub fn route(&self) -> Option<Route<'_>> {
        match self {
            Self::OwnCopy(key) => Some(Route::Key(key)),
            Self::Copy(request) => Some(Route::Partition(request.partition)),
            Self::Status
            | Self::Activity
            | Self::Stored { .. }
            | Self::RaiseRounds(_)
            | Self::AcknowledgeLoss
            | Self::PauseCollection => None,
        }
    }

    /// How long to wait for the shards.
    pub const fn timeout(&self) -> Duration {
        match self {
            Self::Status
            | Self::Activity
            | Self::OwnCopy(_)
            | Self::Stored { .. }
            | Self::Copy(_)
            | Self::PauseCollection => READ_TIMEOUT,
            Self::RaiseRounds(_) | Self::AcknowledgeLoss => Deadline::MAX_TIMEOUT,
        }
    }
}

/// A shard's response to the [`Query`] of the same name.
#[derive(Clone, Debug)]
pub enum QueryResponse {
    Status(Box<ShardStatus>),
    Activity(Box<Activity>),
    /// `None` if the shard has no ring yet.
    OwnCopy(Option<Box<OwnCopy>>),
    Stored(PartialUsage),
    Copy(Box<Copied>),
    /// The rounds are on disk.
    RaiseRounds,
    /// The partitions that were reported as lost. Their records are gone from the disk.
    AcknowledgeLoss(BTreeSet<Partition>),
    PauseCollection,
}

/// The responses of a node's shards to one query. The default is empty, which represents a refused query.
#[derive(Clone, Debug, Default)]
pub struct QueryResponses {
    /// Number of shards that were queried.
    pub expected: u8,
    /// The responses that arrived in time.
    pub received: Vec<QueryResponse>,
}

impl QueryResponses {
    /// The result of a query for one shard.
    pub fn single(response: Option<QueryResponse>) -> Self {
        Self { expected: 1, received: response.into_iter().collect() }
    }

    /// Whether the query was executed by all of its shards.
    pub const fn is_complete(&self) -> bool {
        self.expected > 0 && self.received.len() == self.expected as usize
    }

    /// Aggregates the responses to [`Query::Status`]. Missing shards count as silent, so that an overloaded
    /// node still reports a partial status.
    pub fn into_status(self) -> NodeStatus {
        let shards = self.received.into_iter().filter_map(|response| match response {
            QueryResponse::Status(status) => Some(*status),
            _ => None,
        });
        NodeStatus::from_shards(self.expected, shards)
    }

    /// Aggregates the responses to [`Query::Activity`]; `None` if a shard didn't respond.
    pub fn into_activity(self) -> Option<Activity> {
        let mut total = self.is_complete().then(Activity::default)?;
        for response in self.received {
            if let QueryResponse::Activity(part) = response {
                total.merge(*part);
            }
        }
        Some(total)
    }

    /// Aggregates the responses to [`Query::Stored`].
    pub fn into_stored(self) -> PartialUsage {
        let mut total = PartialUsage::default();
        for response in self.received {
            if let QueryResponse::Stored(part) = response {
                total.merge(&part);
            }
        }
        total
    }

    /// Aggregates the responses to [`Query::AcknowledgeLoss`]; `None` if a shard didn't respond.
    pub fn into_acknowledged(self) -> Option<BTreeSet<Partition>> {
        let is_complete = self.is_complete();
        let shards = self.received.into_iter().filter_map(|response| match response {
            QueryResponse::AcknowledgeLoss(partitions) => Some(partitions),
            _ => None,
        });
        is_complete.then(|| shards.flatten().collect())
    }

    /// The response to [`Query::OwnCopy`]; `None` if the node has no ring or was too busy.
    pub fn into_own_copy(mut self) -> Option<OwnCopy> {
        let QueryResponse::OwnCopy(copy) = self.received.pop()? else { return None };
        copy.map(|copy| *copy)
    }

    /// The response to [`Query::Copy`]; `None` if the node was too busy.
    pub fn into_copied(mut self) -> Option<Copied> {
        let QueryResponse::Copy(response) = self.received.pop()? else { return None };
        Some(*response)
    }
}

#[cfg(test)]
mod tests;
