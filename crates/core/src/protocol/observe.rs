//! The events that the core reports. Logs, metrics, the console and the simulator's trace are all made from
//! this one list, so they never disagree.

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::RequestId;
use crate::protocol::request::{Answered, RequestError};
use crate::time::BytesPerSecond;
use crate::token::Partition;
use crate::version::Dot;

#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Observation {
    /// A coordinator has finished a get.
    GetFinished {
        key: ObjectKey,
        /// Time since it began at this coordinator.
        took: Duration,
        /// How many siblings were returned, or why the get failed.
        result: Result<u32, RequestError>,
    },
    /// A coordinator has finished a put.
    PutFinished {
        key: ObjectKey,
        /// Time since it began at this coordinator.
        took: Duration,
        /// Which replicas have the write, or why the put failed.
        result: Result<Answered, RequestError>,
    },
    /// A write was minted here.
    Minted {
        key: ObjectKey,
        dot: Dot,
        /// How many siblings the object has now.
        siblings: u32,
    },
    /// A state from a peer was merged here.
    Merged {
        key: ObjectKey,
        /// How many siblings the object has now.
        siblings: u32,
    },
    /// A peer did not answer in time, and is avoided from now on.
    PeerSuspected(NodeId),
    /// The starting shard has asked the peers that it can reach, and none has seen its store further on (rule 19).
    StoreAccepted,
    /// A read asked one more replica because another was slow.
    Hedged {
        request: RequestId,
        /// The additional replica.
        to: NodeId,
    },
    /// Stored bytes were found whose checksum is wrong or that can't be decoded. They are not served.
    Damaged {
        /// The object or hint that is damaged.
        what: String,
    },
    /// A hint for a primary was stored here.
    HintStored { key: ObjectKey, owner: NodeId },
    /// A hint was delivered to its owner and deleted here.
    HintDelivered { key: ObjectKey, owner: NodeId },
    /// A read found a replica that was behind, and sent it the merged state.
    ReadRepaired { key: ObjectKey, replica: NodeId },
    /// An exchange with a peer has ended.
    Exchanged {
        peer: NodeId,
        partition: Partition,
        /// How many objects were transferred in either direction, if the replicas are now known to be
        /// equal; none if the exchange was aborted.
        transferred: Option<u64>,
    },
    /// Requests are slower than usual, so background work is slowed down (rule 20, background budget).
    BudgetCut {
        /// The new limit.
        allowance: BytesPerSecond,
    },
    /// Background work may use its full rate again.
    BudgetRestored,
    /// A partition's replica is readable again: its lost data is restored (rule 19, lost data).
    Refilled(Partition),
    /// The states of peers have replaced a damaged object.
    DamageHealed { key: ObjectKey },
    /// A scrub found that a partition's tree did not match its objects, and corrected the tree.
    TreeDrifted(Partition),
    /// This node ran a collection round to its end.
    Collected {
        partition: Partition,
        round: CollectRound,
        /// How many tombstones were dropped.
        dropped: u32,
        /// How many version vectors were pruned.
        pruned: u32,
    },
}
