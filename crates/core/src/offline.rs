//! Reads a stopped node's rows, in the order and with the context that a rescue needs.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::bucket::BucketFact;
use crate::encoded::EncodedState;
use crate::feature::DataFormat;
use crate::hints::{Hint, HintKey};
use crate::identity::{ClusterId, NodeId};
use crate::lifecycle::Lifecycles;
use crate::membership::facts::Facts;
use crate::object::{BucketName, ObjectKey, ObjectState, StrongState};
use crate::protocol::store::{KeyRange, Keyspace, ReadStore, ScanItem, StoreError};
use crate::replica::readable::has_lost_partition;
use crate::replica::{Rounds, StoreKey, decode_record, quarantine_rows};
use crate::ring::{Ring, RingVersion};
use crate::time::Stamp;
use crate::token::Token;
use crate::types::{Head, last_exact_delete, member_value};

/// Finds the ranges of a damaged store whose keys are all readable, in ascending order.
pub type ReadableRanges = fn(&dyn ReadStore, Keyspace) -> Result<Vec<KeyRange>, StoreError>;

/// The number of rows per scan.
const SCAN_BATCH_SIZE: usize = 64;

/// A stopped node's objects, and the hints that it stored for other nodes.
pub struct OfflineRows {
    pub cluster: ClusterId,
    /// The number of objects and hints skipped so far because even their keys are unreadable.
    pub unreadable: u64,
    /// Whether the store's log has a gap. Its writes are neither returned nor counted in `unreadable`.
    pub has_gap: bool,
    /// Why a range of rows was skipped, if any has been so far. They are not counted in `unreadable` either.
    pub damage: Option<String>,
    has_nameless_rows: bool,
    node: NodeId,
    store: Arc<dyn ReadStore>,
    rounds: Rounds,
    lifecycles: Lifecycles,
    buckets: BTreeMap<BucketName, BucketFact>,
    ring: Arc<Ring>,
    /// The ring before `ring`, if data was still moving, or if `ring` has removed the node.
    previous_ring: Option<Arc<Ring>>,
    /// The newest format that every member of `ring` had reported.
    common_format: DataFormat,
    /// A stack of the remaining scans, with the current one on top.
    scans: Vec<Scan>,
    /// The last set or map that was searched for a live member, and whether it is empty. Its rows lie together.
    last_search: Option<(ObjectKey, bool)>,
    readable_ranges: ReadableRanges,
}

/// A part of one pass over objects or hints.
struct Scan {
    keyspace: Keyspace,
    pass: Pass,
    range: KeyRange,
    /// Whether the range lies between damaged ones, and has been read once already.
    is_checked: bool,
}

/// The kinds of rows, in the order of their rescue: a head's outcome depends on its removals, and a member's on its head.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Removals,
    Heads,
    Members,
}

impl Pass {
    fn includes(self, object: &OfflineObject) -> bool {
        let may_have_removal = |state: &ObjectState| {
            member_value(state, Stamp::default())
                .is_none_or(|value| value.kind().container().is_some())
        };
        match self {
            Self::Removals => {
                object.key.is_member() && object.state.as_ref().ok().is_none_or(may_have_removal)
            }
            Self::Heads => !object.key.is_member(),
            Self::Members => object.key.is_member(),
        }
    }
}

/// An object, or a member of a set or map, read from a stopped node.
#[derive(Debug)]
pub struct OfflineObject {
    pub key: ObjectKey,
    /// The object's state, or why it can't be read.
    pub state: Result<ObjectState, String>,
    /// The collection round that the object's partition had reached. If the cluster has no record of the
    /// object and is at a later round, the object may have been deleted.
    pub round: u64,
    /// For a member, the head of its object, if this node has it.
    pub head: Option<Head>,
    /// For a strong key, the highest fencing token that it has seen.
    pub fence: Option<u64>,
    /// Whether this is the head of a set or map of which the node has no member.
    pub is_empty: bool,
    /// Whether this is a removed member of a set or map that was replaced: deleted, and given other members.
    pub is_replaced: bool,
}

impl OfflineRows {
    /// Opens the store of a node whose newest ring is `ring`.
    pub fn new(
        node: NodeId,
        ring: Arc<Ring>,
        facts: &Facts,
        store: Arc<dyn ReadStore>,
        readable_ranges: ReadableRanges,
    ) -> Result<Self, StoreError> {
        let mut rounds = Rounds::default();
        // A round that can't be read counts as zero, which only makes more rows doubtful.
        let damage = match rounds.load(|_| true, &*store) {
            Ok(()) => None,
            Err(error @ (StoreError::Damaged(_) | StoreError::Corrupt { .. })) => {
                Some(error.to_string())
            }
            Err(error) => return Err(error),
        };
        let scans = [Pass::Members, Pass::Heads, Pass::Removals].into_iter().flat_map(|pass| {
            let range = StoreKey::range(Token::new(0), Token::new(u128::MAX));
            let scan = |keyspace| Scan { keyspace, pass, range: range.clone(), is_checked: false };
            [Keyspace::Hints, Keyspace::Objects].map(scan)
        });
        let needs_previous = !facts.is_settled(ring.version) || ring.removed.contains(&node);
        let previous_ring = if needs_previous { facts.change.previous.clone() } else { None };
        Ok(Self {
            cluster: ring.cluster,
            unreadable: 0,
            has_gap: false,
            damage,
            has_nameless_rows: false,
            node,
            store,
            rounds,
            lifecycles: facts.lifecycles(),
            buckets: facts.buckets.clone(),
            common_format: facts.common_format(),
            ring,
            previous_ring,
            scans: scans.collect(),
            last_search: None,
            readable_ranges,
        })
    }

    /// The node's id, as the cluster shows it.
    pub fn id(&self) -> String {
        self.node.to_string()
    }

    /// Whether the node's own ring has removed the member with this id.
    pub fn has_removed(&self, id: &str) -> bool {
        self.ring.removed.iter().any(|node| node.to_string() == id)
    }

    /// Whether the store had replaced a lost one, and was still waiting for its peers' data.
    pub fn is_unfilled(&self) -> bool {
        self.rounds.unknown().any(|partition| self.ring.owns(self.node, partition))
    }

    /// Whether rows with unknown keys have been left out so far.
    pub fn has_missed_rows(&self) -> bool {
        self.has_gap || self.damage.is_some() || self.has_nameless_rows
    }

    /// How many other members the node's own ring has removed, or `None` if its cluster wasn't fully upgraded.
    pub fn removals(&self) -> Option<usize> {
        let removed = self.ring.removed.iter().filter(|&&node| node != self.node);
        (self.common_format >= DataFormat::SECOND).then(|| removed.count())
    }

    /// Whether the cluster has recorded every restore since the node's removal.
    pub fn has_recorded_restores(&self) -> bool {
        self.common_format >= DataFormat::FOURTH
    }

    /// The newest ring that the node knows, or the one before if that has removed it.
    pub fn last_ring_as_member(&self) -> RingVersion {
        let is_removed = self.ring.removed.contains(&self.node);
        RingVersion(self.ring.version.0 - u64::from(is_removed))
    }

    /// Whether the members with these ids may have had no copy of the object, without knowing it. After a change of the
    /// ring, either ring may have had the only copies.
    pub fn may_be_orphaned(&self, key: &ObjectKey, members: &[String]) -> bool {
        let is_member = |node: &NodeId| members.contains(&node.to_string());
        let has_diverged = self.ring.removed.iter().any(is_member);
        let has_too_few = |ring: &Ring| {
            let n = self.replicas(key, ring);
            // The last primary may have lost its store. The cluster notices that only if no other owner refills it.
            let needed = if n < ring.replicas { 2 } else { 1 };
            let kept = if has_diverged {
                // The ring before the split is forgotten, so any node of this side may have been a primary.
                let given_up = self.ring.members.keys().filter(|node| !is_member(node));
                usize::from(n).saturating_sub(given_up.count())
            } else {
                ring.all_primaries(ring.partition_of(key.token()), n).filter(is_member).count()
            };
            kept < needed
        };
        has_too_few(&self.ring) || self.previous_ring.as_deref().is_some_and(has_too_few)
    }

    /// Whether the object's bucket has fewer replicas than the ring, so that it can be lost while its partition isn't.
    pub fn is_in_small_bucket(&self, key: &ObjectKey) -> bool {
        self.replicas(key, &self.ring) < self.ring.replicas
    }

    fn replicas(&self, key: &ObjectKey, ring: &Ring) -> u8 {
        self.buckets.get(key.bucket()).map_or(ring.replicas, |fact| fact.properties(ring).fixed.n)
    }

    /// Whether the node has found damage or lost a partition, and not made up for it.
    pub fn has_known_loss(&self) -> Result<bool, StoreError> {
        let everything = StoreKey::range(Token::new(0), Token::new(u128::MAX));
        let quarantined = self.store.scan(Keyspace::Meta, &quarantine_rows(&everything), 1)?;
        Ok(!quarantined.is_empty() || has_lost_partition(&*self.store)?)
    }

    /// Returns the next members that may hold a removal: removed ones, damaged ones, and nested sets or maps. The
    /// last batch is empty. [`Self::next_batch`] returns them again, and ends this pass.
    pub fn next_removals(&mut self) -> Result<Vec<OfflineObject>, StoreError> {
        self.read(|pass| pass == Pass::Removals)
    }

    /// Returns the next objects, or an empty batch at the end. Members come in later batches than their
    /// heads. Rows without a readable key are only counted, and those of dropped buckets are skipped.
    pub fn next_batch(&mut self) -> Result<Vec<OfflineObject>, StoreError> {
        self.scans.retain(|scan| scan.pass != Pass::Removals);
        self.read(|_| true)
    }

    fn read(&mut self, is_wanted: fn(Pass) -> bool) -> Result<Vec<OfflineObject>, StoreError> {
        while let Some(scan) = self.scans.pop_if(|scan| is_wanted(scan.pass)) {
            let Scan { keyspace, pass, .. } = scan;
            let rows = match self.store.scan(keyspace, &scan.range, SCAN_BATCH_SIZE) {
                Err(StoreError::Damaged(reason)) => {
                    self.damage = Some(reason);
                    self.skip_damage(scan)?;
                    continue;
                }
                result => result?,
            };
            let Some(last) = rows.last() else { continue };
            self.scans.push(Scan { range: scan.range.after(&last.key), ..scan });
            let mut objects = Vec::new();
            for row in rows {
                match self.decode_row(keyspace, row) {
                    Some((object, _)) if !pass.includes(&object) => {}
                    Some((object, _)) if self.lifecycles.is_dropped(&object.key) => {}
                    Some((object, owner)) => objects.push(self.with_context(object, owner)),
                    None => {
                        self.has_nameless_rows = true;
                        self.unreadable += u64::from(pass == Pass::Heads);
                    }
                }
            }
            if !objects.is_empty() {
                return Ok(objects);
            }
        }
        Ok(Vec::new())
    }

    /// Replaces a scan that has hit damage with scans of the readable ranges that it hasn't passed yet.
    fn skip_damage(&mut self, scan: Scan) -> Result<(), StoreError> {
        if !scan.is_checked {
            for KeyRange { from, to } in
                (self.readable_ranges)(&*self.store, scan.keyspace)?.into_iter().rev()
            {
                let range = KeyRange { from: from.max(scan.range.from.clone()), to };
                self.scans.push(Scan { range, is_checked: true, ..scan });
            }
        }
        Ok(())
    }

    fn with_context(&mut self, mut object: OfflineObject, owner: Option<NodeId>) -> OfflineObject {
        if let Err(reason) = self.add_context(&mut object, owner) {
            object.state = Err(reason);
        }
        object
    }

    /// Adds a member's head, or whether a head has members.
    fn add_context(
        &mut self,
        object: &mut OfflineObject,
        owner: Option<NodeId>,
    ) -> Result<(), String> {
        if !object.key.is_member() {
            let head = object.state.as_ref().map(Head::from_state).unwrap_or_default();
            object.is_empty =
                self.is_empty_collection(&object.key, &head).map_err(|error| error.to_string())?;
            return Ok(());
        }
        // Only the head shows whether the member was deleted or has expired.
        let head_row = self
            .head_row(&object.key, owner)
            .map_err(|reason| format!("its set or map is unreadable: {reason}"))?;
        let Some(head_row) = head_row else { return Ok(()) };
        let head = Head::from_state(&head_row);
        let is_removed = |state: &ObjectState| member_value(state, Stamp::default()).is_none();
        // Later removals count too: after `DEL`, `SADD a` and `SREM a`, the row has only the last one, which also covers the old `a`.
        if object.state.as_ref().is_ok_and(is_removed) && last_exact_delete(&head_row).is_some() {
            object.is_replaced =
                self.has_members(object.key.head(), &head).map_err(|error| error.to_string())?;
        }
        object.head = Some(head);
        Ok(())
    }

    fn has_members(&mut self, key: ObjectKey, head: &Head) -> Result<bool, StoreError> {
        let is_empty = match &self.last_search {
            Some((last, is_empty)) if *last == key => *is_empty,
            _ => self.is_empty_collection(&key, head)?,
        };
        self.last_search = Some((key, is_empty));
        Ok(!is_empty && head.stored_container().is_some() && !head.is_deleted)
    }

    /// Whether this is a head without a live member among the node's objects and hints.
    fn is_empty_collection(&self, key: &ObjectKey, head: &Head) -> Result<bool, StoreError> {
        let Some(container) = head.stored_container() else { return Ok(false) };
        let is_member = |row: OfflineObject| {
            row.key.is_member_of(key)
                && row.key.member().is_some_and(|(kind, _)| kind == container)
                && row.state.is_ok_and(|state| member_value(&state, head.floor).is_some())
        };
        let (first, last) = key.token().member_range();
        for keyspace in [Keyspace::Objects, Keyspace::Hints] {
            let mut range = StoreKey::range(first, last);
            loop {
                let rows = match self.store.scan(keyspace, &range, SCAN_BATCH_SIZE) {
                    // The head is needed for any members beyond the damage.
                    Err(StoreError::Damaged(_)) => return Ok(false),
                    result => result?,
                };
                let Some(last) = rows.last() else { break };
                range = range.after(&last.key);
                let mut rows = rows.into_iter().filter_map(|row| self.decode_row(keyspace, row));
                if rows.any(|(row, _)| is_member(row)) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Looks up a member's head in the hints for `owner`, or in the node's own objects if `owner` is `None`.
    fn head_row(
        &self,
        member: &ObjectKey,
        owner: Option<NodeId>,
    ) -> Result<Option<ObjectState>, String> {
        let (keyspace, key) = match owner {
            Some(owner) => {
                (Keyspace::Hints, HintKey::new(owner, &member.head()).as_bytes().clone())
            }
            None => (Keyspace::Objects, StoreKey::for_object(&member.head()).as_bytes().clone()),
        };
        let Some(value) = self.store.get(keyspace, &key).map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        let row = self.decode_row(keyspace, ScanItem { key, value: Ok(value) });
        let (head, _) = row.ok_or("its record is malformed")?;
        head.state.map(Some)
    }

    /// Decodes one row. For a hint, also returns the hint's owner. Returns `None` if even the object's name
    /// is unreadable.
    fn decode_row(
        &self,
        keyspace: Keyspace,
        row: ScanItem,
    ) -> Option<(OfflineObject, Option<NodeId>)> {
        let (mut owner, mut fence) = (None, None);
        let value = row.value.map_err(|error| error.to_string());
        let (key, state) = match (keyspace, value) {
            (Keyspace::Hints, Ok(value)) => {
                let hint = Hint::decode(&HintKey::from_bytes(row.key), &value).ok()?;
                owner = Some(hint.owner);
                (hint.key, decode_state(&hint.state))
            }
            (_, Ok(value)) => {
                let (key, state) = decode_record(&StoreKey::from_bytes(row.key), &value).ok()?;
                let strong = StrongState::decode(state.as_bytes()).ok();
                fence = strong.map(|strong| strong.fence).filter(|fence| *fence > 0);
                (key, decode_state(&state))
            }
            (Keyspace::Hints, Err(_)) => return None,
            (_, Err(reason)) => {
                // Recover the name from the store key, which contains it unless the name is too long.
                let (key, _) = decode_record(&StoreKey::from_bytes(row.key), &Bytes::new()).ok()?;
                (key, Err(reason))
            }
        };
        let round = self.rounds.get(self.ring.partition_of(key.token())).0;
        let object = OfflineObject {
            key,
            state,
            round,
            head: None,
            fence,
            is_empty: false,
            is_replaced: false,
        };
        Some((object, owner))
    }
}

fn decode_state(state: &EncodedState) -> Result<ObjectState, String> {
    state.decode().map_err(|error| error.to_string())
}
