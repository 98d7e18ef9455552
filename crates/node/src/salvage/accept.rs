//! Offline acceptance of data loss, for when no other replica has a stopped node's lost data (safety rule 19,
//! lost data).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use stator_core::protocol::mark::RunHistory;
use stator_core::protocol::store::{Batch, Keyspace, Store, StoreError};
use stator_core::replica::salvage::{Damage, Ownership};
use stator_core::replica::{
    StoreKey, change_log_rows, drop_lost_objects, key_index_rows, mark_quarantined,
};
use stator_store::{DiskSettings, find_damaged_values, open_on_disk};

use super::{DamageReport, Loss, ownership, record_losses, salvage};
use crate::error::{Rollback, StartError};
use crate::first_release;
use crate::identity::{DataDir, Identity};
use crate::owner::find_rollback;

/// The loss that [`accept_loss`] has found. The caller lists the objects before it drops them, so that no interruption
/// loses their names.
#[must_use]
pub struct AcceptedLoss {
    /// Whether there was no store, so that all objects are lost.
    pub was_missing: bool,
    /// Where the damaged files were set aside, if any were.
    pub quarantine_path: Option<PathBuf>,
    /// Whether the node has the only replica of a bucket's keys in partitions that other nodes refill.
    pub has_sole_bucket: bool,
    /// The names of the objects known to be lost.
    pub lost: Vec<String>,
    removal: Batch,
    store: Arc<dyn Store>,
    data_dir: DataDir,
}

impl fmt::Debug for AcceptedLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AcceptedLoss").field("lost", &self.lost).finish_non_exhaustive()
    }
}

impl AcceptedLoss {
    /// Makes the lost objects read as absent.
    pub fn drop_objects(&mut self) -> Result<(), StartError> {
        if self.removal.is_empty() {
            return Ok(());
        }
        write_removal(&*self.store, std::mem::take(&mut self.removal))
            .map_err(|source| StartError::Store { path: self.data_dir.store(), source })
    }
}

/// Accepts the loss of data of which only this stopped node had a copy, so that it can restart with whatever
/// is still readable.
pub fn accept_loss(path: &Path) -> Result<AcceptedLoss, StartError> {
    let data_dir = DataDir::lock_existing(path)?;
    let identity = Identity::peek(&data_dir.identity())?;
    let Some(ownership) = ownership(&identity).filter(Ownership::has_only_copy) else {
        return Err(StartError::Config(format!(
            "the node of {} has no data that other replicas lack: start it, and they refill what it has lost",
            path.display()
        )));
    };
    data_dir.resume_salvage()?;
    first_release::convert_store(&data_dir)?;
    let settings = DiskSettings::default();
    let opened = open_on_disk(&data_dir.store(), &settings)?;
    let store_error = |source| StartError::Store { path: data_dir.store(), source };
    let rollback = find_rollback(&data_dir, &identity, &*opened.store)?;
    let is_damaged = opened.gap.is_some() || opened.suspect_reason.is_some();
    let was_missing = rollback == Some(Rollback::Missing) && !is_damaged;
    let (store, quarantine_path) = if was_missing {
        record_total_loss(&*opened.store, ownership, &identity).map_err(store_error)?;
        (opened.store, None)
    } else {
        salvage(opened, Loss::Accepted, &settings, &data_dir, &identity)?
    };
    // A copy has read all values already.
    if quarantine_path.is_none() {
        quarantine_damaged_values(&*store, ownership).map_err(store_error)?;
    }
    // An interrupted run may have made the copy, and not reported it.
    let quarantine_path =
        quarantine_path.or_else(|| data_dir.store_quarantined_after(identity.store_boot));
    if rollback.is_some() {
        forget_runs(&*store).map_err(store_error)?;
    }
    let mut removal = Batch::new();
    let lost = drop_lost_objects(&*store, ownership, &mut removal).map_err(store_error)?;
    let mut partitions = ownership.ring.partitions.all();
    let has_sole_bucket = partitions.any(|partition| ownership.has_sole_bucket(partition));
    Ok(AcceptedLoss {
        was_missing,
        quarantine_path,
        has_sole_bucket,
        lost,
        removal,
        store,
        data_dir,
    })
}

/// Voids the marks that witnesses remember, which would expose the accepted rollback again.
fn forget_runs(store: &dyn Store) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    RunHistory::load(store)?.clear(&mut batch);
    store.write(&[batch])?;
    store.sync()
}

/// Makes an empty store the node's own. Its rounds start above every version that the lost one may have issued.
fn record_total_loss(
    store: &dyn Store,
    ownership: Ownership<'_>,
    identity: &Identity,
) -> Result<(), StoreError> {
    let action = |partition| (partition, ownership.action(partition, Damage::Keys));
    let damaged = ownership.ring.partitions.all().map(action).collect();
    record_losses(store, &DamageReport { damaged, ..DamageReport::default() }, identity)
}

/// Finds the lost values that no request has met yet, which would otherwise take another stop.
pub(super) fn quarantine_damaged_values(
    store: &dyn Store,
    ownership: Ownership<'_>,
) -> Result<(), StoreError> {
    let partitions = ownership.ring.partitions;
    for partition in partitions.all().filter(|partition| ownership.is_sole_owner(*partition)) {
        let (first, last) = partitions.range_of(partition);
        let mut batch = Batch::new();
        for key in find_damaged_values(store, Keyspace::Objects, &StoreKey::range(first, last))? {
            mark_quarantined(&mut batch, &StoreKey::from_bytes(key));
        }
        if !batch.is_empty() {
            store.write(&[batch])?;
        }
    }
    Ok(())
}

fn write_removal(store: &dyn Store, removal: Batch) -> Result<(), StoreError> {
    // The feed has no entries for these deletions, so its readers must start over.
    store.drop_range(Keyspace::Meta, &change_log_rows())?;
    store.drop_range(Keyspace::Meta, &key_index_rows())?;
    store.write(&[removal])?;
    store.sync()
}
