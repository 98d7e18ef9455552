//! Messages between shards of different nodes.
//!
//! Every request between nodes names the sender's ring version (rule 16), and a forwarded put also its
//! deadline. States are sent whole (rule 3) and already encoded.

use std::time::Duration;

use crate::collections::Spread;
use crate::encoded::EncodedState;
use crate::identity::{BootNumber, NodeId};
use crate::merkle::{BranchSet, LeafIndex, TreeSum};
use crate::object::{ObjectDigest, ObjectKey};
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::protocol::collect::{CollectAnswer, CollectAsk, CollectRound};
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::mark::Mark;
use crate::protocol::probe::{ProbeAnswer, ProcessTime};
use crate::protocol::request::{
    ListPage, ListRequest, PutReply, PutRequest, RequestError, StrongReply, StrongRequest,
};
use crate::ring::RingVersion;
use crate::ring::transfer::Epoch;
use crate::strong;
use crate::token::{Partition, Token};

/// Identifies a request between nodes: the sender's shard, and a number that the shard uses only once until
/// the node restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(u64);

impl RequestId {
    const SHARD_SHIFT: u32 = 56;

    /// The request `number` of a shard. Only the lower 56 bits of the number are used.
    pub const fn new(shard: u8, number: u64) -> Self {
        Self((shard as u64) << Self::SHARD_SHIFT | number & ((1 << Self::SHARD_SHIFT) - 1))
    }

    /// The shard that waits for the answer.
    pub const fn shard(self) -> u8 {
        (self.0 >> Self::SHARD_SHIFT) as u8
    }

    /// The id with these bits, as sent.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub const fn to_bits(self) -> u64 {
        self.0
    }
}

impl Spread for RequestId {
    fn bits(&self) -> u64 {
        self.0
    }
}

impl Spread for (NodeId, RequestId) {
    fn bits(&self) -> u64 {
        self.0.get() ^ self.1.0
    }
}

/// Generates the ids of a shard's requests. None repeats.
#[derive(Clone, Debug)]
pub struct RequestIds {
    shard: u8,
    last: u64,
}

impl RequestIds {
    /// `start` is random, so that a late answer to a request from before a restart matches no new request.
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
    /// One, when the state is on disk.
    Durable,
    /// One on receipt, and another when the state is on disk (for `dw` below `w`).
    ReceivedAndDurable,
}

/// How far a replica has processed a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AckStage {
    /// Merged in memory.
    Received,
    /// On disk.
    Durable,
}

/// What a reader requests from a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadKind {
    /// The whole state.
    State,
    Digest,
}

/// What a replica answers to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadAnswer {
    /// The whole state; none if the replica has never seen the object.
    State(Option<EncodedState>),
    /// The state's digest; none if the replica has never seen the object.
    Digest(Option<ObjectDigest>),
    /// The replica can't tell, because the object is damaged or its store was lost. Such an answer never
    /// counts towards R.
    Unknown,
    /// The partition moves, and the reader's epoch is too old for the replica (rule 17). The reader asks
    /// again at this one.
    Behind(Epoch),
}

/// Whether a replica has everything that it has acknowledged (rule 19, lost data).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    Whole,
    /// It has set objects aside as damaged, and its answers leave them out.
    Damaged,
    /// It has lost its store, and is not readable until it is in sync again. The start that found the loss tells it from
    /// later ones; older releases send 0.
    Lost(BootNumber),
    /// It is whole, but began anew after all owners had lost their data, the asking one at this start.
    Reset(BootNumber),
}

impl Completeness {
    pub const fn is_whole(self) -> bool {
        matches!(self, Self::Whole | Self::Reset(_))
    }
}

/// Why a state is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A put, to one of the key's primaries.
    Write,
    /// A put, to a fallback that keeps the state for this primary as a hint (rule 11).
    Hint { owner: NodeId },
    /// A state that other replicas already have: a delivered hint, a read repair, or part of an exchange.
    /// It is always merged; the limits on clients' writes do not apply.
    Repair,
}

/// What one replica asks another during an exchange (rule 12, Merkle trees).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeAsk {
    /// Is the sum of your tree the same as this one of mine? Answered by `Same` or `Branches`.
    Root(TreeSum),
    /// Which sums do the leaves of these branches have? Answered by `Leaves`.
    Leaves(BranchSet),
    /// What is in these leaves? At most [`MAX_LEAVES_ASKED`]. Answered by `Items`.
    Items(Vec<LeafIndex>),
    /// Which states do the objects with these tokens have? At most [`MAX_STATES_ASKED`]. Answered by
    /// `States`.
    States(Vec<Token>),
    /// Which objects are in these ranges? At most [`MAX_RANGES_ASKED`], ascending. Answered by `Page`, with about
    /// `page_bytes`. Releases without probes don't know this.
    Ranges { ranges: Vec<TokenRange>, page_bytes: u32 },
}

/// The first and the last token of a range.
pub type TokenRange = (Token, Token);

/// The most ranges in one [`ExchangeAsk::Ranges`].
pub const MAX_RANGES_ASKED: usize = 128;
/// The most leaves in one [`ExchangeAsk::Items`].
pub const MAX_LEAVES_ASKED: usize = 64;
/// The most tokens in one [`ExchangeAsk::States`].
pub const MAX_STATES_ASKED: usize = 1024;

/// What the other replica answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExchangeAnswer {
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
    /// Whole states, in token order.
    States {
        /// How many of the requested tokens are answered, counted from the first. The states of the others
        /// would have made the answer too large.
        answered: u32,
        states: Vec<(ObjectKey, EncodedState)>,
    },
    /// Whole states from the beginning of the requested ranges, in token order.
    Page {
        states: Vec<(ObjectKey, EncodedState)>,
        /// The token with which the next page begins; none after the last one.
        next: Option<Token>,
    },
}

impl ExchangeAnswer {
    /// The states that the answer carries.
    pub fn states(&self) -> &[(ObjectKey, EncodedState)] {
        match self {
            Self::States { states, .. } | Self::Page { states, .. } => states,
            _ => &[],
        }
    }
}

/// All objects with one token in a leaf.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeafItem {
    pub token: Token,
    /// The lower half of the sum of these objects.
    pub sum: u64,
}

/// Why a replica refused a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicateRefusal {
    /// The sender knows only an older ring, and in the newer one the receiver is not a replica. Also the answer to a
    /// sender that was declared dead, which learns that with the ring.
    StaleRing,
    /// The partition moves, and the sender's epoch is too old for the receiver (rule 17). The sender
    /// continues at this one.
    Behind(Epoch),
    /// The state can't be merged: it is malformed, or its key is strong. Older nodes know no other refusal for that.
    Undecodable,
    /// The receiver's own copy of the object is damaged, so it can neither keep nor replace it.
    Damaged,
    /// The receiver has reached its limit of work.
    Overloaded,
    /// Only the reserve of the receiver's disk is left. It accepts only repairs and deletes.
    DiskReserve,
    /// The receiver's space for hints is used up.
    HintsFull,
    /// The state was read at an earlier collection round than the receiver's (rule 13). The sender reads it
    /// again, at the round of the answer, and sends the result.
    EarlierRound,
}

/// A message between shards of two nodes.
#[derive(Clone, Debug, PartialEq)]
pub enum ShardMessage {
    /// Merge this state and acknowledge it. Answered by [`Self::Replicated`].
    Replicate {
        request: RequestId,
        /// The sender's epoch: its ring, and how far it is with the partition's move.
        epoch: Epoch,
        /// The collection round at which the state was read.
        round: CollectRound,
        purpose: Purpose,
        key: ObjectKey,
        /// The object's whole state at the coordinator.
        state: EncodedState,
        acks: AckMode,
    },
    /// An acknowledgement, or a refusal.
    Replicated {
        request: RequestId,
        /// The replica's collection round for the partition.
        round: CollectRound,
        /// If the copy is a hint, the node that the hint is for. One fallback may keep hints for two
        /// owners, and each of them is acknowledged separately. None for the replica's own copy, and for a
        /// refusal.
        kept_for: Option<NodeId>,
        /// How long the replica had the state before it sent this answer; none if it does not say.
        held: Option<Duration>,
        /// How far the replica has processed the state, or why it refused it.
        stage: Result<AckStage, ReplicateRefusal>,
        /// How far the replica's store has synced (rule 19).
        mark: Mark,
    },
    /// Return what you have of an object. Answered by [`Self::ReadAnswered`].
    Read {
        request: RequestId,
        /// The coordinator's epoch: its ring, and how far it is with the partition's move.
        epoch: Epoch,
        /// A collection round at which another replica has answered. The replica advances to it before it
        /// reads.
        round: CollectRound,
        key: ObjectKey,
        kind: ReadKind,
    },
    /// What a replica has of an object.
    ReadAnswered {
        request: RequestId,
        /// The collection round at which the answer was read.
        round: CollectRound,
        answer: ReadAnswer,
    },
    /// Coordinate this put as one of its replicas. Answered by [`Self::PutAnswered`].
    ForwardPut {
        /// Chosen by the node that the client is connected to. A repeated message is ignored: the
        /// put is minted and answered once.
        request: RequestId,
        /// That node's ring.
        ring: RingVersion,
        asked: Box<PutRequest>,
        /// The time that was left until the deadline when the message was sent.
        remaining: Duration,
        /// The deadline on the receiver's clock, after which the put is not minted (rule 2). Older releases send none.
        expires: Option<ProcessTime>,
    },
    /// The outcome of a forwarded put.
    PutAnswered {
        /// From [`Self::ForwardPut`].
        request: RequestId,
        result: Result<PutReply, RequestError>,
    },
    /// List the keys that you have. Answered by [`Self::Listed`].
    List {
        request: RequestId,
        /// The coordinator's epoch. Its level counts only for members.
        epoch: Epoch,
        asked: Box<ListRequest>,
    },
    /// The keys that a replica has.
    Listed {
        request: RequestId,
        /// One page; none if the replica can't tell.
        page: Option<ListPage>,
    },
    /// List your keys in key order. Answered by [`Self::KeysAnswered`]; older releases ignore it.
    Keys { request: RequestId, asked: Box<KeysRequest> },
    /// The keys that a shard has.
    KeysAnswered {
        request: RequestId,
        /// None if the shard can't tell.
        page: Option<Box<KeysPage>>,
    },
    /// Read your change log. Answered by [`Self::ChangesAnswered`].
    Changes { request: RequestId, asked: Box<ChangesRequest> },
    /// A page of a change log.
    ChangesAnswered {
        request: RequestId,
        /// None if the shard can't keep or read the log now.
        page: Option<Box<ChangesPage>>,
    },
    /// One step of an exchange. Answered by [`Self::ExchangeAnswered`].
    Exchange {
        request: RequestId,
        ring: RingVersion,
        /// The partition whose replicas are compared.
        partition: Partition,
        /// The sender's collection round for the partition.
        round: CollectRound,
        ask: ExchangeAsk,
    },
    /// The answer to one step of an exchange.
    ExchangeAnswered {
        request: RequestId,
        /// The collection round of the replica that answers.
        round: CollectRound,
        /// Whether that replica has everything that it has acknowledged, as far as this step is concerned.
        has: Completeness,
        answer: ExchangeAnswer,
    },
    /// One step of a collection round (rule 13). Answered by [`Self::Collected`].
    Collect {
        request: RequestId,
        /// The sender's ring.
        ring: RingVersion,
        partition: Partition,
        /// The round that the sender starts, or is at.
        round: CollectRound,
        ask: CollectAsk,
    },
    /// A proposer's question about a strong key. Answered by [`Self::StrongAnswered`].
    AskStrong {
        /// The proposer.
        request: RequestId,
        /// The number of the question at the proposer.
        number: u64,
        epoch: Epoch,
        /// The sender's collection round for the partition.
        round: CollectRound,
        key: ObjectKey,
        question: Box<strong::Question>,
    },
    /// An owner's answer to a proposer.
    StrongAnswered {
        /// From [`Self::AskStrong`].
        request: RequestId,
        /// From [`Self::AskStrong`].
        number: u64,
        /// The answer, or the epoch that the owner requires, if the proposer's is too old.
        answer: Box<Result<strong::Answer, Epoch>>,
        /// How far the owner's store has synced (rule 19).
        mark: Mark,
    },
    /// Propose this for a client. Answered by [`Self::StrongReplied`].
    ForwardStrong {
        request: RequestId,
        /// The sender's ring.
        ring: RingVersion,
        asked: Box<StrongRequest>,
        /// As in [`Self::ForwardPut`].
        remaining: Duration,
        expires: Option<ProcessTime>,
        /// Whether the sender keeps the value of its put, so that the reply may leave it out.
        keeps_value: bool,
    },
    /// The outcome of a forwarded request for a strong key.
    StrongReplied {
        /// From [`Self::ForwardStrong`].
        request: RequestId,
        result: Box<Result<StrongReply, RequestError>>,
    },
    /// The answer to one step of a collection round.
    Collected {
        request: RequestId,
        partition: Partition,
        /// The collection round of the node that answers.
        round: CollectRound,
        answer: CollectAnswer,
    },
    /// Answer at once, and remember my mark. Answered by [`Self::ProbeAnswered`]; older releases ignore it.
    Probe {
        request: RequestId,
        /// The shard that is asked, modulo the receiver's number of shards.
        shard: u8,
        mark: Mark,
    },
    /// The answer to a probe.
    ProbeAnswered { request: RequestId, answer: ProbeAnswer },
}

/// What decides which shard of a node gets a message or a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<'a> {
    /// The shard of the key's partition.
    Key(&'a ObjectKey),
    /// The shard of this partition.
    Partition(Partition),
    /// This shard, modulo the receiver's number of shards.
    Shard(u8),
    /// The shard that sent this request.
    Answer(RequestId),
}

impl ShardMessage {
    /// The request that this message makes or answers.
    pub const fn request(&self) -> RequestId {
        match self {
            Self::Replicate { request, .. }
            | Self::Replicated { request, .. }
            | Self::Read { request, .. }
            | Self::ReadAnswered { request, .. }
            | Self::ForwardPut { request, .. }
            | Self::PutAnswered { request, .. }
            | Self::List { request, .. }
            | Self::Listed { request, .. }
            | Self::Keys { request, .. }
            | Self::KeysAnswered { request, .. }
            | Self::Changes { request, .. }
            | Self::ChangesAnswered { request, .. }
            | Self::Exchange { request, .. }
            | Self::ExchangeAnswered { request, .. }
            | Self::Collect { request, .. }
            | Self::Collected { request, .. }
            | Self::AskStrong { request, .. }
            | Self::StrongAnswered { request, .. }
            | Self::ForwardStrong { request, .. }
            | Self::StrongReplied { request, .. }
            | Self::Probe { request, .. }
            | Self::ProbeAnswered { request, .. } => *request,
        }
    }

    /// Requests go to the shard of their data, answers to the shard that asked.
    pub const fn route(&self) -> Route<'_> {
        match self {
            Self::Replicate { key, .. } | Self::Read { key, .. } | Self::AskStrong { key, .. } => {
                Route::Key(key)
            }
            Self::ForwardPut { asked, .. } => Route::Key(&asked.key),
            Self::ForwardStrong { asked, .. } => Route::Key(&asked.key),
            Self::List { asked, .. } => Route::Partition(asked.partition),
            Self::Exchange { partition, .. } | Self::Collect { partition, .. } => {
                Route::Partition(*partition)
            }
            Self::Keys { asked, .. } => Route::Shard(asked.shard),
            Self::Changes { asked, .. } => Route::Shard(asked.shard),
            Self::Probe { shard, .. } => Route::Shard(*shard),
            Self::Replicated { request, .. }
            | Self::ReadAnswered { request, .. }
            | Self::PutAnswered { request, .. }
            | Self::Listed { request, .. }
            | Self::KeysAnswered { request, .. }
            | Self::ChangesAnswered { request, .. }
            | Self::ExchangeAnswered { request, .. }
            | Self::Collected { request, .. }
            | Self::StrongAnswered { request, .. }
            | Self::StrongReplied { request, .. }
            | Self::ProbeAnswered { request, .. } => Route::Answer(*request),
        }
    }

    /// Whether this answers a request of the receiver.
    pub const fn is_answer(&self) -> bool {
        matches!(self.route(), Route::Answer(_))
    }

    /// The newest ring that the sender of a request knows (rule 16).
    pub const fn senders_ring(&self) -> Option<RingVersion> {
        match self {
            Self::Replicate { epoch, .. }
            | Self::Read { epoch, .. }
            | Self::List { epoch, .. }
            | Self::AskStrong { epoch, .. } => Some(epoch.ring),
            Self::ForwardPut { ring, .. }
            | Self::ForwardStrong { ring, .. }
            | Self::Exchange { ring, .. }
            | Self::Collect { ring, .. } => Some(*ring),
            Self::Keys { asked, .. } => Some(asked.ring),
            _ => None,
        }
    }

    /// Whether this is a probe or its answer.
    pub const fn is_probe(&self) -> bool {
        matches!(self, Self::Probe { .. } | Self::ProbeAnswered { .. })
    }
}
