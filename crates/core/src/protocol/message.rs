//! Messages between shards of different nodes.
//!
//! Every request between nodes carries the sender's ring version (safety rule 16). A forwarded put also
//! carries its deadline. States are sent in full (safety rule 3), already encoded.

use std::sync::Arc;
use std::time::Duration;

use crate::collections::{KeyHasher, TableKey, hash_number};
use crate::encoded::EncodedState;
use crate::identity::{BootNumber, NodeId};
use crate::merkle::{BranchSet, LeafIndex, TreeSum};
use crate::object::{ObjectDigest, ObjectKey};
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::protocol::collect::{CollectRequest, CollectResponse, CollectRound};
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::mark::Mark;
use crate::protocol::probe::{ProbeResponse, ProcessTime};
use crate::protocol::request::{
    ListPage, ListRequest, PutRequest, PutResponse, RequestError, StrongOutcome, StrongRequest,
};
use crate::protocol::snapshot::{MemberQuery, MoreRows, Snapshot};
use crate::ring::RingVersion;
use crate::ring::transfer::Epoch;
use crate::strong;
use crate::time::Stamp;
use crate::token::{Partition, Token};

/// Identifies a request between nodes. Consists of the sender's shard and a number that is unique within that
/// shard until the node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(u64);

impl RequestId {
    const SHARD_SHIFT: u32 = 56;

    /// Creates an id from a shard and the lower 56 bits of `number`.
    pub const fn new(shard: u8, number: u64) -> Self {
        Self((shard as u64) << Self::SHARD_SHIFT | number & ((1 << Self::SHARD_SHIFT) - 1))
    }

    /// The shard that is waiting for the response.
    pub const fn shard(self) -> u8 {
        (self.0 >> Self::SHARD_SHIFT) as u8
    }

    pub const fn number(self) -> u64 {
        Self::new(0, self.0).0
    }

    /// Creates an id from its wire representation.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub const fn to_bits(self) -> u64 {
        self.0
    }
}

impl TableKey for RequestId {
    fn table_hash(&self, _: KeyHasher) -> u64 {
        hash_number(self.0)
    }
}

impl TableKey for (NodeId, RequestId) {
    fn table_hash(&self, _: KeyHasher) -> u64 {
        hash_number(self.0.get() ^ self.1.0)
    }
}

/// Generates unique request ids for a shard.
#[derive(Clone, Debug)]
pub struct RequestIds {
    shard: u8,
    last: u64,
}

impl RequestIds {
    /// `start` is random, so that a late response from before a restart can't match a new request.
    pub const fn new(shard: u8, start: u64) -> Self {
        Self { shard, last: start }
    }

    pub const fn next(&mut self) -> RequestId {
        self.last = self.last.wrapping_add(1);
        RequestId::new(self.shard, self.last)
    }
}

/// Which acknowledgements a coordinator expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckMode {
    /// A single acknowledgement once the state is on disk.
    Durable,
    /// One acknowledgement on receipt and another once the state is on disk. Used when `dw` is less than `w`.
    ReceivedAndDurable,
}

/// The stage that a write has reached on a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AckStage {
    /// Merged in memory.
    Received,
    /// On disk.
    Durable,
}

/// Whether a read requests the full state or only its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// The whole state.
    State,
    Digest,
}

/// A replica's response to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResponse {
    /// The full state; `None` if the replica has never seen the object.
    State(Option<EncodedState>),
    /// Like [`Self::State`], for a read of members.
    Snapshot(Arc<Snapshot>),
    /// The digest of the state or snapshot; `None` if the replica has never seen the object.
    Digest(Option<ObjectDigest>),
    /// The object is damaged or the replica's store was lost. Never counts towards R.
    Unknown,
    /// The partition is moving and the reader's epoch is stale (rule 17). The reader retries at the given
    /// epoch.
    Behind(Epoch),
}

/// Whether a replica has everything that it has acknowledged (rule 19, lost data).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    Complete,
    /// The replica has quarantined damaged objects, and omits them from its responses.
    Damaged,
    /// The replica lost its store and is unreadable until it is back in sync. Holds the boot at which the
    /// loss was detected, to distinguish it from later losses. Older releases send 0.
    Lost(BootNumber),
    /// The replica is complete, but was reset after all owners lost their data.
    Reset {
        /// The boot at which the requester detected its own loss.
        lost_at: BootNumber,
        /// Whether an operator has acknowledged the total loss.
        is_acknowledged: bool,
    },
    /// The replica is complete, but descends from a total loss that no operator has acknowledged yet. A node that is filled
    /// from it reports that loss too.
    AfterTotalLoss,
}

impl Completeness {
    pub const fn is_complete(self) -> bool {
        matches!(self, Self::Complete | Self::Reset { .. } | Self::AfterTotalLoss)
    }

    /// Whether the replica has a record of a total loss.
    pub const fn reports_total_loss(self) -> bool {
        matches!(self, Self::Reset { is_acknowledged: false, .. } | Self::AfterTotalLoss)
    }
}

/// Why a state is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A put sent to one of the key's primaries.
    Write,
    /// A put sent to a fallback, which stores it as a hint for `owner` (safety rule 11).
    Hint { owner: NodeId },
    /// A state that other replicas already have: a delivered hint, a read repair, or part of an exchange.
    /// It is always merged; the limits on clients' writes do not apply.
    Repair,
}

/// A request in an anti-entropy exchange (rule 12, Merkle trees).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeRequest {
    /// Compares the sender's root sum with the receiver's. The response is `Same` or `Branches`.
    Root(TreeSum),
    /// Requests the leaf sums of these branches. The response is `Leaves`.
    Leaves(BranchSet),
    /// Requests the contents of up to [`MAX_LEAVES_PER_REQUEST`] leaves. The response is `Items`.
    Items(Vec<LeafIndex>),
    /// Requests the states for up to [`MAX_STATES_PER_REQUEST`] tokens. The response is `States`.
    States(Vec<Token>),
    /// Requests the objects in up to [`MAX_RANGES_PER_REQUEST`] ascending ranges. The response is a `Page` of
    /// about `page_bytes`. Not supported by releases that predate probes.
    Ranges { ranges: Vec<TokenRange>, page_bytes: u32 },
}

/// The first and the last token of a range.
pub type TokenRange = (Token, Token);

/// Maximum number of ranges in one [`ExchangeRequest::Ranges`].
pub const MAX_RANGES_PER_REQUEST: usize = 128;
/// Maximum number of leaves in one [`ExchangeRequest::Items`].
pub const MAX_LEAVES_PER_REQUEST: usize = 64;
/// Maximum number of tokens in one [`ExchangeRequest::States`].
pub const MAX_STATES_PER_REQUEST: usize = 1024;

/// The response to an [`ExchangeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeResponse {
    /// The node is not a replica of the partition, is still building its tree, or is overloaded.
    NotReady,
    /// The trees are the same.
    Same,
    /// The sums of all branches, in order.
    Branches(Vec<TreeSum>),
    /// The sums of the leaves of all requested branches, in order.
    Leaves(Vec<TreeSum>),
    /// The contents of the requested leaves, in token order.
    Items(Vec<LeafItem>),
    /// Full states, in token order.
    States {
        /// Number of leading requested tokens that this response covers. The rest would exceed the size
        /// limit.
        token_count: u32,
        states: Vec<(ObjectKey, EncodedState)>,
    },
    /// Full states from the start of the requested ranges, in token order.
    Page {
        states: Vec<(ObjectKey, EncodedState)>,
        /// The first token of the next page; `None` on the last page.
        next: Option<Token>,
    },
}

impl ExchangeResponse {
    /// The states in this response.
    pub fn states(&self) -> &[(ObjectKey, EncodedState)] {
        match self {
            Self::States { states, .. } | Self::Page { states, .. } => states,
            _ => &[],
        }
    }
}

/// A summary of the objects in a leaf that share a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafItem {
    pub token: Token,
    /// The lower half of the sum of these objects.
    pub sum: u64,
}

/// Why a replica refused a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicateRefusal {
    /// The sender's ring is stale, and the receiver is not a replica in the newer one. Also returned to a
    /// sender that was declared dead, which finds out when it fetches the ring.
    StaleRing,
    /// The partition is moving and the sender's epoch is stale (rule 17). The sender continues at the given
    /// epoch.
    Behind(Epoch),
    /// The state can't be merged, because it is malformed or its key is strong. Older nodes have no separate
    /// refusal for strong keys.
    Undecodable,
    /// The receiver's own copy of the object is damaged, so it can neither keep nor replace it.
    Damaged,
    /// The receiver has reached its load limit.
    Overloaded,
    /// The receiver's disk is down to its reserve, so it accepts only repairs and deletes.
    DiskReserve,
    /// The receiver's space for hints is used up.
    HintsFull,
    /// The state was read at an earlier collection round than the receiver's (rule 13). The sender rereads it
    /// at the round in the response, and resends it.
    EarlierRound,
}

/// A message between shards of two nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum ShardMessage {
    /// Merge this state and acknowledge it. Answered by [`Self::Replicated`].
    Replicate {
        request: RequestId,
        /// The sender's ring version and its progress in moving the partition.
        epoch: Epoch,
        /// The collection round at which the state was read.
        round: CollectRound,
        purpose: Purpose,
        key: ObjectKey,
        /// The object's whole state at the coordinator.
        state: EncodedState,
        /// Other rows of the same object, which are stored in the same batch.
        more_rows: MoreRows,
        acks: AckMode,
    },
    /// An acknowledgement, or a refusal.
    Replicated {
        request: RequestId,
        /// The replica's collection round for the partition.
        round: CollectRound,
        /// For a hint, its intended owner. One fallback may store hints for two owners, and acknowledges each
        /// separately. `None` for the replica's own copy and for a refusal.
        hint_owner: Option<NodeId>,
        /// Time between the replica receiving the state and sending this response, if reported.
        service_time: Option<Duration>,
        /// The stage that the write has reached, or the reason for the refusal.
        stage: Result<AckStage, ReplicateRefusal>,
        /// The sync mark of the replica's store (rule 19).
        mark: Mark,
    },
    /// Read an object from a replica. Answered by [`Self::ReadResponse`].
    Read {
        request: RequestId,
        /// The coordinator's ring version and its progress in moving the partition.
        epoch: Epoch,
        /// A collection round reported by another replica. The receiver advances to it before reading.
        round: CollectRound,
        key: ObjectKey,
        members: Option<Arc<MemberQuery>>,
        kind: ReadKind,
    },
    /// The response to [`Self::Read`].
    ReadResponse {
        request: RequestId,
        /// The collection round at which the object was read.
        round: CollectRound,
        response: ReadResponse,
    },
    /// Coordinate this put as a replica of its key. Answered by [`Self::PutResponse`].
    ForwardPut {
        /// Chosen by the forwarding node. Duplicates are ignored, so the put is minted and acknowledged once.
        request: RequestId,
        /// The forwarding node's ring version.
        ring: RingVersion,
        body: Box<PutRequest>,
        /// Time remaining until the deadline when the message was sent.
        remaining: Duration,
        /// The deadline on the receiver's clock, after which the put is not minted (rule 2).
        expires: Option<ProcessTime>,
        /// The newest stamp of the sender's shard, which the put's must exceed (rule 7). Older releases send zero.
        clock: Stamp,
    },
    /// The outcome of a forwarded put.
    PutResponse {
        /// From [`Self::ForwardPut`].
        request: RequestId,
        result: Result<PutResponse, RequestError>,
    },
    /// List a replica's keys. Answered by [`Self::ListResponse`].
    List {
        request: RequestId,
        /// The coordinator's epoch. Its level only matters when listing a collection's members.
        epoch: Epoch,
        body: Box<ListRequest>,
    },
    /// The response to [`Self::List`].
    ListResponse {
        request: RequestId,
        /// `None` if the replica can't serve the listing.
        page: Option<Box<ListPage>>,
    },
    /// List a shard's keys in key order. Answered by [`Self::KeysResponse`]; older releases ignore it.
    Keys { request: RequestId, body: Box<KeysRequest> },
    /// The response to [`Self::Keys`].
    KeysResponse {
        request: RequestId,
        /// `None` if the shard can't serve the listing.
        page: Option<Box<KeysPage>>,
    },
    /// Read a shard's change log. Answered by [`Self::ChangesResponse`].
    Changes { request: RequestId, body: Box<ChangesRequest> },
    /// A page of a change log.
    ChangesResponse {
        request: RequestId,
        /// `None` if the shard currently can't maintain or read the log.
        page: Option<Box<ChangesPage>>,
    },
    /// One step of an exchange. Answered by [`Self::ExchangeResponse`].
    Exchange {
        request: RequestId,
        ring: RingVersion,
        /// The partition whose replicas are compared.
        partition: Partition,
        /// The sender's collection round for the partition.
        round: CollectRound,
        body: ExchangeRequest,
    },
    /// The response to one step of an exchange.
    ExchangeResponse {
        request: RequestId,
        /// The responder's collection round.
        round: CollectRound,
        /// Whether the responder still has all acknowledged data relevant to this step.
        completeness: Completeness,
        response: ExchangeResponse,
    },
    /// One step of a collection round (rule 13). Answered by [`Self::CollectResponse`].
    Collect {
        request: RequestId,
        /// The sender's ring.
        ring: RingVersion,
        partition: Partition,
        /// The round being started, or the sender's current round.
        round: CollectRound,
        body: CollectRequest,
    },
    /// A proposer's Paxos request for a strong key. Answered by [`Self::PaxosResponse`].
    Paxos {
        /// Identifies the proposer.
        request: RequestId,
        /// The proposer's sequence number for this request.
        number: u64,
        epoch: Epoch,
        /// The sender's collection round for the partition.
        round: CollectRound,
        key: ObjectKey,
        body: Box<strong::PaxosRequest>,
    },
    /// An owner's response to a proposer.
    PaxosResponse {
        /// From [`Self::Paxos`].
        request: RequestId,
        /// From [`Self::Paxos`].
        number: u64,
        /// The response, or the required epoch if the proposer's is stale.
        response: Box<Result<strong::PaxosResponse, Epoch>>,
        /// The sync mark of the owner's store (rule 19).
        mark: Mark,
    },
    /// Act as the proposer for a client's request. Answered by [`Self::StrongResponse`].
    ForwardStrong {
        request: RequestId,
        /// The sender's ring.
        ring: RingVersion,
        body: Box<StrongRequest>,
        /// As in [`Self::ForwardPut`].
        remaining: Duration,
        /// As in [`Self::ForwardPut`].
        expires: Option<ProcessTime>,
        /// Whether the sender retains the value of its put, so that the response can omit it.
        keeps_value: bool,
    },
    /// The outcome of a forwarded request for a strong key.
    StrongResponse {
        /// From [`Self::ForwardStrong`].
        request: RequestId,
        result: Box<Result<StrongOutcome, RequestError>>,
    },
    /// The response to one step of a collection round.
    CollectResponse {
        request: RequestId,
        partition: Partition,
        /// The responder's collection round.
        round: CollectRound,
        response: CollectResponse,
    },
    /// Record the sender's mark and respond immediately with [`Self::ProbeResponse`]. Older releases ignore
    /// it.
    Probe {
        request: RequestId,
        /// The target shard, modulo the receiver's shard count.
        shard: u8,
        mark: Mark,
    },
    /// The response to a probe.
    ProbeResponse { request: RequestId, response: ProbeResponse },
}

/// Selects the shard that receives a message or query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// The shard of the key's partition.
    Key(&'a ObjectKey),
    /// The shard of this partition.
    Partition(Partition),
    /// This shard, modulo the receiver's number of shards.
    Shard(u8),
    /// The shard that sent this request.
    Response(RequestId),
}

impl ShardMessage {
    /// The id of this request, or of the request that this message responds to.
    pub const fn request_id(&self) -> RequestId {
        match self {
            Self::Replicate { request, .. }
            | Self::Replicated { request, .. }
            | Self::Read { request, .. }
            | Self::ReadResponse { request, .. }
            | Self::ForwardPut { request, .. }
            | Self::PutResponse { request, .. }
            | Self::List { request, .. }
            | Self::ListResponse { request, .. }
            | Self::Keys { request, .. }
            | Self::KeysResponse { request, .. }
            | Self::Changes { request, .. }
            | Self::ChangesResponse { request, .. }
            | Self::Exchange { request, .. }
            | Self::ExchangeResponse { request, .. }
            | Self::Collect { request, .. }
            | Self::CollectResponse { request, .. }
            | Self::Paxos { request, .. }
            | Self::PaxosResponse { request, .. }
            | Self::ForwardStrong { request, .. }
            | Self::StrongResponse { request, .. }
            | Self::Probe { request, .. }
            | Self::ProbeResponse { request, .. } => *request,
        }
    }

    /// Routes a request to the shard that holds its data, and a response to the requesting shard.
    pub const fn route(&self) -> Route<'_> {
        match self {
            Self::Replicate { key, .. } | Self::Read { key, .. } | Self::Paxos { key, .. } => {
                Route::Key(key)
            }
            Self::ForwardPut { body, .. } => Route::Key(&body.key),
            Self::ForwardStrong { body, .. } => Route::Key(&body.key),
            Self::List { body, .. } => Route::Partition(body.partition),
            Self::Exchange { partition, .. } | Self::Collect { partition, .. } => {
                Route::Partition(*partition)
            }
            Self::Keys { body, .. } => Route::Shard(body.shard),
            Self::Changes { body, .. } => Route::Shard(body.shard),
            Self::Probe { shard, .. } => Route::Shard(*shard),
            Self::Replicated { request, .. }
            | Self::ReadResponse { request, .. }
            | Self::PutResponse { request, .. }
            | Self::ListResponse { request, .. }
            | Self::KeysResponse { request, .. }
            | Self::ChangesResponse { request, .. }
            | Self::ExchangeResponse { request, .. }
            | Self::CollectResponse { request, .. }
            | Self::PaxosResponse { request, .. }
            | Self::StrongResponse { request, .. }
            | Self::ProbeResponse { request, .. } => Route::Response(*request),
        }
    }

    /// Whether this message is a response.
    pub const fn is_response(&self) -> bool {
        matches!(self.route(), Route::Response(_))
    }

    /// The newest ring that the sender of a request knows (rule 16).
    pub const fn sender_ring(&self) -> Option<RingVersion> {
        match self {
            Self::Replicate { epoch, .. }
            | Self::Read { epoch, .. }
            | Self::List { epoch, .. }
            | Self::Paxos { epoch, .. } => Some(epoch.ring),
            Self::ForwardPut { ring, .. }
            | Self::ForwardStrong { ring, .. }
            | Self::Exchange { ring, .. }
            | Self::Collect { ring, .. } => Some(*ring),
            Self::Keys { body, .. } => Some(body.ring),
            _ => None,
        }
    }

    /// Whether this is a probe or a probe response.
    pub const fn is_probe(&self) -> bool {
        matches!(self, Self::Probe { .. } | Self::ProbeResponse { .. })
    }
}
