//! The inputs and effects of a shard's step. They are the whole boundary between the core and its shell,
//! which is a real node or the simulator.

use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::{BucketName, Generation, ObjectKey, StoreKey};
use crate::protocol::mark::Mark;
use crate::protocol::message::{Purpose, ReadKind, RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::query::{Query, QueryId, QueryResponse};
use crate::protocol::request::{
    ClientRequest, ClientRequestId, ClientResult, NewValue, Operation, PutRequest, StrongRequest,
};
use crate::protocol::store::{Batch, Warmup};
use crate::ring::RingVersion;
use crate::ring::transfer::MoveReport;
use crate::ring::view::View;
use crate::strong::{PaxosRequest, Work};
use crate::time::Instant;

/// The sequence number of a shard's write batch. Syncing one batch also syncs all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// An event that a shard reacts to.
#[derive(Clone, Debug)]
pub enum Input {
    /// The shard exists and its store can be read. This is always the first input.
    Started,
    /// A request from an API.
    Client(ClientRequest),
    /// A message from a peer.
    Peer {
        /// The peer, authenticated by the handshake.
        from: NodeId,
        message: ShardMessage,
    },
    /// A message was not sent, because there was no connection or the queue to the peer was full. No part
    /// of it has left this node.
    NotSent {
        /// The intended receiver.
        to: NodeId,
        message: ShardMessage,
    },
    /// The connection to a peer is up.
    LinkUp(NodeId),
    /// The connection to a peer was lost, and in-flight messages may or may not have arrived. The node
    /// redials, and [`Self::LinkUp`] or [`Self::Unreachable`] follows.
    LinkDown(NodeId),
    /// An attempt to connect to a peer failed.
    Unreachable(NodeId),
    /// All batches up to this ticket are on disk, along with the given sync mark.
    Synced(Ticket, Mark),
    /// An [`Effect::Warm`] has completed or failed.
    Warmed(WarmupId),
    /// A request or a message that has waited for the disk. The shell gets it from the shard.
    Resumed(Box<Self>),
    /// The store has found that this object's value doesn't match its checksum.
    Damaged(StoreKey),
    /// A timer has fired.
    Timer(Timer),
    /// The cluster view has changed.
    View(Arc<View>),
    /// The level of free disk space has changed.
    Disk(DiskLevel),
    /// The spare capacity of the shard's thread has changed.
    Headroom(Headroom),
    /// The process has been frozen until now. This precedes the messages that have arrived meanwhile.
    Thawed,
    /// A local query. The shard responds with an [`Effect::QueryResponse`] with the same id.
    Query { id: QueryId, query: Query },
    /// The node is shutting down gracefully. No new work starts, but other inputs may still arrive.
    Stopping,
}

/// Spare capacity of a shard's thread: 100% when idle, 0% when busy at least half of the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    percent: u8,
}

impl Headroom {
    pub const NONE: Self = Self { percent: 0 };
    pub const FULL: Self = Self { percent: 100 };

    pub fn from_busy_time(busy: Duration, elapsed: Duration) -> Self {
        let used = (200 * busy.as_micros()).checked_div(elapsed.as_micros()).unwrap_or(100);
        Self { percent: 100 - used.min(100) as u8 }
    }

    /// The headroom that there would be without some work that took `busy` of `elapsed`. If there is none, that is unknown.
    #[must_use]
    pub fn without(self, busy: Duration, elapsed: Duration) -> Self {
        let used = 100 - Self::from_busy_time(busy, elapsed).percent;
        if self == Self::NONE { self } else { Self { percent: (self.percent + used).min(100) } }
    }

    /// Scales `amount` by this fraction.
    pub const fn scale(self, amount: u64) -> u64 {
        (amount as u128 * self.percent as u128 / 100) as u64
    }
}

impl Input {
    /// Whether a client is waiting on this input. Change feed requests are excluded, because readers poll
    /// continuously.
    pub const fn is_foreground(&self) -> bool {
        match self {
            Self::Client(request) => !matches!(request.operation, Operation::Changes(_)),
            Self::Peer { message, .. } => matches!(
                message,
                ShardMessage::Read { .. }
                    | ShardMessage::Replicate { purpose: Purpose::Write, .. }
                    | ShardMessage::ForwardPut { .. }
                    | ShardMessage::Paxos { .. }
            ),
            _ => false,
        }
    }

    /// Whether this is a client's request, or a message of a get or a put that causes no large response. Such inputs may
    /// share a step.
    #[inline]
    pub fn is_routine(&self) -> bool {
        match self {
            Self::Client(_) => true,
            Self::Peer { message, .. } => match message {
                ShardMessage::Read { kind, .. } => *kind == ReadKind::Digest,
                ShardMessage::ReadResponse { .. }
                | ShardMessage::Replicate { .. }
                | ShardMessage::Replicated { .. } => true,
                _ => false,
            },
            _ => false,
        }
    }

    /// The size of the values that the input carries.
    pub(crate) fn bytes(&self) -> usize {
        let strong = |request: &StrongRequest| match &request.work {
            Work::Write(write) => write.change.bytes() as usize,
            _ => 0,
        };
        match self {
            Self::Client(request) => match &request.operation {
                Operation::Put(put) => put.value.bytes(),
                Operation::Strong(request) => strong(request),
                _ => 0,
            },
            Self::Peer { message, .. } => match message {
                ShardMessage::Replicate { state, more_rows, .. } => {
                    state.as_bytes().len() + more_rows.bytes()
                }
                ShardMessage::ForwardPut { body, .. } => body.value.bytes(),
                ShardMessage::ForwardStrong { body, .. } => strong(body),
                ShardMessage::Paxos { body, .. }
                    if let PaxosRequest::Accept { state, .. } | PaxosRequest::Copy(state) =
                        &**body =>
                {
                    state.encoded().as_bytes().len()
                }
                _ => 0,
            },
            _ => 0,
        }
    }
}

/// What waits for a [`Warmup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WarmupId {
    Parked(u64),
    Scan(Scan),
}

/// Background work that reads many rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scan {
    Scrub,
    /// The scan for collection candidates.
    Search,
    /// The scan for expired values.
    Expiry,
    /// The delivery of the hints for this node.
    Hints(NodeId),
    /// The states that this exchange sends.
    Push(RequestId),
    /// The deletion of partitions that were handed over.
    Purge,
    /// The check that a database is empty.
    Inspection,
    /// The count of hints after a start.
    HintCount,
    /// The deletion of old entries from change logs.
    ChangeLogs,
    /// The deletion of dropped key indexes.
    KeyIndexes,
}

/// How much free space a disk has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskLevel {
    #[default]
    Enough,
    /// The reserve is near. Moves to this node pause, so that the remaining space is left to clients.
    Low,
    /// Only the reserve is left. New values are refused; reads, deletes and repairs continue.
    Reserve,
    /// Only the space needed for compaction is left. Repairs that add values are refused too.
    Critical,
}

impl DiskLevel {
    /// Whether a delete of this key fits. A tombstone is as large as its key, so long ones could use up the room that the
    /// store needs to free any space.
    pub fn fits_tombstone(self, key: &ObjectKey) -> bool {
        const MAX_CRITICAL_KEY_BYTES: usize = 1024;
        self < Self::Critical || key.encoded_parts().1.len() <= MAX_CRITICAL_KEY_BYTES
    }

    /// Whether a node may mint this put.
    pub fn fits(self, put: &PutRequest) -> bool {
        // A full node's own copy must not count for a confirmation that it would refuse as a replica.
        let confirms_value = || {
            matches!(&put.value, NewValue::Typed(change)
            if change.is_confirmation() && change.seen.as_ref().is_some_and(|seen| seen.state.has_values()))
        };
        self < Self::Reserve
            || !put.value.needs_space() && !confirms_value() && self.fits_tombstone(&put.key)
    }

    /// The free space below which a disk with this reserve is [`Self::Low`].
    pub const fn low_threshold(reserve_bytes: u64) -> u64 {
        reserve_bytes.saturating_add(reserve_bytes / 2)
    }
}

/// An action that the shell must perform for a shard.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message. If that is impossible, return it with [`Input::NotSent`].
    Send { to: NodeId, message: ShardMessage },
    /// Reply to an API.
    Reply {
        /// The request being replied to.
        request: ClientRequestId,
        reply: ClientResult,
    },
    /// Write a batch and sync it, in the order of tickets. Then report [`Input::Synced`].
    Write {
        batch: Batch,
        /// The batch's sequence number.
        ticket: Ticket,
    },
    /// Run these reads on another thread. Then report [`Input::Warmed`], whatever their outcome.
    Warm { id: WarmupId, warmup: Warmup },
    /// Deliver [`Input::Timer`] at the given time. Timers can't be cancelled; the shard ignores stale ones.
    SetTimer { at: Instant, timer: Timer },
    /// Notify membership that a peer timed out.
    Suspect(NodeId),
    /// The witness has seen a later sync mark than the store contains, so the store was rolled back. Restart
    /// the node with an empty store (safety rule 19).
    RolledBack { witness: NodeId },
    /// Notify membership that a peer has a newer ring.
    NewerRing { peer: NodeId, version: RingVersion },
    /// Notify membership that a first write has created a bucket with default properties.
    BucketCreated(BucketName, Generation),
    /// Report to membership whether the database being converted is empty on this shard. Repeated on every
    /// tick.
    Inspected { conversion: u64, is_empty: bool },
    /// Report to membership which moving partitions this shard has confirmed and handed over. The list is
    /// always complete and already on disk.
    Moved(MoveReport),
    /// The response to [`Input::Query`].
    QueryResponse { id: QueryId, response: QueryResponse },
    /// Report an event to the logs, the metrics, the console and the simulator's trace.
    Observe(Observation),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The deadline of a request has passed.
    Deadline(RequestId),
    /// A request's replicas are slow: send a hedged request to another one.
    Hedge(RequestId),
    /// Retry a request after a transient failure.
    Retry(RequestId),
    /// Run periodic work: hints, exchanges, tree building, scrubbing and collection.
    Tick,
    /// Advance partition transfers.
    Move,
    /// The budget allows background work again.
    Budget,
    /// Probe peers that are slow to respond or have not seen this store's mark.
    Probe,
    /// Drop the deduplication records of forwarded puts that can no longer be resent.
    ForgetForwarded,
    /// The deadline of a request that waits for the disk has passed.
    Parked,
}

/// The effects of one step, in order.
#[derive(Debug, Default)]
pub struct Effects(Vec<Effect>);

impl Effects {
    pub const fn new() -> Self {
        Self(Vec::new())
    }

    #[inline]
    pub fn push(&mut self, effect: Effect) {
        self.0.push(effect);
    }

    /// Removes all effects, in order, and keeps the allocation.
    #[inline]
    pub fn drain(&mut self) -> std::vec::Drain<'_, Effect> {
        self.0.drain(..)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn as_slice(&self) -> &[Effect] {
        &self.0
    }

    /// Joins the writes from index `start` on into one batch with their last ticket, so that a crash keeps all or none.
    pub(crate) fn join_writes(&mut self, start: usize) {
        let writes = self.0.extract_if(start.., |effect| matches!(effect, Effect::Write { .. }));
        let joined = writes.reduce(|first, next| match (first, next) {
            (Effect::Write { mut batch, .. }, Effect::Write { batch: next, ticket }) => {
                batch.append(next);
                Effect::Write { batch, ticket }
            }
            _ => unreachable!("only writes are joined"),
        });
        self.0.extend(joined);
    }
}

// Inputs and effects are moved several times per request. Moving more than 128 bytes calls `memcpy`, so large
// variants are boxed.
const _: () = assert!(size_of::<Input>() <= 128 && size_of::<Effect>() <= 128);
