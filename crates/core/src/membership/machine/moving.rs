//! Tracks the ring change in progress: each moving partition's level on this node, this node's own progress,
//! and when the change is settled (rule 17; the paper, 4.9).
//!
//! Levels are derived from the facts of all members, including this node. Invariant: state that exists only
//! in memory is never published to shards or sent to peers. Facts are saved together with the derived levels,
//! which are published and sent once they are durable.
//!
//! ```text
//! facts heard --> levels --> saved with the facts --> published to shards, sent to peers
//! shards: pulled, handed over (durable in the store) ------------------^
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::cancel;
use super::shared::Shared;
use crate::identity::NodeId;
use crate::membership::admin::ChangeStatus;
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{ChangeFacts, FactVersion, Facts};
use crate::ring::transfer::{MoveReport, MoveReports, Transition};
use crate::ring::{Ring, RingVersion};
use crate::time::Instant;

/// This node's local state for the change, in addition to the facts.
#[derive(Debug, Default)]
pub(super) struct MoveState {
    /// The transition, with levels derived from the latest facts, which may not be durable yet.
    pub(super) transition: Option<Arc<Transition>>,
    /// Each shard's durable progress.
    shards: BTreeMap<u8, MoveReport>,
    /// The version of this node's own fact that was last sent to all peers.
    last_broadcast: Option<FactVersion>,
    /// The facts revision that `settle_change` last checked.
    checked_revision: Option<u64>,
    /// The facts revision, durable ring and heartbeat round that `continue_cancellation` last checked.
    pub(super) cancellation_inputs: Option<(u64, RingVersion, Instant)>,
    /// Caches whether all hints are where they belong, keyed by ring version and revision of the facts.
    hints_in_place: Option<(RingVersion, u64, bool)>,
}

impl MoveState {
    /// Derives the levels from the restored facts, which are all durable.
    pub(super) fn from_facts(facts: &Facts, me: NodeId) -> Self {
        Self { transition: derive_transition(facts, None, me), ..Self::default() }
    }

    /// Records the partitions that a shard has confirmed and handed over with its current store.
    pub(super) fn record_shard(&mut self, shard: u8, progress: MoveReport) {
        self.shards.insert(shard, progress);
    }
}

/// The progress that this node publishes: its durable levels, and its shards' reports.
pub(super) fn own_progress(cx: &Shared) -> MoveReport {
    let ring = cx.disk.ring_version();
    let mut progress = MoveReport { ring, ..MoveReport::default() };
    if let Some(transition) = &cx.disk.facts.transition {
        progress.reads_new = transition.reads_new();
        progress.halted_with = transition.halted_with();
    }
    let mut ready_shards = 0;
    for report in cx.moves.shards.values().filter(|report| report.ring == ring) {
        progress.confirmed.extend(&report.confirmed);
        progress.handed_over.extend(&report.handed_over);
        ready_shards += usize::from(report.hints_in_place);
    }
    progress.hints_in_place = ready_shards == usize::from(cx.config.shards);
    progress
}

/// Whether every live member has reported that its hints are correctly placed for the current ring.
pub(super) fn are_hints_in_place(cx: &mut Shared) -> bool {
    let (ring, revision) = (cx.disk.ring_version(), cx.disk.revision);
    if let Some((cached_ring, cached_revision, in_place)) = cx.moves.hints_in_place
        && (cached_ring, cached_revision) == (ring, revision)
    {
        return in_place;
    }
    let in_place = cx.disk.facts.ring.as_ref().is_some_and(|ring| compute_hints_in_place(ring, cx));
    cx.moves.hints_in_place = Some((ring, revision, in_place));
    in_place
}

fn compute_hints_in_place(ring: &Ring, cx: &Shared) -> bool {
    let facts = cx.facts.facts();
    let dead = facts.dead();
    let mut live_members = ring.members.keys().filter(|node| !dead.contains(node));
    live_members.all(|node| reports_hints_in_place(facts, ring, *node))
        && needed_leavers(cx).next().is_none()
}

/// Raises the move levels based on `saved`, the facts about to be persisted, and updates this node's
/// progress in `saved` to match.
pub(super) fn raise_levels(saved: &mut Facts, cx: &mut Shared) {
    let current = cx.moves.transition.take();
    cx.moves.transition = derive_transition(saved, current, cx.config.me);
    let Some(transition) = &cx.moves.transition else { return };
    if let Some(own_fact) = saved.nodes.get_mut(&cx.config.me) {
        own_fact.progress.ring = transition.to().version;
        own_fact.progress.reads_new = transition.reads_new();
        own_fact.progress.halted_with = transition.halted_with();
    }
}

/// The transition of the change in progress, once its levels have been derived.
pub(super) fn active_transition(cx: &Shared) -> Option<&Transition> {
    let (ring, _) = cx.facts.facts().active_change()?;
    cx.moves.transition.as_deref().filter(|transition| transition.to().version == ring.version)
}

/// Marks the change as settled once the nodes' reports show that it is complete.
pub(super) fn settle_change(cx: &mut Shared) {
    let revision = Some(cx.disk.revision);
    if cx.moves.checked_revision == revision {
        return;
    }
    let facts = cx.facts.facts();
    let Some((ring, previous)) = facts.active_change() else { return };
    let (version, dead) = (ring.version, facts.dead());
    let has_moved = match &cx.moves.transition {
        Some(transition) if transition.to().version == version => {
            transition.is_settled(&reports(facts, &dead))
        }
        // The ring was only just adopted, so its levels have not been derived yet.
        _ if ring.table != previous.table => return,
        _ => true,
    };
    let settled = has_moved && needed_leavers(cx).next().is_none();
    cx.moves.checked_revision = revision;
    if settled {
        let change = ChangeFacts { settled: version, ..ChangeFacts::default() };
        cx.merge_facts(&Facts { change, ..Facts::default() });
        cx.out.push(MembershipEffect::Observe(MembershipObservation::RingSettled(version)));
    }
}

/// Sends this node's progress directly to all peers while partitions move, instead of waiting for gossip.
pub(super) fn broadcast_progress(cx: &mut Shared) {
    let own_fact = cx.facts.facts().nodes.get(&cx.config.me).map(|own_fact| own_fact.version);
    if !is_change_in_progress(cx) || cx.moves.last_broadcast == own_fact {
        return;
    }
    cx.moves.last_broadcast = own_fact;
    for to in cx.peers.all().collect::<Vec<_>>() {
        cx.send_fact_about(cx.config.me, to);
    }
}

/// Live former members that may still hold hints, or the only copies of the ring. The latter happens if a majority without
/// any partitions leaves during a split.
fn needed_leavers(cx: &Shared) -> impl Iterator<Item = NodeId> {
    let facts = cx.facts.facts();
    let (dead, change) = (facts.dead(), facts.active_change());
    change.into_iter().flat_map(move |(ring, previous)| {
        let dead = dead.clone();
        let has_ring = |node: &NodeId| {
            *node == cx.config.me
                || facts.nodes.get(node).is_some_and(|fact| fact.ring >= ring.version)
        };
        let is_ring_known = ring.members.keys().any(has_ring);
        let leavers = previous.members.keys().copied();
        leavers.filter(move |node| {
            let is_leaving = !ring.members.contains_key(node) && !dead.contains(node);
            let is_done = || is_ring_known && reports_hints_in_place(facts, ring, *node);
            is_leaving && !is_done()
        })
    })
}

/// Whether, as far as this node knows, partitions are still moving or leaving members still hold hints.
pub(super) fn is_change_in_progress(cx: &Shared) -> bool {
    let facts = cx.facts.facts();
    let has_moves =
        facts.active_change().is_some_and(|(ring, previous)| ring.table != previous.table);
    has_moves || needed_leavers(cx).next().is_some()
}

/// How many partitions have not been handed over to their new owners yet.
pub(super) fn partitions_left(cx: &Shared) -> usize {
    let facts = cx.facts.facts();
    let dead = facts.dead();
    let transition = cx.moves.transition.as_ref().filter(|_| is_change_in_progress(cx));
    transition.map_or(0, |transition| transition.unfinished_count(&reports(facts, &dead)))
}

/// How many replicas the new owners have yet to pull.
fn replicas_left(cx: &Shared) -> usize {
    let facts = cx.facts.facts();
    let dead = facts.dead();
    let transition = cx.moves.transition.as_ref();
    transition.map_or(0, |transition| transition.pending_pulls(&reports(facts, &dead)))
}

/// The change in progress, for operators.
pub(super) fn change_status(cx: &Shared) -> Option<ChangeStatus> {
    if !is_change_in_progress(cx) {
        return None;
    }
    let version = cx.facts.ring()?.version;
    let transition =
        cx.moves.transition.as_ref().filter(|transition| transition.to().version == version);
    Some(ChangeStatus {
        version,
        partitions: transition.map_or(0, |transition| transition.moving().count()),
        partitions_left: partitions_left(cx),
        replicas_left: replicas_left(cx),
        waits_for: blocking_nodes(cx).into_iter().collect(),
    })
}

/// The live nodes that the change in progress is still waiting for.
pub(super) fn blocking_nodes(cx: &Shared) -> BTreeSet<NodeId> {
    if let Some(blockers) = cancel::halt_blockers(cx) {
        return blockers;
    }
    let facts = cx.facts.facts();
    let dead = facts.dead();
    let transition = cx.moves.transition.as_ref().filter(|_| is_change_in_progress(cx));
    let blockers = transition.map(|transition| transition.blocking_nodes(&reports(facts, &dead)));
    let mut blockers = blockers.unwrap_or_default();
    // A cancellation reinstates the leavers, so it needn't wait for their hints.
    if transition.and_then(|transition| transition.halted_with()).is_none() {
        blockers.extend(needed_leavers(cx));
    }
    blockers
}

/// Whether a node has reported that all its hints are where they belong in this ring.
fn reports_hints_in_place(facts: &Facts, ring: &Ring, node: NodeId) -> bool {
    facts
        .nodes
        .get(&node)
        .is_some_and(|fact| fact.progress.ring == ring.version && fact.progress.hints_in_place)
}

pub(super) fn reports<'a>(facts: &'a Facts, dead: &'a BTreeSet<NodeId>) -> MoveReports<'a> {
    let progress = facts.nodes.iter().map(|(&node, fact)| (node, &fact.progress)).collect();
    MoveReports { progress, dead }
}

/// Derives the transition from the facts, continuing from the levels in `current`. Returns `None` if the
/// newest ring moves no partitions.
fn derive_transition(
    facts: &Facts,
    current: Option<Arc<Transition>>,
    me: NodeId,
) -> Option<Arc<Transition>> {
    let (ring, previous) = (facts.ring.as_ref()?, facts.change.previous.as_ref()?);
    let current = current.filter(|current| current.to().version == ring.version);
    let mut transition = if let Some(current) = &current {
        (**current).clone()
    } else {
        let mut initial = Transition::new(Arc::clone(previous), Arc::clone(ring))?;
        if let Some(own_fact) = facts.nodes.get(&me) {
            initial.resume(&own_fact.progress);
        }
        initial
    };
    let changed = if facts.is_settled(ring.version) {
        transition.settle()
    } else {
        let dead = facts.dead();
        let has_halted = facts.change.halted == ring.version && transition.halt(&dead);
        transition.raise_levels(&reports(facts, &dead)) || has_halted
    };
    current.filter(|_| !changed).or_else(|| Some(Arc::new(transition)))
}
