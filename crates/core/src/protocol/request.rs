//! Requests that an API sends to a shard, and the replies.
//!
//! As in the paper (4.5), `get(key)` returns one object or all conflicting versions, with a context, and
//! `put(key, context, object)` sends that context back. A put has three outcomes (rule 9): acknowledged,
//! refused (no replica has it) and indeterminate (it may appear later).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::access::Denied;
use crate::lifecycle::Inactive;
use crate::object::context::{ContextError, SealedContext};
use crate::object::{
    BucketName, Content, Generation, Key, ObjectDigest, ObjectKey, ObjectState, StrongState, Value,
    Versions,
};
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::protocol::collect::CollectRound;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::members::{IndexAnswer, IndexQuery};
use crate::quorum::{ImpossibleQuorum, QuorumOptions};
use crate::strong::{Refusal, Work};
use crate::time::Deadline;
use crate::token::PartitionCount;
use crate::token::{Partition, Token};
use crate::types::{Change, Seen, TypeError};

/// Identifies a request from this node's own APIs, so that the reply reaches the right connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRequestId(pub u64);

/// A request as an API passes it to the shard of its key.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    pub id: ClientRequestId,
    pub operation: Operation,
    /// When nobody waits for the answer any more.
    pub deadline: Deadline,
}

/// What a shard can do for a client.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Read an object.
    Get {
        key: ObjectKey,
        /// `r`, `pr` and the mode.
        quorum: QuorumOptions,
        /// Whether the reply must have a context. A client that will not write back needs none.
        with_context: bool,
    },
    /// Store a value, or a tombstone.
    Put(Box<PutRequest>),
    /// Delete the object without a context: the coordinator reads it first, and deletes what it has read.
    Delete {
        key: ObjectKey,
        /// The quorums of both the read and the write.
        quorum: QuorumOptions,
    },
    /// List a bucket's keys in one partition, in token order.
    List(Box<ListRequest>),
    /// List the keys that one shard of any node has of a bucket, in key order.
    Keys(Box<KeysRequest>),
    /// Read a page of one shard's change log, on any node.
    Changes(Box<ChangesRequest>),
    /// Read or change a strong key. Gets, puts and deletes of strong keys are allowed too.
    Strong(Box<StrongRequest>),
}

impl Operation {
    /// The partition by which it is routed to a shard.
    #[inline]
    pub fn partition(&self, partitions: PartitionCount) -> Partition {
        let key = match self {
            Self::Get { key, .. } | Self::Delete { key, .. } => key,
            Self::Put(request) => &request.key,
            Self::Strong(request) => &request.key,
            Self::List(request) => return request.partition,
            Self::Keys(request) => return request.partition(),
            Self::Changes(request) => return request.partition(),
        };
        partitions.partition_of(key.token())
    }

    /// The object that it is about; none for a listing.
    #[inline]
    pub fn key_mut(&mut self) -> Option<&mut ObjectKey> {
        match self {
            Self::Get { key, .. } | Self::Delete { key, .. } => Some(key),
            Self::Put(put) => Some(&mut put.key),
            Self::Strong(request) => Some(&mut request.key),
            Self::List(_) | Self::Keys(_) | Self::Changes(_) => None,
        }
    }
}

/// A request for a strong key, which any of the key's owners can carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongRequest {
    pub key: ObjectKey,
    pub work: Work,
    /// The sealed context of an earlier reply. A write with it requires that the key has not changed since.
    pub context: Option<SealedContext>,
}

/// The answer of a shard to a request for a strong key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongDone {
    pub reply: StrongReply,
    /// The context to send back with the next write.
    pub context: SealedContext,
    pub answered: Answered,
}

/// What became of a request for a strong key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StrongReply {
    /// The key's state. After a write, this is its result.
    State(StrongState),
    /// The write was carried out before, by a request with the same id.
    Before {
        /// The key's version after it; 0 if it deleted the key.
        version: u64,
        /// The sum, if it was an addition.
        sum: Option<i64>,
    },
    /// The write changed nothing, for this reason.
    Refused(Refusal, StrongState),
}

/// A put, as the coordinator that mints it receives it. It is also forwarded in this form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutRequest {
    pub key: ObjectKey,
    /// The sealed context that the client sent back. A put without one replaces nothing.
    pub context: Option<SealedContext>,
    pub value: NewValue,
    /// `w`, `pw`, `dw`, `node_confirms` and the mode.
    pub quorum: QuorumOptions,
    /// Which other writes this one outranks.
    pub precedence: Precedence,
}

/// What a put writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewValue {
    Value(Value),
    /// Deletes the object.
    Tombstone,
    /// Changes a row of a typed object. Such a put has no context.
    Typed(Box<Change>),
}

impl NewValue {
    /// The size of what is stored.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Value(value) => value.bytes.len(),
            Self::Tombstone => 0,
            Self::Typed(change) => change.bytes(),
        }
    }

    /// Whether it is a typed change that rests on a read from before this collection round. An unknown round may be any.
    pub fn was_read_before(&self, round: Option<CollectRound>) -> bool {
        let Self::Typed(change) = self else { return false };
        change.seen.as_ref().is_some_and(|seen| round.is_none_or(|round| seen.round < round.0))
    }

    /// Whether it stores something, and does not only delete.
    pub fn needs_room(&self) -> bool {
        matches!(self, Self::Value(_)) || self.bytes() > 0
    }
}

impl From<Content> for NewValue {
    fn from(content: Content) -> Self {
        match content {
            Content::Value(value) => Self::Value(value),
            Content::Tombstone => Self::Tombstone,
        }
    }
}

/// The stamp of a write, which decides in last-write-wins buckets (rule 7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Precedence {
    /// Above everything that the minting replica and the writer have seen: for a new value.
    #[default]
    Newest,
    /// Just above what the writer has seen: for a change of the metadata alone, such as the expiry. It does
    /// not replace a value that somebody else has stored meanwhile.
    AboveSeen,
}

/// A request for one page of a bucket's keys within a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    pub bucket: BucketName,
    pub partition: Partition,
    /// Start after this position; at the beginning of the partition if absent.
    pub after: Option<ListPosition>,
    /// The most keys to return, at least 1.
    pub limit: u32,
    /// `r`: how many replicas are asked.
    pub quorum: QuorumOptions,
    /// Lists the rows of an object's members, with their whole states, and no keys.
    pub members: Option<MembersOf>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersOf {
    pub key: Key,
    /// Replicas advance to this collection round before they read.
    pub round: CollectRound,
    /// Asks the replicas' indexes instead. Older releases ignore this, and list rows.
    pub query: Option<IndexQuery>,
}

/// A position in a listing: the stored key, which begins with the token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition(pub Bytes);

impl ListPosition {
    pub fn token(&self) -> Option<Token> {
        self.0.first_chunk().map(|token| Token::new(u128::from_be_bytes(*token)))
    }

    /// Whether a page that begins or ends here may lack some rows of this object's members.
    pub fn splits(&self, key: &ObjectKey) -> bool {
        self.token().is_some_and(|token| token.members() == key.token().members())
    }
}

/// The answer of a shard.
pub type ClientReply = Result<Done, RequestError>;

/// The result of a request that was carried out.
#[derive(Clone, Debug, PartialEq)]
pub enum Done {
    /// The answer to a get.
    Got(Box<GetReply>),
    /// The answer to a put or a delete.
    Written(PutReply),
    /// The answer to a listing.
    Listed(ListPage),
    /// The answer to [`Operation::Keys`].
    Keys(Box<KeysPage>),
    /// The answer to [`Operation::Changes`].
    Changes(Box<ChangesPage>),
    /// The answer to [`Operation::Strong`].
    Strong(Box<StrongDone>),
}

/// What a get has found.
#[derive(Clone, Debug, PartialEq)]
pub struct GetReply {
    /// The merged state of all replicas that answered; unwritten if none has the object.
    pub state: ObjectState,
    /// The context to send back with a put; absent if the object was never written, or if none was requested.
    pub context: Option<SealedContext>,
    /// The digest of the state. The HTTP API derives the `ETag` from it.
    pub digest: ObjectDigest,
    pub answered: Answered,
    /// The earliest collection round at which an answer was read.
    pub round: CollectRound,
    /// That of the bucket at the time of the read; none if nothing was read.
    pub generation: Option<Generation>,
}

impl GetReply {
    /// The reply for an object that no replica has.
    pub fn unwritten() -> Self {
        Self {
            state: ObjectState::default(),
            context: None,
            digest: ObjectDigest::new([0; 16]),
            answered: Answered::default(),
            round: CollectRound::default(),
            generation: None,
        }
    }

    /// What a change of this row has seen.
    pub fn seen(&self) -> Seen {
        Seen { round: self.round.0, generation: self.generation, state: self.state.clone() }
    }
}

/// Which replicas answered a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answered {
    pub primaries: u8,
    pub fallbacks: u8,
    /// How many of them have the write on disk; 0 for reads.
    pub durable: u8,
    /// The bucket's `n`.
    pub wanted: u8,
    /// How many replicas there are: fewer than `wanted` if the ring has too few nodes.
    pub existing: u8,
}

impl Answered {
    pub const fn total(self) -> u8 {
        self.primaries + self.fallbacks
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutReply {
    pub context: SealedContext,
    pub answered: Answered,
    /// How many versions the object has now, if the minting node knows of more than one. Nodes of the first
    /// release never send this.
    pub versions: Option<Versions>,
    /// After a typed change, the encoded row at the minting replica.
    pub row: Option<Bytes>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListPage {
    /// The keys found, in token order.
    pub entries: Vec<ListEntry>,
    /// Where the next page starts; none if the partition has no more keys.
    pub next: Option<ListPosition>,
    /// For members, the collection round at which they were read.
    pub round: CollectRound,
    /// That of the bucket, as the replica knows it.
    pub generation: Generation,
    /// After an [`IndexQuery`], the answer of each replica.
    pub answers: Vec<IndexAnswer>,
    /// Only for keys.
    pub evidence: Option<Box<Evidence>>,
}

impl ListPage {
    pub fn take_disputed(&mut self) -> BTreeSet<Key> {
        self.evidence.take().map(|evidence| evidence.disputed).unwrap_or_default()
    }
}

/// Lets a coordinator tell whether replicas' outlines decide a key as a get would. Older releases send none, which only
/// leaves more keys to gets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The collection round of each listed partition.
    pub rounds: BTreeMap<Partition, CollectRound>,
    /// For each listed collection in which the replica has found a member, a hash of the first member's row.
    pub first_members: BTreeMap<Key, u64>,
    /// The result, in a merged page: the keys of which only a get can tell whether they exist.
    pub disputed: BTreeSet<Key>,
}

/// One key of a listing.
#[derive(Clone, Debug, PartialEq)]
pub struct ListEntry {
    pub position: ListPosition,
    pub key: ObjectKey,
    /// The object's state without the bytes of its values.
    pub outline: ObjectState,
    /// The size of the whole state; 0 if the replica did not say it, as the first release does. It includes the object's
    /// members with their names, unless an end of the page [splits](ListPosition::splits) them.
    pub bytes: u64,
    /// Whether this is a set or a map that has no members.
    pub is_emptied: bool,
}

/// Why a request was not carried out. For a write, [`Self::outcome`] says whether it may still appear.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The context can't be opened.
    #[error(transparent)]
    Context(#[from] ContextError),
    /// No number of answers could meet the quorum.
    #[error(transparent)]
    Quorum(#[from] ImpossibleQuorum),
    /// There are fewer healthy nodes than the quorum needs. Nothing was sent.
    #[error(
        "{reachable} of {needed} replicas that are needed can be reached: try again, or ask for fewer (a strong key always needs a majority)"
    )]
    NotEnoughReplicas {
        /// How many the quorum needs.
        needed: u8,
        reachable: u8,
    },
    /// The put would raise the number of siblings above the bucket's limit, or make the object too large to be sent.
    #[error(
        "the object would have {siblings} siblings, and may have {max}: read it, merge them, and put the result with its context"
    )]
    TooManySiblings {
        /// How many there would be after the put.
        siblings: u32,
        /// How many there may be: the bucket's `max_siblings`, or fewer large ones.
        max: u32,
    },
    /// The node has reached its limit of concurrent requests. Nothing was sent.
    #[error("the node has reached its limit of concurrent requests: try again shortly")]
    Overloaded,
    /// An API has no memory for the answer. Nothing was written. Shards never answer this.
    #[error("the values of other requests use all the memory reserved for them: try again shortly")]
    NoMemory,
    /// The partition is about to change owners. Nothing was sent.
    #[error("partition {0} is about to change owners: try again shortly", partition.get())]
    Moving { partition: Partition },
    /// Only the disk's reserve is left. Nothing was written.
    #[error(
        "the disk of the node is nearly full: new values are refused until there is more space; reads and deletes still work"
    )]
    DiskReserve,
    /// The node knows no ring yet, or has left the cluster.
    #[error("this node is not a member of its cluster (its /readyz says why): ask another node")]
    NotMember,
    /// The deadline passed before anything was sent.
    #[error("the deadline passed before the request could be started")]
    Expired,
    /// A write was sent, and too few acknowledgements came in time. It may appear later.
    #[error("{acked} of {needed} acknowledgements came in time: the write may appear later")]
    Indeterminate {
        /// How many the quorum needs.
        needed: u8,
        acked: u8,
    },
    /// A strong write was repeated after too many others, or too long. Nothing was written now.
    #[error(
        "this write may have been carried out before, and nobody can tell any more: nothing was written now, and repeating it won't help. Read the object to see"
    )]
    Forgotten,
    /// A read got too few answers in time.
    #[error("{answered} of {needed} replicas answered in time")]
    ReadTimeout {
        /// How many the quorum needs.
        needed: u8,
        answered: u8,
    },
    /// A strong key has changed since the version that the context names. Nothing was written.
    #[error(
        "the object has changed since it was read: its version is {version} now. Read it again, and put the result with its context"
    )]
    Changed {
        /// 0 if the object does not exist.
        version: u64,
    },
    /// The request names a quorum for a strong key. Nothing was sent.
    #[error(
        "a strong key always requires a majority of its owners: leave out r, pr, w, pw, dw, node_confirms and quorum"
    )]
    MajorityOnly,
    /// The client has no right to this, or has used up what it may use. Nothing was sent. It never crosses the network
    /// between nodes.
    #[error(transparent)]
    Denied(#[from] Box<Denied>),
    #[error(transparent)]
    Type(#[from] TypeError),
    /// What was read of a typed object is from before this collection round. Nothing was written.
    #[error("the replicas were collecting deleted data at this moment: try again")]
    LaterRound(CollectRound),
    /// Some members of an update were written, and another was refused for this reason.
    #[error("only some of the members or keys were written: {0}")]
    Partly(Box<RequestError>),
    /// Nothing was written.
    #[error(
        "the bucket was dropped during this request: send it again to use a new bucket of that name"
    )]
    BucketDropped,
    /// Nothing was written.
    #[error("this Redis database is being made strong, which takes a moment: try again")]
    Converting,
    /// Nothing was written.
    #[error(
        "this Redis database is strong now: use the bucket with strong. before its name, or repeat the Redis command"
    )]
    Converted,
    /// The request would delete a value whose expiry is disputed (rule 25). Nothing was written.
    #[error(
        "the key has expired by one node's clock but not by another's, and no majority agrees on the time: check NTP, and start the nodes that are down"
    )]
    ClocksDisagree,
    /// The node's own copy can't be read. It is reported, and never served.
    #[error("the object can't be read here: {0}")]
    Damaged(String),
}

/// What is known of a write that was not acknowledged (rule 9, three outcomes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// No replica has the write, and none will.
    Refused,
    /// The write may appear later, as a whole, or not at all.
    Indeterminate,
}

impl From<Inactive> for RequestError {
    fn from(inactive: Inactive) -> Self {
        match inactive {
            Inactive::Dropped => Self::BucketDropped,
            // Another replica may know more.
            Inactive::Unknown => Self::Overloaded,
            Inactive::Converting => Self::Converting,
            Inactive::Converted => Self::Converted,
        }
    }
}

impl RequestError {
    /// Whether the request was started and failed because answers came too late.
    pub const fn came_too_late(&self) -> bool {
        matches!(self, Self::Indeterminate { .. } | Self::ReadTimeout { .. })
    }

    /// What this error says about a write.
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Indeterminate { .. } | Self::Forgotten | Self::Partly(_) => {
                Outcome::Indeterminate
            }
            _ => Outcome::Refused,
        }
    }
}
