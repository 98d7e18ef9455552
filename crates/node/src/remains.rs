//! Reads the data directory of a stopped node without changing it, so that data which only a removed
//! node has can be copied back to its cluster.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use stator_core::encoded::EncodedState;
use stator_core::hints::{Hint, HintKey};
use stator_core::identity::NodeId;
use stator_core::object::{ObjectKey, ObjectState};
use stator_core::protocol::store::{KeyRange, Keyspace, ScanItem, Store, StoreError};
use stator_core::replica::{Rounds, StoreKey, decode_record};
use stator_core::token::PartitionCount;
use stator_core::types::Head;
use stator_store::{DiskEngine, DiskSettings, Gap, OpenedStore, open_on_disk};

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
    /// The scans that are left, the current one last.
    scans: Vec<Scan>,
    _data: DataDir,
}

/// One pass over objects or hints. Members have passes of their own, since their heads must come first.
struct Scan {
    keyspace: Keyspace,
    range: KeyRange,
    of_members: bool,
}

/// An object of a stopped node, or a member of a set or a map.
#[derive(Debug)]
pub struct Remnant {
    pub key: ObjectKey,
    /// The object's state, or why it can't be read.
    pub state: Result<ObjectState, String>,
    /// The collection round that the object's partition had reached. If the cluster has no record of the
    /// object and is at a later round, the object may have been deleted.
    pub round: u64,
    /// For a member, the head of its object, unless the node has none that can be read.
    pub head: Option<Head>,
}

impl Remains {
    /// Opens the data directory of a stopped node.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        let data = DataDir::hold_existing(path)?;
        let identity = Identity::look(&data.identity())?;
        let ring = identity.cluster.as_ref().and_then(|(_, facts)| facts.ring.clone());
        let Some(ring) = ring.filter(|_| data.has_store()) else {
            let text = format!("the node of {} has never stored anything", path.display());
            return Err(StartError::Config(text));
        };
        // A store of the old engine is not moved to the new one.
        let settings = DiskSettings { engine: DiskEngine::Fjall, ..DiskSettings::default() };
        let OpenedStore { store, gap, .. } = open_on_disk(&data.store(), &settings)?;
        let mut rounds = Rounds::default();
        let failed = |source| StartError::Store { path: data.store(), source };
        rounds.load(|_| true, &*store).map_err(failed)?;
        let name = identity.usual_name(false);
        let scans = [true, false].into_iter().flat_map(|of_members| {
            let scan = |keyspace| Scan { keyspace, range: everything(Bytes::new()), of_members };
            [Keyspace::Hints, Keyspace::Objects].map(scan)
        });
        Ok(Self {
            name,
            unreadable: 0,
            gap,
            node: identity.node,
            store,
            rounds,
            partitions: ring.partitions,
            scans: scans.collect(),
            _data: data,
        })
    }

    /// The node's id, as the cluster shows it.
    pub fn id(&self) -> String {
        self.node.to_string()
    }

    /// The next objects; none once all have been read. Members follow in later batches than their heads. Rows
    /// without a readable name are only counted.
    pub fn next_batch(&mut self) -> Result<Vec<Remnant>, StoreError> {
        while let Some(Scan { keyspace, range, of_members }) = self.scans.pop() {
            let rows = self.store.scan(keyspace, &range, AT_ONCE)?;
            let Some(last) = rows.last() else { continue };
            let range = everything([&last.key[..], &[0]].concat().into());
            self.scans.push(Scan { keyspace, range, of_members });
            let mut found = Vec::new();
            for row in rows {
                match self.remnant(keyspace, row) {
                    Some((remnant, _)) if remnant.key.is_member() != of_members => {}
                    Some((remnant, owner)) => {
                        let head = of_members.then(|| self.head(&remnant.key, owner)).flatten();
                        found.push(Remnant { head, ..remnant });
                    }
                    None => self.unreadable += u64::from(!of_members),
                }
            }
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(Vec::new())
    }

    /// The head of a member's object: among the hints for this owner, or else among the node's own objects.
    fn head(&self, member: &ObjectKey, owner: Option<NodeId>) -> Option<Head> {
        let (keyspace, key) = match owner {
            Some(owner) => {
                (Keyspace::Hints, HintKey::new(owner, &member.head()).as_bytes().clone())
            }
            None => (Keyspace::Objects, StoreKey::for_object(&member.head()).as_bytes().clone()),
        };
        let value = Ok(self.store.get(keyspace, &key).ok()??);
        let (head, _) = self.remnant(keyspace, ScanItem { key, value })?;
        Some(Head::from_state(&head.state.ok()?))
    }

    /// Decodes one row, with its owner if it is a hint; none if not even the object's name can be read.
    fn remnant(&self, keyspace: Keyspace, row: ScanItem) -> Option<(Remnant, Option<NodeId>)> {
        let mut owner = None;
        let read = row.value.map_err(|error| error.to_string());
        let (key, state) = match (keyspace, read) {
            (Keyspace::Hints, Ok(value)) => {
                let hint = Hint::decode(&HintKey::from_bytes(row.key), &value).ok()?;
                owner = Some(hint.owner);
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
        let round = self.rounds.get(self.partitions.partition_of(key.token())).0;
        Some((Remnant { key, state, round, head: None }, owner))
    }
}

fn decoded(state: &EncodedState) -> Result<ObjectState, String> {
    state.decode().map_err(|error| error.to_string())
}

fn everything(from: Bytes) -> KeyRange {
    KeyRange { from, to: Bytes::from_static(&[0xff; 16]) }
}
