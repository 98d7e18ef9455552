//! Events reported by the core. Logs, metrics, the console and the simulator's trace all derive from these
//! events, so they never disagree.

use std::time::Duration;

use crate::identity::NodeId;
use crate::object::ObjectKey;
use crate::protocol::collect::CollectRound;
use crate::protocol::message::RequestId;
use crate::protocol::request::{ReplicaCounts, RequestError};
use crate::time::BytesPerSecond;
use crate::token::Partition;
use crate::version::Dot;

#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Observation {
    /// A coordinator has finished a get.
    GetFinished {
        key: ObjectKey,
        /// Time spent at this coordinator.
        elapsed: Duration,
        /// How many siblings were returned, or why the get failed.
        result: Result<u32, RequestError>,
    },
    /// A coordinator has finished a put.
    PutFinished {
        key: ObjectKey,
        /// Time spent at this coordinator.
        elapsed: Duration,
        /// Which replicas have the write, or why the put failed.
        result: Result<ReplicaCounts, RequestError>,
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
    /// A peer timed out, and is avoided from now on.
    PeerSuspected(NodeId),
    /// The startup rollback check passed: no reachable peer has seen a later mark from this store (rule 19).
    StoreAccepted,
    /// A read was sent to an additional replica because another was slow.
    Hedged {
        request: RequestId,
        /// The additional replica.
        to: NodeId,
    },
    /// Stored data failed its checksum or could not be decoded, and will not be served.
    Damaged {
        /// Describes the damaged object or hint.
        description: String,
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
        /// Number of objects transferred in either direction to make the replicas equal; `None` if the
        /// exchange was aborted.
        transferred: Option<u64>,
    },
    /// Request latency is above its baseline, so background work is throttled (rule 20, background budget).
    BudgetCut {
        /// The new limit.
        allowance: BytesPerSecond,
    },
    /// Background work may use its full rate again.
    BudgetRestored,
    /// A partition's replica is readable again: its lost data is restored (rule 19, lost data).
    Refilled(Partition),
    /// This many partitions are readable again, although all their owners had lost them.
    TotalLoss(usize),
    /// A damaged object was replaced with its state from peers.
    DamageHealed { key: ObjectKey },
    /// A scrub found that a partition's tree did not match its objects, and corrected the tree.
    TreeDrifted(Partition),
    /// This node completed a collection round.
    Collected {
        partition: Partition,
        round: CollectRound,
        /// How many tombstones were dropped.
        dropped: u32,
        /// How many version vectors were pruned.
        pruned: u32,
    },
}
