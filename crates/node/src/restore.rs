//! Declares that the data directory of a stopped node was restored from a copy (rule 19, lost data).

use std::path::{Path, PathBuf};

use stator_core::protocol::mark::RunHistory;
use stator_core::protocol::store::{Store, StoreError};
use stator_core::quote::shell_path;
use stator_core::replica::Rounds;
use stator_core::ring::Ring;
use stator_store::{DiskSettings, open_on_disk};

use crate::clock::system_time;
use crate::error::StartError;
use crate::first_release;
use crate::identity::{DataDir, Identity, SavedTime};
use crate::owner;
use crate::salvage::{Loss, ownership, salvage};

/// The scope of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreScope {
    /// Only this node was restored, so the other replicas have the newer data.
    Node,
    /// Every node was restored, so no newer data exists.
    Cluster {
        /// The highest strong key version that any client is known to have seen, or 0.
        highest_version: u64,
    },
}

/// How the restored store was handled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreOutcome {
    /// The store is used unchanged.
    Accepted,
    /// The store was moved to this path. The node starts with an empty store, which the other replicas
    /// refill.
    Quarantined(PathBuf),
}

pub fn declare_restore(path: &Path, scope: RestoreScope) -> Result<RestoreOutcome, StartError> {
    let data_dir = DataDir::lock_existing(path)?;
    let mut identity = Identity::peek(&data_dir.identity())?;
    data_dir.resume_salvage()?;
    let dir = path.display();
    if !data_dir.has_store() {
        return Err(StartError::Config(format!(
            "{dir} has no store: start the node, and it is refilled"
        )));
    }
    let RestoreScope::Cluster { highest_version } = scope else {
        if ownership(&identity).is_some_and(|ownership| ownership.has_sole_partition()) {
            return Err(StartError::Config(format!(
                "no other replica can refill the node of {dir}. To go on with its older data, run \
                 `stator declare-restore --data {} --whole-cluster`",
                shell_path(path)
            )));
        }
        return data_dir.quarantine_store(identity.store_boot).map(RestoreOutcome::Quarantined);
    };
    first_release::convert_store(&data_dir)?;
    let settings = DiskSettings::default();
    let opened = open_on_disk(&data_dir.store(), &settings)?;
    let (store, _) = salvage(opened, Loss::NotAccepted, &settings, &data_dir, &identity)?;
    // Update the identity first, because a store that is newer than its identity would be refused.
    identity.skip_ahead()?;
    identity.record_restore()?;
    SavedTime::last_rollback(data_dir.identity())
        .set(system_time())
        .map_err(|error| StartError::unwritable(&data_dir.identity(), error))?;
    accept(&*store, &identity, highest_version)
        .map_err(|source| StartError::Store { path: data_dir.store(), source })?;
    Ok(RestoreOutcome::Accepted)
}

/// Accepts a restored store. Invalidates the sync marks that peers hold for it, and ensures that new versions
/// of strong keys exceed all versions lost in the restore.
fn accept(store: &dyn Store, identity: &Identity, highest_version: u64) -> Result<(), StoreError> {
    let Some(mut batch) = owner::adopt(store, identity)? else { return Ok(()) };
    RunHistory::load(store)?.clear(&mut batch);
    let mut rounds = Rounds::default();
    rounds.load(|_| true, store)?;
    let partitions = identity.ring().into_iter().flat_map(|ring: &Ring| ring.partitions.all());
    rounds.skip_restored(&mut batch, partitions, system_time(), highest_version);
    store.write(&[batch])?;
    store.sync()
}
