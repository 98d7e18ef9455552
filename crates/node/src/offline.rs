//! Reads a node's data directory without modifying it, so that a rescue can send its rows.

use std::path::{Path, PathBuf};
use std::sync::Weak;

use stator_core::offline::OfflineRows;
use stator_core::protocol::store::{Store, StoreError};
use stator_store::{DiskSettings, Gap, OpenedStore, file_system};

use crate::error::StartError;
use crate::identity::{DataDir, Identity};
use crate::owner::{self, open_claimed};
use crate::salvage::readable_ranges;

/// A stopped node's data directory.
pub struct OfflineStore {
    pub name: String,
    pub rows: OfflineRows,
    /// A gap in the store's log, if any.
    pub gap: Option<Gap>,
    /// Whether the store is known to be this node's. Damage can hide that.
    pub has_known_owner: bool,
    data_dir: DataDir,
}

impl OfflineStore {
    /// Opens the data directory of a stopped node.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let data_dir = DataDir::lock_existing(path)?;
        let identity = Identity::peek(&data_dir.identity())?;
        let facts = identity.cluster.as_ref().map(|(_, facts)| facts);
        let Some((facts, ring)) = facts.and_then(|facts| Some((facts, facts.ring.clone()?))) else {
            let message = format!("the node of {} has never stored anything", path.display());
            return Err(StartError::Config(message));
        };
        let settings = DiskSettings::default();
        let OpenedStore { store, gap, .. } = open_claimed(&data_dir, &identity, &settings)?;
        let has_known_owner = owner::has_record(&*store);
        let rows = OfflineRows::new(identity.node, ring, facts, store, readable_ranges);
        let mut rows =
            rows.map_err(|source| StartError::Store { path: data_dir.store(), source })?;
        rows.has_gap = gap.is_some();
        Ok(Self { name: identity.default_name(false), rows, gap, has_known_owner, data_dir })
    }

    /// The directory's earlier stores, which are not read.
    pub fn quarantined_stores(&self) -> Vec<PathBuf> {
        self.data_dir.quarantined_stores()
    }
}

/// The store of a running node that was removed, and so no longer writes objects.
pub struct OwnStore {
    identity_dir: PathBuf,
    store: Weak<dyn Store>,
}

impl OwnStore {
    pub(crate) const fn new(identity_dir: PathBuf, store: Weak<dyn Store>) -> Self {
        Self { identity_dir, store }
    }

    /// Starts reading all rows.
    pub fn rows(&self) -> Result<OfflineRows, StoreError> {
        let unavailable = |reason: String| StoreError::Engine(reason);
        let identity =
            Identity::peek(&self.identity_dir).map_err(|error| unavailable(error.to_string()))?;
        let store =
            self.store.upgrade().ok_or_else(|| unavailable("the node has stopped".to_owned()))?;
        let (_, facts) = identity.cluster.as_ref().expect("a removed node knows its cluster");
        let ring =
            facts.ring.clone().ok_or_else(|| unavailable("the node knows no ring".to_owned()))?;
        OfflineRows::new(identity.node, ring, facts, store, readable_ranges)
    }
}

/// Whether the node of this data directory has founded or joined a cluster. A damaged identity counts as one, since
/// the start explains that better.
pub fn knows_cluster(path: &Path) -> bool {
    let directory = path.join("identity");
    file_system::exists(&directory)
        && Identity::peek(&directory).map_or(true, |identity| identity.cluster.is_some())
}
