use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{CopiedLeaf, CopyAction, HintsReport, PartitionCopy, Survey};
use crate::encoded::EncodedState;
use crate::identity::{ActorId, NodeId};
use crate::merkle::{LEAVES, LeafIndex, Tree, TreeSum};
use crate::object::context::Context;
use crate::object::{ConflictRule, Content, Metadata, ObjectKey, ObjectState, Sibling, Value};
use crate::protocol::collect::CollectRound;
use crate::protocol::copy::{
    Copied, CopiedLeaves, CopyAnswer, CopyAsk, CopyRequest, MAX_LEAVES_COPIED,
};
use crate::ring::RingVersion;
use crate::ring::transfer::Epoch;
use crate::time::Stamp;
use crate::token::{Partition, PartitionCount};
use crate::version::Dot;

type Objects = BTreeMap<ObjectKey, EncodedState>;

/// The owners of a single partition, with their objects and their shared collection round.
struct Owners {
    stores: BTreeMap<NodeId, Objects>,
    down: BTreeSet<NodeId>,
    busy: BTreeSet<NodeId>,
    round: CollectRound,
}

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

fn one_partition() -> PartitionCount {
    PartitionCount::new(1).expect("a power of two")
}

fn object(name: &str) -> ObjectKey {
    ObjectKey::from_names("b", name.to_owned()).expect("a short name")
}

/// A state with one write.
fn state_with_write(actor: u64, content: Option<&'static str>) -> EncodedState {
    let mut state = ObjectState::default();
    let value = |bytes: &'static str| Value { bytes: bytes.into(), metadata: Metadata::default() };
    let content = content.map_or(Content::Tombstone, |bytes| Content::Value(value(bytes)));
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let sibling = Sibling::new(dot, Stamp::default(), content);
    state.write(ConflictRule::Siblings, &Context::default(), sibling);
    EncodedState::from_state(&state)
}

impl Owners {
    fn in_sync(names: &[&str]) -> Self {
        let objects: Objects =
            names.iter().map(|name| (object(name), state_with_write(1, Some("v")))).collect();
        Self {
            stores: (1..=3).map(|number| (node(number), objects.clone())).collect(),
            down: BTreeSet::new(),
            busy: BTreeSet::new(),
            round: CollectRound::default(),
        }
    }

    fn respond(&self, from: NodeId, request: &CopyRequest) -> Option<Copied> {
        let objects = self.stores.get(&from).filter(|_| !self.down.contains(&from))?;
        let leaf = |key: &ObjectKey| LeafIndex::for_token(one_partition(), key.token());
        let response = match &request.ask {
            CopyAsk::Leaves => {
                let mut tree = Tree::empty();
                for (key, state) in objects {
                    let sum = TreeSum::for_object(key, state.digest());
                    tree.replace(leaf(key), TreeSum::default(), sum);
                }
                let sums = tree.leaves();
                let (owners, fallbacks) = (self.stores.keys().copied().collect(), [node(4)].into());
                CopyAnswer::Leaves(CopiedLeaves { owners, fallbacks, sums })
            }
            CopyAsk::Objects { .. } if self.busy.contains(&from) => CopyAnswer::Busy,
            CopyAsk::Objects { leaves, .. } => {
                let matching = objects.iter().filter(|(key, _)| leaves.contains(&leaf(key)));
                let objects = matching.map(|(key, state)| (key.clone(), state.clone())).collect();
                CopyAnswer::Objects { objects, next: None }
            }
        };
        let (epoch, round) = (Epoch::settled(RingVersion(1)), self.round.max(request.round));
        Some(Copied { epoch, round, answer: response })
    }

    /// Runs a copy to completion, calling `before_request` before each request.
    fn copy(
        &mut self,
        backup_sums: Vec<TreeSum>,
        mut before_request: impl FnMut(&mut Self, &CopyRequest),
    ) -> Result<Vec<CopiedLeaf>, BTreeSet<NodeId>> {
        let survey = Arc::new(self.survey(&[]));
        let mut copy = PartitionCopy::new(
            one_partition(),
            Partition::new(0),
            [node(1)],
            survey,
            1,
            backup_sums,
        );
        let mut copied = Vec::new();
        loop {
            match copy.step() {
                CopyAction::Send(to, request) => {
                    before_request(self, &request);
                    copy.on_response(to, self.respond(to, &request));
                }
                CopyAction::Store(leaves) => copied.extend(leaves),
                CopyAction::Done => return Ok(copied),
                CopyAction::Missing(nodes) => return Err(nodes),
            }
        }
    }

    /// Surveys all nodes. Node 4 has hints for `owners`.
    fn survey(&self, owners: &[u64]) -> Survey {
        let report = |number: u64| {
            let hints = if number == 4 { owners } else { &[] };
            let owners = hints.iter().copied().map(node).collect();
            let report = HintsReport { owners, ..HintsReport::default() };
            (node(number), (!self.down.contains(&node(number))).then_some(report))
        };
        let mut survey = Survey::default();
        survey.record(&(1..=4).map(report).collect());
        survey
    }
}

fn objects(copied: &[CopiedLeaf]) -> Objects {
    copied.iter().flat_map(|leaf| leaf.objects.clone()).collect()
}

/// The backup's leaf sums after a copy.
fn sums(copied: &[CopiedLeaf]) -> Vec<TreeSum> {
    let mut sums = vec![TreeSum::default(); LEAVES];
    for leaf in copied {
        sums[usize::from(leaf.leaf.get())] = leaf.sum;
    }
    sums
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[test]
fn second_copy_reads_only_changes() {
    let mut owners = Owners::in_sync(&NAMES);
    let first = owners.copy(Vec::new(), |_, _| {}).expect("all are up");
    assert_eq!(objects(&first), owners.stores[&node(1)]);
    assert_eq!(owners.copy(sums(&first), |_, _| {}), Ok(Vec::new()));
    for store in owners.stores.values_mut() {
        store.insert(object("a"), state_with_write(2, Some("new")));
        store.remove(&object("b"));
    }
    let second = owners.copy(sums(&first), |_, _| {}).expect("all are up");
    assert_eq!(second.len(), 2);
    assert_eq!(objects(&second), [(object("a"), state_with_write(2, Some("new")))].into());
}

#[test]
fn emptied_leaves_are_returned_without_reads() {
    let first = Owners::in_sync(&NAMES).copy(Vec::new(), |_, _| {}).expect("all are up");
    let second = Owners::in_sync(&[]).copy(sums(&first), |_, _| {}).expect("all are up");
    assert_eq!((second.len(), objects(&second)), (first.len(), Objects::new()));
}

/// Owners with one object per leaf on average, so that about a third of the leaves are empty.
fn with_gaps() -> Owners {
    let names: Vec<String> = (0..LEAVES).map(|number| number.to_string()).collect();
    Owners::in_sync(&names.iter().map(String::as_str).collect::<Vec<_>>())
}

#[test]
fn empty_leaves_do_not_split_requests() {
    let mut owners = with_gaps();
    let copied = owners.copy(Vec::new(), |_, request| {
        let CopyAsk::Objects { leaves, .. } = &request.ask else { return };
        let numbers: Vec<u16> = leaves.iter().map(|leaf| leaf.get()).collect();
        assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
    });
    assert_eq!(objects(&copied.expect("all are up")), owners.stores[&node(1)]);
}

#[test]
fn no_request_has_too_many_leaves() {
    let copied = Owners::in_sync(&NAMES).copy(Vec::new(), |_, request| {
        let CopyAsk::Objects { leaves, .. } = &request.ask else { return };
        assert!(leaves.len() <= MAX_LEAVES_COPIED, "{}", leaves.len());
    });
    assert!(copied.is_ok());
}

#[test]
fn unchanged_objects_between_changed_ones_are_not_read() {
    let mut owners = with_gaps();
    let first = owners.copy(Vec::new(), |_, _| {}).expect("all are up");
    let changed = [&first[10], &first[20]].map(|leaf| leaf.leaf);
    let mut backup_sums = sums(&first);
    for leaf in changed {
        backup_sums[usize::from(leaf.get())] = TreeSum::default();
    }
    let second = owners.copy(backup_sums, |_, request| {
        let CopyAsk::Objects { leaves, .. } = &request.ask else { return };
        assert_eq!(*leaves, changed.into());
    });
    assert_eq!(second.expect("all are up").len(), 2);
}

#[test]
fn copies_objects_held_by_one_owner() {
    let mut owners = Owners::in_sync(&NAMES);
    for (owner, name) in [(1, "only 1"), (2, "only 2"), (3, "only 3")] {
        let store = owners.stores.get_mut(&node(owner)).expect("an owner");
        store.insert(object(name), state_with_write(owner, Some("v")));
        store.insert(object("a"), state_with_write(owner + 10, Some("sibling")));
    }
    let copied = objects(&owners.copy(Vec::new(), |_, _| {}).expect("all are up"));
    assert_eq!(copied.len(), NAMES.len() + 3);
    let siblings = copied[&object("a")].decode().expect("encoded").siblings().len();
    assert_eq!(siblings, 3);
}

#[test]
fn leaf_changed_during_copy_is_read_from_all_owners() {
    let mut owners = Owners::in_sync(&NAMES);
    let mut is_first = true;
    let copied = owners.copy(Vec::new(), |owners, request| {
        if matches!(request.ask, CopyAsk::Objects { .. }) && std::mem::take(&mut is_first) {
            // Node 1 loses a write that the other owners have.
            owners.stores.get_mut(&node(1)).expect("an owner").remove(&object("a"));
        }
    });
    assert_eq!(objects(&copied.expect("all are up")).len(), NAMES.len());
}

#[test]
fn tolerates_one_missing_node_but_not_two() {
    let mut owners = Owners::in_sync(&NAMES);
    owners.down.insert(node(3));
    assert!(owners.copy(Vec::new(), |_, _| {}).is_ok());
    // Node 4 is only a fallback, but may have the hint that was the second copy.
    owners.down.insert(node(4));
    let missing = owners.copy(Vec::new(), |_, _| {});
    assert_eq!(missing, Err([node(3), node(4)].into()));
}

#[test]
fn owner_is_complete_after_hint_delivery() {
    let owners = Owners::in_sync(&NAMES);
    let mut survey = owners.survey(&[2]);
    assert!(survey.has_all_hints(node(1)) && !survey.has_all_hints(node(2)));
    let report = |number| (node(number), Some(HintsReport::default()));
    survey.record(&(1..=4).map(report).collect());
    assert!(survey.has_all_hints(node(2)));
}

/// Two owners collect a tombstone that the third had not yet received when it was read.
#[test]
fn responses_from_different_rounds_are_not_merged() {
    let mut owners = Owners::in_sync(&["a"]);
    for other in [1, 2] {
        let store = owners.stores.get_mut(&node(other)).expect("an owner");
        store.insert(object("a"), state_with_write(2, None));
    }
    let mut reads = 0;
    let copied = owners.copy(Vec::new(), |owners, request| {
        reads += u8::from(matches!(request.ask, CopyAsk::Objects { .. }));
        if reads == 2 {
            owners.round = CollectRound(1);
            owners.stores.values_mut().for_each(|store| drop(store.remove(&object("a"))));
        }
    });
    assert_eq!(objects(&copied.expect("all are up")), Objects::new());
}

#[test]
fn waits_for_busy_owner_only_on_divergent_leaves() {
    let mut owners = Owners::in_sync(&NAMES);
    owners.busy = [node(1), node(2)].into();
    let mut requests = 0;
    let copied = owners.copy(Vec::new(), |_, _| {
        requests += 1;
        assert!(requests < 10, "the copy is waiting for a busy owner");
    });
    assert_eq!(objects(&copied.expect("copied")), owners.stores[&node(3)]);

    owners
        .stores
        .get_mut(&node(1))
        .expect("an owner")
        .insert(object("z"), state_with_write(2, Some("v")));
    let copied = owners.copy(Vec::new(), |owners, _| {
        requests += 1;
        owners.busy.retain(|_| requests < 30);
    });
    assert_eq!(objects(&copied.expect("copied")), owners.stores[&node(1)]);
}
