//! The inputs and effects of a shard's step. They are the whole boundary between the core and its shell,
//! which is a real node or the simulator.

use std::sync::Arc;
use std::time::Duration;

use crate::identity::NodeId;
use crate::object::{BucketName, Generation};
use crate::protocol::mark::Mark;
use crate::protocol::message::{Purpose, RequestId, ShardMessage};
use crate::protocol::observe::Observation;
use crate::protocol::query::{Answer, Query, QueryId};
use crate::protocol::request::{ClientReply, ClientRequest, ClientRequestId, Operation};
use crate::protocol::store::{Batch, NextPage};
use crate::ring::RingVersion;
use crate::ring::transfer::MoveReport;
use crate::ring::view::View;
use crate::time::Instant;

/// The position of a batch in the order of a shard's writes. Syncing one batch also syncs all earlier ones.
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
    /// The connection to a peer is lost. What was sent may or may not have arrived. The node dials the peer
    /// again, and [`Self::LinkUp`] or [`Self::Unreachable`] follows.
    LinkDown(NodeId),
    /// A peer without a connection was dialled, and did not answer.
    Unreachable(NodeId),
    /// All batches up to this ticket are on disk, and so is this mark.
    Synced(Ticket, Mark),
    /// The page of [`Effect::ReadAhead`] was read, or can't be.
    ReadAhead(Scan),
    /// A timer has fired.
    Timer(Timer),
    /// The view of the cluster has changed to this one.
    View(Arc<View>),
    /// The free space of the disk has changed to this.
    Disk(DiskRoom),
    /// The time that the shard's thread has to spare has changed to this.
    Headroom(Headroom),
    /// A query of this node. Answered by [`Effect::Answered`] with the same id.
    Query { id: QueryId, query: Query },
    /// The node stops in an orderly way. No new work begins afterwards, but other inputs may still arrive.
    Stopping,
}

/// How much time a shard's thread has to spare: all if it is idle, none if it is busy half of the time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Headroom {
    percent: u8,
}

impl Headroom {
    pub const NONE: Self = Self { percent: 0 };
    pub const FULL: Self = Self { percent: 100 };

    pub fn after(busy: Duration, elapsed: Duration) -> Self {
        let used = (200 * busy.as_micros()).checked_div(elapsed.as_micros()).unwrap_or(100);
        Self { percent: 100 - used.min(100) as u8 }
    }

    /// This fraction of an amount.
    pub const fn of(self, amount: u64) -> u64 {
        (amount as u128 * self.percent as u128 / 100) as u64
    }
}

impl Input {
    /// Whether it asks for work that a client waits for. Readers of the change feed don't count: they ask all the time.
    pub const fn is_for_a_client(&self) -> bool {
        match self {
            Self::Client(request) => !matches!(request.operation, Operation::Changes(_)),
            Self::Peer { message, .. } => matches!(
                message,
                ShardMessage::Read { .. }
                    | ShardMessage::Replicate { purpose: Purpose::Write, .. }
                    | ShardMessage::ForwardPut { .. }
                    | ShardMessage::AskStrong { .. }
            ),
            _ => false,
        }
    }
}

/// Background work that reads many objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scan {
    Scrub,
    /// The search for what can be collected.
    Search,
    /// The search for values that have expired.
    Expiry,
}

/// How much free space a disk has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskRoom {
    #[default]
    Enough,
    /// Only the reserve is left. New values are refused; reads, deletes and repairs continue.
    Reserve,
    /// Only what the engine needs to free space is left. Repairs that bring values are refused too.
    Upkeep,
}

/// Something that the shell must do for a shard.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message. If that is impossible, return it with [`Input::NotSent`].
    Send { to: NodeId, message: ShardMessage },
    /// Reply to an API.
    Reply {
        /// The request that this answers.
        request: ClientRequestId,
        reply: ClientReply,
    },
    /// Write a batch and sync it, in the order of tickets. Then report [`Input::Synced`].
    Write {
        batch: Batch,
        /// The batch's position in the order.
        ticket: Ticket,
    },
    /// Read a page on another thread, so that the shard finds it in memory. Then report [`Input::ReadAhead`].
    ReadAhead { scan: Scan, page: Box<NextPage> },
    /// Return this timer at this time with [`Input::Timer`]. A timer can't be cancelled: a shard ignores
    /// the ones that it no longer needs.
    SetTimer { at: Instant, timer: Timer },
    /// Tell membership that a peer did not answer in time.
    Suspect(NodeId),
    /// This peer has seen the store further on than it is. Stop the node, and start it again with an empty store (rule 19).
    RolledBack { witness: NodeId },
    /// Tell membership that a peer knows a newer ring.
    NewerRing { at: NodeId, version: RingVersion },
    /// Tell membership that a first write has created a bucket with default properties.
    BucketCreated(BucketName, Generation),
    /// Tell membership whether this shard has found the database of a conversion empty. It is repeated with each tick.
    Inspected { conversion: u64, is_empty: bool },
    /// Tell membership which moving partitions this shard has confirmed and handed over. The list is always
    /// complete and already on disk.
    Moved(MoveReport),
    /// The answer to [`Input::Query`].
    Answered { id: QueryId, answer: Answer },
    /// Report an event to the logs, the metrics, the console and the simulator's trace.
    Observe(Observation),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Timer {
    /// The deadline of a request has passed.
    Deadline(RequestId),
    /// The replicas of a request are slower than usual: ask another one.
    Hedge(RequestId),
    /// A request met a temporary obstacle: try again.
    Again(RequestId),
    /// Do what is not urgent: hints, exchanges, trees, scrubbing and collection.
    Tick,
    /// Continue with the partitions that move.
    Move,
    /// The budget allows background work again.
    Budget,
    /// Probe the peers that are slow to answer, or lack this store's mark.
    Probe,
    /// Forget forwarded puts that can no longer be repeated.
    ForgetForwarded,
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
}

// Each is moved several times for a request, and larger moves call `memcpy`. So large variants are boxed.
const _: () = assert!(size_of::<Input>() <= 128 && size_of::<Effect>() <= 128);
