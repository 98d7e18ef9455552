//! Offline acceptance of data loss, for when no other replica has a stopped node's lost data (safety rule 19,
//! lost data).

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use stator_core::protocol::store::{Batch, Keyspace, Store, StoreError};
use stator_core::replica::salvage::Ownership;
use stator_core::replica::{
    StoreKey, change_log_rows, drop_lost_objects, key_index_rows, mark_quarantined,
};
use stator_store::{DiskSettings, find_damaged_values};

use super::{Loss, ownership, salvage};
use crate::error::StartError;
use crate::first_release;
use crate::identity::{DataDir, Identity};
use crate::owner::open_claimed;

/// The loss that [`accept_loss`] has found. The caller lists the objects before it drops them, so that no interruption
/// loses their names.
#[must_use]
pub struct AcceptedLoss {
    /// Where the damaged files were set aside, if any were.
    pub quarantine_path: Option<PathBuf>,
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

/// Accepts data loss in the partitions that only this stopped node owns, so that it can restart with whatever
/// is still readable.
pub fn accept_loss(path: &Path) -> Result<AcceptedLoss, StartError> {
    let data_dir = DataDir::lock_existing(path)?;
    let identity = Identity::peek(&data_dir.identity())?;
    let Some(ownership) = ownership(&identity).filter(Ownership::has_sole_partition) else {
        return Err(StartError::Config(format!(
            "the node of {} has no data that other replicas lack: start it, and they refill what it has lost",
            path.display()
        )));
    };
    data_dir.resume_salvage()?;
    first_release::convert_store(&data_dir)?;
    let settings = DiskSettings::default();
    let opened = open_claimed(&data_dir, &identity, &settings)?;
    let (store, quarantine_path) =
        salvage(opened, Loss::Accepted, &settings, &data_dir, &identity)?;
    let store_error = |source| StartError::Store { path: data_dir.store(), source };
    // A copy has read all values already.
    if quarantine_path.is_none() {
        quarantine_damaged_values(&*store, ownership).map_err(store_error)?;
    }
    // An interrupted run may have made the copy, and not reported it.
    let quarantine_path =
        quarantine_path.or_else(|| data_dir.store_quarantined_after(identity.store_boot));
    let mut removal = Batch::new();
    let lost = drop_lost_objects(&*store, ownership, &mut removal).map_err(store_error)?;
    Ok(AcceptedLoss { quarantine_path, lost, removal, store, data_dir })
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
