//! Salvages the readable part of a damaged store before a node starts on it (rule 19, lost data).
//!
//! If any part of a partition is unreadable, the other owners refill the entire partition, as they would
//! after the loss of a whole store. The ranges whose keys are all readable stay, since the other owners may be
//! damaged too ([`stator_core::replica::salvage`]).
//! Readable hints are kept, since they are independent of each other.
//! After a gap in the log, or the loss of the node's metadata, any partition may be missing data.
//!
//! ```text
//! DATA/store            the damaged store, until the copy is complete and on disk
//! DATA/store.salvage    the incomplete copy: the next start deletes it
//! DATA/store.salvaged   the complete copy: takes the place of a missing store/
//! DATA/store.aside-N-M  the damaged store afterwards; nothing of it is deleted
//! ```

mod accept;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, Store, StoreError};
use stator_core::replica::salvage::{Damage, Ownership, SalvageAction};
use stator_core::replica::{
    Rounds, StoreKey, change_log_rows, key_index_rows, mark_quarantined, quarantine_rows,
    snapshot_rows,
};
use stator_core::token::{Partition, Token};
use stator_store::{
    DiskSettings, OpenedStore, clear_suspect, copy_range, copy_readable, find_damage, is_readable,
    open_on_disk,
};

pub use self::accept::{AcceptedLoss, accept_loss};
use crate::error::StartError;
use crate::identity::{DataDir, Identity};
use crate::owner;

/// How often progress is logged.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The depth to which a range with unreadable keys is bisected to find its readable parts.
const MAX_BISECT_DEPTH: u32 = 12;
/// Partitions that other owners refill are bisected less deeply, since each read of a bad sector can take seconds.
const MAX_REFILL_BISECT_DEPTH: u32 = 6;

/// Whether an operator has accepted losing data that no other replica has, without knowing which keys are
/// affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    NotAccepted,
    Accepted,
}

/// The result of scanning a store for damage.
#[derive(Debug, Default)]
struct DamageReport {
    /// The key ranges of fully readable partitions.
    intact: Vec<KeyRange>,
    /// The damaged partitions, and how each is handled.
    damaged: Vec<(Partition, SalvageAction)>,
    /// The retained ranges of damaged partitions without another owner. Some of their values may be unreadable.
    partial: Vec<KeyRange>,
    /// Like `partial`, for partitions that are refilled.
    refilled: Vec<KeyRange>,
    /// The ranges of hints whose keys are all readable.
    hints: Vec<KeyRange>,
    has_lost_hints: bool,
    records: MetaRecords,
}

/// The readable part of the node's metadata records.
#[derive(Debug, Default)]
struct MetaRecords {
    readable: Vec<KeyRange>,
    is_intact: bool,
    /// Whether any missing records can't be rebuilt.
    is_lost: bool,
}

impl DamageReport {
    fn is_intact(&self) -> bool {
        self.damaged.is_empty() && !self.has_lost_hints && self.records.is_intact
    }

    fn count(&self, treatment: SalvageAction) -> usize {
        self.damaged.iter().filter(|(_, other)| *other == treatment).count()
    }
}

/// Returns a store that the node can start on: `opened` if it is intact, otherwise a copy of its readable
/// part or an empty store. If a damaged store was quarantined, also returns its new path.
pub(crate) fn salvage(
    opened: OpenedStore,
    loss: Loss,
    settings: &DiskSettings,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<(Arc<dyn Store>, Option<PathBuf>), StartError> {
    let OpenedStore { store, gap, suspect_reason, needs_conversion, .. } = opened;
    let Some(reason) = gap.map(|gap| gap.to_string()).or(suspect_reason) else {
        return Ok((store, None));
    };
    let store_error = |source| StartError::Salvage { store: data_dir.store(), source };
    let data_lost =
        || StartError::DataLost { path: data_dir.root().to_owned(), reason: reason.clone() };
    let records = readable_records(&*store).map_err(store_error)?;
    let min_damage = if gap.is_some() || records.is_lost { Damage::Keys } else { Damage::None };
    let ownership = ownership(identity);
    if min_damage == Damage::Keys
        && !ownership.is_some_and(|ownership| ownership.has_sole_partition())
    {
        drop(store);
        let quarantine_path = data_dir.quarantine_store(identity.store_boot)?;
        tracing::error!(
            why = %reason, aside = %quarantine_path.display(),
            "the store is damaged, and the extent of the loss is unknown: it was set aside, not deleted; \
             the node starts with an empty one, which the other replicas refill"
        );
        return Ok((open_on_disk(&data_dir.store(), settings)?.store, Some(quarantine_path)));
    }
    if min_damage == Damage::Keys && loss == Loss::NotAccepted {
        return Err(data_lost());
    }
    tracing::warn!(why = %reason, "the store may be damaged: the node reads all of it before it starts");
    let mut report = DamageReport { records, ..DamageReport::default() };
    if let Some(ownership) = ownership {
        scan_partitions(&*store, ownership, min_damage, &mut report).map_err(store_error)?;
    }
    if report.is_intact() && !needs_conversion {
        clear_suspect(&data_dir.store())
            .map_err(|error| store_error(StoreError::Engine(error.to_string())))?;
        tracing::info!("the whole store can be read: it is used as it is");
        return Ok((store, None));
    }
    if report.count(SalvageAction::AcceptLoss) > 0 && loss == Loss::NotAccepted {
        return Err(data_lost());
    }
    create_salvage_copy(&*store, &report, settings, data_dir, identity)?;
    drop(store);
    let quarantine_path = data_dir.finish_salvage(identity.store_boot)?;
    if report.partial.is_empty() {
        tracing::error!(
            aside = %quarantine_path.display(), lost = report.damaged.len(), kept = report.intact.len(),
            hints_lost = report.has_lost_hints,
            "the store is damaged: its readable part was copied to a new one, and the other replicas \
             refill the partitions that could not be read. The damaged store was set aside: delete it \
             once the node counts in reads again, unless other nodes have lost data too. Check the disk"
        );
    } else {
        tracing::error!(
            aside = %quarantine_path.display(), refilled = report.count(SalvageAction::Refill),
            hints_lost = report.has_lost_hints,
            "the store is damaged: its readable part was copied to a new one. No other replica has the \
             objects named above, so requests for them fail until they are replaced or deleted, or \
             dropped by `stator accept-loss`. The damaged store was set aside; check the disk"
        );
    }
    Ok((open_on_disk(&data_dir.store(), settings)?.store, Some(quarantine_path)))
}

/// Durably copies the readable part of a store to a new one. On failure the copy is deleted, because if it
/// has filled the disk, no later start would get far enough to delete it.
fn create_salvage_copy(
    store: &dyn Store,
    report: &DamageReport,
    settings: &DiskSettings,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<(), StartError> {
    let store_error = |source| StartError::Salvage { store: data_dir.store(), source };
    let path = data_dir.start_salvage()?;
    let result = open_on_disk(&path, settings).map_err(StartError::from).and_then(|copy| {
        // Without compression, the copy could be several times as large as the store.
        let format = if store.has_newest_format() { copy.store.upgrade_format() } else { Ok(()) };
        format
            .and_then(|()| copy_ranges(store, &*copy.store, report))
            .and_then(|()| record_losses(&*copy.store, report, identity))
            .map_err(store_error)
    });
    if result.is_err()
        && let Err(error) = data_dir.abort_salvage()
    {
        tracing::warn!(%error, "the incomplete copy of the store is left behind");
    }
    result
}

/// The node's partition ownership, or `None` if it has no ring yet and so stores no objects.
pub(crate) fn ownership(identity: &Identity) -> Option<Ownership<'_>> {
    let (_, facts) = identity.cluster.as_ref()?;
    let previous = facts.active_change().map(|(_, previous)| previous.as_ref());
    Some(Ownership { me: identity.node, ring: identity.ring()?, previous })
}

/// Scans all partitions. Each counts as having at least `min_damage`, even if it is readable.
fn scan_partitions(
    store: &dyn Store,
    ownership: Ownership<'_>,
    min_damage: Damage,
    report: &mut DamageReport,
) -> Result<(), StoreError> {
    let (partitions, mut last_logged) = (ownership.ring.partitions, Instant::now());
    for partition in partitions.all() {
        if last_logged.elapsed() >= PROGRESS_LOG_INTERVAL {
            last_logged = Instant::now();
            tracing::info!(?partition, of = partitions.get(), "checking the store");
        }
        let (first, last) = partitions.range_of(partition);
        let objects = StoreKey::range(first, last);
        let damage = find_damage(store, Keyspace::Objects, &objects)?;
        let treatment = ownership.action(partition, damage.max(min_damage));
        let find_readable = |keyspace, bisection, ranges: &mut _| {
            bisect(store, keyspace, (first, last), bisection, ranges)
        };
        match treatment {
            SalvageAction::Keep => report.intact.push(objects),
            // After a gap in the log, a readable row may predate a tombstone that was collected since.
            SalvageAction::Refill if min_damage == Damage::None => {
                let bisection = Bisection::Depth(MAX_REFILL_BISECT_DEPTH);
                find_readable(Keyspace::Objects, bisection, &mut report.refilled)?;
            }
            SalvageAction::Drop | SalvageAction::Refill => {}
            SalvageAction::Quarantine => report.partial.push(objects),
            SalvageAction::AcceptLoss => {
                // A damaged set or map is dropped whole. A new head would adopt members that had expired, and a restore
                // would keep an incomplete one.
                let bisection = Bisection::Depth(MAX_BISECT_DEPTH);
                find_readable(Keyspace::Objects, bisection, &mut report.partial)?;
            }
        }
        if treatment != SalvageAction::Keep {
            report.damaged.push((partition, treatment));
        }
        report.has_lost_hints |=
            !find_readable(Keyspace::Hints, Bisection::Depth(MAX_BISECT_DEPTH), &mut report.hints)?;
    }
    Ok(())
}

/// How far a damaged range is bisected.
#[derive(Clone, Copy)]
enum Bisection {
    Depth(u32),
    /// Beyond this depth too, down to the edges of the damage. All members of a set or map lie in one tiny range.
    ToEdges(u32),
}

/// Collects the parts of a token range whose keys are all readable. Returns whether that is the whole range.
fn bisect(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    (first, last): (Token, Token),
    bisection: Bisection,
    readable: &mut Vec<KeyRange>,
) -> Result<bool, StoreError> {
    let has_keys = |first, last| -> Result<bool, StoreError> {
        Ok(find_damage(store, keyspace, &StoreKey::range(first, last))? < Damage::Keys)
    };
    if has_keys(first, last)? {
        readable.push(StoreKey::range(first, last));
        return Ok(true);
    }
    let rest = match bisection {
        _ if first == last => return Ok(false),
        Bisection::ToEdges(0) if has_keys(first, first)? || has_keys(last, last)? => bisection,
        Bisection::Depth(0) | Bisection::ToEdges(0) => return Ok(false),
        Bisection::Depth(depth) => Bisection::Depth(depth - 1),
        Bisection::ToEdges(depth) => Bisection::ToEdges(depth - 1),
    };
    let middle = Token::new(first.get() + (last.get() - first.get()) / 2);
    let is_lower_readable = bisect(store, keyspace, (first, middle), rest, readable)?;
    let upper = (Token::new(middle.get() + 1), last);
    Ok(bisect(store, keyspace, upper, rest, readable)? && is_lower_readable)
}

/// The ranges of objects or hints whose keys are all readable, in ascending order.
pub(crate) fn readable_ranges(
    store: &dyn ReadStore,
    keyspace: Keyspace,
) -> Result<Vec<KeyRange>, StoreError> {
    let (ring, mut ranges) = ((Token::new(0), Token::new(u128::MAX)), Vec::new());
    bisect(store, keyspace, ring, Bisection::ToEdges(MAX_BISECT_DEPTH), &mut ranges)?;
    Ok(ranges)
}

/// Finds the readable metadata records, checking each one-byte key prefix separately. Damage to saved Merkle
/// trees, change logs or key indexes doesn't count as a loss, because they can be rebuilt.
fn readable_records(store: &dyn Store) -> Result<MetaRecords, StoreError> {
    if is_readable(store, Keyspace::Meta, &full_range())? {
        return Ok(MetaRecords { readable: vec![full_range()], is_intact: true, is_lost: false });
    }
    let mut records = MetaRecords::default();
    let rebuildable = [snapshot_rows(), change_log_rows(), key_index_rows()];
    for prefix in 0..=u8::MAX {
        let range = KeyRange { from: vec![prefix].into(), to: vec![prefix].into() };
        if is_readable(store, Keyspace::Meta, &range)? {
            records.readable.push(range);
        } else if !rebuildable.iter().any(|rows| rows.from.starts_with(&range.from)) {
            records.is_lost = true;
        }
    }
    Ok(records)
}

fn full_range() -> KeyRange {
    KeyRange { from: Bytes::new(), to: Bytes::new() }
}

fn copy_ranges(
    store: &dyn Store,
    copy: &dyn Store,
    report: &DamageReport,
) -> Result<(), StoreError> {
    for range in &report.records.readable {
        copy_range(store, copy, Keyspace::Meta, range)?;
    }
    // Drop change logs and key indexes entirely: a reader can detect a missing log, but not a missing entry.
    copy.drop_range(Keyspace::Meta, &change_log_rows())?;
    copy.drop_range(Keyspace::Meta, &key_index_rows())?;
    for range in &report.hints {
        let count = copy_readable(store, copy, Keyspace::Hints, range)?.len();
        if count > 0 {
            tracing::warn!(
                count,
                "damaged hints are lost: their owners get the writes from other replicas"
            );
        }
    }
    let total = report.intact.len() + report.partial.len() + report.refilled.len();
    let (mut last_logged, mut done) = (Instant::now(), 0);
    let mut log_progress = || {
        if last_logged.elapsed() >= PROGRESS_LOG_INTERVAL {
            last_logged = Instant::now();
            tracing::info!(done, of = total, "copying the store");
        }
        done += 1;
    };
    for range in &report.intact {
        log_progress();
        copy_range(store, copy, Keyspace::Objects, range)?;
    }
    for range in &report.refilled {
        log_progress();
        copy_readable(store, copy, Keyspace::Objects, range)?;
    }
    for range in &report.partial {
        log_progress();
        let mut batch = Batch::new();
        for key in copy_readable(store, copy, Keyspace::Objects, range)? {
            let object = mark_quarantined(&mut batch, &StoreKey::from_bytes(key));
            tracing::warn!(%object, "the object's value is lost");
        }
        copy.write(&[batch])?;
    }
    Ok(())
}

/// Records each damaged partition's `SalvageAction` in the copy, and syncs the copy.
fn record_losses(
    copy: &dyn Store,
    report: &DamageReport,
    identity: &Identity,
) -> Result<(), StoreError> {
    let (mut rounds, mut batch) = (Rounds::default(), Batch::new());
    rounds.load(|_| true, copy)?;
    for (partition, treatment) in &report.damaged {
        treatment.record(*partition, &rounds, identity.store_boot, &mut batch);
        // The refill covers these objects. If all owners are refilled, healing them would block the other refills.
        if let (SalvageAction::Refill, Some(ring)) = (treatment, identity.ring()) {
            let (first, last) = ring.partitions.range_of(*partition);
            copy.drop_range(Keyspace::Meta, &quarantine_rows(&StoreKey::range(first, last)))?;
        }
    }
    if report.count(SalvageAction::AcceptLoss) > 0 {
        batch.append(owner::renew(copy, identity)?);
    }
    copy.write(&[batch])?;
    copy.sync()
}

#[cfg(test)]
mod tests;
