//! The order in which a shard's batches are written, and who waits for which of them.

use std::collections::VecDeque;

use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::message::RequestId;
use crate::protocol::store::Batch;
use crate::ring::transfer::Epoch;
use crate::time::Instant;
use crate::token::Partition;

/// Who waits until a batch is on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A request or a background task of this shard.
    Coordinator(RequestId),
    /// A request of another node.
    Peer {
        node: NodeId,
        request: RequestId,
        /// The partition of the key, whose collection round the acknowledgement names.
        partition: Partition,
        /// If the state is kept as a hint, the owner of the hint.
        kept_for: Option<NodeId>,
        /// When the state arrived.
        since: Instant,
    },
    /// The proposer of a strong key, which may be this node.
    Proposer {
        node: NodeId,
        request: RequestId,
        /// The number of its question.
        number: u64,
        partition: Partition,
        /// The epoch of the question.
        epoch: Epoch,
    },
}

/// The batches that a shard has written, in the order of their tickets.
#[derive(Clone, Debug, Default)]
pub struct CommitQueue {
    last: Ticket,
    /// By ticket, and then in the order of arrival.
    waiting: VecDeque<(Ticket, Waiter)>,
}

impl CommitQueue {
    /// Writes a batch, after all earlier ones.
    pub fn write(&mut self, batch: Batch, out: &mut Effects) -> Ticket {
        self.last = Ticket(self.last.0 + 1);
        out.push(Effect::Write { batch, ticket: self.last });
        self.last
    }

    /// The ticket of the newest batch.
    pub const fn last(&self) -> Ticket {
        self.last
    }

    /// Registers a waiter for the moment when `ticket` is on disk.
    pub fn wait(&mut self, ticket: Ticket, waiter: Waiter) {
        if self.waiting.back().is_none_or(|(last, _)| *last <= ticket) {
            return self.waiting.push_back((ticket, waiter));
        }
        let earlier = self.waiting.iter().rposition(|(other, _)| *other <= ticket);
        self.waiting.insert(earlier.map_or(0, |at| at + 1), (ticket, waiter));
    }

    /// Returns the waiters of all batches up to `ticket`, which are now on disk.
    pub fn synced(&mut self, ticket: Ticket) -> Vec<Waiter> {
        let count = self.waiting.partition_point(|(other, _)| *other <= ticket);
        self.waiting.drain(..count).map(|(_, waiter)| waiter).collect()
    }
}

#[cfg(test)]
mod tests;
