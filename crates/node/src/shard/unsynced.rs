//! Tracks the bytes that a shard has handed to the store writer and that are not yet synced. Above a limit,
//! the shard stops reading from its peers until the disk catches up.

use std::collections::VecDeque;

use stator_core::protocol::effect::Ticket;
use stator_core::protocol::store::{Batch, WriteOp};

/// The sizes of unsynced batches, by ticket.
#[derive(Debug, Default)]
pub(super) struct UnsyncedWrites {
    batches: VecDeque<(Ticket, usize)>,
    bytes: usize,
}

impl UnsyncedWrites {
    /// Adds a batch that was handed to the store writer. Returns its size in bytes.
    pub(super) fn add(&mut self, ticket: Ticket, batch: &Batch) -> usize {
        let bytes = batch.ops().iter().map(size).sum();
        self.batches.push_back((ticket, bytes));
        self.bytes += bytes;
        bytes
    }

    /// Removes all batches up to and including `ticket`, now that they are on disk.
    pub(super) fn on_synced(&mut self, ticket: Ticket) {
        while let Some(&(oldest, bytes)) = self.batches.front()
            && oldest <= ticket
        {
            self.batches.pop_front();
            self.bytes -= bytes;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// The total size of unsynced keys and values.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

fn size(op: &WriteOp) -> usize {
    match op {
        WriteOp::Put { key, value, .. } => key.len() + value.len(),
        WriteOp::Delete { key, .. } => key.len(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use stator_core::protocol::store::Keyspace;

    #[test]
    fn bytes_are_counted_until_their_ticket_is_synced() {
        let mut unsynced = UnsyncedWrites::default();
        for ticket in 1..=3 {
            let mut batch = Batch::new();
            batch.put(Keyspace::Objects, Bytes::from_static(b"key"), Bytes::from(vec![0; 97]));
            unsynced.add(Ticket(ticket), &batch);
        }
        assert_eq!(unsynced.bytes(), 300);
        unsynced.on_synced(Ticket(2));
        assert_eq!(unsynced.bytes(), 100);
        unsynced.on_synced(Ticket(2));
        assert_eq!(unsynced.bytes(), 100);
        unsynced.on_synced(Ticket(3));
        assert_eq!(unsynced.bytes(), 0);
    }
}
