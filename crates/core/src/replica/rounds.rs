//! The collection rounds of a shard's partitions. They are persisted and never decrease.
//!
//! ```text
//! key   = "round/" partition (4 bytes)
//! value = known (1 byte) round (8 bytes) agreed to (8 bytes)
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::commits::CommitQueue;
use crate::collections::Table;
use crate::protocol::collect::CollectRound;
use crate::protocol::effect::{Effects, Ticket};
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError, WriteOp};
use crate::time::WallTime;
use crate::token::Partition;

const PREFIX: &[u8] = b"round/";

/// How far a strong key's ballot may exceed its partition's collection round. A node that lost its store has
/// forgotten its promises, so it skips ahead by this much to get above all of them. The other owners then
/// learn the new round from it.
pub(crate) const MAX_BALLOT_LEAD: u64 = 1 << 40;
/// A partition without a surviving owner restarts its rounds at a multiple of this, about 17 s in microseconds.
pub const LINEAGE_SPAN: u64 = 1 << 24;

/// This node's round for each partition, including partitions that the node does not own.
#[derive(Clone, Debug, Default)]
pub struct Rounds {
    partitions: Table<Partition, RoundRecord>,
    /// The times of the calls to [`Self::skip_dead`] that wait for their round to be known.
    pending_skips: BTreeMap<Partition, WallTime>,
}

/// A partition's persisted round state. Partitions without a record on disk use the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundRecord {
    /// Whether the round is known. False after the store is lost, until an owner reports its round.
    pub is_known: bool,
    pub round: CollectRound,
    /// The last round to which this node agreed.
    pub agreed: CollectRound,
}

impl RoundRecord {
    const UNKNOWN: Self = Self { is_known: false, round: CollectRound(0), agreed: CollectRound(0) };
}

impl Default for RoundRecord {
    fn default() -> Self {
        Self { is_known: true, ..Self::UNKNOWN }
    }
}

impl Rounds {
    /// Loads the records of this shard's partitions. Other shards' records must not be loaded, because a late
    /// write by this shard would undo another shard's agreement.
    pub fn load(
        &mut self,
        is_local: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
    ) -> Result<(), StoreError> {
        for row in store.scan(Keyspace::Meta, &KeyRange::for_prefix(PREFIX), usize::MAX)? {
            if let Some((partition, entry)) = decode_entry(&row.key, row.value?)
                && is_local(partition)
            {
                self.partitions.insert(partition, entry);
            }
        }
        Ok(())
    }

    /// Marks the rounds of these partitions as unknown.
    pub fn mark_unknown(batch: &mut Batch, partitions: impl IntoIterator<Item = Partition>) {
        for partition in partitions {
            batch.put(Keyspace::Meta, entry_key(partition), encode(RoundRecord::UNKNOWN));
        }
    }

    /// The highest round of any partition.
    pub fn highest(&self) -> CollectRound {
        let partitions = self.partitions.keys(|_| true).into_iter();
        partitions.map(|partition| self.get(partition)).max().unwrap_or_default()
    }

    /// Raises a partition's round above every ballot that its sole owner may have lost, so that no strong key
    /// version is issued twice. The round's own record may be lost too. So it also passes the current time, and the
    /// round that was `recorded` outside the store, which [lags by up to one lead](round_to_record).
    pub(super) fn skip_lost(
        &self,
        batch: &mut Batch,
        partition: Partition,
        recorded: CollectRound,
        now: WallTime,
    ) {
        let entry = self.entry(partition);
        let highest = entry.round.0.max(recorded.0.saturating_add(MAX_BALLOT_LEAD));
        let round = CollectRound(highest.saturating_add(MAX_BALLOT_LEAD)).max(round_at(now));
        batch.put(
            Keyspace::Meta,
            entry_key(partition),
            encode(RoundRecord { is_known: true, round, ..entry }),
        );
    }

    /// Raises rounds after a restore, above every strong key version issued since the snapshot was taken. A
    /// snapshot may be restored more than once, so the new round is the current time in microseconds, which
    /// grows faster than any key's version. A round only gets ahead of the clock after a store is lost.
    pub fn skip_restored(
        &self,
        batch: &mut Batch,
        partitions: impl IntoIterator<Item = Partition>,
        now: WallTime,
        highest_version: u64,
    ) {
        for partition in partitions {
            let entry = self.entry(partition);
            let (highest, time) = (entry.round.0.max(highest_version), round_at(now).0);
            let round = CollectRound(if highest < time {
                time
            } else {
                highest.saturating_add(MAX_BALLOT_LEAD)
            });
            batch.put(Keyspace::Meta, entry_key(partition), encode(RoundRecord { round, ..entry }));
        }
    }

    /// This node's round for a partition. It is sent with every state, and states from earlier rounds are
    /// refused.
    pub fn get(&self, partition: Partition) -> CollectRound {
        self.entry(partition).round
    }

    /// Whether the partition's round is known. Until it is, no state is accepted from peers.
    pub fn is_known(&self, partition: Partition) -> bool {
        self.entry(partition).is_known
    }

    /// The partitions whose round is not known.
    pub fn unknown(&self) -> impl Iterator<Item = Partition> {
        self.partitions.keys(|entry| !entry.is_known).into_iter()
    }

    /// Whether this node agreed to `round` for the partition and has not lost its store since.
    pub fn has_agreed(&self, partition: Partition, round: CollectRound) -> bool {
        self.entry(partition).agreed == round && round > CollectRound::default()
    }

    fn entry(&self, partition: Partition) -> RoundRecord {
        self.partitions.get(&partition).copied().unwrap_or_default()
    }

    /// Advances to a peer's round if it is later, since the peer refuses states from earlier rounds.
    #[inline]
    pub fn advance(
        &mut self,
        partition: Partition,
        round: CollectRound,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if round == CollectRound::default() {
            return;
        }
        let entry = self.entry(partition);
        if round > entry.round {
            self.set(partition, RoundRecord { round, ..entry }, commits, out);
        }
    }

    /// Raises the rounds of these partitions to at least `to`. Returns the ticket of the last write, or
    /// `None` if nothing changed.
    pub fn raise(
        &mut self,
        partitions: impl IntoIterator<Item = Partition>,
        to: CollectRound,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Option<Ticket> {
        let is_behind = |partition: &Partition| self.get(*partition) < to;
        let behind: Vec<Partition> = partitions.into_iter().filter(is_behind).collect();
        let mut last = None;
        for partition in behind {
            let entry = self.entry(partition);
            // The remainder must not fall, or `may_have_collected` would overlook a collection.
            let excess = (entry.round.0 % MAX_BALLOT_LEAD).saturating_sub(to.0 % MAX_BALLOT_LEAD);
            let mut round = CollectRound(to.0 + excess);
            round.0 += u64::from(is_first_of_lineage(round) && !is_first_of_lineage(entry.round));
            last = Some(self.set(partition, RoundRecord { round, ..entry }, commits, out));
        }
        last
    }

    /// Adopts the round reported by an owner, unless the local one is later, and marks the round as known.
    pub fn learn(
        &mut self,
        partition: Partition,
        round: CollectRound,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let entry = self.entry(partition);
        let updated = RoundRecord { is_known: true, round: entry.round.max(round), ..entry };
        if updated != entry {
            self.set(partition, updated, commits, out);
        }
        if let Some(time) = self.pending_skips.remove(&partition) {
            self.skip_dead(partition, time, commits, out);
        }
    }

    /// Raises a round above the versions that dead owners may have issued, and to at least the current time.
    /// It adds a multiple of [`MAX_BALLOT_LEAD`], so that [`may_have_collected`] can tell it from a collection.
    pub(crate) fn skip_dead(
        &mut self,
        partition: Partition,
        now: WallTime,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if !self.is_known(partition) {
            self.pending_skips.insert(partition, now);
            return;
        }
        let CollectRound(round) = self.get(partition);
        let leads = round_at(now).0.saturating_sub(round) / MAX_BALLOT_LEAD + 1;
        let round = CollectRound(round.saturating_add(leads.saturating_mul(MAX_BALLOT_LEAD)));
        self.advance(partition, round, commits, out);
    }

    /// Starts a new lineage of rounds from the current time, if all owners are dead and this node has heard of none of their
    /// rounds. Counting from zero again would repeat their rounds and fencing tokens.
    pub(crate) fn start_lineage(
        &mut self,
        partition: Partition,
        now: WallTime,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if self.get(partition) == CollectRound::default() {
            let round = CollectRound(round_at(now).0 / LINEAGE_SPAN * LINEAGE_SPAN);
            self.advance(partition, round, commits, out);
        }
    }

    /// Resets a round that no live owner knows. If this node lost the partition (`has_lost`), strong key
    /// versions continue from the current time, as they do after a restore.
    pub fn restart(
        &mut self,
        partition: Partition,
        has_lost: bool,
        now: WallTime,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let round = if has_lost { round_at(now) } else { CollectRound::default() };
        self.learn(partition, round, commits, out);
    }

    /// Marks these partitions' rounds as unknown because the store was lost.
    pub fn mark_lost(
        &mut self,
        partitions: impl IntoIterator<Item = Partition>,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let mut batch = Batch::new();
        for partition in partitions {
            self.partitions.insert(partition, RoundRecord::UNKNOWN);
            Rounds::mark_unknown(&mut batch, [partition]);
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
    }

    /// Agrees to a round above the partition's current one, and returns the ticket of that write. The
    /// agreement must not be reported before it is on disk.
    pub(super) fn agree(
        &mut self,
        partition: Partition,
        round: CollectRound,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Ticket {
        let entry = self.entry(partition);
        assert!(round > entry.round, "a node agrees only to rounds above its own");
        self.set(partition, RoundRecord { round, agreed: round, ..entry }, commits, out)
    }

    fn set(
        &mut self,
        partition: Partition,
        entry: RoundRecord,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) -> Ticket {
        self.partitions.insert(partition, entry);
        let mut batch = Batch::new();
        if entry == RoundRecord::default() {
            batch.delete(Keyspace::Meta, entry_key(partition));
        } else {
            batch.put(Keyspace::Meta, entry_key(partition), encode(entry));
        }
        commits.write(batch, out)
    }
}

/// The round to record outside the store before `batches` are acknowledged, if they pass the `recorded` one by more than
/// a lead. That takes a restore, a loss or a move, so ordinary collections cost no second write.
pub fn round_to_record(batches: &[Batch], recorded: CollectRound) -> Option<CollectRound> {
    let round_of = |op: &WriteOp| match op {
        WriteOp::Put { keyspace: Keyspace::Meta, key, value } if key.starts_with(PREFIX) => {
            decode_entry(key, value.clone()).map(|(_, entry)| entry.round)
        }
        _ => None,
    };
    let highest = batches.iter().flat_map(Batch::ops).filter_map(round_of).max()?;
    (highest.0 > recorded.0.saturating_add(MAX_BALLOT_LEAD)).then_some(highest)
}

/// Whether a partition that is at round `current` may have had a collection since round `earlier`. A loss only
/// adds multiples of `MAX_BALLOT_LEAD`: to the earlier round, or to the first of a new lineage if no owner survived.
pub fn may_have_collected(earlier: CollectRound, current: CollectRound) -> bool {
    let is_behind = current < earlier && current.block() == earlier.block();
    let is_unchanged = current.0 % MAX_BALLOT_LEAD == earlier.0 % MAX_BALLOT_LEAD;
    !(is_behind || is_unchanged || is_first_of_lineage(current))
}

const fn is_first_of_lineage(round: CollectRound) -> bool {
    round.0.is_multiple_of(LINEAGE_SPAN)
}

/// The time in microseconds, as a round. It grows faster than any key's version.
fn round_at(time: WallTime) -> CollectRound {
    CollectRound(time.as_millis().saturating_mul(1_000))
}

/// The key of a partition's record in [`Keyspace::Meta`].
pub fn entry_key(partition: Partition) -> Bytes {
    [PREFIX, &partition.get().to_be_bytes()].concat().into()
}

fn encode(entry: RoundRecord) -> Bytes {
    let mut value = BytesMut::with_capacity(17);
    value.put_u8(u8::from(entry.is_known));
    value.put_u64(entry.round.0);
    value.put_u64(entry.agreed.0);
    value.freeze()
}

/// Decodes a round record and its partition; `None` if the row is of another kind.
pub fn decode_entry(key: &Bytes, mut value: Bytes) -> Option<(Partition, RoundRecord)> {
    let partition = Partition::new(key.strip_prefix(PREFIX)?.try_get_u32().ok()?);
    let is_known = value.try_get_u8().ok()? == 1;
    let (round, agreed) =
        (CollectRound(value.try_get_u64().ok()?), CollectRound(value.try_get_u64().ok()?));
    Some((partition, RoundRecord { is_known, round, agreed }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::tests::replica;

    #[test]
    fn raise_hides_no_collection() {
        let (partition, removed_at) = (Partition::new(0), CollectRound(3));
        for to in [LINEAGE_SPAN, MAX_BALLOT_LEAD, MAX_BALLOT_LEAD + removed_at.0].map(CollectRound)
        {
            let (mut replica, mut out) = (replica(1), Effects::new());
            replica.advance_round(partition, CollectRound(4), &mut out);
            replica.rounds.raise([partition], to, &mut replica.commits, &mut out);
            let after = replica.rounds.get(partition);
            assert!(after >= to && may_have_collected(removed_at, after), "{to:?}");
        }
    }

    /// The removed leader's last round may be far ahead, since it exceeds the versions of its strong candidates.
    #[test]
    fn collection_after_removal_is_noticed_whatever_the_leader_began() {
        for shared in [0, 7, 65_535, 65_536, 3_000_000, LINEAGE_SPAN - 1, MAX_BALLOT_LEAD + 7] {
            for (before, after) in [(0, 1), (0, 3), (1, 2), (63, 64)] {
                let current = CollectRound(shared).next(after);
                assert!((shared + 1..=shared + (1 << 22)).contains(&current.0));
                for lead in [0, 1, 65_536, 2_000_000] {
                    let begun = CollectRound(shared + lead).next(before);
                    assert!(may_have_collected(begun, current), "{begun:?}, {current:?}");
                }
            }
        }
        assert!(!may_have_collected(CollectRound(7).next(0), CollectRound(7)));
    }

    #[test]
    fn skip_passes_both_clock_and_issued_versions() {
        let (partition, now) = (Partition::new(0), WallTime::from_millis(1_800_000_000_000));
        for before in [7, round_at(now).0 - 1, 2 * round_at(now).0].map(CollectRound) {
            let (mut replica, mut out) = (replica(1), Effects::new());
            replica.advance_round(partition, before, &mut out);
            replica.rounds.skip_dead(partition, now, &mut replica.commits, &mut out);
            let after = replica.rounds.get(partition);
            assert!(after >= round_at(now) && after.0 >= before.0 + MAX_BALLOT_LEAD, "{before:?}");
            assert!(!may_have_collected(before, after));
        }
    }
}
