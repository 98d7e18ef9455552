//! Declares that the data directory of a stopped node was restored from a copy (rule 19, lost data).

use std::path::{Path, PathBuf};

use stator_core::protocol::mark::RunHistory;
use stator_core::protocol::store::{Store, StoreError};
use stator_core::replica::Rounds;
use stator_core::ring::Ring;
use stator_store::{DiskEngine, DiskSettings, open_on_disk};

use crate::clock::system_time;
use crate::error::StartError;
use crate::identity::{DataDir, Identity};
use crate::owner;
use crate::salvage::{Loss, ownership, salvage};

/// What was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// This node alone. The other replicas have the newer data.
    Node,
    /// Every node, so that no newer data exists.
    Cluster {
        /// The highest version of a strong key that clients are known to have seen, or 0.
        highest_version: u64,
    },
}

/// What became of the restored store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Restored {
    /// It is used as it is.
    Accepted,
    /// It was moved here, and the other replicas refill an empty one.
    SetAside(PathBuf),
}

pub fn declare_restore(path: &Path, restore: Restore) -> Result<Restored, StartError> {
    let data = DataDir::hold_existing(path)?;
    let mut identity = Identity::look(&data.identity())?;
    data.resume_salvage()?;
    let shown = path.display();
    if !data.has_store() {
        return Err(StartError::Config(format!(
            "{shown} has no store: start the node, and it is refilled"
        )));
    }
    let Restore::Cluster { highest_version } = restore else {
        if ownership(&identity).is_some_and(|it| it.has_sole_partition()) {
            return Err(StartError::Config(format!(
                "no other replica can refill the node of {shown}. To go on with its older data, run \
                 `stator declare-restore --data {shown} --whole-cluster`"
            )));
        }
        return data.set_store_aside(identity.store_boot).map(Restored::SetAside);
    };
    let settings =
        DiskSettings { engine: DiskEngine::detect(&data.store()), ..DiskSettings::default() };
    let opened = open_on_disk(&data.store(), &settings)?;
    let (store, _) = salvage(opened, Loss::NotAccepted, &settings, &data, &identity)?;
    // The identity comes first: a store that is newer than its identity is refused.
    identity.skip_ahead()?;
    accept(&*store, &identity, highest_version)
        .map_err(|source| StartError::Store { path: data.store(), source })?;
    Ok(Restored::Accepted)
}

/// Voids all marks that peers have of the store, and makes strong keys continue above all lost versions.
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
