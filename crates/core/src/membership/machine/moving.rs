//! The change of the ring in progress: the level of each moving partition at this node, this node's own part
//! in the change, and when all of it is settled (rule 17; the paper, 4.9).
//!
//! Levels follow from what members say about themselves, including this node. The invariant: nothing is
//! published to shards or sent to peers that exists only in memory. Facts are saved together with the levels
//! that follow from them, and the levels are published and sent once they are durable.
//!
//! ```text
//! facts heard --> levels --> saved with the facts --> published to shards, sent to peers
//! shards: pulled, handed over (durable in the store) ------------------^
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::admin::ChangeStatus;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{ChangeFacts, FactVersion, Facts};
use crate::ring::transfer::{MoveReport, Report, Transition};
use crate::ring::{Ring, RingVersion};

/// What this node knows about the change beyond the facts.
#[derive(Debug, Default)]
pub(super) struct Moving {
    /// The change with the levels that follow from the facts, durable or not.
    pub(super) transition: Option<Arc<Transition>>,
    /// What each shard has confirmed and handed over, as far as it is on disk.
    shards: BTreeMap<u8, MoveReport>,
    /// The version of this node's own fact that was last sent to all peers.
    told: Option<FactVersion>,
    /// The edition of the facts for which it was last checked whether everything is settled.
    judged: Option<u64>,
    /// The ring and the edition of the facts for which it was last checked whether all hints are where they
    /// belong, and the result.
    in_place: Option<(RingVersion, u64, bool)>,
}

impl Moving {
    /// The levels that follow from the restored facts, all of which are durable.
    pub(super) fn restored(facts: &Facts, me: NodeId) -> Self {
        Self { transition: transition_of(facts, None, me), ..Self::default() }
    }
}

impl Membership {
    /// A shard reports what it has confirmed and handed over with its present store.
    pub(super) fn shard_moved(&mut self, shard: u8, progress: MoveReport) {
        self.moving.shards.insert(shard, progress);
        self.own.has_new_report = true;
    }

    /// What this node says about its part in the change: its levels as far as they are durable, and what its
    /// shards have in their stores.
    pub(super) fn own_progress(&self) -> MoveReport {
        let ring = self.disk.ring_version();
        let mut own = MoveReport { ring, ..MoveReport::default() };
        if let Some(transition) = &self.disk.facts.transition {
            own.reads_new = transition.reads_new();
        }
        let mut in_place = 0;
        for report in self.moving.shards.values().filter(|report| report.ring == ring) {
            own.confirmed.extend(&report.confirmed);
            own.handed_over.extend(&report.handed_over);
            in_place += usize::from(report.hints_in_place);
        }
        own.hints_in_place = in_place == usize::from(self.config.shards);
        own
    }

    /// Whether every living member has reported that its hints are where they belong in this ring.
    pub(super) fn are_hints_in_place(&mut self) -> bool {
        let (ring, edition) = (self.disk.ring_version(), self.disk.edition);
        if let Some((of, at, in_place)) = self.moving.in_place
            && (of, at) == (ring, edition)
        {
            return in_place;
        }
        let in_place =
            self.disk.facts.ring.as_ref().is_some_and(|ring| self.have_hints_in_place(ring));
        self.moving.in_place = Some((ring, edition, in_place));
        in_place
    }

    fn have_hints_in_place(&self, ring: &Ring) -> bool {
        let facts = self.facts.facts();
        let dead = facts.dead();
        let mut living = ring.members.keys().filter(|node| !dead.contains(node));
        living.all(|node| keeps_hints_in_place(facts, ring, *node))
            && self.leavers_with_hints().next().is_none()
    }

    /// Raises the levels to those that follow from the facts that are about to be saved. In `saved`, the
    /// node's own progress is updated to match.
    pub(super) fn raise_levels(&mut self, saved: &mut Facts) {
        let known = self.moving.transition.take();
        self.moving.transition = transition_of(saved, known, self.config.me);
        let Some(transition) = &self.moving.transition else { return };
        if let Some(own) = saved.nodes.get_mut(&self.config.me) {
            own.progress.ring = transition.to().version;
            own.progress.reads_new = transition.reads_new();
        }
    }

    /// Marks the change as settled once that follows from what all nodes say.
    pub(super) fn settle_change(&mut self) {
        let edition = Some(self.disk.edition);
        if self.moving.judged == edition {
            return;
        }
        let facts = self.facts.facts();
        let Some((ring, previous)) = facts.change_under_way() else { return };
        let (version, dead) = (ring.version, facts.dead());
        let has_moved = match &self.moving.transition {
            Some(transition) if transition.to().version == version => {
                transition.is_settled(&reports(facts, &dead))
            }
            // The levels for a ring that has just been learned are not known yet.
            _ if ring.table != previous.table => return,
            _ => true,
        };
        let settled = has_moved && self.leavers_with_hints().next().is_none();
        self.moving.judged = edition;
        if settled {
            let change = ChangeFacts { settled: version, ..ChangeFacts::default() };
            self.learn(&Facts { change, ..Facts::default() });
            self.out.push(MembershipEffect::Observe(MembershipObservation::RingSettled(version)));
        }
    }

    /// While partitions move, this node sends its progress to all peers directly instead of leaving it to gossip.
    pub(super) fn tell_progress(&mut self) {
        let own = self.facts.facts().nodes.get(&self.config.me).map(|own| own.version);
        if !self.is_change_under_way() || self.moving.told == own {
            return;
        }
        self.moving.told = own;
        for to in self.peers.all().collect::<Vec<_>>() {
            self.send_fact_about(self.config.me, to);
        }
    }

    /// Living former members that have not reported that they have no more hints.
    fn leavers_with_hints(&self) -> impl Iterator<Item = NodeId> {
        let facts = self.facts.facts();
        let (dead, change) = (facts.dead(), facts.change_under_way());
        change.into_iter().flat_map(move |(ring, previous)| {
            let dead = dead.clone();
            let leavers = previous.members.keys().copied();
            leavers.filter(move |node| {
                !ring.members.contains_key(node)
                    && !dead.contains(node)
                    && !keeps_hints_in_place(facts, ring, *node)
            })
        })
    }

    /// Whether partitions are moving, or hints of leaving members, as far as this node knows.
    pub(super) fn is_change_under_way(&self) -> bool {
        let facts = self.facts.facts();
        let moves =
            facts.change_under_way().is_some_and(|(ring, previous)| ring.table != previous.table);
        moves || self.leavers_with_hints().next().is_some()
    }

    /// How many partitions have not been handed over to their new owners yet.
    pub(super) fn partitions_left(&self) -> usize {
        let facts = self.facts.facts();
        let dead = facts.dead();
        let transition = self.moving.transition.as_ref().filter(|_| self.is_change_under_way());
        transition.map_or(0, |transition| transition.unfinished(&reports(facts, &dead)))
    }

    /// How many replicas the new owners have yet to pull.
    fn replicas_left(&self) -> usize {
        let facts = self.facts.facts();
        let dead = facts.dead();
        let transition = self.moving.transition.as_ref();
        transition.map_or(0, |transition| transition.to_pull(&reports(facts, &dead)))
    }

    /// The change in progress, for operators.
    pub(super) fn change_status(&self) -> Option<ChangeStatus> {
        if !self.is_change_under_way() {
            return None;
        }
        let version = self.facts.ring()?.version;
        let moving = self.moving.transition.as_ref().filter(|moves| moves.to().version == version);
        Some(ChangeStatus {
            version,
            partitions: moving.map_or(0, |transition| transition.moving().count()),
            partitions_left: self.partitions_left(),
            replicas_left: self.replicas_left(),
            waits_for: self.waited_for().into_iter().collect(),
        })
    }

    /// The living nodes that the change in progress is still waiting for.
    pub(super) fn waited_for(&self) -> BTreeSet<NodeId> {
        let facts = self.facts.facts();
        let dead = facts.dead();
        let transition = self.moving.transition.as_ref().filter(|_| self.is_change_under_way());
        let waits = transition.map(|transition| transition.waits_for(&reports(facts, &dead)));
        let mut waits = waits.unwrap_or_default();
        waits.extend(self.leavers_with_hints());
        waits
    }
}

/// Whether a node has reported that it only has hints that it may have in this ring.
fn keeps_hints_in_place(facts: &Facts, ring: &Ring, node: NodeId) -> bool {
    facts
        .nodes
        .get(&node)
        .is_some_and(|fact| fact.progress.ring == ring.version && fact.progress.hints_in_place)
}

fn reports<'a>(facts: &'a Facts, dead: &'a BTreeSet<NodeId>) -> Report<'a> {
    let progress = facts.nodes.iter().map(|(&node, fact)| (node, &fact.progress)).collect();
    Report { progress, dead }
}

/// The change that the facts describe, continued from the levels that were already known. `None` if the
/// newest ring moves nothing.
fn transition_of(
    facts: &Facts,
    known: Option<Arc<Transition>>,
    me: NodeId,
) -> Option<Arc<Transition>> {
    let (ring, previous) = (facts.ring.as_ref()?, facts.change.previous.as_ref()?);
    let known = known.filter(|known| known.to().version == ring.version);
    let mut transition = if let Some(known) = &known {
        (**known).clone()
    } else {
        let mut begun = Transition::begin(Arc::clone(previous), Arc::clone(ring))?;
        if let Some(own) = facts.nodes.get(&me) {
            begun.resume(&own.progress);
        }
        begun
    };
    let changed = if facts.is_settled(ring.version) {
        transition.settle()
    } else {
        transition.raise(&reports(facts, &facts.dead()))
    };
    known.filter(|_| !changed).or_else(|| Some(Arc::new(transition)))
}
