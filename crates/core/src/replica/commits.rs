//! Orders a shard's write batches and tracks their waiters.

use std::collections::VecDeque;

use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Effects, Ticket};
use crate::protocol::message::RequestId;
use crate::protocol::store::Batch;
use crate::ring::transfer::Epoch;
use crate::time::Instant;
use crate::token::Partition;

/// A request waiting for a batch to become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waiter {
    /// A request or a background task of this shard.
    Coordinator(RequestId),
    /// A request from another node.
    Peer {
        node: NodeId,
        request: RequestId,
        /// The key's partition, whose collection round is included in the acknowledgement.
        partition: Partition,
        /// If the state is kept as a hint, the owner of the hint.
        hint_owner: Option<NodeId>,
        /// When the state arrived.
        received_at: Instant,
    },
    /// The proposer of a strong key, which may be this node.
    Proposer {
        node: NodeId,
        request: RequestId,
        /// The sequence number of the Paxos request.
        number: u64,
        partition: Partition,
        /// The epoch of the Paxos request.
        epoch: Epoch,
    },
}

/// Assigns tickets to a shard's write batches and tracks who is waiting for them to sync.
#[derive(Clone, Debug, Default)]
pub struct CommitQueue {
    last: Ticket,
    /// The newest batch that is on disk.
    synced: Ticket,
    /// Sorted by ticket, then by arrival.
    waiters: VecDeque<(Ticket, Waiter)>,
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

    /// Registers a waiter to be notified when `ticket` is on disk.
    pub fn wait(&mut self, ticket: Ticket, waiter: Waiter) {
        if self.waiters.back().is_none_or(|(last, _)| *last <= ticket) {
            return self.waiters.push_back((ticket, waiter));
        }
        let earlier = self.waiters.iter().rposition(|(other, _)| *other <= ticket);
        self.waiters.insert(earlier.map_or(0, |index| index + 1), (ticket, waiter));
    }

    /// Registers a waiter for all batches so far. Returns `false` instead if they are on disk.
    pub(crate) fn wait_for_all(&mut self, waiter: Waiter) -> bool {
        let is_pending = self.is_pending(self.last);
        if is_pending {
            self.wait(self.last, waiter);
        }
        is_pending
    }

    /// Forgets the waiters of a batch.
    pub(super) fn cancel_waiters(&mut self, ticket: Ticket) {
        self.waiters.retain(|(other, _)| *other != ticket);
    }

    /// Returns the waiters of all batches up to `ticket`, which are now on disk.
    pub fn on_synced(&mut self, ticket: Ticket) -> Vec<Waiter> {
        assert!(ticket <= self.last, "only written batches are synced");
        self.synced = self.synced.max(ticket);
        let count = self.waiters.partition_point(|(other, _)| *other <= ticket);
        self.waiters.drain(..count).map(|(_, waiter)| waiter).collect()
    }

    /// Whether a batch was written and is not on disk yet.
    pub(super) fn is_pending(&self, ticket: Ticket) -> bool {
        self.synced < ticket && ticket <= self.last
    }

    pub(super) fn check_invariants(&self) {
        let mut tickets = self.waiters.iter().map(|(ticket, _)| *ticket);
        assert!(tickets.clone().is_sorted(), "waiters are ordered by ticket");
        assert!(tickets.all(|ticket| self.is_pending(ticket)), "each waiter has a sync to come");
    }
}

#[cfg(test)]
mod tests;
