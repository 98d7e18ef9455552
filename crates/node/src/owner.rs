//! The owner record: it names the node and cluster that a store belongs to and the start in which it was
//! last used (rule 19, lost data), so that a store never runs under another identity.
//!
//! The node's identity remembers the last start in which the record was written. If the record has an
//! earlier start, the store is an old copy. If it has a later one, the identity is.

use std::path::PathBuf;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use stator_core::identity::{BootNumber, ClusterId, NodeId};
use stator_core::protocol::mark::RunHistory;
use stator_core::protocol::store::{Batch, Keyspace, ReadStore, Store, StoreError};
use stator_core::replica::readable;
use stator_core::shard::StoreCondition;

use crate::error::StartError;
use crate::identity::{DataDir, Identity};

const KEY: &[u8] = b"owner";
const FORMAT: u8 = 1;
const LEN: usize = 1 + 8 + 16 + 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    pub(crate) node: NodeId,
    /// The node's cluster; none before it has one (0 on disk).
    pub(crate) cluster: Option<ClusterId>,
    /// The start in which the store was last used.
    pub(crate) boot: BootNumber,
}

impl Owner {
    pub(crate) fn batch(&self) -> Batch {
        let mut record = BytesMut::with_capacity(LEN);
        record.put_u8(FORMAT);
        record.put_u64(self.node.get());
        record.put_u128(self.cluster.map_or(0, ClusterId::get));
        record.put_u64(self.boot.0);
        let mut batch = Batch::new();
        batch.put(Keyspace::Meta, Bytes::from_static(KEY), record.freeze());
        batch
    }

    fn read(store: &(impl ReadStore + ?Sized)) -> Result<Option<Self>, StoreError> {
        let Some(mut record) = store.get(Keyspace::Meta, KEY)? else { return Ok(None) };
        if record.len() != LEN || record.get_u8() != FORMAT {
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

/// What a start found in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// The store that this node used before.
    Ours,
    /// An empty store, for a node that never had another.
    New,
    /// An empty store, for a node that had one before and has lost it.
    Lost,
}

impl Found {
    pub(crate) fn standing(self) -> StoreCondition {
        match self {
            Self::Ours | Self::New => StoreCondition::Intact,
            Self::Lost => StoreCondition::Lost,
        }
    }
}

/// Checks that the store belongs to the identity, and durably marks it as used in this start.
pub(crate) fn claim(
    data: &DataDir,
    identity: &mut Identity,
    store: &dyn Store,
) -> Result<Found, StartError> {
    let failed = |source| StartError::Store { path: data.store(), source };
    let found = match Owner::read(store).map_err(failed)? {
        Some(owner) => {
            check(data, identity, owner)?;
            Found::Ours
        }
        None if identity.had_store() => Found::Lost,
        None => Found::New,
    };
    let cluster = identity.cluster.as_ref().map(|(cluster, _)| *cluster);
    let owner = Owner { node: identity.node, cluster, boot: identity.boot };
    let mut batch = owner.batch();
    RunHistory::load(store).map_err(failed)?.start_run(identity.boot, &mut batch);
    if found == Found::Lost
        && let Some((_, facts)) = identity.cluster.as_ref()
        && let Some(ring) = &facts.ring
    {
        let left = facts.active_change().map(|(_, left)| left.as_ref());
        // In the same batch as the owner record: after a crash between the two, the store would pass for
        // complete.
        readable::mark_lost(&mut batch, ring, left, identity.node);
    }
    store.write(&[batch]).map_err(failed)?;
    store.sync().map_err(failed)?;
    identity.store_is_marked()?;
    Ok(found)
}

/// The record for a store whose loss an operator has accepted. The newest record may be among the lost writes, and the
/// store would then be set aside as an old copy.
pub(crate) fn renew(store: &dyn Store, identity: &Identity) -> Result<Batch, StoreError> {
    let cluster = identity.cluster.as_ref().map(|(cluster, _)| *cluster);
    let ours = Owner { node: identity.node, cluster, boot: identity.store_boot };
    let owner = Owner::read(store)?.unwrap_or(ours);
    Ok(Owner { boot: owner.boot.max(ours.boot), ..owner }.batch())
}

/// The record for a restored store that is to be used, whether it is older or newer than the identity; none for an empty
/// store.
pub(crate) fn adopt(store: &dyn Store, identity: &Identity) -> Result<Option<Batch>, StoreError> {
    Ok(Owner::read(store)?.map(|owner| Owner { boot: identity.boot, ..owner }.batch()))
}

fn check(data: &DataDir, identity: &Identity, owner: Owner) -> Result<(), StartError> {
    let store: PathBuf = data.store();
    if owner.node != identity.node {
        let (theirs, ours) = (owner.node, identity.node);
        return Err(StartError::OtherNodesStore { store, identity: data.identity(), theirs, ours });
    }
    match (owner.cluster, &identity.cluster) {
        (Some(theirs), Some((ours, _))) if theirs != *ours => {
            return Err(StartError::OtherClustersStore { store, theirs, ours: *ours });
        }
        (Some(theirs), None) => {
            let path = data.identity().join("cluster");
            let why = format!("it is missing, and the store belongs to cluster {theirs}");
            return Err(StartError::DamagedIdentity { path, why });
        }
        _ => {}
    }
    if owner.boot < identity.store_boot {
        let (found, expected) = (owner.boot, identity.store_boot);
        return Err(StartError::OlderStore { store, found, expected });
    }
    // The identity has already counted this start, so the store has seen the previous one at most.
    if owner.boot >= identity.boot {
        let found = BootNumber(identity.boot.0 - 1);
        let identity = data.identity();
        return Err(StartError::OlderIdentity { identity, found, expected: owner.boot });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
