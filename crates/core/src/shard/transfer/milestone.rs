//! Persists which partitions have reached a milestone of a ring change, using one small row per partition.

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};

use crate::protocol::effect::Ticket;
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore};
use crate::ring::RingVersion;
use crate::token::Partition;

/// The set of partitions that have reached a milestone. A partition counts only once its row is on disk.
#[derive(Clone, Debug, Default)]
pub struct Milestone {
    prefix: &'static [u8],
    ring: RingVersion,
    /// Rows that are not on disk yet.
    pending: Vec<(Ticket, Partition)>,
    /// The partitions whose rows are on disk.
    durable: BTreeSet<Partition>,
}

impl Milestone {
    /// Loads the rows for the change to `ring`, ignoring those of other rings. A partition whose row is
    /// unreadable has to reach the milestone again.
    pub fn load(prefix: &'static [u8], ring: RingVersion, store: &dyn ReadStore) -> Self {
        let mut durable = BTreeSet::new();
        let rows = store.scan(Keyspace::Meta, &KeyRange::for_prefix(prefix), usize::MAX);
        for row in rows.unwrap_or_default() {
            let row_ring = row.value.ok().and_then(|mut value| value.try_get_u64().ok());
            if let Some(partition) = parse_row_key(prefix, &row.key)
                && row_ring == Some(ring.0)
            {
                durable.insert(partition);
            }
        }
        Self { prefix, ring, pending: Vec::new(), durable }
    }

    /// The target version of the ring change.
    pub const fn ring(&self) -> RingVersion {
        self.ring
    }

    /// The partitions that have durably reached the milestone; empty unless `ring` is the target ring.
    pub fn durable_in(&self, ring: RingVersion) -> BTreeSet<Partition> {
        if self.ring == ring { self.durable.clone() } else { BTreeSet::new() }
    }

    /// Whether a partition has reached the milestone, even if that is not on disk yet.
    pub fn contains(&self, partition: Partition) -> bool {
        self.durable.contains(&partition)
            || self.pending.iter().any(|(_, pending)| *pending == partition)
    }

    /// Adds a partition's row to a batch.
    pub fn record(&self, batch: &mut Batch, partition: Partition) {
        let value = Bytes::copy_from_slice(&self.ring.0.to_be_bytes());
        batch.put(Keyspace::Meta, row_key(self.prefix, partition), value);
    }

    /// Adds a partition, effective once `ticket` is on disk.
    pub fn insert(&mut self, partition: Partition, ticket: Ticket) {
        self.pending.push((ticket, partition));
    }

    /// Marks all batches up to `ticket` as synced. Returns whether any partition became durable.
    pub fn on_synced(&mut self, ticket: Ticket) -> bool {
        let before = self.durable.len();
        let durable = self.pending.extract_if(.., |(pending, _)| *pending <= ticket);
        self.durable.extend(durable.map(|(_, partition)| partition));
        self.durable.len() != before
    }
}

fn row_key(prefix: &[u8], partition: Partition) -> Bytes {
    [prefix, &partition.get().to_be_bytes()].concat().into()
}

fn parse_row_key(prefix: &[u8], row: &Bytes) -> Option<Partition> {
    row.strip_prefix(prefix)?.try_get_u32().ok().map(Partition::new)
}
