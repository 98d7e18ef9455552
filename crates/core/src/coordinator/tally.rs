//! Counts the responses to a request and reports whether its quorum is met, pending or impossible (rule 8).
//!
//! A node counts once, however often it responds. A primary and its fallback also count as one: a hint is
//! deleted after delivery, so their two acknowledgements may soon represent a single copy.

use smallvec::SmallVec;

use crate::collections::insert_at;
use crate::identity::NodeId;
use crate::protocol::request::ReplicaCounts;
use crate::quorum::Thresholds;

/// The role of a node in the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// One of the first `n` nodes in the partition's list.
    Primary,
    /// A substitute for a primary.
    Fallback,
}

impl Role {
    pub fn from_primaries(primaries: &[NodeId], node: NodeId) -> Self {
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
    Met,
    /// Outstanding responses may still satisfy the quorum.
    Pending,
    /// The quorum can't be met even if all outstanding responses arrive.
    Impossible,
}

impl Verdict {
    /// Combines the verdicts of two replica sets that must both meet the quorum.
    pub const fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Impossible, _) | (_, Self::Impossible) => Self::Impossible,
            (Self::Pending, _) | (_, Self::Pending) => Self::Pending,
            (Self::Met, Self::Met) => Self::Met,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Tally {
    thresholds: Thresholds,
    /// Sorted by node, without duplicates. The list is short.
    nodes: SmallVec<[Slot; 4]>,
    /// Whether any fallback is assigned, so that two slots may have the same owner.
    has_shared_owners: bool,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    node: NodeId,
    /// The primary that this copy counts for: the node itself, or the owner of its hint.
    owner: NodeId,
    role: Role,
    state: AckState,
}

/// The combined progress of all copies for one owner.
#[derive(Clone, Copy, Debug)]
struct OwnerState {
    /// The most advanced state of any copy, including hints.
    best: AckState,
    /// The primary's own copy.
    primary: AckState,
}

impl OwnerState {
    /// Combines all copies for the first slot's owner. Slots that precede `slots` must have other owners.
    fn from_slots(slots: &[Slot]) -> Self {
        let mut state = Self { best: AckState::Failed, primary: AckState::Failed };
        for slot in slots.iter().filter(|slot| slot.owner == slots[0].owner) {
            state.best = state.best.max(slot.state);
            if slot.role == Role::Primary {
                state.primary = state.primary.max(slot.state);
            }
        }
        state
    }
}

impl Tally {
    /// Creates an empty tally that expects no responses yet.
    pub fn new(thresholds: Thresholds) -> Self {
        Self { thresholds, nodes: SmallVec::new(), has_shared_owners: false }
    }

    pub const fn thresholds(&self) -> Thresholds {
        self.thresholds
    }

    /// Expects a response for a node's own copy. Resets a node that has failed.
    pub fn expect(&mut self, node: NodeId, role: Role) {
        self.expect_for(node, node, role);
    }

    /// Expects a fallback to acknowledge a hint for `owner`.
    pub fn expect_fallback(&mut self, node: NodeId, owner: NodeId) {
        self.expect_for(node, owner, Role::Fallback);
    }

    /// Expects a primary, and inherits its acknowledgement if it is also a primary in `other`.
    pub fn inherit(&mut self, node: NodeId, other: &Self) {
        self.expect(node, Role::Primary);
        if let Some(slot) = other.slot(node)
            && slot.role == Role::Primary
            && slot.state >= AckState::Received
        {
            self.advance(node, slot.state);
        }
    }

    fn expect_for(&mut self, node: NodeId, owner: NodeId, role: Role) {
        let index = self.nodes.iter().take_while(|slot| slot.node < node).count();
        if let Some(slot) = self.nodes.get_mut(index).filter(|slot| slot.node == node) {
            slot.state = AckState::Waiting.max(slot.state);
        } else {
            self.has_shared_owners |= owner != node;
            insert_at(&mut self.nodes, index, Slot { node, owner, role, state: AckState::Waiting });
        }
    }

    fn slot(&self, node: NodeId) -> Option<&Slot> {
        self.nodes.iter().find(|slot| slot.node == node)
    }

    fn slot_mut(&mut self, node: NodeId) -> Option<&mut Slot> {
        self.nodes.iter_mut().find(|slot| slot.node == node)
    }

    /// Whether a node was contacted, regardless of the result.
    pub fn contains(&self, node: NodeId) -> bool {
        self.slot(node).is_some()
    }

    /// Whether a node was contacted and has neither responded nor failed.
    pub fn awaits(&self, node: NodeId) -> bool {
        self.slot(node).is_some_and(|slot| slot.state == AckState::Waiting)
    }

    /// Records that a node has the write in memory, or has responded to a read.
    pub fn mark_received(&mut self, node: NodeId) {
        self.advance(node, AckState::Received);
    }

    /// Records that a node has the write on disk.
    pub fn mark_durable(&mut self, node: NodeId) {
        self.advance(node, AckState::Durable);
    }

    fn advance(&mut self, node: NodeId, state: AckState) {
        if let Some(slot) = self.slot_mut(node) {
            slot.state = slot.state.max(state);
        }
    }

    /// Records that a node will not respond. Its earlier responses still count.
    pub fn mark_failed(&mut self, node: NodeId) {
        if let Some(slot) = self.slot_mut(node)
            && slot.state == AckState::Waiting
        {
            slot.state = AckState::Failed;
        }
    }

    /// The nodes that failed to respond or reported an unknown state.
    pub fn failed_nodes(&self) -> impl Iterator<Item = NodeId> {
        let failed = self.nodes.iter().filter(|slot| slot.state == AckState::Failed);
        failed.map(|slot| slot.node)
    }

    /// The contacted nodes that have neither responded nor failed.
    pub fn outstanding(&self) -> impl Iterator<Item = NodeId> {
        let waiting = self.nodes.iter().filter(|slot| slot.state == AckState::Waiting);
        waiting.map(|slot| slot.node)
    }

    /// Evaluates the responses so far. A node that has only received the write still counts as a potential
    /// durable copy, since it acknowledges again after its sync.
    pub fn verdict(&self) -> Verdict {
        if self.count(AckState::Received, AckState::Durable).meets(self.thresholds) {
            Verdict::Met
        } else if self.count(AckState::Waiting, AckState::Waiting).meets(self.thresholds) {
            Verdict::Pending
        } else {
            Verdict::Impossible
        }
    }

    pub fn response_count(&self) -> u8 {
        self.count(AckState::Received, AckState::Durable).total as u8
    }

    /// Counts the replicas that have responded. `configured` is the bucket's `n`, and `existing` is the
    /// actual number of replicas.
    pub fn replica_counts(&self, configured: u8, existing: u8) -> ReplicaCounts {
        let CopyCounts { total, primaries, durable } =
            self.count(AckState::Received, AckState::Durable);
        let [fallbacks, primaries, durable] =
            [total - primaries, primaries, durable].map(|count| count as u8);
        ReplicaCounts { primaries, fallbacks, durable, configured, existing, regions: 0 }
    }

    /// Counts the owners that have reached `min_state`. Those that have reached `min_durable_state` count as
    /// durable.
    #[inline]
    fn count(&self, min_state: AckState, min_durable_state: AckState) -> CopyCounts {
        if self.has_shared_owners {
            return self.count_shared(min_state, min_durable_state);
        }
        let mut copies = CopyCounts::default();
        for slot in &self.nodes {
            let primary = if slot.role == Role::Primary { slot.state } else { AckState::Failed };
            copies.add(OwnerState { best: slot.state, primary }, min_state, min_durable_state);
        }
        copies
    }

    #[cold]
    fn count_shared(&self, min_state: AckState, min_durable_state: AckState) -> CopyCounts {
        let mut copies = CopyCounts::default();
        for (index, slot) in self.nodes.iter().enumerate() {
            if self.nodes[..index].iter().all(|earlier| earlier.owner != slot.owner) {
                copies.add(
                    OwnerState::from_slots(&self.nodes[index..]),
                    min_state,
                    min_durable_state,
                );
            }
        }
        copies
    }
}

/// Counts of distinct owners, for comparison with [`Thresholds`].
#[derive(Clone, Copy, Default)]
struct CopyCounts {
    total: u32,
    primaries: u32,
    durable: u32,
}

impl CopyCounts {
    fn add(&mut self, owner: OwnerState, min_state: AckState, min_durable_state: AckState) {
        self.total += u32::from(owner.best >= min_state);
        self.primaries += u32::from(owner.primary >= min_state);
        self.durable += u32::from(owner.best >= min_durable_state);
    }

    fn meets(self, thresholds: Thresholds) -> bool {
        self.total >= thresholds.total.into()
            && self.primaries >= thresholds.primaries.into()
            && self.durable >= thresholds.durable.into()
    }
}

#[cfg(test)]
mod tests;
