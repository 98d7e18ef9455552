//! Offline acceptance of data loss, for when no other replica has a stopped node's lost data (safety rule 19,
//! lost data).

use std::path::{Path, PathBuf};

use stator_core::protocol::store::{Batch, Keyspace, Store, StoreError};
use stator_core::replica::salvage::Ownership;
use stator_core::replica::{change_log_rows, drop_lost_objects, key_index_rows};
use stator_store::DiskSettings;

use super::{Loss, ownership, salvage};
use crate::error::StartError;
use crate::first_release;
use crate::identity::{DataDir, Identity};
use crate::owner::open_claimed;

/// The outcome of [`accept_loss`].
#[derive(Debug)]
pub struct AcceptedLoss {
    /// Where the damaged files were set aside, if any were.
    pub quarantine_path: Option<PathBuf>,
    /// The names of the objects known to be lost, which now read as absent.
    pub dropped: Vec<String>,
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
    let dropped = drop_lost(&*store, ownership);
    let dropped = dropped.map_err(|source| StartError::Store { path: data_dir.store(), source })?;
    Ok(AcceptedLoss { quarantine_path, dropped })
}

fn drop_lost(store: &dyn Store, ownership: Ownership<'_>) -> Result<Vec<String>, StoreError> {
    let mut batch = Batch::new();
    let dropped = drop_lost_objects(store, ownership, &mut batch)?;
    if !dropped.is_empty() {
        // The feed has no entries for these deletions, so its readers must start over.
        store.drop_range(Keyspace::Meta, &change_log_rows())?;
        store.drop_range(Keyspace::Meta, &key_index_rows())?;
        store.write(&[batch])?;
        store.sync()?;
    }
    Ok(dropped)
}
