//! The events and effects of the membership machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::feature::DataFormat;
use crate::identity::{BootNonce, BootNumber, ClusterId, NodeId};
use crate::membership::admin::{AdminId, AdminRequest, AdminResult};
use crate::membership::facts::Facts;
use crate::membership::message::MembershipMessage;
use crate::membership::register::Votes;
use crate::object::{BucketName, Generation};
use crate::ring::RingVersion;
use crate::ring::transfer::MoveReport;
use crate::ring::view::View;
use crate::time::Instant;

/// An event for the membership machine.
#[derive(Clone, Debug)]
pub enum MembershipInput {
    /// An operator's request.
    Admin {
        id: AdminId,
        request: AdminRequest,
        /// When the caller stops waiting for the response.
        deadline: crate::time::Deadline,
    },
    /// A peer's message.
    Peer {
        /// The sender, as authenticated by the handshake.
        from: NodeId,
        message: MembershipMessage,
    },
    /// A connection to or from a peer has completed its handshake.
    Introduced(Introduction),
    /// Like [`Self::Introduced`], for a connection requested by [`MembershipEffect::Introduce`]. Before
    /// founding a cluster, a node must know that it has reached each of its seeds (rule 14, planning).
    SeedReached {
        /// The address from the request.
        seed: String,
        introduction: Introduction,
    },
    /// The connection to a peer is lost, or can't be made.
    LinkDown(NodeId),
    /// This peer did not respond to a shard's request in time.
    Suspect(NodeId),
    /// A peer has refused this node because it was removed from the ring. A seed's refusal doesn't name its sender.
    Expelled { by: Option<NodeId> },
    /// A peer knows a newer ring.
    NewerRing { peer: NodeId, version: RingVersion },
    /// These buckets were created implicitly by their first write, with default properties.
    BucketsCreated(BTreeSet<(BucketName, Generation)>),
    /// A shard has checked whether the database being converted is empty.
    ShardInspected { shard: u8, conversion: u64, is_empty: bool },
    /// The partitions that a shard has durably confirmed and handed over so far.
    ShardMoved {
        shard: u8,
        /// The shard's part of this node's progress.
        progress: MoveReport,
    },
    /// All saves up to this id are on disk.
    Saved(SaveId),
    /// The most recently set timer has fired.
    Tick,
}

/// A peer's identity, from its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Introduction {
    pub node: NodeId,
    /// The peer's cluster, if it belongs to one.
    pub cluster: Option<ClusterId>,
    pub boot: BootNumber,
    pub nonce: BootNonce,
}

/// The sequence number of a save. Saves become durable in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SaveId(pub u64);

/// Membership state that is persisted in `identity/`.
#[derive(Clone, Debug, PartialEq)]
pub enum Save {
    /// The node's cluster, the newest ring, and all other facts.
    Cluster {
        cluster: ClusterId,
        format: DataFormat,
        /// The facts, including the ring if there is one.
        facts: Box<Facts>,
    },
    /// This node's votes in the ring registers.
    Votes(Votes),
    /// A member has refused this node as removed, while this was its newest ring.
    Expulsion(RingVersion),
}

/// An effect of the membership machine.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a step has few effects, which are executed at once")]
pub enum MembershipEffect {
    /// Send a message. If it can't be sent, it is dropped, since every message is repeated or times out.
    Send { to: NodeId, message: MembershipMessage },
    /// Connect to this address (a seed) to learn which node is there, and report that with
    /// [`MembershipInput::SeedReached`]. Failures are not reported, since the request is repeated.
    Introduce(String),
    /// Respond to an operator's request.
    Reply {
        /// The id of the request.
        id: AdminId,
        result: AdminResult,
    },
    /// Write this atomically, sync it, and report that with [`MembershipInput::Saved`].
    Save {
        /// The number to report once this is on disk.
        id: SaveId,
        save: Save,
    },
    /// Publish this view to the shards and APIs, and these addresses to the links.
    Publish {
        view: Arc<View>,
        /// The peer address of each node.
        addresses: Arc<std::collections::BTreeMap<NodeId, String>>,
    },
    /// Send [`MembershipInput::Tick`] at this time.
    SetTimer(Instant),
    /// Stop the node: another process runs on a copy of its identity, its identity is older than its
    /// peers remember, or it lacks the right region.
    Stop(String),
    /// Report something for logs and metrics.
    Observe(MembershipObservation),
}

/// Membership events for logs and metrics.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum MembershipObservation {
    /// The node has adopted a newer ring.
    RingAdopted(RingVersion),
    /// This node has halted the change to this ring, because all new owners of a partition are dead.
    ChangeHalted(RingVersion),
    /// An operator has forced a ring on this node without a majority.
    RingForced(RingVersion),
    /// All partition moves of this ring are settled.
    RingSettled(RingVersion),
    /// A peer is considered down, or has missed a deadline.
    PeerDown(NodeId),
    /// A peer is considered up again.
    PeerUp(NodeId),
    /// A peer of another cluster has connected and is ignored.
    ForeignCluster {
        node: NodeId,
        cluster: ClusterId,
    },
    JoinStaged(NodeId),
    /// This node doesn't ask to join, because a member with its name is up.
    NameTaken {
        name: String,
        member: NodeId,
        /// The peer address of that member.
        address: String,
    },
    /// This node doesn't ask to join a new region until these members are upgraded.
    RegionsUnsupported {
        names: Vec<String>,
    },
    Member,
    Removed,
    /// The system clock is this far ahead of cluster time, which the node uses instead.
    ClockSkewed {
        offset_millis: i64,
    },
    /// The system clock agrees with cluster time again.
    ClockRecovered,
}
