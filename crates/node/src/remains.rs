//! Reads the data directory of a stopped node without changing it, so that data which only a removed
//! node has can be copied back to its cluster.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use stator_core::hints::{Hint, HintKey};
use stator_core::identity::NodeId;
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::message::EncodedState;
use stator_core::protocol::store::{KeyRange, Keyspace, ScanItem, Store, StoreError};
use stator_core::replica::{Rounds, StoreKey, decode_record};
use stator_core::token::PartitionCount;
use stator_store::{DiskEngine, DiskSettings, Gap, Opened, open_on_disk};

use crate::error::StartError;
use crate::identity::{DataDir, Identity};

/// How many objects are read at a time.
const AT_ONCE: usize = 64;

/// A stopped node's objects, and the hints that it stored for other nodes.
pub struct Remains {
    pub name: String,
    /// How many objects and hints were left out so far because not even their names can be read.
    pub unreadable: u64,
    /// A gap in the store's log: the writes in it are neither read nor counted.
    pub gap: Option<Gap>,
    node: NodeId,
    store: Arc<dyn Store>,
    rounds: Rounds,
    partitions: PartitionCount,
    place: Option<(Keyspace, KeyRange)>,
    _data: DataDir,
}

/// An object of a stopped node.
#[derive(Debug)]
pub struct Remnant {
    pub key: ObjectKey,
    /// The object's state, or why it can't be read.
    pub state: Result<ObjectState, String>,
    /// The collection round that the object's partition had reached. If the cluster has no record of the
    /// object and is at a later round, the object may have been deleted.
    pub round: u64,
}

impl Remains {
    /// Opens the data directory of a stopped node.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let data = DataDir::hold_existing(path)?;
        let identity = Identity::look(&data.identity())?;
        let ring = identity.cluster.as_ref().and_then(|(_, facts)| facts.ring.clone());
        let Some(ring) = ring.filter(|_| data.store().exists()) else {
            let text = format!("the node of {} has never stored anything", path.display());
            return Err(StartError::Config(text));
        };
        // A store of the old engine is not moved to the new one.
        let settings = DiskSettings { engine: DiskEngine::Fjall, ..DiskSettings::default() };
        let Opened { store, gap, .. } = open_on_disk(&data.store(), &settings)?;
        let mut rounds = Rounds::default();
        let failed = |source| StartError::Store { path: data.store(), source };
        rounds.load(|_| true, &*store).map_err(failed)?;
        let name = identity.usual_name(false);
        let place = Some((Keyspace::Objects, everything(Bytes::new())));
        Ok(Self {
            name,
            unreadable: 0,
            gap,
            node: identity.node,
            store,
            rounds,
            partitions: ring.partitions,
            place,
            _data: data,
        })
    }

    /// The node's id, as the cluster shows it.
    pub fn id(&self) -> String {
        self.node.to_string()
    }

    /// The next objects; none once all have been read. Those without a readable name are only counted.
    pub fn next_batch(&mut self) -> Result<Vec<Remnant>, StoreError> {
        while let Some((keyspace, range)) = self.place.take() {
            let rows = self.store.scan(keyspace, &range, AT_ONCE)?;
            let Some(last) = rows.last() else {
                if keyspace == Keyspace::Objects {
                    self.place = Some((Keyspace::Hints, everything(Bytes::new())));
                }
                continue;
            };
            self.place = Some((keyspace, everything([&last.key[..], &[0]].concat().into())));
            let all = rows.len();
            let found: Vec<Remnant> =
                rows.into_iter().filter_map(|row| self.remnant(keyspace, row)).collect();
            self.unreadable += (all - found.len()) as u64;
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    /// Decodes one row; none if not even the object's name can be read.
    fn remnant(&self, keyspace: Keyspace, row: ScanItem) -> Option<Remnant> {
        let read = row.value.map_err(|error| error.to_string());
        let (key, state) = match (keyspace, read) {
            (Keyspace::Hints, Ok(value)) => {
                let hint = Hint::decode(&HintKey::from_bytes(row.key), &value).ok()?;
                (hint.key, decoded(&hint.state))
            }
            (_, Ok(value)) => {
                let (key, state) = decode_record(&StoreKey::from_bytes(row.key), &value).ok()?;
                (key, decoded(&state))
            }
            (Keyspace::Hints, Err(_)) => return None,
            (_, Err(why)) => {
                // The name is in the store's key, unless it is too long for that.
                let (key, _) = decode_record(&StoreKey::from_bytes(row.key), &Bytes::new()).ok()?;
                (key, Err(why))
            }
        };
        let round = self.rounds.of(self.partitions.partition_of(key.token())).0;
        Some(Remnant { key, state, round })
    }
}

fn decoded(state: &EncodedState) -> Result<ObjectState, String> {
    state.decode().map_err(|error| error.to_string())
}

fn everything(from: Bytes) -> KeyRange {
    KeyRange { from, to: Bytes::from_static(&[0xff; 16]) }
}
