//! The messages between native clients and nodes: numbered calls and answers.
//!
//! ```text
//! client                                    node
//! ClientInitiator::new    -- hello -->      meet, ClientResponder
//! finish                 <-- welcome or refusal
//! frames of ClientCall    ------->          at most MAX_CALLS in progress
//! frames of NodeAnswer   <-------           in the order in which they are ready
//! ```
//!
//! Invariant: a client can't ask for anything beyond this list. Calls are decoded by their own functions
//! ([`crate::proto::decode_call`]), and their field numbers occur in no message between nodes, so that a
//! message between nodes is never taken for a call.
//!
//! The paper, 5: a partition-aware client library that sends requests directly to a coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use stator_core::bucket::BucketProperties;
use stator_core::identity::{ClusterId, NodeId};
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Content, ObjectDigest, ObjectKey};
use stator_core::protocol::request::{PutRequest, PutResponse, ReplicaCounts, RequestError};
use stator_core::quorum::QuorumOptions;
use stator_core::ring::{Ring, RingVersion};
use stator_core::time::WallTime;
use stator_core::version::Dot;

use crate::cipher::Cipher;
use crate::hello::ProtocolRange;

/// How many calls a connection may have in progress. A node reads no further call until one of them is
/// answered, so a client that sends more waits on its own socket.
pub const MAX_CALLS: usize = 256;

/// The versions of the client protocol that this build supports. It is numbered separately from the
/// protocol between nodes, since clients are upgraded by other people at other times.
///
/// | version | change |
/// | --- | --- |
/// | 1 | the first version |
/// | 2 | users: [`Ask::SignIn`] and [`CallError::Denied`] |
pub const CLIENT_PROTOCOLS: ProtocolRange =
    ProtocolRange { min: 1, max: CLIENT_PROTOCOL_WITH_USERS };

/// The first version in which clients understand that they were denied something.
pub const CLIENT_PROTOCOL_WITH_USERS: u32 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientHello {
    /// The versions of the client protocol that the client supports.
    pub protocols: ProtocolRange,
    /// The client's name for logs.
    pub name: String,
    /// The client's fastest cipher for records.
    pub cipher: Cipher,
}

/// A node's greeting for a client that it accepts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The versions of the client protocol that the node supports.
    pub protocols: ProtocolRange,
    pub node: NodeId,
    pub name: String,
    pub cluster: Option<ClusterId>,
    /// The newest ring that the node knows; 0 if it knows none.
    pub ring: RingVersion,
    /// The node's fastest cipher for records.
    pub cipher: Cipher,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ClientCall {
    /// The call's number, which its answer repeats. It must be above 0 and above all earlier numbers.
    pub id: u64,
    /// How long the client waits, at most 10 s.
    pub timeout: Duration,
    pub ask: Ask,
}

/// Everything that a client may ask for.
#[derive(Clone, Debug, PartialEq)]
pub enum Ask {
    /// Reads an object.
    Get {
        key: ObjectKey,
        /// `r`, `pr` and the mode.
        quorum: QuorumOptions,
        /// What the reader has already seen of the object and must see again.
        seen: Option<SealedContext>,
    },
    /// Stores a value, or a tombstone if there is a context.
    Put {
        /// The object, its new content and the context.
        asked: PutRequest,
        /// How long the value lives; by default as its bucket says.
        ttl: Option<Duration>,
    },
    /// Deletes the versions that the coordinator finds.
    Delete {
        key: ObjectKey,
        /// The quorums of both the read and the write.
        quorum: QuorumOptions,
    },
    Bucket(BucketName),
    /// Returns the ring and its members' addresses.
    Ring,
    /// Makes the connection that of a user.
    SignIn {
        /// The user's name; empty with a token.
        name: String,
        /// A password or a token.
        secret: Bytes,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct NodeAnswer {
    pub id: u64,
    /// The newest ring that the node knows. A client with an older one asks for it.
    pub ring: RingVersion,
    pub outcome: Result<Answer, CallError>,
}

/// The result of a call that was carried out.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    Got(Got),
    /// Of a put or a delete.
    Written(PutResponse),
    Bucket(BucketProperties),
    Ring(Box<RingPicture>),
    SignedIn,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Got {
    /// The object's versions; expired ones appear as tombstones. A single value comes without the
    /// deletions beside it.
    pub siblings: Vec<GotSibling>,
    /// The context to send back with a put; absent only if the object was never written.
    pub context: Option<SealedContext>,
    /// The digest of the whole state.
    pub digest: ObjectDigest,
    pub answered: ReplicaCounts,
    /// How many deletions were left out beside a single value.
    pub deletions: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub struct GotSibling {
    /// The write that created the version, which identifies it for ever.
    pub dot: Dot,
    /// The time of the write, by the minting node's clock.
    pub written_at: WallTime,
    pub content: Content,
}

/// The cluster as one node sees it, as far as clients need to know.
#[derive(Clone, Debug, PartialEq)]
pub struct RingPicture {
    /// The newest ring; none before the node has joined or founded a cluster.
    pub ring: Option<Ring>,
    /// Addresses of members, and of nodes that have left and still answer.
    pub nodes: BTreeMap<NodeId, NodeAddresses>,
    pub suspected: BTreeSet<NodeId>,
    /// Buckets whose number of replicas differs from the ring's.
    pub replicas: BTreeMap<BucketName, u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeAddresses {
    pub native: String,
    pub http: String,
}

/// Why a call was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Something exceeds the node's limits. Nothing was written.
    #[error("{text}")]
    TooLarge { what: Large, text: String },
    /// The user has no right to this, or not now. Nothing was written.
    #[error("{text}")]
    Denied { why: Denial, text: String },
    /// The replicas that could be read lack versions that the reader has already seen.
    #[error(
        "the replicas that could be read do not yet have the versions that this session has seen: try again shortly"
    )]
    Behind,
    /// The node is older than the client and does not know this call.
    #[error("the node does not support this call: {text}")]
    NotUnderstood {
        /// What the node did not understand.
        text: String,
    },
    /// The node closes the connection, for this reason. This answers no call: its number is 0. All calls
    /// that will ever be answered have been.
    #[error("the node closes the connection: {text}")]
    Closing {
        text: String,
        /// The highest number of a call that was read. Later calls were not read and had no effect.
        taken: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The client must sign in, or its password or token is wrong.
    SignIn,
    NoRight,
    /// A limit is reached for now.
    Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Large {
    Key,
    Object,
    Metadata,
}
