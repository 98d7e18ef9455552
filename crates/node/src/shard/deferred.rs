//! Holds a peer's reads back while the queue to that peer is full. Their responses can be large, so the peer
//! gets them at the speed of its link, and nothing is read from the store before it can be sent.
//!
//! The connection is still read meanwhile, since it also carries responses. If two nodes with full queues
//! stopped reading from each other, neither queue would drain.

use std::collections::{BTreeMap, VecDeque};

use stator_core::identity::NodeId;
use stator_core::protocol::message::{ReadKind, ShardMessage};
use stator_core::strong::{PaxosRequest, Work};
use stator_core::time::{Deadline, Instant};

/// The maximum number of reads per peer. A peer that reads its responses has far fewer in flight.
const MAX_READS: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct DeferredReads(BTreeMap<NodeId, VecDeque<(Instant, ShardMessage)>>);

/// Whether a request changes nothing, and may have a large response.
pub(super) fn is_deferrable(message: &ShardMessage) -> bool {
    match message {
        ShardMessage::Read { kind, .. } => *kind == ReadKind::State,
        ShardMessage::Paxos { body, .. } => matches!(**body, PaxosRequest::Read),
        ShardMessage::ForwardStrong { body, .. } => body.work == Work::Read,
        ShardMessage::List { .. } | ShardMessage::Keys { .. } | ShardMessage::Changes { .. } => {
            true
        }
        _ => false,
    }
}

impl DeferredReads {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, peer: NodeId) -> bool {
        self.0.contains_key(&peer)
    }

    /// Returns `false` if the oldest read had to make room.
    pub(super) fn push(&mut self, now: Instant, peer: NodeId, read: ShardMessage) -> bool {
        let reads = self.0.entry(peer).or_default();
        let has_room = reads.len() < MAX_READS;
        if !has_room {
            reads.pop_front();
        }
        reads.push_back((now, read));
        has_room
    }

    /// Takes the oldest read of a peer that `has_room` for its response. Skips reads whose senders have given up.
    pub(super) fn pop(
        &mut self,
        now: Instant,
        has_room: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, ShardMessage)> {
        self.0.retain(|_, reads| {
            while reads.pop_front_if(|(at, _)| now.since(*at) > Deadline::MAX_TIMEOUT).is_some() {}
            !reads.is_empty()
        });
        let (&peer, reads) = self.0.iter_mut().find(|(peer, _)| has_room(**peer))?;
        reads.pop_front().map(|(_, read)| (peer, read))
    }
}
