//! The collection rounds of a shard's partitions. They are on disk, and only rise.
//!
//! ```text
//! key   = "round/" partition (4 bytes)
//! value = known (1 byte) round (8 bytes) agreed to (8 bytes)
//! ```

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::collections::Table;
use crate::identity::BootNumber;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::replica::Replica;
use crate::time::WallTime;
use crate::token::Partition;

const PREFIX: &[u8] = b"round/";

/// How far the ballots of strong keys are above their partition's collection round at most. A node that has lost its
/// store has forgotten what it had promised. It begins at a round above all of that, which the others learn from it.
pub(crate) const PROMISED_AT_MOST: u64 = 1 << 40;

/// This node's round for each partition, including partitions that the node does not own.
#[derive(Clone, Debug, Default)]
pub struct Rounds {
    partitions: Table<Partition, Entry>,
}

/// The record of one partition. The default applies if there is none on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Whether the round is certain. After the loss of the store it is not, until an owner has reported its
    /// own round.
    pub known: bool,
    pub round: CollectRound,
    /// The last round to which this node agreed.
    pub agreed: CollectRound,
}

impl Entry {
    const UNKNOWN: Self = Self { known: false, round: CollectRound(0), agreed: CollectRound(0) };
}

impl Default for Entry {
    fn default() -> Self {
        Self { known: true, ..Self::UNKNOWN }
    }
}

impl Rounds {
    /// Reads the records of this shard's partitions from before the restart. It must not read those of
    /// other shards: a late change by this shard would undo what another one has agreed to.
    pub fn load(
        &mut self,
        is_here: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
    ) -> Result<(), StoreError> {
        for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(PREFIX), usize::MAX)? {
            if let Some((partition, entry)) = decode_entry(&row.key, row.value?)
                && is_here(partition)
            {
                self.partitions.insert(partition, entry);
            }
        }
        Ok(())
    }

    /// Marks the rounds of these partitions as unknown.
    pub fn mark_unknown(batch: &mut Batch, partitions: impl IntoIterator<Item = Partition>) {
        for partition in partitions {
            batch.put(Keyspace::Meta, entry_key(partition), encode(Entry::UNKNOWN));
        }
    }

    /// Raises the round of a partition above all ballots in writes that its sole owner has lost, so that no version of a
    /// strong key is given twice. Such a raise may itself be among those writes, so the round also grows with the number
    /// of the store's last start, which the node remembers elsewhere.
    pub(super) fn skip_lost(&self, batch: &mut Batch, partition: Partition, boot: BootNumber) {
        let entry = self.entry(partition);
        let above_known = entry.round.0.saturating_add(PROMISED_AT_MOST);
        let round = CollectRound(above_known.max(boot.0.saturating_mul(PROMISED_AT_MOST)));
        batch.put(
            Keyspace::Meta,
            entry_key(partition),
            encode(Entry { known: true, round, ..entry }),
        );
    }

    /// Raises rounds above all versions of strong keys that were given after a snapshot was taken. Any snapshot may
    /// be restored again later, so the round is the time in microseconds, which grows faster than any key's version. Only
    /// the loss of a store takes a round beyond that.
    pub fn skip_restored(
        &self,
        batch: &mut Batch,
        partitions: impl IntoIterator<Item = Partition>,
        now: WallTime,
        highest_version: u64,
    ) {
        for partition in partitions {
            let entry = self.entry(partition);
            let (known, time) = (entry.round.0.max(highest_version), round_at(now).0);
            let round = CollectRound(if known < time {
                time
            } else {
                known.saturating_add(PROMISED_AT_MOST)
            });
            batch.put(Keyspace::Meta, entry_key(partition), encode(Entry { round, ..entry }));
        }
    }

    /// This node's round of a partition. Every state that is sent names it, and states of earlier rounds are
    /// refused.
    pub fn of(&self, partition: Partition) -> CollectRound {
        self.entry(partition).round
    }

    /// Whether the partition's round is certain. Until then, no state is accepted from others.
    pub fn is_known(&self, partition: Partition) -> bool {
        self.entry(partition).known
    }

    /// The partitions whose round is not known.
    pub fn unknown(&self) -> impl Iterator<Item = Partition> {
        self.partitions.keys(|entry| !entry.known).into_iter()
    }

    /// Whether this node has agreed to this round of the partition, with its present store.
    pub fn has_agreed(&self, partition: Partition, round: CollectRound) -> bool {
        self.entry(partition).agreed == round && round > CollectRound::default()
    }

    fn entry(&self, partition: Partition) -> Entry {
        self.partitions.get(&partition).copied().unwrap_or_default()
    }
}

impl Replica {
    /// Advances to the round of another node, which refuses states of earlier ones.
    #[inline]
    pub fn advance_round(&mut self, partition: Partition, round: CollectRound, out: &mut Effects) {
        if round == CollectRound::default() {
            return;
        }
        let entry = self.rounds.entry(partition);
        if round > entry.round {
            self.set_round(partition, Entry { round, ..entry }, out);
        }
    }

    /// Raises the rounds of these partitions that are below this one. Returns the batch that writes this; none if there
    /// was nothing to raise.
    pub fn raise_rounds(
        &mut self,
        partitions: impl IntoIterator<Item = Partition>,
        to: CollectRound,
        out: &mut Effects,
    ) -> Option<Ticket> {
        let lower = |partition: &Partition| self.rounds.of(*partition) < to;
        let lower: Vec<Partition> = partitions.into_iter().filter(lower).collect();
        let mut last = None;
        for partition in lower {
            let entry = self.rounds.entry(partition);
            last = Some(self.set_round(partition, Entry { round: to, ..entry }, out));
        }
        last
    }

    /// Adopts the round that an owner has reported, unless this node's own is later. It is certain from now
    /// on.
    pub fn learn_round(&mut self, partition: Partition, round: CollectRound, out: &mut Effects) {
        let entry = self.rounds.entry(partition);
        let learnt = Entry { known: true, round: entry.round.max(round), ..entry };
        if learnt != entry {
            self.set_round(partition, learnt, out);
        }
    }

    /// Ends the search for a round that no living owner knows. Versions of strong keys continue at the time, as after a
    /// restore, if this node `has_lost` the partition.
    pub fn restart_rounds(&mut self, partition: Partition, has_lost: bool, out: &mut Effects) {
        let round =
            if has_lost { round_at(self.changes.now.wall) } else { CollectRound::default() };
        self.learn_round(partition, round, out);
    }

    /// Records that the store was lost, and with it the rounds of these partitions.
    pub fn lose_rounds(
        &mut self,
        partitions: impl IntoIterator<Item = Partition>,
        out: &mut Effects,
    ) {
        let mut batch = Batch::new();
        for partition in partitions {
            self.rounds.partitions.insert(partition, Entry::UNKNOWN);
            Rounds::mark_unknown(&mut batch, [partition]);
        }
        if !batch.is_empty() {
            self.commits.write(batch, out);
        }
    }

    /// Agrees to a round above the partition's own. Returns the batch that writes this. Nobody may be told
    /// before the batch is on disk.
    pub(super) fn agree_to_round(
        &mut self,
        partition: Partition,
        round: CollectRound,
        out: &mut Effects,
    ) -> Ticket {
        let entry = self.rounds.entry(partition);
        debug_assert!(round > entry.round, "a node agrees only to rounds above its own");
        self.set_round(partition, Entry { round, agreed: round, ..entry }, out)
    }

    fn set_round(&mut self, partition: Partition, entry: Entry, out: &mut Effects) -> Ticket {
        self.rounds.partitions.insert(partition, entry);
        let mut batch = Batch::new();
        if entry == Entry::default() {
            batch.delete(Keyspace::Meta, entry_key(partition));
        } else {
            batch.put(Keyspace::Meta, entry_key(partition), encode(entry));
        }
        self.commits.write(batch, out)
    }
}

fn round_at(time: WallTime) -> CollectRound {
    CollectRound(time.as_millis().saturating_mul(1_000))
}

/// The key of a partition's record in [`Keyspace::Meta`].
pub fn entry_key(partition: Partition) -> Bytes {
    [PREFIX, &partition.get().to_be_bytes()].concat().into()
}

fn encode(entry: Entry) -> Bytes {
    let mut value = BytesMut::with_capacity(17);
    value.put_u8(u8::from(entry.known));
    value.put_u64(entry.round.0);
    value.put_u64(entry.agreed.0);
    value.freeze()
}

/// The partition and the record in a row of a store; none if the row is of another kind.
pub fn decode_entry(key: &Bytes, mut value: Bytes) -> Option<(Partition, Entry)> {
    let partition = Partition::new(key.strip_prefix(PREFIX)?.try_get_u32().ok()?);
    let known = value.try_get_u8().ok()? == 1;
    let (round, agreed) =
        (CollectRound(value.try_get_u64().ok()?), CollectRound(value.try_get_u64().ok()?));
    Some((partition, Entry { known, round, agreed }))
}
