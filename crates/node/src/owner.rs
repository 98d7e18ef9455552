//! The owner record: the node and cluster that a store belongs to, and the last boot that used it (rule 19,
//! lost data). It prevents a store from running under another identity.
//!
//! The identity also stores the last boot that wrote the record. If the record is behind, the store is a
//! stale copy. If the record is ahead, the identity is a stale copy.

use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use stator_core::identity::{BootNumber, ClusterId, NodeId};
use stator_core::protocol::mark::RunHistory;
use stator_core::protocol::store::{Batch, Keyspace, ReadStore, Store, StoreError};
use stator_core::replica::readable;
use stator_core::shard::StoreCondition;
use stator_store::{DiskSettings, OpenedStore, open_on_disk};

use crate::error::{Rollback, StartError};
use crate::identity::{DataDir, Identity};

const KEY: &[u8] = b"owner";
const FORMAT_VERSION: u8 = 1;
const RECORD_LEN: usize = 1 + 8 + 16 + 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnerRecord {
    pub(crate) node: NodeId,
    /// The node's cluster, or `None` (stored as 0) if it hasn't founded or joined one yet.
    pub(crate) cluster: Option<ClusterId>,
    /// The last boot that used the store.
    pub(crate) boot: BootNumber,
}

impl OwnerRecord {
    pub(crate) fn to_batch(self) -> Batch {
        let mut record = BytesMut::with_capacity(RECORD_LEN);
        record.put_u8(FORMAT_VERSION);
        record.put_u64(self.node.get());
        record.put_u128(self.cluster.map_or(0, ClusterId::get));
        record.put_u64(self.boot.0);
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, Bytes::from_static(KEY), record.freeze());
        batch
    }

    fn read(store: &(impl ReadStore + ?Sized)) -> Result<Option<Self>, StoreError> {
        let Some(mut record) = store.get(Keyspace::Meta, KEY)? else { return Ok(None) };
        if record.len() != RECORD_LEN || record.get_u8() != FORMAT_VERSION {
            return Err(StoreError::Engine(
                "its owner record has a format that this version of Stator does not know"
                    .to_owned(),
            ));
        }
        let node = NodeId::new(record.get_u64());
        let cluster = Some(record.get_u128()).filter(|&bits| bits != 0).map(ClusterId::new);
        Ok(Some(Self { node, cluster, boot: BootNumber(record.get_u64()) }))
    }
}

/// The state of the store at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimOutcome {
    /// The store that this node used before.
    Existing,
    /// The node's first store, which is empty.
    New,
    /// An empty store that replaces a lost one.
    Lost,
}

impl ClaimOutcome {
    pub(crate) fn store_condition(self) -> StoreCondition {
        match self {
            Self::Existing | Self::New => StoreCondition::Intact,
            Self::Lost => StoreCondition::Lost,
        }
    }
}

/// Checks that the store belongs to the identity, and durably marks it as used by this boot.
pub(crate) fn claim(
    data_dir: &DataDir,
    identity: &mut Identity,
    store: &dyn Store,
) -> Result<ClaimOutcome, StartError> {
    let store_error = |source| StartError::Store { path: data_dir.store(), source };
    let outcome = match OwnerRecord::read(store).map_err(store_error)? {
        Some(owner) => {
            check_owner(data_dir, identity, owner)?;
            check_boot(data_dir, identity, owner)?;
            ClaimOutcome::Existing
        }
        None if identity.had_store() => ClaimOutcome::Lost,
        None => ClaimOutcome::New,
    };
    let cluster = identity.cluster.as_ref().map(|(cluster, _)| *cluster);
    let owner = OwnerRecord { node: identity.node, cluster, boot: identity.boot };
    let mut batch = owner.to_batch();
    RunHistory::load(store).map_err(store_error)?.start_run(identity.boot, &mut batch);
    if outcome == ClaimOutcome::Lost
        && let Some((_, facts)) = identity.cluster.as_ref()
        && let Some(ring) = &facts.ring
    {
        let old_ring = facts.active_change().map(|(_, old_ring)| old_ring.as_ref());
        // Mark the loss in the same batch as the owner record. Otherwise a crash between the two writes would
        // make the store look complete.
        readable::mark_lost(&mut batch, ring, old_ring, identity.node);
    }
    store.write(&[batch]).map_err(store_error)?;
    store.sync().map_err(store_error)?;
    identity.record_store_boot()?;
    Ok(outcome)
}

/// Opens a stopped node's store. Fails if it is another node's, is missing, or was never claimed, as in the mount point of a
/// missing disk.
pub(crate) fn open_claimed(
    data_dir: &DataDir,
    identity: &Identity,
    settings: &DiskSettings,
) -> Result<OpenedStore, StartError> {
    let path = data_dir.store();
    if stator_store::exists_in(&path) {
        let opened = open_on_disk(&path, settings)?;
        let is_damaged = opened.gap.is_some() || opened.suspect_reason.is_some();
        let record = OwnerRecord::read(&*opened.store);
        if let Ok(Some(owner)) = record {
            check_owner(data_dir, identity, owner)?;
        }
        if is_damaged || !matches!(record, Ok(None)) {
            return Ok(opened);
        }
    }
    let advice = match data_dir.quarantined_stores().first() {
        Some(aside) => format!("to use {}, give it that name", aside.display()),
        None => "check that its disk is mounted, and that no file was moved away".to_owned(),
    };
    Err(StartError::Config(format!("{} has no store: {advice}", path.display())))
}

/// Checks that a store isn't another node's, and finds out whether it is behind the identity. An unreadable record is
/// left to the salvage.
pub(crate) fn find_rollback(
    data_dir: &DataDir,
    identity: &Identity,
    store: &dyn Store,
) -> Result<Option<Rollback>, StartError> {
    let Ok(record) = OwnerRecord::read(store) else { return Ok(None) };
    let Some(owner) = record else { return Ok(identity.had_store().then_some(Rollback::Missing)) };
    check_owner(data_dir, identity, owner)?;
    let next_boot = BootNumber(identity.boot.0 + 1);
    let lacks_syncs = RunHistory::load(store)
        .is_ok_and(|runs| runs.is_behind(next_boot, identity.saved_mark().get()));
    Ok((owner.boot < identity.store_boot || lacks_syncs).then_some(Rollback::Older))
}

/// Whether the store's owner record is readable, so that [`open_claimed`] has checked it.
pub(crate) fn has_record(store: &dyn Store) -> bool {
    matches!(OwnerRecord::read(store), Ok(Some(_)))
}

/// Whether [`claim`] would meet damage.
pub(crate) fn has_damaged_records(store: &dyn Store) -> bool {
    let result = OwnerRecord::read(store).and_then(|_| RunHistory::load(store));
    matches!(result, Err(StoreError::Corrupt { .. } | StoreError::Damaged(_)))
}

/// Rewrites the owner record after an operator has accepted data loss. The latest record may be among the
/// lost writes, in which case the store would otherwise be quarantined as a stale copy.
pub(crate) fn renew(store: &dyn Store, identity: &Identity) -> Result<Batch, StoreError> {
    let cluster = identity.cluster.as_ref().map(|(cluster, _)| *cluster);
    let expected = OwnerRecord { node: identity.node, cluster, boot: identity.store_boot };
    let owner = OwnerRecord::read(store)?.unwrap_or(expected);
    Ok(OwnerRecord { boot: owner.boot.max(expected.boot), ..owner }.to_batch())
}

/// Rewrites the record of a restored store, so that it is accepted whether it is older or newer than the
/// identity. Returns `None` for an empty store.
pub(crate) fn adopt(store: &dyn Store, identity: &Identity) -> Result<Option<Batch>, StoreError> {
    Ok(OwnerRecord::read(store)?
        .map(|owner| OwnerRecord { boot: identity.boot, ..owner }.to_batch()))
}

fn check_owner(
    data_dir: &DataDir,
    identity: &Identity,
    owner: OwnerRecord,
) -> Result<(), StartError> {
    let store: PathBuf = data_dir.store();
    if owner.node != identity.node {
        let (theirs, ours) = (owner.node, identity.node);
        return Err(StartError::OtherNodesStore {
            store,
            identity: data_dir.identity(),
            theirs,
            ours,
        });
    }
    match (owner.cluster, &identity.cluster) {
        (Some(theirs), Some((ours, _))) if theirs != *ours => {
            return Err(StartError::OtherClustersStore { store, theirs, ours: *ours });
        }
        (Some(theirs), None) => {
            let path = data_dir.identity().join("cluster");
            let reason = format!("it is missing, and the store belongs to cluster {theirs}");
            return Err(StartError::DamagedIdentity { path, reason });
        }
        _ => {}
    }
    Ok(())
}

fn check_boot(
    data_dir: &DataDir,
    identity: &Identity,
    owner: OwnerRecord,
) -> Result<(), StartError> {
    if owner.boot < identity.store_boot {
        let (actual, expected) = (owner.boot, identity.store_boot);
        return Err(StartError::OlderStore { store: data_dir.store(), actual, expected });
    }
    // The identity's boot number has already been incremented, so the store's must be strictly lower.
    if owner.boot >= identity.boot {
        let actual = BootNumber(identity.boot.0 - 1);
        let identity = data_dir.identity();
        return Err(StartError::OlderIdentity { identity, actual, expected: owner.boot });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
