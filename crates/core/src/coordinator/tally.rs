//! Counts the answers to a request, and says whether they satisfy all conditions of its quorum, may still do
//! so, or can't (rule 8).
//!
//! A node counts once, however often it answers. A primary and its fallback also count once: a hint is
//! deleted after its delivery, so two acknowledgements may soon be one copy.

use smallvec::SmallVec;

use crate::collections::insert_at;
use crate::identity::NodeId;
use crate::protocol::request::Answered;
use crate::quorum::{ReadQuorum, WriteQuorum};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Needs {
    /// Answers from different nodes.
    pub total: u8,
    /// How many of them must be from primaries.
    pub primaries: u8,
    /// How many of them must have the write on disk.
    pub durable: u8,
}

impl From<ReadQuorum> for Needs {
    fn from(quorum: ReadQuorum) -> Self {
        Self { total: quorum.r(), primaries: quorum.pr(), durable: 0 }
    }
}

impl From<WriteQuorum> for Needs {
    fn from(quorum: WriteQuorum) -> Self {
        // Each node counts once towards `total`, so `node_confirms` needs no count of its own.
        let total = quorum.w().max(quorum.node_confirms());
        Self { total, primaries: quorum.pw(), durable: quorum.dw() }
    }
}

/// The role of a node in the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// One of the first `n` nodes in the partition's list.
    Primary,
    /// A node that stands in for a primary.
    Fallback,
}

impl Role {
    pub fn among(primaries: &[NodeId], node: NodeId) -> Self {
        if primaries.iter().all(|&primary| primary != node) {
            Self::Fallback
        } else {
            Self::Primary
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum AckState {
    Failed,
    Waiting,
    Received,
    Durable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Enough,
    /// Answers that are still expected may satisfy the quorum.
    Waiting,
    /// Even all answers that are still expected would not satisfy the quorum.
    Impossible,
}

impl Verdict {
    /// The verdict on two sets of replicas, both of which must satisfy the quorum.
    pub const fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Impossible, _) | (_, Self::Impossible) => Self::Impossible,
            (Self::Waiting, _) | (_, Self::Waiting) => Self::Waiting,
            (Self::Enough, Self::Enough) => Self::Enough,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Tally {
    needs: Needs,
    /// Sorted by node, without duplicates. The list is short.
    nodes: SmallVec<[Slot; 4]>,
    /// Whether any fallback stands in for a primary, so that two nodes may have the same place.
    shares_places: bool,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    node: NodeId,
    /// The primary whose copy this is. A fallback's copy is its owner's.
    place: NodeId,
    role: Role,
    state: AckState,
}

/// How far the copies of one primary are.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The furthest of all copies, including those of fallbacks.
    best: AckState,
    /// The primary's own copy.
    primary: AckState,
}

impl Place {
    /// Combines all copies of the first node's place. Nodes before the first have other places.
    fn of(nodes: &[Slot]) -> Self {
        let mut found = Self { best: AckState::Failed, primary: AckState::Failed };
        for asked in nodes.iter().filter(|asked| asked.place == nodes[0].place) {
            found.best = found.best.max(asked.state);
            if asked.role == Role::Primary {
                found.primary = found.primary.max(asked.state);
            }
        }
        found
    }
}

impl Tally {
    /// A tally of a request that has not been sent to any node.
    pub fn new(needs: Needs) -> Self {
        Self { needs, nodes: SmallVec::new(), shares_places: false }
    }

    pub const fn needs(&self) -> Needs {
        self.needs
    }

    /// A node is asked for a copy of its own. A node that has failed gets another chance.
    pub fn expect(&mut self, node: NodeId, role: Role) {
        self.expect_at(node, node, role);
    }

    /// A fallback is asked to store a copy for this primary.
    pub fn expect_fallback(&mut self, node: NodeId, owner: NodeId) {
        self.expect_at(node, owner, Role::Fallback);
    }

    /// Takes over what a node has acknowledged as a primary of another set of replicas.
    pub fn expect_as_in(&mut self, node: NodeId, other: &Self) {
        self.expect(node, Role::Primary);
        if let Some(asked) = other.of(node)
            && asked.role == Role::Primary
            && asked.state >= AckState::Received
        {
            self.raise(node, asked.state);
        }
    }

    fn expect_at(&mut self, node: NodeId, place: NodeId, role: Role) {
        let at = self.nodes.iter().take_while(|slot| slot.node < node).count();
        if let Some(slot) = self.nodes.get_mut(at).filter(|slot| slot.node == node) {
            slot.state = AckState::Waiting.max(slot.state);
        } else {
            self.shares_places |= place != node;
            insert_at(&mut self.nodes, at, Slot { node, place, role, state: AckState::Waiting });
        }
    }

    fn of(&self, node: NodeId) -> Option<&Slot> {
        self.nodes.iter().find(|slot| slot.node == node)
    }

    fn of_mut(&mut self, node: NodeId) -> Option<&mut Slot> {
        self.nodes.iter_mut().find(|slot| slot.node == node)
    }

    /// Whether a node was asked, whatever the result.
    pub fn asked(&self, node: NodeId) -> bool {
        self.of(node).is_some()
    }

    /// Whether a node was asked and has neither answered nor failed.
    pub fn awaits(&self, node: NodeId) -> bool {
        self.of(node).is_some_and(|asked| asked.state == AckState::Waiting)
    }

    /// A node has the write in memory, or has answered a read.
    pub fn received(&mut self, node: NodeId) {
        self.raise(node, AckState::Received);
    }

    /// A node has the write on disk.
    pub fn durable(&mut self, node: NodeId) {
        self.raise(node, AckState::Durable);
    }

    fn raise(&mut self, node: NodeId, state: AckState) {
        if let Some(asked) = self.of_mut(node) {
            asked.state = asked.state.max(state);
        }
    }

    /// A node will not answer any more. Its earlier answers still count.
    pub fn failed(&mut self, node: NodeId) {
        if let Some(asked) = self.of_mut(node)
            && asked.state == AckState::Waiting
        {
            asked.state = AckState::Failed;
        }
    }

    /// The nodes that failed to answer, or didn't know the state.
    pub fn gave_up_on(&self) -> impl Iterator<Item = NodeId> {
        let failed = self.nodes.iter().filter(|asked| asked.state == AckState::Failed);
        failed.map(|asked| asked.node)
    }

    /// The nodes that were asked and have neither answered nor failed.
    pub fn outstanding(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.nodes.iter().filter(|asked| asked.state == AckState::Waiting);
        waiting.map(|asked| asked.node)
    }

    /// The verdict on the answers so far. A node that has only received the write still counts as a possible
    /// durable copy, since it reports again after its sync.
    pub fn verdict(&self) -> Verdict {
        if self.count(AckState::Received, AckState::Durable).meet(self.needs) {
            Verdict::Enough
        } else if self.count(AckState::Waiting, AckState::Waiting).meet(self.needs) {
            Verdict::Waiting
        } else {
            Verdict::Impossible
        }
    }

    pub fn answers(&self) -> u8 {
        self.count(AckState::Received, AckState::Durable).total as u8
    }

    /// How many replicas have answered, for a bucket that should have `wanted` replicas and has `existing`.
    pub fn answered(&self, wanted: u8, existing: u8) -> Answered {
        let Copies { total, primaries, durable } =
            self.count(AckState::Received, AckState::Durable);
        let [fallbacks, primaries, durable] =
            [total - primaries, primaries, durable].map(|count| count as u8);
        Answered { primaries, fallbacks, durable, wanted, existing }
    }

    /// Counts the places that have reached one state, and as durable those that have reached another.
    #[inline]
    fn count(&self, at_least: AckState, durable_at_least: AckState) -> Copies {
        if self.shares_places {
            return self.count_shared(at_least, durable_at_least);
        }
        let mut copies = Copies::default();
        for slot in &self.nodes {
            let primary = if slot.role == Role::Primary { slot.state } else { AckState::Failed };
            copies.add(Place { best: slot.state, primary }, at_least, durable_at_least);
        }
        copies
    }

    #[cold]
    fn count_shared(&self, at_least: AckState, durable_at_least: AckState) -> Copies {
        let mut copies = Copies::default();
        for (at, slot) in self.nodes.iter().enumerate() {
            if self.nodes[..at].iter().all(|earlier| earlier.place != slot.place) {
                copies.add(Place::of(&self.nodes[at..]), at_least, durable_at_least);
            }
        }
        copies
    }
}

/// A number of places, counted as [`Needs`] counts them.
#[derive(Clone, Copy, Default)]
struct Copies {
    total: u32,
    primaries: u32,
    durable: u32,
}

impl Copies {
    fn add(&mut self, place: Place, at_least: AckState, durable_at_least: AckState) {
        self.total += u32::from(place.best >= at_least);
        self.primaries += u32::from(place.primary >= at_least);
        self.durable += u32::from(place.best >= durable_at_least);
    }

    fn meet(self, needs: Needs) -> bool {
        self.total >= needs.total.into()
            && self.primaries >= needs.primaries.into()
            && self.durable >= needs.durable.into()
    }
}

#[cfg(test)]
mod tests;
