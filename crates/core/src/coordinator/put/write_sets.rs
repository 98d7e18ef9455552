//! The replicas that a put needs acknowledgements from. Usually that is one set. While the partition moves there
//! are two, one for each ring, and the put needs its quorum in both (rules 8 and 17). With `region_confirms`, other
//! regions have such sets too (rule 32).

use crate::collections::Nodes;
use crate::coordinator::tally::{Role, Tally, Verdict};
use crate::identity::NodeId;
use crate::protocol::message::Purpose;
use crate::protocol::request::{ReplicaCounts, RequestError};
use crate::quorum::Thresholds;
use crate::ring::{RegionId, RingVersion};

use super::fallbacks::{Fallback, Fallbacks, RateFallback};
use super::plan::{MinterRole, Replicas};

/// A copy that a node has acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) struct AckedCopy {
    pub(super) holder: NodeId,
    /// The owner, if the copy is a hint; `None` for the holder's own copy.
    pub(super) hint_owner: Option<NodeId>,
}

#[derive(Clone, Debug)]
pub(super) struct WriteSets {
    /// The replicas in the ring that serves reads. This is the only set, unless the partition moves.
    serving: WriteSet,
    /// This region's replicas in the other ring while the partition moves, followed by those of other regions.
    /// The sets of one region are adjacent.
    others: Vec<WriteSet>,
    /// The number of regions, including this one, in which the put needs its quorum.
    region_confirms: u8,
}

impl WriteSets {
    /// Creates sets that expect only the minting node `me`.
    pub(super) fn new(
        me: NodeId,
        serving: &Replicas<'_>,
        other: Option<&Replicas<'_>>,
        minter: MinterRole,
    ) -> Self {
        let as_fallback = |owner: Option<NodeId>| owner.map(|owner| Fallback { node: me, owner });
        let new_set = |replicas, owner| {
            let mut set = WriteSet::new(replicas, as_fallback(owner));
            set.expect_minter(me);
            set
        };
        Self {
            serving: new_set(serving, minter.hint_owner),
            others: other
                .map_or_else(Vec::new, |other| vec![new_set(other, minter.other_ring_owner)]),
            region_confirms: 1,
        }
    }

    /// Also waits for the quorum of enough `distant` regions to make `region_confirms` with this one.
    pub(super) fn add_regions(&mut self, distant: &[Replicas<'_>], region_confirms: u8) {
        self.others.extend(distant.iter().map(|replicas| WriteSet::new(replicas, None)));
        self.region_confirms = region_confirms;
    }

    pub(super) const fn region_confirms(&self) -> u8 {
        self.region_confirms
    }

    /// Switches to the rings of a later epoch. A ring that was already in use keeps its set. A new set
    /// inherits the acknowledgements that its primaries have already sent.
    pub(super) fn move_to(
        &mut self,
        serving: &Replicas<'_>,
        other: Option<&Replicas<'_>>,
        distant: &[Replicas<'_>],
    ) {
        let set_for = |replicas: &Replicas<'_>| {
            let existing =
                self.iter().find(|set| (set.ring, set.region) == (replicas.ring, replicas.region));
            existing.cloned().unwrap_or_else(|| {
                let mut set = WriteSet::new(replicas, None);
                self.iter().for_each(|old_set| set.inherit_acks(old_set));
                set
            })
        };
        let others = other.into_iter().chain(distant).map(set_for).collect();
        (self.serving, self.others) = (set_for(serving), others);
    }

    fn iter(&self) -> impl Iterator<Item = &WriteSet> {
        std::iter::once(&self.serving).chain(&self.others)
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut WriteSet> {
        std::iter::once(&mut self.serving).chain(&mut self.others)
    }

    /// Whether the put needs its quorum in two rings.
    pub(super) fn is_moving(&self) -> bool {
        self.other_ring().is_some()
    }

    /// This region's replicas in the other ring.
    fn other_ring(&self) -> Option<&WriteSet> {
        self.others.first().filter(|set| set.region == self.serving.region)
    }

    /// The sets of each other region.
    fn distant_regions(&self) -> impl Iterator<Item = &[WriteSet]> {
        self.others[usize::from(self.is_moving())..].chunk_by(|a, b| a.region == b.region)
    }

    /// The number of regions, including this one, whose verdict is one of these.
    fn count_regions(&self, verdicts: &[Verdict]) -> u8 {
        let verdict = |sets: &[WriteSet]| {
            sets.iter().map(|set| set.tally.verdict()).fold(Verdict::Met, Verdict::and)
        };
        1 + self.distant_regions().filter(|sets| verdicts.contains(&verdict(sets))).count() as u8
    }

    /// The number of regions that have confirmed an acknowledged put.
    pub(super) fn confirmed_regions(&self) -> u8 {
        self.count_regions(&[Verdict::Met])
    }

    pub(super) fn is_primary(&self, node: NodeId) -> bool {
        self.iter().any(|set| set.primaries().contains(&node))
    }

    /// Whether a node is a primary of the ring that is read from.
    pub(super) fn is_serving_primary(&self, node: NodeId) -> bool {
        self.serving.primaries().contains(&node)
    }

    /// The distinct primaries of all sets that match `predicate`.
    pub(super) fn primaries(&self, predicate: impl Fn(NodeId) -> bool) -> Nodes {
        let mut primaries = Nodes::new();
        for set in self.iter() {
            for &node in set.primaries() {
                if predicate(node) && primaries.iter().all(|&other| other != node) {
                    primaries.push(node);
                }
            }
        }
        primaries
    }

    /// Expects acknowledgements from these primaries.
    pub(super) fn expect(&mut self, nodes: &[NodeId]) {
        for set in self.iter_mut() {
            for &node in nodes {
                if set.primaries().contains(&node) {
                    set.tally.expect(node, Role::Primary);
                }
            }
        }
    }

    /// Assigns a fallback to replace `node` in each set where it has no replacement yet. `node` is a primary
    /// or its previous fallback.
    pub(super) fn assign_fallbacks(
        &mut self,
        node: NodeId,
        rate: impl RateFallback,
    ) -> Vec<Fallback> {
        distinct(self.iter_mut().filter_map(|set| set.assign_fallback(node, &rate)))
    }

    /// The roles in which a node receives the put: as a primary, or as a fallback for one owner per ring.
    pub(super) fn purposes_of(&self, node: NodeId) -> Vec<Purpose> {
        if self.is_primary(node) {
            return vec![Purpose::Write];
        }
        let owners = self.iter().filter_map(|set| set.fallbacks.owner_of(node));
        distinct(owners.map(|owner| Purpose::Hint { owner }))
    }

    /// Whether any fallback is still unassigned.
    pub(super) fn has_spare_fallback(&self) -> bool {
        self.iter().any(|set| set.fallbacks.has_unassigned())
    }

    /// Records that a copy is in memory.
    pub(super) fn mark_received(&mut self, copy: AckedCopy) {
        let sets = self.iter_mut().filter(|set| set.counts(copy));
        sets.for_each(|set| set.tally.mark_received(copy.holder));
    }

    /// Records that a copy is on disk.
    pub(super) fn mark_durable(&mut self, copy: AckedCopy) {
        let sets = self.iter_mut().filter(|set| set.counts(copy));
        sets.for_each(|set| set.tally.mark_durable(copy.holder));
    }

    /// Records that a node will not acknowledge the put.
    pub(super) fn mark_failed(&mut self, node: NodeId) {
        self.iter_mut().for_each(|set| set.tally.mark_failed(node));
    }

    /// Whether a node was not contacted, or will not acknowledge the put.
    pub(super) fn has_failed(&self, node: NodeId) -> bool {
        self.iter().all(|set| {
            !set.tally.contains(node) || set.tally.failed_nodes().any(|failed| failed == node)
        })
    }

    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.iter().any(|set| set.tally.awaits(node))
    }

    /// The nodes that have not responded yet. May contain duplicates.
    pub(super) fn outstanding(&self) -> impl Iterator<Item = NodeId> {
        self.iter().flat_map(|set| set.tally.outstanding())
    }

    /// Like [`Self::outstanding`], but without duplicates.
    pub(super) fn pending_nodes(&self) -> Vec<NodeId> {
        distinct(self.outstanding())
    }

    pub(super) fn verdict(&self) -> Verdict {
        let other = self.other_ring().map_or(Verdict::Met, |other| other.tally.verdict());
        let local = self.serving.tally.verdict().and(other);
        if self.region_confirms == 1 { local } else { local.and(self.distant_verdict()) }
    }

    fn distant_verdict(&self) -> Verdict {
        if self.confirmed_regions() >= self.region_confirms {
            Verdict::Met
        } else if self.count_regions(&[Verdict::Met, Verdict::Pending]) >= self.region_confirms {
            Verdict::Pending
        } else {
            Verdict::Impossible
        }
    }

    /// Counts the replicas that have responded. With two sets, reports the one with more missing primaries,
    /// since a later read may use either. The rings may differ in size.
    pub(super) fn replica_counts(&self, n: u8) -> ReplicaCounts {
        if !self.is_moving() {
            return self.serving.replica_counts(n);
        }
        let sets = std::iter::once(&self.serving)
            .chain(self.other_ring())
            .map(|set| set.replica_counts(n));
        let missing = |counts: &ReplicaCounts| {
            (counts.existing.saturating_sub(counts.primaries), counts.existing)
        };
        sets.max_by_key(missing).expect("there is always a serving set")
    }

    /// Builds the error for a put with too few acknowledgements. The put was minted and may have been stored,
    /// so the outcome is indeterminate rather than refused (safety rule 9). With two sets, reports the one
    /// that is further from its quorum. The numbers include the other regions that came closest to theirs.
    pub(super) fn indeterminate(&self, n: u8) -> RequestError {
        let count = |set: &WriteSet| (set.tally.thresholds().total, set.replica_counts(n).total());
        let missing = |(needed, acked): (u8, u8)| needed.saturating_sub(acked);
        let (serving, other) = (count(&self.serving), self.other_ring().map(count));
        let worse = other.filter(|&other| missing(other) > missing(serving));
        let (mut needed, mut acked) = worse.unwrap_or(serving);
        let worst =
            |sets: &[WriteSet]| sets.iter().map(count).max_by_key(|&counts| missing(counts));
        let mut distant: Vec<(u8, u8)> = self.distant_regions().filter_map(worst).collect();
        distant.sort_by_key(|&counts| missing(counts));
        for (more_needed, more_acked) in
            distant.into_iter().take(usize::from(self.region_confirms - 1))
        {
            (needed, acked) = (needed + more_needed, acked.min(needed) + more_acked);
        }
        RequestError::Indeterminate { needed, acked }
    }
}

/// The replicas of one ring and region, and their acknowledgements.
#[derive(Clone, Debug)]
struct WriteSet {
    ring: RingVersion,
    region: RegionId,
    tally: Tally,
    fallbacks: Fallbacks,
}

impl WriteSet {
    /// Creates a set that expects no acknowledgements yet. `minter` is the minting node's assignment, if it
    /// is a fallback.
    fn new(replicas: &Replicas<'_>, minter: Option<Fallback>) -> Self {
        Self {
            ring: replicas.ring,
            region: replicas.region,
            tally: Tally::new(Thresholds::from(replicas.quorum)),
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

    fn assign_fallback(&mut self, node: NodeId, rate: impl RateFallback) -> Option<Fallback> {
        let next = self.fallbacks.assign_next(node, rate)?;
        self.tally.expect_fallback(next.node, next.owner);
        Some(next)
    }

    /// Whether a copy counts in this set. A hint counts only if its holder is assigned to the same owner in
    /// this ring. Otherwise two hints for one owner could both count.
    fn counts(&self, copy: AckedCopy) -> bool {
        copy.hint_owner.is_none_or(|owner| self.fallbacks.owner_of(copy.holder) == Some(owner))
    }

    /// Inherits the acknowledgements in `other` from nodes that are primaries in both sets.
    fn inherit_acks(&mut self, other: &Self) {
        for &node in self.fallbacks.primaries() {
            self.tally.inherit(node, &other.tally);
        }
    }

    fn replica_counts(&self, n: u8) -> ReplicaCounts {
        self.tally.replica_counts(n, self.primaries().len() as u8)
    }
}

/// Removes duplicates, preserving order. Quadratic, but there are few items.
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
