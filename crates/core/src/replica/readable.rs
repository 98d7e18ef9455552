//! Tracks which of a shard's partitions are readable. A node that lost its store accepts writes immediately,
//! but serves reads of a partition only once it is in sync with enough other owners (rule 19, lost data).
//!
//! Other coordinators may still be collecting acknowledgements for writes that this node acknowledged and
//! then lost. They give up after the maximum request timeout, so an exchange counts only if it starts at
//! least that long after the loss was detected. The list of unreadable partitions is persisted. After a
//! restart, the wait starts over if any data was lost.
//!
//! With several regions, it need not wait for all owners (rule 32).
//!
//! If all owners have lost their data, the first to notice becomes readable. The others could mistake it for
//! an owner that kept its store, and wait for each other forever. To prevent this, the first owner records
//! the others on disk and keeps reporting the total loss to each until it is readable too. The report
//! includes the boot at which the recipient detected its loss, so it can't be applied to a later loss.
//!
//! Reads can't show a total loss, so each owner also keeps a record of it until an operator acknowledges it. The
//! record moves with the partition: a replica inherits it from the owners that fill it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, Bytes};

use crate::feature::Feature;
use crate::identity::{BootNumber, NodeId};
use crate::protocol::effect::{Effect, Effects};
use crate::protocol::observe::Observation;
use crate::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, StoreError};
use crate::replica::{self, CommitQueue, Rounds};
use crate::ring::Ring;
use crate::ring::transfer::MoveLevel;
use crate::ring::view::View;
use crate::time::{Deadline, Instant};
use crate::token::Partition;

const PREFIX: &[u8] = b"unsettled/";
const SHARED_LOSS_PREFIX: &[u8] = b"lost-with/";
const TOTAL_LOSS_PREFIX: &[u8] = b"total-loss/";
/// The node lost its data for the partition. The shard appends the boot at which it detected the loss.
const LOST: &[u8] = &[1];
/// The partition was assigned to this node by a ring change. Nothing was lost.
const INCOMING: &[u8] = &[2];

/// Which of a shard's partitions are readable.
#[derive(Clone, Debug, Default)]
pub struct ReadablePartitions {
    /// Partitions that are not readable yet, with their recovery progress.
    unreadable: BTreeMap<Partition, Recovery>,
    /// The other owners of each partition that suffered a total loss.
    shared_losses: BTreeMap<(Partition, NodeId), SharedLoss>,
    /// Partitions that became readable although all owners had lost them, until an operator acknowledges that.
    total_losses: BTreeSet<Partition>,
    /// Whether the store is in memory. A sole owner then expects to start empty, and reports no loss.
    pub is_in_memory: bool,
    /// The earliest start time for an exchange to count towards recovery.
    pub recovery_starts_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct SharedLoss {
    lost_at: BootNumber,
    /// Whether the owner has become readable since.
    is_readable: bool,
}

/// The progress of syncing an unreadable partition with its other owners.
#[derive(Clone, Debug, Default)]
struct Recovery {
    /// Whether the partition was assigned by a ring change, rather than lost.
    is_incoming: bool,
    /// The boot at which this node detected its own loss.
    lost_at: Option<BootNumber>,
    /// Readable owners that this node is in sync with.
    synced_with: BTreeSet<NodeId>,
    /// Owners that have lost their data too.
    lost: BTreeMap<NodeId, PeerLoss>,
    /// Whether a readable owner has reported that all owners had lost their data.
    is_total_loss: bool,
    /// The nodes whose remaining data this node has pulled.
    pulled_from: BTreeSet<NodeId>,
}

/// Another owner that also lost its data. This node has pulled whatever that owner had left.
#[derive(Clone, Copy, Debug)]
struct PeerLoss {
    lost_at: BootNumber,
    /// When this node learned of the loss.
    detected_at: Instant,
    /// When the last exchange with that owner began.
    pulled_at: Instant,
}

impl Recovery {
    /// The departing owners that must still be read. If no new owner has kept its data, they may have the
    /// last copy of a strong key, which a handover doesn't send.
    fn awaited_leavers(&self, view: &View, partition: Partition) -> impl Iterator<Item = NodeId> {
        let change = view.transition.as_deref().filter(|change| {
            !change.new_owners(partition).iter().any(|owner| self.synced_with.contains(owner))
                && change.is_moving(partition)
                && change.level(partition) >= Some(MoveLevel::ReadNew)
        });
        let leavers = change.into_iter().flat_map(move |change| {
            live_co_owners(view, change.old_owners(partition))
                .copied()
                .filter(move |&node| change.is_leaving(node, partition))
        });
        leavers.filter(|node| {
            !self.pulled_from.contains(node) && view.supports(*node, Feature::ReleasedReplicas)
        })
    }

    /// Whether this node is in sync with an owner that received all writes. At level `New`, they bypass the departing ones.
    fn has_full_source(&self, view: &View, partition: Partition) -> bool {
        let late_move = view.transition.as_deref().filter(|change| {
            change.level(partition) == Some(MoveLevel::New) && change.to().cancellation.is_none()
        });
        let is_bypassed = |node| late_move.is_some_and(|change| change.is_leaving(node, partition));
        self.synced_with.iter().any(|&node| !is_bypassed(node))
    }

    /// Whether this node has all of the partition's surviving data. This holds if it is in sync with all
    /// other owners, or if they all lost their data too and it has pulled from each of them since detecting
    /// the last loss.
    fn is_complete<'a>(&self, mut owners: impl Iterator<Item = &'a NodeId> + Clone) -> bool {
        let is_synced = |owner| {
            self.synced_with.contains(owner) || self.is_total_loss && self.lost.contains_key(owner)
        };
        if owners.clone().all(is_synced) {
            return true;
        }
        let last_detected = self.lost.values().map(|lost| lost.detected_at).max();
        owners.all(|owner| {
            self.lost.get(owner).is_some_and(|lost| Some(lost.pulled_at) >= last_detected)
        })
    }

    /// Whether this node has read its whole region, which has its ordinary writes, and half of all owners, which
    /// overlap every majority that has decided a strong key. Only that half must be readable.
    fn covers_region_and_half(&self, view: &View, ring: &Ring, partition: Partition) -> bool {
        let owners = &ring.table[partition.index()];
        let local_owners = ring.primaries(view.region, partition, u8::MAX);
        let synced = owners.iter().filter(|owner| self.synced_with.contains(owner)).count();
        ring.has_several_regions()
            && live_co_owners(view, local_owners).all(|owner| self.pulled_from.contains(owner))
            && 2 * synced >= owners.len()
    }
}

impl ReadablePartitions {
    /// Loads the partitions that were unreadable before the restart. If any data was lost, restarts the wait
    /// for in-flight writes to time out.
    pub fn load(
        &mut self,
        now: Instant,
        is_local: impl Fn(Partition) -> bool,
        store: &dyn ReadStore,
    ) -> Result<(), StoreError> {
        for row in store.scan(Keyspace::Meta, &KeyRange::for_prefix(PREFIX), usize::MAX)? {
            if let Some(partition) =
                parse_partition_key(PREFIX, &row.key).filter(|partition| is_local(*partition))
            {
                let value = row.value.unwrap_or_default();
                let (is_incoming, lost_at) = (value == INCOMING, parse_lost_value(&value));
                self.unreadable
                    .insert(partition, Recovery { is_incoming, lost_at, ..Recovery::default() });
                if !is_incoming {
                    self.recovery_starts_at = now.after(Deadline::MAX_TIMEOUT);
                }
            }
        }
        for row in
            store.scan(Keyspace::Meta, &KeyRange::for_prefix(SHARED_LOSS_PREFIX), usize::MAX)?
        {
            let key = parse_shared_loss_key(&row.key).filter(|(partition, _)| is_local(*partition));
            let lost_at = row.value.ok().and_then(|value| parse_lost_value(&value));
            self.shared_losses
                .extend(key.zip(lost_at.map(|lost_at| SharedLoss { lost_at, is_readable: false })));
        }
        let rows =
            store.scan(Keyspace::Meta, &KeyRange::for_prefix(TOTAL_LOSS_PREFIX), usize::MAX)?;
        let partitions =
            rows.iter().filter_map(|row| parse_partition_key(TOTAL_LOSS_PREFIX, &row.key));
        self.total_losses.extend(partitions.filter(|partition| is_local(*partition)));
        Ok(())
    }

    /// Marks these partitions as unreadable because the store was lost or can't be trusted.
    pub fn on_store_lost(
        &mut self,
        now: Instant,
        boot: BootNumber,
        partitions: impl IntoIterator<Item = Partition>,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        self.recovery_starts_at = now.after(Deadline::MAX_TIMEOUT);
        let mut batch = Batch::new();
        for partition in partitions {
            self.unreadable
                .insert(partition, Recovery { lost_at: Some(boot), ..Recovery::default() });
            batch.put(Keyspace::Meta, row_key(partition), lost_value(boot));
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
    }

    /// Records a newly assigned partition, for which this node has no data. It becomes readable once
    /// confirmed (rule 17).
    pub fn mark_incoming(
        &mut self,
        partition: Partition,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        self.unreadable.entry(partition).or_default().is_incoming = true;
        let mut batch = Batch::new();
        mark_unreadable(&mut batch, [partition], INCOMING);
        commits.write(batch, out);
    }

    /// Marks an incoming partition as confirmed, and therefore readable.
    pub fn mark_confirmed(&mut self, partition: Partition, batch: &mut Batch, out: &mut Effects) {
        if self.unreadable.remove(&partition).is_some() {
            batch.delete(Keyspace::Meta, row_key(partition));
            out.push(Effect::Observe(Observation::Refilled(partition)));
        }
    }

    /// Records that a partition was handed over.
    pub fn mark_handed_over(&mut self, partition: Partition, batch: &mut Batch) {
        if self.total_losses.remove(&partition) {
            batch.delete(Keyspace::Meta, total_loss_key(partition));
        }
        if self.unreadable.remove(&partition).is_some() {
            batch.delete(Keyspace::Meta, row_key(partition));
        }
    }

    /// Whether this node's replica of a partition is readable.
    pub fn contains(&self, partition: Partition) -> bool {
        !self.unreadable.contains_key(&partition)
    }

    /// Whether this node lost its data for a partition and has not recovered it yet.
    pub fn is_lost(&self, partition: Partition) -> bool {
        self.unreadable.get(&partition).is_some_and(|recovery| !recovery.is_incoming)
    }

    /// The boot at which this node detected the loss of a partition.
    pub fn lost_at(&self, partition: Partition) -> Option<BootNumber> {
        self.unreadable.get(&partition)?.lost_at
    }

    /// The partitions that the shell marked as lost during startup, and that have no detection boot recorded
    /// yet.
    pub fn new_losses(&self) -> Vec<Partition> {
        self.unreadable()
            .filter(|&partition| self.is_lost(partition) && self.lost_at(partition).is_none())
            .collect()
    }

    /// Whether all partitions are readable.
    pub fn is_settled(&self) -> bool {
        self.unreadable.is_empty()
    }

    /// The partitions that are not readable yet.
    pub fn unreadable(&self) -> impl Iterator<Item = Partition> {
        self.unreadable.keys().copied()
    }

    /// The partitions that all owners had lost, unless an operator has acknowledged that.
    pub const fn total_losses(&self) -> &BTreeSet<Partition> {
        &self.total_losses
    }

    /// Copies a peer's record of a total loss, if this replica is being filled. A readable one doesn't, since it may have been the
    /// first to get the acknowledgement.
    pub fn inherit_total_loss(
        &mut self,
        partition: Partition,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        if !self.contains(partition) && self.total_losses.insert(partition) {
            let mut batch = Batch::new();
            mark_total_loss(&mut batch, partition);
            commits.write(batch, out);
        }
    }

    /// Forgets the total losses, and returns their partitions.
    pub fn acknowledge_losses(&mut self, batch: &mut Batch) -> BTreeSet<Partition> {
        for &partition in &self.total_losses {
            batch.delete(Keyspace::Meta, total_loss_key(partition));
        }
        std::mem::take(&mut self.total_losses)
    }

    /// Whether a partition must still be compared with this owner.
    pub fn needs_exchange(&self, partition: Partition, owner: NodeId) -> bool {
        self.unreadable
            .get(&partition)
            .is_some_and(|recovery| !recovery.synced_with.contains(&owner))
            || self.shared_loss(partition, owner).is_some()
    }

    /// The boot at which `owner` detected its loss, if it was part of a total loss and isn't known to be
    /// readable yet.
    pub fn shared_loss(&self, partition: Partition, owner: NodeId) -> Option<BootNumber> {
        self.shared_losses
            .get(&(partition, owner))
            .filter(|loss| !loss.is_readable)
            .map(|loss| loss.lost_at)
    }

    /// Records an owner's report of a total loss. Ignores the report unless `lost_at` is the boot at which
    /// this node detected its own loss.
    pub fn record_total_loss(&mut self, partition: Partition, lost_at: BootNumber) {
        if let Some(recovery) = self.unreadable.get_mut(&partition) {
            recovery.is_total_loss |= recovery.lost_at == Some(lost_at);
        }
    }

    /// Records that all of another owner's data for a partition is on disk here. The exchange must have
    /// started no earlier than [`Self::recovery_starts_at`], and the owner must have been readable
    /// throughout.
    pub fn record_synced(&mut self, partition: Partition, owner: NodeId, started_at: Instant) {
        self.shared_losses.entry((partition, owner)).and_modify(|loss| loss.is_readable = true);
        if let Some(recovery) = self.unreadable.get_mut(&partition) {
            recovery.synced_with.insert(owner);
            // This owner also lost its data, yet became readable before this node. That implies a total loss.
            if let Some(lost) = recovery.lost.get_mut(&owner) {
                lost.pulled_at = started_at;
            }
        }
    }

    /// Records that another owner also lost its data, and that whatever it currently holds is on this node's
    /// disk. The exchange must have started no earlier than [`Self::recovery_starts_at`].
    pub fn record_peer_loss(
        &mut self,
        partition: Partition,
        owner: NodeId,
        lost_at: BootNumber,
        started_at: Instant,
        now: Instant,
    ) {
        if let Some(recovery) = self.unreadable.get_mut(&partition) {
            let lost = recovery.lost.entry(owner).or_insert(PeerLoss {
                lost_at,
                detected_at: now,
                pulled_at: started_at,
            });
            (lost.lost_at, lost.pulled_at) = (lost_at, started_at);
        }
    }

    /// Records that all of a peer's remaining data is on disk here.
    pub fn record_pulled(&mut self, partition: Partition, peer: NodeId) {
        if let Some(recovery) = self.unreadable.get_mut(&partition) {
            recovery.pulled_from.insert(peer);
        }
    }

    /// Whether this node has pulled an unreadable partition from the peer.
    pub fn has_pulled_from(&self, partition: Partition, peer: NodeId) -> bool {
        self.unreadable.get(&partition).is_some_and(|recovery| recovery.pulled_from.contains(&peer))
    }

    /// The (partition, departing owner) pairs that are the last step of a recovery.
    pub fn awaited_leavers(&self, view: &View) -> Vec<(Partition, NodeId)> {
        let Some(ring) = &view.ring else { return Vec::new() };
        let refilled = self
            .unreadable
            .iter()
            .filter(|(partition, recovery)| is_refilled(view, ring, **partition, recovery));
        refilled
            .flat_map(|(&partition, recovery)| {
                recovery.awaited_leavers(view, partition).map(move |leaver| (partition, leaver))
            })
            .collect()
    }

    /// Marks partitions as readable once they are in sync with enough owners. A crash before this is on disk
    /// only causes another exchange.
    pub fn make_readable(
        &mut self,
        view: &View,
        rounds: &Rounds,
        commits: &mut CommitQueue,
        out: &mut Effects,
    ) {
        let Some(ring) = &view.ring else { return };
        let recovered: Vec<Partition> = self
            .unreadable
            .iter()
            .filter(|(partition, recovery)| recovery.is_incoming || rounds.is_known(**partition))
            .filter(|(partition, recovery)| is_refilled(view, ring, **partition, recovery))
            .filter(|(partition, recovery)| {
                recovery.awaited_leavers(view, **partition).next().is_none()
            })
            .map(|(partition, _)| *partition)
            .collect();
        let mut batch = Batch::new();
        let is_resolved = |&(partition, owner): &(Partition, NodeId), loss: &mut SharedLoss| {
            loss.is_readable || !view.placement(ring, partition, None).owns(owner, partition)
        };
        for ((partition, owner), _) in self.shared_losses.extract_if(.., is_resolved) {
            batch.delete(Keyspace::Meta, shared_loss_key(partition, owner));
        }
        let mut total_losses = 0;
        for partition in recovered {
            let recovery = self.unreadable.remove(&partition).expect("it was just found");
            let read_ring = view.placement(ring, partition, None).read_ring;
            let is_total_loss = !recovery.covers_region_and_half(view, read_ring, partition);
            let expects_data =
                !recovery.lost.is_empty() || !(recovery.is_incoming || self.is_in_memory);
            if recovery.is_total_loss || expects_data && !recovery.has_full_source(view, partition)
            {
                total_losses += 1;
                self.total_losses.insert(partition);
                mark_total_loss(&mut batch, partition);
            }
            let Recovery { lost, synced_with, .. } = recovery;
            for (owner, PeerLoss { lost_at, .. }) in
                lost.into_iter().filter(|(owner, _)| is_total_loss && !synced_with.contains(owner))
            {
                self.shared_losses
                    .insert((partition, owner), SharedLoss { lost_at, is_readable: false });
                batch.put(Keyspace::Meta, shared_loss_key(partition, owner), lost_value(lost_at));
            }
            batch.delete(Keyspace::Meta, row_key(partition));
            out.push(Effect::Observe(Observation::Refilled(partition)));
        }
        if total_losses > 0 {
            out.push(Effect::Observe(Observation::TotalLoss(total_losses)));
        }
        if !batch.is_empty() {
            commits.write(batch, out);
        }
    }
}

/// Marks the store as lost: the node's partitions are not readable, and no collection round is known.
///
/// Called by the shell when it detects the loss. It must write these records in the same batch that marks the
/// store as in use again; otherwise a crash in between would make the store look complete. `previous` is the
/// previous ring during a ring change.
pub fn mark_lost(batch: &mut Batch, ring: &Ring, previous: Option<&Ring>, me: NodeId) {
    let is_owned = |partition: &Partition| {
        ring.owns(me, *partition) || previous.is_some_and(|previous| previous.owns(me, *partition))
    };
    mark_unreadable(batch, ring.partitions.all().filter(is_owned), LOST);
    Rounds::mark_unknown(batch, ring.partitions.all());
}

/// Whether a store has lost a partition that has not been refilled.
pub(crate) fn has_lost_partition(store: &dyn ReadStore) -> Result<bool, StoreError> {
    for row in store.scan(Keyspace::Meta, &KeyRange::for_prefix(PREFIX), usize::MAX)? {
        if row.value?.starts_with(LOST) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn mark_unreadable(
    batch: &mut Batch,
    partitions: impl IntoIterator<Item = Partition>,
    reason: &'static [u8],
) {
    for partition in partitions {
        batch.put(Keyspace::Meta, row_key(partition), Bytes::from_static(reason));
    }
}

/// Marks only these partitions as lost, and forces a rebuild of their trees. The shell calls this after
/// salvaging the rest of a damaged store.
pub fn mark_partitions_lost(batch: &mut Batch, partitions: impl IntoIterator<Item = Partition>) {
    for partition in partitions {
        mark_unreadable(batch, [partition], LOST);
        Rounds::mark_unknown(batch, [partition]);
        replica::delete_snapshot(batch, partition);
    }
}

/// Reports a partition as lost until an operator acknowledges that, so that no backup or export passes for complete.
pub(super) fn mark_total_loss(batch: &mut Batch, partition: Partition) {
    batch.put(Keyspace::Meta, total_loss_key(partition), Bytes::from_static(LOST));
}

/// Whether every write that this node may have acknowledged has been recovered. This requires all other
/// owners except those declared dead: with the smallest write quorum, any of them may hold the only copy.
fn is_refilled(view: &View, ring: &Ring, partition: Partition, recovery: &Recovery) -> bool {
    let ring = view.placement(ring, partition, None).read_ring;
    let Some(owners) = ring.table.get(partition.index()) else { return false };
    // A new owner has lost nothing. Its partition becomes readable when it is confirmed.
    if view.is_moving(partition) && !owners.contains(&view.me) {
        return false;
    }
    recovery.is_complete(live_co_owners(view, owners))
        || owners.contains(&view.me) && recovery.covers_region_and_half(view, ring, partition)
}

/// Whether this node is the partition's only live owner, so that lost data can't be recovered.
pub fn is_sole_owner(view: &View, partition: Partition) -> bool {
    let Some(ring) = &view.ring else { return false };
    let owners = view.placement(ring, partition, None).read_ring.table.get(partition.index());
    owners.is_some_and(|owners| {
        owners.contains(&view.me) && live_co_owners(view, owners).next().is_none()
    })
}

/// The other owners that aren't declared dead. A recovering replica must sync with all of them.
pub fn live_co_owners<'a>(
    view: &'a View,
    owners: &'a [NodeId],
) -> impl Iterator<Item = &'a NodeId> + Clone {
    owners.iter().filter(|owner| **owner != view.me && !view.dead.contains(owner))
}

fn row_key(partition: Partition) -> Bytes {
    [PREFIX, &partition.get().to_be_bytes()].concat().into()
}

fn total_loss_key(partition: Partition) -> Bytes {
    [TOTAL_LOSS_PREFIX, &partition.get().to_be_bytes()].concat().into()
}

fn parse_partition_key(prefix: &[u8], row: &Bytes) -> Option<Partition> {
    row.strip_prefix(prefix)?.try_get_u32().ok().map(Partition::new)
}

fn lost_value(boot: BootNumber) -> Bytes {
    [LOST, &boot.0.to_be_bytes()].concat().into()
}

fn parse_lost_value(value: &Bytes) -> Option<BootNumber> {
    value.strip_prefix(LOST)?.try_get_u64().ok().map(BootNumber)
}

fn shared_loss_key(partition: Partition, owner: NodeId) -> Bytes {
    [SHARED_LOSS_PREFIX, &partition.get().to_be_bytes(), &owner.get().to_be_bytes()].concat().into()
}

fn parse_shared_loss_key(row: &Bytes) -> Option<(Partition, NodeId)> {
    let mut rest = row.strip_prefix(SHARED_LOSS_PREFIX)?;
    Some((Partition::new(rest.try_get_u32().ok()?), NodeId::new(rest.try_get_u64().ok()?)))
}

#[cfg(test)]
mod tests;
