use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{CopiedLeaf, HintsReport, Next, PartitionCopy, Survey};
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

/// Owners of the only partition, each with what it has, and the collection round that all of them know.
struct Owners {
    has: BTreeMap<NodeId, Objects>,
    down: BTreeSet<NodeId>,
    busy: BTreeSet<NodeId>,
    round: CollectRound,
}

fn node(number: u64) -> NodeId {
    NodeId::new(number)
}

fn whole() -> PartitionCount {
    PartitionCount::new(1).expect("a power of two")
}

fn object(name: &str) -> ObjectKey {
    ObjectKey::named("b", name.to_owned()).expect("a short name")
}

/// A state with one write.
fn written(actor: u64, content: Option<&'static str>) -> EncodedState {
    let mut state = ObjectState::default();
    let value = |bytes: &'static str| Value { bytes: bytes.into(), metadata: Metadata::default() };
    let content = content.map_or(Content::Tombstone, |bytes| Content::Value(value(bytes)));
    let dot = Dot { actor: ActorId::new(actor), counter: 1 };
    let new = Sibling { dot, stamp: Stamp::default(), content };
    state.write(ConflictRule::Siblings, &Context::default(), new);
    EncodedState::of(&state)
}

impl Owners {
    fn alike(names: &[&str]) -> Self {
        let all: Objects = names.iter().map(|name| (object(name), written(1, Some("v")))).collect();
        Self {
            has: (1..=3).map(|number| (node(number), all.clone())).collect(),
            down: BTreeSet::new(),
            busy: BTreeSet::new(),
            round: CollectRound::default(),
        }
    }

    fn answer(&self, from: NodeId, asked: &CopyRequest) -> Option<Copied> {
        let objects = self.has.get(&from).filter(|_| !self.down.contains(&from))?;
        let leaf = |key: &ObjectKey| LeafIndex::of(whole(), key.token());
        let answer = match &asked.ask {
            CopyAsk::Leaves => {
                let mut tree = Tree::empty();
                for (key, state) in objects {
                    let sum = TreeSum::of(key, state.digest());
                    tree.replace(leaf(key), TreeSum::default(), sum);
                }
                let sums = tree.leaves();
                let (owners, fallbacks) = (self.has.keys().copied().collect(), [node(4)].into());
                CopyAnswer::Leaves(CopiedLeaves { owners, fallbacks, sums })
            }
            CopyAsk::Objects { .. } if self.busy.contains(&from) => CopyAnswer::Busy,
            CopyAsk::Objects { leaves, .. } => {
                let those = objects.iter().filter(|(key, _)| leaves.contains(&leaf(key)));
                let objects = those.map(|(key, state)| (key.clone(), state.clone())).collect();
                CopyAnswer::Objects { objects, next: None }
            }
        };
        let (epoch, round) = (Epoch::settled(RingVersion(1)), self.round.max(asked.round));
        Some(Copied { epoch, round, answer })
    }

    /// Copies everything. `meanwhile` happens before each question.
    fn copy(
        &mut self,
        own: Vec<TreeSum>,
        mut meanwhile: impl FnMut(&mut Self, &CopyRequest),
    ) -> Result<Vec<CopiedLeaf>, BTreeSet<NodeId>> {
        let survey = Arc::new(self.survey(&[]));
        let place = (whole(), Partition::new(0));
        let mut copy = PartitionCopy::new(place, [node(1)], survey, 1, own);
        let mut copied = Vec::new();
        loop {
            match copy.step() {
                Next::Ask(to, asked) => {
                    meanwhile(self, &asked);
                    copy.answered(to, self.answer(to, &asked));
                }
                Next::Keep(leaves) => copied.extend(leaves),
                Next::Done => return Ok(copied),
                Next::Missing(nodes) => return Err(nodes),
            }
        }
    }

    /// Everybody is asked for hints. Node 4 has some for these owners.
    fn survey(&self, owners: &[u64]) -> Survey {
        let report = |number: u64| {
            let hints = if number == 4 { owners } else { &[] };
            let owners = hints.iter().copied().map(node).collect();
            let report = HintsReport { owners, ..HintsReport::default() };
            (node(number), (!self.down.contains(&node(number))).then_some(report))
        };
        let mut survey = Survey::default();
        survey.look(&(1..=4).map(report).collect());
        survey
    }
}

fn objects(copied: &[CopiedLeaf]) -> Objects {
    copied.iter().flat_map(|leaf| leaf.objects.clone()).collect()
}

/// The leaves of a backup after a copy.
fn sums(copied: &[CopiedLeaf]) -> Vec<TreeSum> {
    let mut sums = vec![TreeSum::default(); LEAVES];
    for leaf in copied {
        sums[usize::from(leaf.leaf.get())] = leaf.sum;
    }
    sums
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

#[test]
fn a_second_copy_reads_only_what_has_changed() {
    let mut owners = Owners::alike(&NAMES);
    let first = owners.copy(Vec::new(), |_, _| {}).expect("all are up");
    assert_eq!(objects(&first), owners.has[&node(1)]);
    assert_eq!(owners.copy(sums(&first), |_, _| {}), Ok(Vec::new()));
    for has in owners.has.values_mut() {
        has.insert(object("a"), written(2, Some("new")));
        has.remove(&object("b"));
    }
    let second = owners.copy(sums(&first), |_, _| {}).expect("all are up");
    assert_eq!(second.len(), 2);
    assert_eq!(objects(&second), [(object("a"), written(2, Some("new")))].into());
}

#[test]
fn leaves_that_have_become_empty_are_handed_over_although_nothing_is_read() {
    let first = Owners::alike(&NAMES).copy(Vec::new(), |_, _| {}).expect("all are up");
    let second = Owners::alike(&[]).copy(sums(&first), |_, _| {}).expect("all are up");
    assert_eq!((second.len(), objects(&second)), (first.len(), Objects::new()));
}

/// Owners with about one object in each leaf, which leaves a third of the leaves empty.
fn with_gaps() -> Owners {
    let names: Vec<String> = (0..LEAVES).map(|number| number.to_string()).collect();
    Owners::alike(&names.iter().map(String::as_str).collect::<Vec<_>>())
}

#[test]
fn empty_leaves_do_not_split_a_request() {
    let mut owners = with_gaps();
    let copied = owners.copy(Vec::new(), |_, asked| {
        let CopyAsk::Objects { leaves, .. } = &asked.ask else { return };
        let numbers: Vec<u16> = leaves.iter().map(|leaf| leaf.get()).collect();
        assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
    });
    assert_eq!(objects(&copied.expect("all are up")), owners.has[&node(1)]);
}

#[test]
fn no_request_has_too_many_leaves() {
    let copied = Owners::alike(&NAMES).copy(Vec::new(), |_, asked| {
        let CopyAsk::Objects { leaves, .. } = &asked.ask else { return };
        assert!(leaves.len() <= MAX_LEAVES_COPIED, "{}", leaves.len());
    });
    assert!(copied.is_ok());
}

#[test]
fn unchanged_objects_between_changed_ones_are_not_read() {
    let mut owners = with_gaps();
    let first = owners.copy(Vec::new(), |_, _| {}).expect("all are up");
    let changed = [&first[10], &first[20]].map(|leaf| leaf.leaf);
    let mut own = sums(&first);
    for leaf in changed {
        own[usize::from(leaf.get())] = TreeSum::default();
    }
    let second = owners.copy(own, |_, asked| {
        let CopyAsk::Objects { leaves, .. } = &asked.ask else { return };
        assert_eq!(*leaves, changed.into());
    });
    assert_eq!(second.expect("all are up").len(), 2);
}

#[test]
fn what_only_one_owner_has_is_copied() {
    let mut owners = Owners::alike(&NAMES);
    for (owner, name) in [(1, "only 1"), (2, "only 2"), (3, "only 3")] {
        let has = owners.has.get_mut(&node(owner)).expect("an owner");
        has.insert(object(name), written(owner, Some("v")));
        has.insert(object("a"), written(owner + 10, Some("sibling")));
    }
    let copied = objects(&owners.copy(Vec::new(), |_, _| {}).expect("all are up"));
    assert_eq!(copied.len(), NAMES.len() + 3);
    let siblings = copied[&object("a")].decode().expect("encoded").siblings().len();
    assert_eq!(siblings, 3);
}

#[test]
fn what_changes_meanwhile_on_one_owner_is_read_from_all() {
    let mut owners = Owners::alike(&NAMES);
    let mut is_first = true;
    let copied = owners.copy(Vec::new(), |owners, asked| {
        if matches!(asked.ask, CopyAsk::Objects { .. }) && std::mem::take(&mut is_first) {
            // Its disk has lost a write that the others have.
            owners.has.get_mut(&node(1)).expect("an owner").remove(&object("a"));
        }
    });
    assert_eq!(objects(&copied.expect("all are up")).len(), NAMES.len());
}

#[test]
fn one_of_three_may_be_missing_and_two_may_not() {
    let mut owners = Owners::alike(&NAMES);
    owners.down.insert(node(3));
    assert!(owners.copy(Vec::new(), |_, _| {}).is_ok());
    // Node 4 is only a fallback, but may have the hint that was the second copy.
    owners.down.insert(node(4));
    let missing = owners.copy(Vec::new(), |_, _| {});
    assert_eq!(missing, Err([node(3), node(4)].into()));
}

#[test]
fn an_owner_counts_once_its_hints_were_delivered() {
    let owners = Owners::alike(&NAMES);
    let mut survey = owners.survey(&[2]);
    assert!(survey.has_all(node(1)) && !survey.has_all(node(2)));
    let report = |number| (node(number), Some(HintsReport::default()));
    survey.look(&(1..=4).map(report).collect());
    assert!(survey.has_all(node(2)));
}

/// A deletion was dropped by two owners while the third had yet to hear of it.
#[test]
fn answers_of_two_collection_rounds_are_not_merged() {
    let mut owners = Owners::alike(&["a"]);
    for other in [1, 2] {
        let has = owners.has.get_mut(&node(other)).expect("an owner");
        has.insert(object("a"), written(2, None));
    }
    let mut reads = 0;
    let copied = owners.copy(Vec::new(), |owners, asked| {
        reads += u8::from(matches!(asked.ask, CopyAsk::Objects { .. }));
        if reads == 2 {
            owners.round = CollectRound(1);
            owners.has.values_mut().for_each(|has| drop(has.remove(&object("a"))));
        }
    });
    assert_eq!(objects(&copied.expect("all are up")), Objects::new());
}

#[test]
fn a_busy_owner_is_awaited_only_for_leaves_in_which_the_owners_differ() {
    let mut owners = Owners::alike(&NAMES);
    owners.busy = [node(1), node(2)].into();
    let mut requests = 0;
    let copied = owners.copy(Vec::new(), |_, _| {
        requests += 1;
        assert!(requests < 10, "it waits for a busy owner");
    });
    assert_eq!(objects(&copied.expect("copied")), owners.has[&node(3)]);

    owners.has.get_mut(&node(1)).expect("an owner").insert(object("z"), written(2, Some("v")));
    let copied = owners.copy(Vec::new(), |owners, _| {
        requests += 1;
        owners.busy.retain(|_| requests < 30);
    });
    assert_eq!(objects(&copied.expect("copied")), owners.has[&node(1)]);
}
