//! The replicas that a put needs acknowledgements from. Usually that is one set. While the partition moves there
//! are two, one for each ring, and the put needs its quorum in both (rules 8 and 17).

use crate::collections::Nodes;
use crate::coordinator::tally::{Needs, Role, Tally, Verdict};
use crate::identity::NodeId;
use crate::protocol::message::Purpose;
use crate::protocol::request::{Answered, RequestError};
use crate::ring::RingVersion;

use super::fallbacks::{Fallback, Fallbacks, Rate};
use super::plan::{MintersCopy, Replicas};

/// A copy that a node has acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldCopy {
    pub(super) holder: NodeId,
    /// The owner for whom the copy is stored as a hint; `None` if it is the holder's own.
    pub(super) kept_for: Option<NodeId>,
}

#[derive(Clone, Debug)]
pub(super) struct WriteSets {
    /// The replicas in the ring that serves reads. This is the only set, unless the partition moves.
    serving: WriteSet,
    /// The replicas in the other ring, while the partition moves. Boxed, since few puts have it.
    other: Option<Box<WriteSet>>,
}

impl WriteSets {
    /// Sets in which only `me`, which mints the put, has been asked.
    pub(super) fn new(
        me: NodeId,
        (serving, other): (&Replicas<'_>, Option<&Replicas<'_>>),
        copy: MintersCopy,
    ) -> Self {
        let stands_in = |owner: Option<NodeId>| owner.map(|owner| Fallback { node: me, owner });
        let set = |replicas, owner| {
            let mut set = WriteSet::new(replicas, stands_in(owner));
            set.expect_minter(me);
            set
        };
        Self {
            serving: set(serving, copy.hint_for),
            other: other.map(|other| Box::new(set(other, copy.other_for))),
        }
    }

    /// Continues in the rings of a later epoch. The set of a ring that was in use stays as it is. In a new one,
    /// acknowledgements count if their nodes are primaries there too.
    pub(super) fn move_to(&mut self, serving: &Replicas<'_>, other: Option<&Replicas<'_>>) {
        let set = |replicas: &Replicas<'_>| {
            let known = self.all().find(|set| set.ring == replicas.ring);
            known.cloned().unwrap_or_else(|| {
                let mut set = WriteSet::new(replicas, None);
                self.all().for_each(|before| set.count_as_in(before));
                set
            })
        };
        *self = Self { serving: set(serving), other: other.map(|other| Box::new(set(other))) };
    }

    fn all(&self) -> impl Iterator<Item = &WriteSet> {
        std::iter::once(&self.serving).chain(self.other.as_deref())
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut WriteSet> {
        std::iter::once(&mut self.serving).chain(self.other.as_deref_mut())
    }

    /// Whether the put needs its quorum in two rings.
    pub(super) const fn is_moving(&self) -> bool {
        self.other.is_some()
    }

    /// Whether a node is a primary of the ring that is read from.
    pub(super) fn reads_from(&self, node: NodeId) -> bool {
        self.serving.primaries().contains(&node)
    }

    /// The primaries of all sets for which `so` is true.
    pub(super) fn primaries(&self, so: impl Fn(NodeId) -> bool) -> Nodes {
        let mut found = Nodes::new();
        for set in self.all() {
            for &node in set.primaries() {
                if so(node) && found.iter().all(|&other| other != node) {
                    found.push(node);
                }
            }
        }
        found
    }

    /// Records that these primaries are asked.
    pub(super) fn expect(&mut self, asked: &[NodeId]) {
        for set in self.all_mut() {
            for &node in asked {
                if set.primaries().contains(&node) {
                    set.tally.expect(node, Role::Primary);
                }
            }
        }
    }

    /// Chooses the next fallback for a node in each set, unless another one stands in there already. `node` is
    /// a primary, or the fallback that stood in for it.
    pub(super) fn cover(&mut self, node: NodeId, rate: impl Rate) -> Vec<Fallback> {
        distinct(self.all_mut().filter_map(|set| set.cover(node, &rate)))
    }

    /// Why a node was sent the put: as a primary, or as a fallback for one owner in either ring.
    pub(super) fn purposes_of(&self, node: NodeId) -> Vec<Purpose> {
        if self.all().any(|set| set.primaries().contains(&node)) {
            return vec![Purpose::Write];
        }
        let owners = self.all().filter_map(|set| set.fallbacks.owner_of(node));
        distinct(owners.map(|owner| Purpose::Hint { owner }))
    }

    /// Whether there are fallbacks that have not been asked.
    pub(super) fn any_fallback_left(&self) -> bool {
        self.all().any(|set| set.fallbacks.any_left())
    }

    /// A copy is in memory.
    pub(super) fn received(&mut self, copy: HeldCopy) {
        let counting = self.all_mut().filter(|set| set.counts(copy));
        counting.for_each(|set| set.tally.received(copy.holder));
    }

    /// A copy is on disk.
    pub(super) fn durable(&mut self, copy: HeldCopy) {
        let counting = self.all_mut().filter(|set| set.counts(copy));
        counting.for_each(|set| set.tally.durable(copy.holder));
    }

    /// A node will not acknowledge the put any more.
    pub(super) fn failed(&mut self, node: NodeId) {
        self.all_mut().for_each(|set| set.tally.failed(node));
    }

    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.all().any(|set| set.tally.awaits(node))
    }

    /// The nodes that were asked and have not answered. A node may come twice.
    pub(super) fn outstanding(&self) -> impl Iterator<Item = NodeId> {
        self.all().flat_map(|set| set.tally.outstanding())
    }

    /// The same, each node once.
    pub(super) fn silent(&self) -> Vec<NodeId> {
        distinct(self.outstanding())
    }

    pub(super) fn verdict(&self) -> Verdict {
        let other = self.other.as_ref().map_or(Verdict::Enough, |other| other.tally.verdict());
        self.serving.tally.verdict().and(other)
    }

    /// How many replicas have answered. With two sets, this describes the one in which more primaries are
    /// missing, since a later read may use either. One ring may have fewer nodes than the other.
    pub(super) fn answered(&self, wanted: u8) -> Answered {
        if !self.is_moving() {
            return self.serving.answered(wanted);
        }
        let sets = self.all().map(|set| set.answered(wanted));
        let lacks = |answered: &Answered| {
            (answered.existing.saturating_sub(answered.primaries), answered.existing)
        };
        sets.max_by_key(lacks).unwrap_or_default()
    }

    /// The error of a put that has too few acknowledgements. The put was minted, so at least one node may
    /// have it: the outcome is indeterminate, never refused (rule 9, three outcomes). With two sets, the error
    /// describes the one in which more answers are missing.
    pub(super) fn indeterminate(&self, wanted: u8) -> RequestError {
        let count = |set: &WriteSet| (set.tally.needs().total, set.answered(wanted).total());
        let missing = |(needed, acked): (u8, u8)| needed.saturating_sub(acked);
        let (serving, other) = (count(&self.serving), self.other.as_deref().map(count));
        let worse = other.filter(|&other| missing(other) > missing(serving));
        let (needed, acked) = worse.unwrap_or(serving);
        RequestError::Indeterminate { needed, acked }
    }
}

/// The replicas of one ring, and their acknowledgements.
#[derive(Clone, Debug)]
struct WriteSet {
    ring: RingVersion,
    tally: Tally,
    fallbacks: Fallbacks,
}

impl WriteSet {
    /// A set in which nobody has been asked. `minter` is the node that mints the put with the primary that it
    /// stands in for, if it is no primary itself.
    fn new(replicas: &Replicas<'_>, minter: Option<Fallback>) -> Self {
        Self {
            ring: replicas.ring,
            tally: Tally::new(Needs::from(replicas.quorum)),
            fallbacks: Fallbacks::new(replicas.primaries, replicas.fallbacks.clone(), minter),
        }
    }

    fn primaries(&self) -> &[NodeId] {
        self.fallbacks.primaries()
    }

    /// Adds the node that mints the put to the tally, if it has a role in this ring.
    fn expect_minter(&mut self, me: NodeId) {
        if self.primaries().contains(&me) {
            self.tally.expect(me, Role::Primary);
        } else if let Some(owner) = self.fallbacks.owner_of(me) {
            self.tally.expect_fallback(me, owner);
        }
    }

    fn cover(&mut self, node: NodeId, rate: impl Rate) -> Option<Fallback> {
        let next = self.fallbacks.next_for(node, rate)?;
        self.tally.expect_fallback(next.node, next.owner);
        Some(next)
    }

    /// Whether a copy counts here. A hint counts only if its holder stands in for that same owner in this ring.
    /// Otherwise two hints could count that will be delivered to one owner.
    fn counts(&self, copy: HeldCopy) -> bool {
        copy.kept_for.is_none_or(|owner| self.fallbacks.owner_of(copy.holder) == Some(owner))
    }

    /// Takes over the acknowledgements in `other` of nodes that are primaries in both sets.
    fn count_as_in(&mut self, other: &Self) {
        for &node in self.fallbacks.primaries() {
            self.tally.expect_as_in(node, &other.tally);
        }
    }

    fn answered(&self, wanted: u8) -> Answered {
        self.tally.answered(wanted, self.primaries().len() as u8)
    }
}

/// The items in their order, each once. There are few.
fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut distinct = Vec::new();
    for item in items {
        if !distinct.contains(&item) {
            distinct.push(item);
        }
    }
    distinct
}

#[cfg(test)]
mod tests;
