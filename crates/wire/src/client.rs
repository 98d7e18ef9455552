//! The messages between native clients and nodes: numbered calls and responses.
//!
//! ```text
//! client                                    node
//! ClientInitiator::new    -- hello -->      accept_any, ClientResponder
//! finish                 <-- welcome or refusal
//! frames of ClientCall    ------->          at most MAX_CALLS in progress
//! frames of NodeResponse <-------           in the order in which they are ready
//! ```
//!
//! Invariant: a client can only make the requests defined here. Calls have their own decoder
//! ([`crate::proto::decode_call`]) and share no field numbers with messages between nodes, so the two can
//! never be confused.
//!
//! See section 5 of the paper, in which a partition-aware client library sends requests directly to a
//! coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use stator_core::bucket::BucketProperties;
use stator_core::identity::{ClusterId, NodeId};
use stator_core::object::context::SealedContext;
use stator_core::object::{BucketName, Content, ObjectDigest, ObjectKey};
use stator_core::protocol::request::{PutRequest, PutResponse, ReplicaCounts, RequestError};
use stator_core::quorum::QuorumSettings;
use stator_core::ring::{Ring, RingVersion};
use stator_core::time::WallTime;
use stator_core::version::Dot;

use crate::cipher::Cipher;
use crate::hello::ProtocolRange;

/// The maximum number of in-flight calls per connection. At the limit the node stops reading until one
/// completes, which applies backpressure to the client.
pub const MAX_CALLS: usize = 256;

/// The client protocol versions that this build supports. The client and peer protocols are versioned
/// separately, because clients are upgraded independently of the cluster.
///
/// | version | change |
/// | --- | --- |
/// | 1 | the first version |
/// | 2 | users: [`CallRequest::SignIn`] and [`CallError::Denied`] |
pub const CLIENT_PROTOCOLS: ProtocolRange =
    ProtocolRange { min: 1, max: CLIENT_PROTOCOL_WITH_USERS };

/// The first version in which clients understand [`CallError::Denied`].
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
    /// The call's id, echoed in its response. Must be positive and strictly increasing.
    pub id: u64,
    /// How long the client waits, at most 10 s.
    pub timeout: Duration,
    pub request: CallRequest,
}

/// The requests that a client can make.
#[derive(Clone, Debug, PartialEq)]
pub enum CallRequest {
    /// Reads an object.
    Get {
        key: ObjectKey,
        /// `r`, `pr` and the mode.
        quorum: QuorumSettings,
        /// The versions that the client has already seen, which the response must include or supersede.
        seen: Option<SealedContext>,
    },
    /// Stores a value or a tombstone. A tombstone requires a context.
    Put {
        /// The object, its new content and the context.
        request: PutRequest,
        /// The value's time to live. Defaults to the bucket's.
        ttl: Option<Duration>,
    },
    /// Deletes the versions that the coordinator finds.
    Delete {
        key: ObjectKey,
        /// The quorums of both the read and the write.
        quorum: QuorumSettings,
    },
    Bucket(BucketName),
    /// Returns the ring and its members' addresses.
    Ring,
    /// Authenticates the connection as a user.
    SignIn {
        /// The user name, or empty when signing in with a token.
        name: String,
        /// A password or a token.
        secret: Bytes,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct NodeResponse {
    pub id: u64,
    /// The newest ring version that the node knows. A client that is behind fetches the new ring.
    pub ring: RingVersion,
    pub outcome: Result<CallResponse, CallError>,
}

/// The result of a successful call.
#[derive(Clone, Debug, PartialEq)]
pub enum CallResponse {
    Get(ObjectResponse),
    /// The response to a put or delete.
    Written(PutResponse),
    Bucket(BucketProperties),
    Ring(Box<RingSnapshot>),
    SignedIn,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ObjectResponse {
    /// The object's versions; expired ones appear as tombstones. If there is exactly one value, its sibling
    /// tombstones are omitted.
    pub siblings: Vec<ResponseSibling>,
    /// The context to send back with a put; absent only if the object was never written.
    pub context: Option<SealedContext>,
    /// The digest of the whole state.
    pub digest: ObjectDigest,
    pub replicas: ReplicaCounts,
    /// The number of tombstones omitted from `siblings`.
    pub deletions: u32,
}

#[derive(Clone, Debug, PartialEq)]
pub struct ResponseSibling {
    /// The version's permanent id.
    pub dot: Dot,
    /// The time of the write, according to the minting node's clock.
    pub written_at: WallTime,
    pub content: Content,
}

/// The part of a node's cluster view that clients need.
#[derive(Clone, Debug, PartialEq)]
pub struct RingSnapshot {
    /// The newest ring, or `None` until the node has joined or founded a cluster.
    pub ring: Option<Ring>,
    /// The addresses of members, and of former members that still serve requests.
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

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Part of the request exceeds the node's limits. Nothing was written.
    #[error("{text}")]
    TooLarge { part: OversizedPart, text: String },
    /// The user is not authenticated, lacks permission, or has reached a limit. Nothing was written.
    #[error("{text}")]
    Denied { reason: Denial, text: String },
    /// The reachable replicas are missing versions that the client has already seen.
    #[error(
        "the replicas that could be read do not yet have the versions that this session has seen: try again shortly"
    )]
    Behind,
    /// The node is older than the client and does not know this call.
    #[error("the node does not support this call: {text}")]
    Unsupported {
        /// Describes the unsupported part.
        text: String,
    },
    /// The node is closing the connection. Sent with id 0, since it belongs to no call. No further responses
    /// follow.
    #[error("the node closes the connection: {text}")]
    Closing {
        text: String,
        /// The id of the last call that the node read. Later calls had no effect.
        last_read_id: u64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The client must sign in, or its password or token is wrong.
    SignIn,
    NoPermission,
    /// A limit has been reached temporarily.
    Limit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OversizedPart {
    Key,
    Object,
    Metadata,
}
