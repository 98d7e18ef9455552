//! Which partitions of this shard are readable. A node that lost its store accepts writes at once, but
//! answers reads of a partition only when it is in sync with enough other owners (rule 19, lost data).
//!
//! Other coordinators may still be waiting for more acknowledgements of writes that this node acknowledged
//! and then lost. They wait at most for the longest deadline, so only exchanges that begin after it are
//! taken into account. The list of unreadable partitions is on disk, so a restart does not forget it. If
//! anything was lost, the wait then starts again.
//!
//! If all owners have lost their data, the first to notice becomes readable. To the others it then looks like an owner that
//! has kept its store, and they would wait for each other for ever. So it remembers them on disk, and reports the common
//! loss to each until that one is readable too. The report names the start at which that owner found its loss, so it can't
//! excuse a later one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};

use crate::identity::{BootNumber, NodeId};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::observe::Observation;
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::replica::{self, CommitQueue, Rounds};
use crate::ring::Ring;
use crate::ring::view::View;
use crate::time::{Deadline, Instant};
use crate::token::Partition;

const PREFIX: &[u8] = b"unsettled/";
const COMPANION_PREFIX: &[u8] = b"lost-with/";
/// The node's data of the partition was lost. The shard appends the start at which it found that.
const LOST: &[u8] = &[1];
/// The partition has come to this node with a change of the ring. Nothing was lost.
const CAME: &[u8] = &[2];

/// Which of a shard's partitions are readable.
#[derive(Clone, Debug, Default)]
pub struct Readable {
    /// Partitions that are not readable yet, with what is known of their other owners.
    unreadable: BTreeMap<Partition, Others>,
    /// The other owners of partitions that all owners had lost.
    companions: BTreeMap<(Partition, NodeId), Companion>,
    /// Only exchanges that begin at this time or later are taken into account.
    pub counts_from: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Companion {
    lost_at: BootNumber,
    /// Whether it has been found readable since.
    is_readable: bool,
}

/// The other owners of a partition, as far as this node has compared its data with theirs.
#[derive(Clone, Debug, Default)]
struct Others {
    /// Whether the partition has come with a change of the ring, and nothing was lost.
    came: bool,
    /// The start at which this node found its own loss.
    lost_at: Option<BootNumber>,
    /// Readable owners that this node is in sync with.
    agreed: BTreeSet<NodeId>,
    /// Owners that have lost their data too.
    lost: BTreeMap<NodeId, LostToo>,
    /// Whether a readable owner has reported that all owners had lost their data.
    is_total_loss: bool,
}

/// Everything that an owner without its data has was pulled.
#[derive(Clone, Copy, Debug)]
struct LostToo {
    lost_at: BootNumber,
    /// When this node learned of the loss.
    known: Instant,
    /// When the last exchange with that owner began.
    pulled: Instant,
}

impl Others {
    /// Whether this node has everything that is left of the partition. Either it is in sync with all the others, or
    /// all of them have lost their data too, and were read after that was known of each.
    fn are_asked<'a>(&self, mut others: impl Iterator<Item = &'a NodeId> + Clone) -> bool {
        let is_read = |owner| {
            self.agreed.contains(owner) || self.is_total_loss && self.lost.contains_key(owner)
        };
        if others.clone().all(is_read) {
            return true;
        }
        let known = self.lost.values().map(|lost| lost.known).max();
        others.all(|owner| self.lost.get(owner).is_some_and(|lost| Some(lost.pulled) >= known))
    }
}

impl Readable {
    /// Reads which of this shard's partitions were not readable before the restart. If any data was lost, the wait
    /// for coordinators starts again.
    pub fn load(
        &mut self,
        now: Instant,
        is_here: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
    ) -> Result<(), StoreError> {
        for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(PREFIX), usize::MAX)? {
            if let Some(partition) = partition_of(&row.key).filter(|partition| is_here(*partition))
            {
                let value = row.value.unwrap_or_default();
                let (came, lost_at) = (value == CAME, boot_of(&value));
                self.unreadable.insert(partition, Others { came, lost_at, ..Others::default() });
                if !came {
                    self.counts_from = now.after(Deadline::MAX_TIMEOUT);
                }
            }
        }
        for row in store.scan(Keyspace::Meta, &KeyRange::of_prefix(COMPANION_PREFIX), usize::MAX)? {
            let companion = companion_of(&row.key).filter(|(partition, _)| is_here(*partition));
            let lost_at = row.value.ok().and_then(|value| boot_of(&value));
            self.companions.extend(
                companion.zip(lost_at.map(|lost_at| Companion { lost_at, is_readable: false })),
            );
        }
        Ok(())
    }

    /// Records that the store was lost or can't be trusted. None of these partitions is readable from now
    /// on.
    pub fn lost(
        &mut self,
        now: Instant,
        boot: BootNumber,
        partitions: impl IntoIterator<Item = Partition>,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        self.counts_from = now.after(Deadline::MAX_TIMEOUT);
        let mut batch = Batch::new();
        for partition in partitions {
            self.unreadable.insert(partition, Others { lost_at: Some(boot), ..Others::default() });
            batch.put(Keyspace::Meta, row(partition), lost_value(boot));
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
    }

    /// Records that a partition comes to this node, which has no data of it. It is readable when it is
    /// confirmed (rule 17).
    pub fn arrived(&mut self, partition: Partition, commits: &mut CommitQueue, out: &mut Effects) {
        self.unreadable.entry(partition).or_default().came = true;
        let mut batch = Batch::new();
        mark_unreadable(&mut batch, [partition], CAME);
        commits.write(batch, out);
    }

    /// Records that a partition which came to this node is confirmed, and so readable.
    pub fn confirmed(&mut self, partition: Partition, batch: &mut Batch, out: &mut Effects) {
        if self.unreadable.remove(&partition).is_some() {
            batch.delete(Keyspace::Meta, row(partition));
            out.push(Effect::Observe(Observation::Refilled(partition)));
        }
    }

    /// Records that a partition was handed over.
    pub fn given_up(&mut self, partition: Partition, batch: &mut Batch) {
        if self.unreadable.remove(&partition).is_some() {
            batch.delete(Keyspace::Meta, row(partition));
        }
    }

    /// Whether this node's replica of a partition is readable.
    pub fn contains(&self, partition: Partition) -> bool {
        !self.unreadable.contains_key(&partition)
    }

    /// Whether this node's data of a partition was lost, and is not back yet.
    pub fn is_lost(&self, partition: Partition) -> bool {
        self.unreadable.get(&partition).is_some_and(|others| !others.came)
    }

    /// The start at which this node found that it had lost a partition.
    pub fn lost_at(&self, partition: Partition) -> Option<BootNumber> {
        self.unreadable.get(&partition)?.lost_at
    }

    /// The partitions that the shell has marked as lost before this start.
    pub fn new_losses(&self) -> Vec<Partition> {
        self.unreadable().filter(|&it| self.is_lost(it) && self.lost_at(it).is_none()).collect()
    }

    /// Whether all partitions are readable.
    pub fn is_settled(&self) -> bool {
        self.unreadable.is_empty()
    }

    /// The partitions that are not readable yet.
    pub fn unreadable(&self) -> impl Iterator<Item = Partition> {
        self.unreadable.keys().copied()
    }

    /// Whether a partition must still be compared with this owner.
    pub fn wants(&self, partition: Partition, owner: NodeId) -> bool {
        self.unreadable.get(&partition).is_some_and(|others| !others.agreed.contains(&owner))
            || self.common_loss(partition, owner).is_some()
    }

    /// The start at which an owner lost a partition with all others, unless it has been found readable since.
    pub fn common_loss(&self, partition: Partition, owner: NodeId) -> Option<BootNumber> {
        self.companions.get(&(partition, owner)).filter(|it| !it.is_readable).map(|it| it.lost_at)
    }

    /// Records an owner's report that all owners had lost a partition, this node at the start `lost_at`.
    pub fn all_have_lost(&mut self, partition: Partition, lost_at: BootNumber) {
        if let Some(others) = self.unreadable.get_mut(&partition) {
            others.is_total_loss |= others.lost_at == Some(lost_at);
        }
    }

    /// Records that everything that another owner has of a partition is on disk here. The exchange must
    /// have begun at [`Self::counts_from`] or later, and the owner must have been readable all the time.
    pub fn compared(&mut self, partition: Partition, owner: NodeId, began: Instant) {
        self.companions.entry((partition, owner)).and_modify(|it| it.is_readable = true);
        if let Some(others) = self.unreadable.get_mut(&partition) {
            others.agreed.insert(owner);
            // This owner had lost its data too, and is readable again although this node is not. So all owners
            // had lost theirs.
            if let Some(lost) = others.lost.get_mut(&owner) {
                lost.pulled = began;
            }
        }
    }

    /// Records that another owner has lost its data too, and that everything it has by now is on disk here. The
    /// exchange must have begun at [`Self::counts_from`] or later.
    pub fn has_lost_too(
        &mut self,
        partition: Partition,
        owner: NodeId,
        lost_at: BootNumber,
        (began, now): (Instant, Instant),
    ) {
        if let Some(others) = self.unreadable.get_mut(&partition) {
            let lost =
                others.lost.entry(owner).or_insert(LostToo { lost_at, known: now, pulled: began });
            (lost.lost_at, lost.pulled) = (lost_at, began);
        }
    }

    /// Makes those partitions readable that are in sync with enough owners. If the node crashes before this
    /// is on disk, they are only compared once more.
    pub fn make_readable(
        &mut self,
        view: &View,
        rounds: &Rounds,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let Some(ring) = &view.ring else { return };
        let settled: Vec<Partition> = self
            .unreadable
            .iter()
            .filter(|(partition, others)| others.came || rounds.is_known(**partition))
            .filter(|(partition, others)| is_refilled(view, ring, **partition, others))
            .map(|(partition, _)| *partition)
            .collect();
        let mut batch = Batch::new();
        let is_over = |&(partition, owner): &(Partition, NodeId), companion: &mut Companion| {
            companion.is_readable || !view.placement(ring, partition, None).owns(owner, partition)
        };
        for (companion, _) in self.companions.extract_if(.., is_over) {
            batch.delete(Keyspace::Meta, companion_row(companion));
        }
        for partition in settled {
            let Others { lost, agreed, .. } =
                self.unreadable.remove(&partition).expect("it was just found");
            for (owner, LostToo { lost_at, .. }) in
                lost.into_iter().filter(|(owner, _)| !agreed.contains(owner))
            {
                self.companions
                    .insert((partition, owner), Companion { lost_at, is_readable: false });
                batch.put(Keyspace::Meta, companion_row((partition, owner)), lost_value(lost_at));
            }
            batch.delete(Keyspace::Meta, row(partition));
            out.push(Effect::Observe(Observation::Refilled(partition)));
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
    }
}

/// Marks the store as lost: the node's partitions are not readable, and no collection round is known.
///
/// This is for a shell that finds the store lost. It writes these marks together with the one that says
/// that the store is in use again. Otherwise, after a crash at the wrong moment, the next start would take
/// the store for complete. `left` is the previous ring while a change of the ring is under way.
pub fn mark_lost(batch: &mut Batch, ring: &Ring, left: Option<&Ring>, me: NodeId) {
    let owned = |partition: &Partition| {
        ring.owns(me, *partition) || left.is_some_and(|left| left.owns(me, *partition))
    };
    mark_unreadable(batch, ring.partitions.all().filter(owned), LOST);
    Rounds::mark_unknown(batch, ring.partitions.all());
}

fn mark_unreadable(
    batch: &mut Batch,
    partitions: impl IntoIterator<Item = Partition>,
    why: &'static [u8],
) {
    for partition in partitions {
        batch.put(Keyspace::Meta, row(partition), Bytes::from_static(why));
    }
}

/// Marks only these partitions as lost, for a shell that has salvaged the rest of a damaged store. Their
/// trees are built anew.
pub fn mark_partitions_lost(batch: &mut Batch, partitions: impl IntoIterator<Item = Partition>) {
    for partition in partitions {
        mark_unreadable(batch, [partition], LOST);
        Rounds::mark_unknown(batch, [partition]);
        replica::delete_snapshot(batch, partition);
    }
}

/// Whether every write that may have been acknowledged here is back. For that, all other owners are asked but those
/// that were declared dead: with the smallest write quorum, any of them may be the only one that has it.
fn is_refilled(view: &View, ring: &Ring, partition: Partition, others: &Others) -> bool {
    let ring = view.placement(ring, partition, None).reads;
    let Some(owners) = ring.table.get(partition.index()) else { return false };
    // A new owner has lost nothing. Its partition becomes readable when it is confirmed.
    if view.is_moving(partition) && !owners.contains(&view.me) {
        return false;
    }
    others.are_asked(living_others(view, owners))
}

/// Whether this node is the only one to read a partition from, so that nobody can replace what it loses.
pub fn is_sole_owner(view: &View, partition: Partition) -> bool {
    let Some(ring) = &view.ring else { return false };
    let owners = view.placement(ring, partition, None).reads.table.get(partition.index());
    owners.is_some_and(|it| it.contains(&view.me) && living_others(view, it).next().is_none())
}

/// The owners that a replica without its data has to ask.
pub fn living_others<'a>(
    view: &'a View,
    owners: &'a [NodeId],
) -> impl Iterator<Item = &'a NodeId> + Clone {
    owners.iter().filter(|owner| **owner != view.me && !view.dead.contains(owner))
}

fn row(partition: Partition) -> Bytes {
    [PREFIX, &partition.get().to_be_bytes()].concat().into()
}

fn partition_of(row: &Bytes) -> Option<Partition> {
    row.strip_prefix(PREFIX)?.try_get_u32().ok().map(Partition::new)
}

fn lost_value(boot: BootNumber) -> Bytes {
    [LOST, &boot.0.to_be_bytes()].concat().into()
}

fn boot_of(value: &Bytes) -> Option<BootNumber> {
    value.strip_prefix(LOST)?.try_get_u64().ok().map(BootNumber)
}

fn companion_row((partition, owner): (Partition, NodeId)) -> Bytes {
    [COMPANION_PREFIX, &partition.get().to_be_bytes(), &owner.get().to_be_bytes()].concat().into()
}

fn companion_of(row: &Bytes) -> Option<(Partition, NodeId)> {
    let mut rest = row.strip_prefix(COMPANION_PREFIX)?;
    Some((Partition::new(rest.try_get_u32().ok()?), NodeId::new(rest.try_get_u64().ok()?)))
}

#[cfg(test)]
mod tests;
