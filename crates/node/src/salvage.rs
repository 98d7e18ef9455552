//! Salvages the readable part of a damaged store before a node starts on it (rule 19, lost data).
//!
//! If any part of a partition is unreadable, the other owners refill the entire partition, as they would
//! after the loss of a whole store. The ranges whose keys are all readable stay, since the other owners may be
//! damaged too ([`stator_core::replica::salvage`]).
//! Readable hints are kept, since they are independent of each other.
//! After a gap in the log, or the loss of the node's metadata, any partition may be missing data.
//!
//! After a damaged block, only keys are read, and the unreadable ranges are dropped in place. The tables that had them are kept
//! in `DATA/damaged-N-M`. A store that lacks whole files, can't be written, or has the only copy of the lost
//! ranges is read and copied instead:
//!
//! ```text
//! DATA/store            the damaged store, until the copy is complete and on disk
//! DATA/store.salvage    the incomplete copy: the next start deletes it
//! DATA/store.salvaged   the complete copy: takes the place of a missing store/
//! DATA/store.aside-N-M  the damaged store afterwards; nothing of it is deleted
//! ```

mod accept;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use stator_core::protocol::store::{Batch, KeyRange, Keyspace, ReadStore, Store, StoreError};
use stator_core::replica::salvage::{Damage, Ownership, SalvageAction, Sieve, Sifted};
use stator_core::replica::{
    Rounds, StoreKey, change_log_rows, key_index_rows, mark_quarantined, quarantine_rows,
    snapshot_rows,
};
use stator_core::token::{Partition, Token};
use stator_store::{
    DiskSettings, Excision, OpenedStore, clear_suspect, copy_range, copy_readable, find_damage,
    has_readable_keys, is_readable, open_on_disk,
};

pub use self::accept::{AcceptedLoss, accept_loss};
use crate::clock::system_time;
use crate::error::StartError;
use crate::identity::{DataDir, Identity};
use crate::owner;

/// How often progress is logged.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The depth to which a range with unreadable keys is bisected to find its readable parts.
const MAX_BISECT_DEPTH: u32 = 12;
/// Partitions that other owners refill are bisected less deeply, since each read of a bad sector can take seconds.
const MAX_REFILL_BISECT_DEPTH: u32 = 6;
const MAX_BATCH_BYTES: usize = 4 << 20;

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
    /// The ranges of partitions without another owner that can't be scanned. Their rows are copied one by one.
    sifted: Vec<KeyRange>,
    /// The remaining ranges of damaged partitions.
    lost: Vec<KeyRange>,
    hints: Ranges,
    records: MetaRecords,
}

/// Ranges whose keys are all readable, and the others.
#[derive(Debug, Default)]
struct Ranges {
    readable: Vec<KeyRange>,
    unreadable: Vec<KeyRange>,
}

/// How a damaged store is salvaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// Damaged values are left to the running node.
    InPlace,
    Copy,
}

/// The readable part of the node's metadata records.
#[derive(Debug, Default)]
struct MetaRecords {
    ranges: Ranges,
    /// Whether any missing records can't be rebuilt.
    is_lost: bool,
}

impl DamageReport {
    fn is_intact(&self) -> bool {
        self.damaged.is_empty()
            && !self.has_lost_hints()
            && self.records.ranges.unreadable.is_empty()
    }

    fn has_lost_hints(&self) -> bool {
        !self.hints.unreadable.is_empty()
    }

    fn count(&self, treatment: SalvageAction) -> usize {
        self.damaged.iter().filter(|(_, other)| *other == treatment).count()
    }
}

/// Returns a store that the node can start on: `opened` if it is intact, otherwise its readable part or an
/// empty store. If damaged files were set aside, also returns their path.
pub(crate) fn salvage(
    opened: OpenedStore,
    loss: Loss,
    settings: &DiskSettings,
    data_dir: &DataDir,
    identity: &Identity,
) -> Result<(Arc<dyn Store>, Option<PathBuf>), StartError> {
    let OpenedStore { store, gap, suspect_reason, needs_conversion, is_segment_missing, .. } =
        opened;
    // Like a gap, a rollback may have lost any write. A start deals with it when it claims the store.
    let rollback = match loss {
        Loss::Accepted => owner::find_rollback(data_dir, identity, &*store)?,
        Loss::NotAccepted => None,
    };
    let gap = gap.map(|gap| gap.to_string()).or(rollback.map(|rollback| format!("it {rollback}")));
    let reason = gap.clone().or(suspect_reason);
    let store_error = |source| StartError::Salvage { store: data_dir.store(), source };
    let reason = match reason {
        None => unnoticed_damage(&*store, loss).map_err(store_error)?,
        known => known,
    };
    let Some(reason) = reason else { return Ok((store, None)) };
    let data_lost =
        || StartError::DataLost { path: data_dir.root().to_owned(), reason: reason.clone() };
    let records = readable_records(&*store).map_err(store_error)?;
    let min_damage = if gap.is_some() || records.is_lost { Damage::Keys } else { Damage::None };
    let ownership = ownership(identity);
    if min_damage == Damage::Keys && !ownership.is_some_and(|ownership| ownership.has_only_copy()) {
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
    // A sole owner's dropped ranges exist nowhere else, so it keeps the whole store aside, including their large values.
    let needs_copy = min_damage == Damage::Keys
        || needs_conversion
        || is_segment_missing
        || loss == Loss::Accepted;
    let method = if needs_copy { Method::Copy } else { Method::InPlace };
    tracing::warn!(why = %reason, "the store may be damaged: the node checks it before it starts");
    let mut report = DamageReport { records, ..DamageReport::default() };
    if let Some(ownership) = ownership {
        scan_partitions(&*store, ownership, min_damage, method, &mut report)
            .map_err(store_error)?;
    }
    if report.is_intact() && !needs_conversion {
        clear_suspect(&data_dir.store())
            .map_err(|error| store_error(StoreError::Engine(error.to_string())))?;
        tracing::info!("no damage was found: the store is used as it is");
        return Ok((store, None));
    }
    if loss == Loss::NotAccepted && needs_acceptance(&report, identity) {
        return Err(data_lost());
    }
    let quarantine_path = if method == Method::InPlace {
        let excision = excision(&*store, &report, identity).map_err(store_error)?;
        drop(store);
        let aside = data_dir.unused_damaged_path(identity.store_boot);
        excision.apply(&data_dir.store(), &aside)?;
        aside
    } else {
        create_salvage_copy(&*store, &report, settings, data_dir, identity)?;
        drop(store);
        data_dir.finish_salvage(identity.store_boot)?
    };
    log_outcome(&report, &quarantine_path);
    Ok((open_on_disk(&data_dir.store(), settings)?.store, Some(quarantine_path)))
}

fn needs_acceptance(report: &DamageReport, identity: &Identity) -> bool {
    ownership(identity).is_some_and(|ownership| {
        report
            .damaged
            .iter()
            .any(|&(partition, action)| ownership.needs_acceptance(partition, action))
    })
}

/// Looks for damage in a store that no scan has made suspect. A start reads only the records that it needs first. An operator
/// who accepts a loss expects one, so all keys are read then.
fn unnoticed_damage(store: &dyn Store, loss: Loss) -> Result<Option<String>, StoreError> {
    if owner::has_damaged_records(store) {
        return Ok(Some("the block with the node's own records is damaged".to_owned()));
    }
    if loss == Loss::Accepted {
        for keyspace in Keyspace::ALL {
            if !has_readable_keys(store, keyspace, &full_range())? {
                return Ok(Some("one of its blocks is damaged".to_owned()));
            }
        }
    }
    Ok(None)
}

fn log_outcome(report: &DamageReport, aside: &Path) {
    let aside = aside.display();
    let hints_lost = report.has_lost_hints();
    if report.damaged.is_empty() {
        tracing::error!(
            %aside, hints_lost,
            "the store is damaged, but all of its objects were kept. The damaged files were set aside, \
             and can be deleted. Check the disk"
        );
    } else if report.count(SalvageAction::Quarantine) + report.count(SalvageAction::AcceptLoss) == 0
    {
        tracing::error!(
            %aside, lost = report.damaged.len(), kept = report.intact.len(), hints_lost,
            "the store is damaged: its readable part was kept, and the other replicas refill the \
             partitions that could not be read. The damaged files were set aside: delete them once the \
             node counts in reads again, unless other nodes have lost data too. Check the disk"
        );
    } else {
        tracing::error!(
            %aside, refilled = report.count(SalvageAction::Refill), hints_lost,
            "the store is damaged: its readable part was kept. No other replica has the objects named \
             above, so requests for them fail until they are replaced or deleted, or dropped by \
             `stator accept-loss`. The damaged files were set aside; check the disk"
        );
    }
}

/// Plans the repair in place.
fn excision(
    store: &dyn Store,
    report: &DamageReport,
    identity: &Identity,
) -> Result<Excision, StoreError> {
    let outdated = outdated_records(report, identity);
    let records = report.records.ranges.unreadable.iter().chain(&outdated);
    let mut ranges: Vec<_> = records.map(|range| (Keyspace::Meta, range.clone())).collect();
    ranges.extend(report.lost.iter().map(|range| (Keyspace::Objects, range.clone())));
    ranges.extend(report.hints.unreadable.iter().map(|range| (Keyspace::Hints, range.clone())));
    Ok(Excision { record: loss_record(store, report, identity)?, ranges })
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
    Some(Ownership { me: identity.node, ring: identity.ring()?, previous, buckets: &facts.buckets })
}

/// Scans all partitions. Each counts as having at least `min_damage`, even if it is readable.
fn scan_partitions(
    store: &dyn Store,
    ownership: Ownership<'_>,
    min_damage: Damage,
    method: Method,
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
        let damage = match method {
            Method::Copy => find_damage(store, Keyspace::Objects, &objects)?,
            Method::InPlace if has_readable_keys(store, Keyspace::Objects, &objects)? => {
                Damage::None
            }
            Method::InPlace => Damage::Keys,
        };
        let treatment = ownership.action(partition, damage.max(min_damage));
        let split = |keyspace, depth, ranges: &mut _| {
            bisect(store, keyspace, (first, last), Bisection::Depth(depth), ranges)
        };
        let mut ranges = Ranges::default();
        match treatment {
            SalvageAction::Keep => report.intact.push(objects),
            // After a gap in the log, a readable row may predate a tombstone that was collected since.
            SalvageAction::Refill if min_damage == Damage::None => {
                split(Keyspace::Objects, MAX_REFILL_BISECT_DEPTH, &mut ranges)?;
                report.refilled.append(&mut ranges.readable);
            }
            SalvageAction::Drop | SalvageAction::Refill => report.lost.push(objects),
            SalvageAction::Quarantine => report.partial.push(objects),
            // The start is refused.
            SalvageAction::AcceptLoss if method == Method::InPlace => {
                report.damaged.push((partition, treatment));
                return Ok(());
            }
            SalvageAction::AcceptLoss => {
                split(Keyspace::Objects, MAX_BISECT_DEPTH, &mut ranges)?;
                report.partial.append(&mut ranges.readable);
                report.sifted.append(&mut ranges.unreadable);
            }
        }
        report.lost.append(&mut ranges.unreadable);
        if treatment != SalvageAction::Keep {
            report.damaged.push((partition, treatment));
        }
        split(Keyspace::Hints, MAX_BISECT_DEPTH, &mut report.hints)?;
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

/// Splits a token range into the parts whose keys are all readable, and the others.
fn bisect(
    store: &dyn ReadStore,
    keyspace: Keyspace,
    (first, last): (Token, Token),
    bisection: Bisection,
    ranges: &mut Ranges,
) -> Result<(), StoreError> {
    let has_keys = |first, last| has_readable_keys(store, keyspace, &StoreKey::range(first, last));
    if has_keys(first, last)? {
        ranges.readable.push(StoreKey::range(first, last));
        return Ok(());
    }
    let rest = match bisection {
        _ if first == last => None,
        _ if store.is_within_damage(keyspace, &StoreKey::range(first, last))? => None,
        Bisection::ToEdges(0) if has_keys(first, first)? || has_keys(last, last)? => {
            Some(bisection)
        }
        Bisection::Depth(depth) => depth.checked_sub(1).map(Bisection::Depth),
        Bisection::ToEdges(depth) => depth.checked_sub(1).map(Bisection::ToEdges),
    };
    let Some(rest) = rest else {
        ranges.unreadable.push(StoreKey::range(first, last));
        return Ok(());
    };
    let middle = Token::new(first.get() + (last.get() - first.get()) / 2);
    bisect(store, keyspace, (first, middle), rest, ranges)?;
    bisect(store, keyspace, (Token::new(middle.get() + 1), last), rest, ranges)
}

/// The ranges of objects or hints whose keys are all readable, in ascending order.
pub(crate) fn readable_ranges(
    store: &dyn ReadStore,
    keyspace: Keyspace,
) -> Result<Vec<KeyRange>, StoreError> {
    let ring = (Token::new(0), Token::new(u128::MAX));
    let mut ranges = Ranges::default();
    bisect(store, keyspace, ring, Bisection::ToEdges(MAX_BISECT_DEPTH), &mut ranges)?;
    Ok(ranges.readable)
}

/// Finds the readable metadata records, checking each one-byte key prefix separately. Damage to saved Merkle
/// trees, change logs or key indexes doesn't count as a loss, because they can be rebuilt.
fn readable_records(store: &dyn Store) -> Result<MetaRecords, StoreError> {
    let mut records = MetaRecords::default();
    if is_readable(store, Keyspace::Meta, &full_range())? {
        records.ranges.readable.push(full_range());
        return Ok(records);
    }
    let rebuildable = [snapshot_rows(), change_log_rows(), key_index_rows()];
    for prefix in 0..=u8::MAX {
        let range = KeyRange { from: vec![prefix].into(), to: vec![prefix].into() };
        if is_readable(store, Keyspace::Meta, &range)? {
            records.ranges.readable.push(range);
        } else {
            records.is_lost |= !rebuildable.iter().any(|rows| rows.from.starts_with(&range.from));
            records.ranges.unreadable.push(range);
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
    for range in &report.records.ranges.readable {
        copy_range(store, copy, Keyspace::Meta, range)?;
    }
    for range in &report.hints.readable {
        let count = copy_readable(store, copy, Keyspace::Hints, range)?.len();
        if count > 0 {
            tracing::warn!(
                count,
                "damaged hints are lost: their owners get the writes from other replicas"
            );
        }
    }
    let kinds = [&report.intact, &report.refilled, &report.partial, &report.sifted];
    let total: usize = kinds.map(Vec::len).iter().sum();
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
    for range in &report.sifted {
        log_progress();
        copy_remains(store, copy, range)?;
    }
    Ok(())
}

/// Copies the objects that a damaged block spans, but hasn't touched.
fn copy_remains(store: &dyn Store, copy: &dyn Store, range: &KeyRange) -> Result<(), StoreError> {
    let mut sieve =
        Sieve::new(|key: &StoreKey| store.get_remaining(Keyspace::Objects, key.as_bytes()));
    let mut batch = Batch::new();
    let mut bytes = 0;
    for key in store.remains(Keyspace::Objects, range)? {
        let key = StoreKey::from_bytes(key?).detached();
        match sieve.sift(&key)? {
            Sifted::Keep(record) => {
                bytes += key.as_bytes().len() + record.len();
                batch.put(Keyspace::Objects, key.as_bytes().clone(), record);
            }
            Sifted::Quarantine(lost) => {
                bytes += lost.as_bytes().len();
                mark_quarantined(&mut batch, &lost);
            }
            Sifted::Drop => {}
        }
        if bytes >= MAX_BATCH_BYTES {
            copy.write(&[std::mem::take(&mut batch)])?;
            bytes = 0;
        }
    }
    copy.write(&[batch])
}

/// Records the losses in the copy, and syncs it.
fn record_losses(
    copy: &dyn Store,
    report: &DamageReport,
    identity: &Identity,
) -> Result<(), StoreError> {
    for range in outdated_records(report, identity) {
        copy.drop_range(Keyspace::Meta, &range)?;
    }
    copy.write(&[loss_record(copy, report, identity)?])?;
    copy.sync()
}

/// The metadata that a salvage drops although it is readable.
fn outdated_records(report: &DamageReport, identity: &Identity) -> Vec<KeyRange> {
    // A reader can detect a missing log or index, but not a missing entry.
    let mut ranges = vec![change_log_rows(), key_index_rows()];
    for (partition, treatment) in &report.damaged {
        // The refill covers these objects. If all owners are refilled, healing them would block the other refills.
        if let (SalvageAction::Refill, Some(ring)) = (treatment, identity.ring()) {
            let (first, last) = ring.partitions.range_of(*partition);
            ranges.push(quarantine_rows(&StoreKey::range(first, last)));
        }
    }
    ranges
}

/// The batch that records each damaged partition's `SalvageAction`.
fn loss_record(
    store: &dyn Store,
    report: &DamageReport,
    identity: &Identity,
) -> Result<Batch, StoreError> {
    let mut rounds = Rounds::default();
    rounds.load(|_| true, store)?;
    let recorded = identity.highest_round().get();
    let now = system_time();
    let mut batch = Batch::new();
    for (partition, treatment) in &report.damaged {
        treatment.record(*partition, &rounds, recorded, now, &mut batch);
    }
    if needs_acceptance(report, identity) {
        batch.append(owner::renew(store, identity)?);
    }
    Ok(batch)
}

#[cfg(test)]
mod tests;
