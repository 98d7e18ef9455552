//! Requests that an API sends to a shard, and the replies.
//!
//! As in the paper (4.5), `get(key)` returns one object or all conflicting versions, with a context, and
//! `put(key, context, object)` sends that context back. A put has three outcomes (rule 9): acknowledged,
//! refused (no replica has it) and indeterminate (it may appear later).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::access::Denied;
use crate::lifecycle::InactiveReason;
use crate::object::context::{Context, ContextError, MemberSources, SealedContext};
use crate::object::{
    BucketName, Cell, Content, Entry, Generation, Key, ObjectDigest, ObjectKey, ObjectState,
    StrongState, Value, VersionCounts,
};
use crate::protocol::changes::{ChangesPage, ChangesRequest};
use crate::protocol::collect::CollectRound;
use crate::protocol::keys::{KeysPage, KeysRequest};
use crate::protocol::members::{IndexQuery, IndexResponse};
use crate::protocol::snapshot::MemberQuery;
use crate::quorum::{ImpossibleQuorum, QuorumSettings};
use crate::ring::RegionId;
use crate::ring::view::View;
use crate::strong::{Refusal, Work};
use crate::time::{Deadline, Stamp, WallTime};
use crate::token::PartitionCount;
use crate::token::{Partition, Token};
use crate::types::{
    Change, Command, Coverage, Head, Receipt, Removal, RemovalPlan, Seen, TypeError, unlist_changed,
};

/// Identifies a request from this node's own APIs, so that the reply reaches the right connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRequestId(pub u64);

/// A client request, routed to the shard that owns its key.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    pub id: ClientRequestId,
    pub operation: Operation,
    /// When the client stops waiting for the reply.
    pub deadline: Deadline,
}

/// A client operation that a shard executes.
#[derive(Clone, Debug)]
pub enum Operation {
    /// Read an object.
    Get {
        key: ObjectKey,
        /// `r`, `pr` and the mode.
        quorum: QuorumSettings,
        /// Whether to include a context in the reply. Only needed if the client will write back.
        with_context: bool,
        /// The members to read at the same instant, if the object is a collection.
        members: Option<Arc<MemberQuery>>,
    },
    /// Store a value, or a tombstone.
    Put(Box<PutRequest>),
    /// Delete the object without a context: the coordinator reads it first, and deletes what it has read.
    Delete {
        key: ObjectKey,
        /// The quorums of both the read and the write.
        quorum: QuorumSettings,
        /// Set for a flush or a deletion by prefix, which deletes even a small collection with one row: a floor.
        is_bulk: bool,
        /// Whether a slow read ends the delete with [`RequestError::Stalled`], for a caller that watches its client.
        reports_stall: bool,
    },
    /// List a bucket's keys in one partition, in token order.
    List(Box<ListRequest>),
    /// List a bucket's keys on one shard of any node, in key order.
    Keys(Box<KeysRequest>),
    /// Read a page of one shard's change log, on any node.
    Changes(Box<ChangesRequest>),
    /// Read or change a strong key. The plain get, put and delete operations also accept strong keys.
    Strong(Box<StrongRequest>),
}

impl Operation {
    /// Whether metrics and the audit log count this as a delete. A tombstone with a context counts as a put.
    pub const fn is_delete(&self) -> bool {
        match self {
            Self::Put(put) => match &put.value {
                NewValue::Typed(change) => change.is_delete_seen(),
                NewValue::Command(command) => command.is_delete,
                _ => false,
            },
            _ => matches!(self, Self::Delete { .. }),
        }
    }

    /// The partition that routes this operation to a shard.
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

    /// The operation's key; `None` for a listing.
    #[inline]
    pub fn key(&self) -> Option<&ObjectKey> {
        match self {
            Self::Get { key, .. } | Self::Delete { key, .. } => Some(key),
            Self::Put(put) => Some(&put.key),
            Self::Strong(request) => Some(&request.key),
            Self::List(_) | Self::Keys(_) | Self::Changes(_) => None,
        }
    }

    /// Like [`Self::key`], but mutable.
    #[inline]
    pub fn key_mut(&mut self) -> Option<&mut ObjectKey> {
        match self {
            Self::Get { key, .. } | Self::Delete { key, .. } => Some(key),
            Self::Put(put) => Some(&mut put.key),
            Self::Strong(request) => Some(&mut request.key),
            Self::List(_) | Self::Keys(_) | Self::Changes(_) => None,
        }
    }

    /// The bucket that the operation reads or writes.
    #[inline]
    pub fn bucket(&self) -> &BucketName {
        match self {
            Self::Get { key, .. } | Self::Delete { key, .. } => key.bucket(),
            Self::Put(put) => put.key.bucket(),
            Self::Strong(request) => request.key.bucket(),
            Self::List(request) => &request.bucket,
            Self::Keys(request) => &request.bucket,
            Self::Changes(request) => &request.bucket,
        }
    }

    /// Whether the operation writes. Deletes do, since they store a tombstone.
    #[inline]
    pub fn is_write(&self) -> bool {
        match self {
            Self::Put(_) | Self::Delete { .. } => true,
            Self::Strong(request) => matches!(request.work, Work::Write(_)),
            Self::Get { .. } | Self::List(_) | Self::Keys(_) | Self::Changes(_) => false,
        }
    }

    /// The size of the value or change that the operation writes; `None` for a read.
    #[inline]
    pub fn written_bytes(&self) -> Option<u64> {
        match self {
            Self::Put(put) => Some(put.value.bytes() as u64),
            Self::Delete { .. } => Some(0),
            Self::Strong(request) => match &request.work {
                Work::Write(write) => Some(write.change.bytes()),
                Work::Read | Work::Repair => None,
            },
            Self::Get { .. } | Self::List(_) | Self::Keys(_) | Self::Changes(_) => None,
        }
    }
}

/// A request for a strong key, which any of the key's owners can execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongRequest {
    pub key: ObjectKey,
    pub work: Work,
    /// The sealed context from an earlier reply. If set, a write succeeds only if the key is unchanged since
    /// then.
    pub context: Option<SealedContext>,
}

/// A shard's response to a [`StrongRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StrongResponse {
    pub outcome: StrongOutcome,
    /// The context to send back with the next write.
    pub context: SealedContext,
    pub replicas: ReplicaCounts,
}

/// The outcome of a request for a strong key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StrongOutcome {
    /// The key's state, including the effect of the write, if any.
    State(StrongState),
    /// A request with the same id has already applied this write.
    Duplicate {
        /// The key's version after that write; 0 if it deleted the key.
        version: u64,
        /// The resulting sum, if the write was an increment.
        sum: Option<i64>,
    },
    /// The write was refused and changed nothing.
    Refused(Refusal, StrongState),
}

/// A put request, as received by its coordinator or forwarded to one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutRequest {
    pub key: ObjectKey,
    /// The sealed context that the client sent back. A put without one replaces nothing.
    pub context: Option<SealedContext>,
    pub value: NewValue,
    /// `w`, `pw`, `dw`, `node_confirms`, `region_confirms` and the mode.
    pub quorum: QuorumSettings,
    /// The write's rank under last-write-wins.
    pub precedence: Precedence,
}

/// The payload of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewValue {
    Value(Value),
    /// Deletes the object.
    Tombstone,
    /// A tombstone that precedes the members of a typed put. A full disk or bucket refuses it like a value, so that the
    /// old object stays.
    Replacement,
    /// Changes a row of a typed object. Such a put has no context.
    Typed(Box<Change>),
    /// Changes several rows of a typed object at once. A context is only verified. Needs the third data format.
    Command(Box<Command>),
}

impl NewValue {
    /// The payload size in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Value(value) => value.bytes.len(),
            Self::Tombstone | Self::Replacement => 0,
            Self::Typed(change) => change.bytes(),
            Self::Command(command) => command.bytes(),
        }
    }

    /// The size that the limit on values applies to. Each member of a collection counts by itself.
    pub fn largest_value_bytes(&self) -> usize {
        match self {
            Self::Command(command) => command.changes().map(Change::bytes).max().unwrap_or(0),
            _ => self.bytes(),
        }
    }

    /// Whether this is a typed change based on a read from before `round`. If the round is unknown (`None`),
    /// every read counts as earlier.
    pub fn was_read_before(&self, round: Option<CollectRound>) -> bool {
        matches!(self, Self::Typed(change) if change.was_read_before(round.map(|round| round.0)))
    }

    /// Whether the write adds data, as opposed to only deleting it.
    pub fn needs_space(&self) -> bool {
        match self {
            Self::Value(_) | Self::Replacement => true,
            Self::Tombstone => false,
            Self::Typed(change) => change.is_renewal() || change.bytes() > 0,
            Self::Command(command) => command.bytes() > 0,
        }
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

/// How a write is stamped, which determines the winner in last-write-wins buckets (rule 7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Precedence {
    /// Later than every stamp that the minting replica and the writer have seen. Used for new values.
    #[default]
    Newest,
    /// Just after the stamps that the writer has seen. Used for metadata-only changes, such as the expiry, so
    /// that they don't overwrite a concurrently written value.
    AboveSeen,
    /// Like [`Self::Newest`] until the clock passes this stamp, which the write gets from then on. Used once the
    /// client may give up, so that the write loses to its later ones (rule 2). In a command, this limits
    /// only the stamps of fields and scores.
    AtMost(Stamp),
    /// At this stamp, or just after those that the writer has seen. A typed write also keeps the values that it finds. Used by a
    /// restore, so that it loses to the writes that its read has missed (rule 24).
    Yielding(Stamp),
    /// Dated back too, but refused with [`RequestError::Overtaken`] if it meets a write that its writer has not read. For a plain value,
    /// that is any which the context doesn't cover, and for a typed one, any after this stamp. Used by an import.
    Exclusive(Stamp),
}

impl Precedence {
    /// The precedence of a write that is minted at this time.
    pub fn at(self, wall: WallTime) -> Self {
        match self {
            Self::AtMost(max) if wall <= max.wall() => Self::Newest,
            other => other,
        }
    }
}

/// A request for one page of a bucket's keys within a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    pub bucket: BucketName,
    pub partition: Partition,
    /// Start after this position; at the beginning of the partition if absent.
    pub after: Option<ListPosition>,
    /// Maximum number of keys to return; at least 1.
    pub limit: u32,
    /// `r`: the number of replicas to query.
    pub quorum: QuorumSettings,
    /// If set, lists an object's member rows with their full states instead of keys.
    pub members: Option<MemberListing>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberListing {
    pub key: Key,
    /// Replicas advance to this collection round before they read.
    pub round: CollectRound,
    /// Queries the replicas' indexes instead of listing rows. Older releases ignore this and list rows.
    pub query: Option<IndexQuery>,
    /// Reads this region's replicas instead of the coordinator's. Not sent to them.
    pub region: Option<RegionId>,
}

/// A position in a listing: the stored key, which begins with the token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListPosition(pub Bytes);

impl ListPosition {
    pub fn token(&self) -> Option<Token> {
        self.0.first_chunk().map(|token| Token::new(u128::from_be_bytes(*token)))
    }

    /// Whether a page boundary here may fall within this object's member rows.
    pub fn splits(&self, key: &ObjectKey) -> bool {
        self.token().is_some_and(|token| token.member_range() == key.token().member_range())
    }
}

/// The result of a client request.
pub type ClientResult = Result<Response, RequestError>;

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    /// The response to a get.
    Get(Box<GetResponse>),
    /// The response to a put or a delete.
    Put(PutResponse),
    /// The response to a listing.
    List(ListPage),
    /// The response to [`Operation::Keys`].
    Keys(Box<KeysPage>),
    /// The response to [`Operation::Changes`].
    Changes(Box<ChangesPage>),
    /// The response to [`Operation::Strong`].
    Strong(Box<StrongResponse>),
}

/// The result of a get.
#[derive(Clone, Debug, PartialEq)]
pub struct GetResponse {
    /// The merged state of all responding replicas; unwritten if none has the object.
    pub state: ObjectState,
    /// The context to send back with a put; absent if the object was never written, or if none was requested.
    pub context: Option<SealedContext>,
    /// The digest of the state. The HTTP API derives the `ETag` from it.
    pub digest: ObjectDigest,
    pub replicas: ReplicaCounts,
    /// The earliest collection round among the responses.
    pub round: CollectRound,
    /// The bucket's generation at the time of the read; `None` if nothing was read.
    pub generation: Option<Generation>,
    /// The member rows that the request asked for. `None` if they don't fit into one snapshot, or if too few
    /// primaries have responded.
    pub members: Option<Vec<ListEntry>>,
    /// Empty unless all members were read.
    pub member_sources: MemberSources,
}

impl GetResponse {
    /// Whether the row looks expired, while a primary that was not read may have a renewal. For example, the other two
    /// have just restarted, and their hints are still on the way.
    pub fn may_miss_renewal(&self, now: WallTime) -> bool {
        self.replicas.primaries < self.replicas.existing && self.has_expired(now)
    }

    pub fn has_expired(&self, now: WallTime) -> bool {
        let has_passed = |entry: &Entry| matches!(entry.cell, Cell::Expiry(Some(at)) if at <= now);
        // Most rows need no head for this.
        let may_have_expired =
            !self.state.siblings().is_empty() || self.state.entries().iter().any(has_passed);
        may_have_expired && Head::from_state(&self.state).has_row_expired(&self.state, now)
    }

    /// The response for an object that no replica has.
    pub fn unwritten() -> Self {
        Self {
            state: ObjectState::default(),
            context: None,
            digest: ObjectDigest::new([0; 16]),
            replicas: ReplicaCounts::default(),
            round: CollectRound::default(),
            generation: None,
            members: None,
            member_sources: MemberSources::default(),
        }
    }

    /// Fails if only fallbacks have responded. They have only the writes that they took as hints, so they can't tell what
    /// else exists.
    pub const fn require_primary(&self) -> Result<(), RequestError> {
        if self.replicas.primaries == 0 && self.replicas.fallbacks > 0 {
            let needed = self.replicas.fallbacks;
            return Err(RequestError::NotEnoughReplicas { needed, reachable: 0 });
        }
        Ok(())
    }

    /// The member rows that were read, if any.
    pub fn member_rows(&self) -> Option<impl Iterator<Item = (&ObjectKey, &ObjectState)> + Clone> {
        Some(self.members.as_ref()?.iter().map(|row| (&row.key, &row.outline)))
    }

    /// Plans the delete of the collection that was read.
    pub fn plan_removal(
        &self,
        context: Option<&Context>,
        view: &View,
        wall: WallTime,
    ) -> RemovalPlan {
        let Some(page) = self.member_rows() else { return RemovalPlan::Floor };
        let has_all_primaries = self.replicas.primaries >= self.replicas.existing;
        let is_complete = has_all_primaries && view.distant_source(context).is_none();
        let coverage = Coverage { sources: &self.member_sources, is_complete };
        Removal::plan(self.seen(), page, coverage, context, wall)
    }

    /// Drops the members that have changed from a context. This read must be from all primaries of the context's region.
    pub fn unlist_changed(&self, context: &mut Context) {
        if let Some(page) = self.member_rows() {
            unlist_changed(context, &self.state, page);
        }
    }

    /// Takes the member rows, each as the basis for a change.
    pub fn take_seen_members(&mut self) -> Option<Vec<Seen>> {
        let rows = self.members.take()?.into_iter();
        let seen = |state| Seen { round: self.round.0, generation: self.generation, state };
        Some(rows.map(|row| seen(row.outline)).collect())
    }

    /// Returns this read as the basis for a typed change to the row.
    pub fn seen(&self) -> Seen {
        Seen { round: self.round.0, generation: self.generation, state: self.state.clone() }
    }

    pub fn into_seen(self) -> Seen {
        Seen { round: self.round.0, generation: self.generation, state: self.state }
    }
}

/// Counts of the replicas that responded to a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    pub primaries: u8,
    pub fallbacks: u8,
    /// Number of replicas with the write on disk; 0 for reads.
    pub durable: u8,
    /// The bucket's `n`.
    pub configured: u8,
    /// The actual number of replicas, which is below `n` if the ring has too few nodes.
    pub existing: u8,
    /// The regions in which a write has reached its quorum; 0 unless the cluster has several.
    pub regions: u8,
}

impl ReplicaCounts {
    pub const fn total(self) -> u8 {
        self.primaries + self.fallbacks
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutResponse {
    pub context: SealedContext,
    pub replicas: ReplicaCounts,
    /// The object's current version counts, if the minting node knows of more than one version. Version 0.1.0
    /// never sends this field.
    pub versions: Option<VersionCounts>,
    /// The encoded row on the minting replica. Only set for typed changes.
    pub row: Option<Bytes>,
    /// Only set for commands, and never sent to clients.
    pub receipt: Option<Arc<Receipt>>,
}

impl PutResponse {
    /// The stamp that the write has got, if the response shows it.
    pub fn stamp(&self) -> Option<Stamp> {
        if let Some(receipt) = &self.receipt {
            return Some(receipt.stamp);
        }
        let Some(row) = &self.row else { return Some(self.context.parse_unverified()?.stamp) };
        let state = ObjectState::decode(row).ok()?;
        Some(state.newest_stamp()).max(state.newest_renewal())
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct ListPage {
    /// The keys found, in token order.
    pub entries: Vec<ListEntry>,
    /// The start of the next page; `None` if the partition has no more keys.
    pub next: Option<ListPosition>,
    /// In a member listing, the collection round at which the members were read.
    pub round: CollectRound,
    /// The bucket's generation on the replica.
    pub generation: Generation,
    /// Each replica's response to an [`IndexQuery`].
    pub index_responses: Vec<IndexResponse>,
    /// Only set for key listings.
    pub evidence: Option<Box<Evidence>>,
}

impl ListPage {
    pub fn take_disputed(&mut self) -> BTreeSet<Key> {
        self.evidence.take().map(|evidence| evidence.disputed).unwrap_or_default()
    }
}

/// Lets a coordinator check whether merging the replicas' outlines gives the same result as a get. Older
/// releases don't send this, so more of their keys must be resolved with a get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evidence {
    /// The collection round of each listed partition.
    pub rounds: BTreeMap<Partition, CollectRound>,
    /// A hash of each listed collection's first member row, if the replica found a member.
    pub first_members: BTreeMap<Key, u64>,
    /// Keys whose existence must be checked with a get. Only set in a merged page.
    pub disputed: BTreeSet<Key>,
}

/// One key of a listing.
#[derive(Clone, Debug, PartialEq)]
pub struct ListEntry {
    pub position: ListPosition,
    pub key: ObjectKey,
    /// The object's state without the bytes of its values.
    pub outline: ObjectState,
    /// The size of the full state, or 0 if not reported (version 0.1.0). Includes the object's members and
    /// their names, unless a page boundary [splits](ListPosition::splits) them.
    pub bytes: u64,
    /// Whether this is a set or a map that has no members.
    pub is_emptied: bool,
}

/// The reason a request failed. For a write, [`Self::outcome`] indicates whether it may still appear.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The context can't be unsealed.
    #[error(transparent)]
    Context(#[from] ContextError),
    /// The requested quorum can never be met.
    #[error(transparent)]
    Quorum(#[from] ImpossibleQuorum),
    /// There are fewer healthy nodes than the quorum needs. Nothing was sent.
    #[error(
        "{reachable} of {needed} replicas that are needed can be reached: try again, or ask for fewer (a strong key always needs a majority)"
    )]
    NotEnoughReplicas {
        /// The quorum size.
        needed: u8,
        reachable: u8,
    },
    /// Too few regions have a write quorum that can be reached. Nothing was sent.
    #[error(
        "{reachable} of {needed} regions that are needed can be reached: try again, or ask for a lower region_confirms"
    )]
    NotEnoughRegions { needed: u8, reachable: u8 },
    /// The put would raise the number of siblings above the bucket's limit, or make the object too large to be sent.
    #[error(
        "the object would have {siblings} siblings, and may have {max}: read it, merge them, and put the result with its context"
    )]
    TooManySiblings {
        /// The sibling count after the put.
        siblings: u32,
        /// The limit: the bucket's `max_siblings`, or less if the siblings are large.
        max: u32,
    },
    /// The node is overloaded, or has reached its limit of concurrent requests. Nothing was sent.
    #[error("the node is overloaded: try again shortly")]
    Overloaded,
    /// An API has no memory left for the response. Nothing was written. Never returned by shards.
    #[error("the values of other requests use all the memory reserved for them: try again shortly")]
    NoMemory,
    /// The partition is about to change owners. Nothing was sent.
    #[error("partition {0} is about to change owners: try again shortly", partition.get())]
    Moving { partition: Partition },
    /// The disk is down to its reserve. Nothing was written.
    #[error(
        "the disk of the node is nearly full: new values are refused until there is more space; reads and deletes still work, except that keys above 1 KiB may have to wait"
    )]
    DiskReserve,
    /// The node has no ring yet, awaits the first commit, has left the cluster, or is in a region that joins or leaves.
    #[error(
        "this node is not a member of its cluster, or the cluster awaits its first commit (its /readyz says which): ask another node"
    )]
    NotMember,
    /// The deadline passed before anything was sent, or the client may have given up on the write.
    #[error("the request waited too long to be started, so it has done nothing: send it again")]
    Expired,
    /// The write has waited at a frozen replica, or for a slow read. It may be sent again if its client is still there.
    #[error("the write waited too long for a replica, so it has done nothing: send it again")]
    Stalled,
    /// The write was sent, but too few acknowledgements arrived in time. It may still take effect.
    #[error("{acked} of {needed} acknowledgements came in time: the write may appear later")]
    Indeterminate {
        /// The quorum size.
        needed: u8,
        acked: u8,
    },
    /// A strong write was retried too late, or after too many other writes, to be deduplicated. The retry
    /// wrote nothing.
    #[error(
        "this write is too old to deduplicate and may already have been applied: this attempt wrote nothing, and retrying won't help. Read the object to check. If this was the first attempt, the clients' clocks differ"
    )]
    Forgotten,
    /// A read received too few responses before its deadline.
    #[error("{received} of {needed} replicas answered in time")]
    ReadTimeout {
        /// The quorum size.
        needed: u8,
        received: u8,
    },
    /// A strong key has changed since the version in the context. Nothing was written.
    #[error(
        "the object has changed since it was read: its version is {version} now. Read it again, and put the result with its context"
    )]
    Changed {
        /// 0 if the object does not exist.
        version: u64,
    },
    /// An exclusive write has met one that its writer had not read. Nothing was written.
    #[error("the object has changed since it was read: read it again")]
    Overtaken,
    /// The request specifies a quorum for a strong key. Nothing was sent.
    #[error(
        "a strong key always requires a majority of its owners: leave out r, pr, w, pw, dw, node_confirms and quorum"
    )]
    MajorityOnly,
    /// The client lacks permission or has exceeded a quota. Nothing was sent. This error is never sent
    /// between nodes.
    #[error(transparent)]
    Denied(#[from] Box<Denied>),
    #[error(transparent)]
    Type(#[from] TypeError),
    /// A typed change is based on a read from before this collection round. Nothing was written.
    #[error("the replicas were collecting deleted data at this moment: try again")]
    LaterRound(CollectRound),
    /// An update wrote some of its members before one was refused with the enclosed error.
    #[error("only some of the members or keys were written: {0}")]
    Partial(Box<RequestError>),
    /// The bucket was dropped during the request. Nothing was written.
    #[error(
        "the bucket was dropped during this request: send it again to use a new bucket of that name"
    )]
    BucketDropped,
    /// The database is being converted to a strong one. Nothing was written.
    #[error("this Redis database is being made strong, which takes a moment: try again")]
    Converting,
    /// The database has been converted to a strong one. Nothing was written.
    #[error(
        "this Redis database is strong: use the bucket with strong. before its name, or repeat the Redis command"
    )]
    Converted,
    /// The request would delete a value whose expiry is disputed (rule 25). Nothing was written.
    #[error(
        "the key has expired by one node's clock but not by another's, and no majority agrees on the time: check NTP, and start the nodes that are down"
    )]
    ClocksDisagree,
    /// The node's own copy is unreadable. The damage is reported, and the copy is never served.
    #[error("the object can't be read here: {0}")]
    Damaged(String),
}

/// The outcome of an unacknowledged write (rule 9, three outcomes).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// No replica has the write, and none will.
    Refused,
    /// The write may or may not appear later, but never partially.
    Indeterminate,
}

impl From<InactiveReason> for RequestError {
    fn from(inactive: InactiveReason) -> Self {
        match inactive {
            InactiveReason::Dropped => Self::BucketDropped,
            // Retryable, since another replica may have newer bucket metadata.
            InactiveReason::Unknown => Self::Overloaded,
            InactiveReason::Converting => Self::Converting,
            InactiveReason::Converted => Self::Converted,
        }
    }
}

impl RequestError {
    /// Whether the request was started and then timed out waiting for replicas.
    pub const fn is_timeout(&self) -> bool {
        matches!(self, Self::Indeterminate { .. } | Self::ReadTimeout { .. })
    }

    /// Whether a read failed because too few replicas responded.
    pub const fn is_unavailable(&self) -> bool {
        matches!(self, Self::NotEnoughReplicas { .. } | Self::ReadTimeout { .. })
    }

    /// The outcome of a write that failed with this error.
    pub const fn outcome(&self) -> Outcome {
        match self {
            Self::Indeterminate { .. } | Self::Forgotten | Self::Partial(_) => {
                Outcome::Indeterminate
            }
            _ => Outcome::Refused,
        }
    }
}
