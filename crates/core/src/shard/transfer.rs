//! This node's side of a ring change: pulling and confirming incoming partitions, and handing over outgoing
//! ones.

mod inbound;
mod milestone;
mod outbound;

pub use inbound::{Inbound, sources_needed};
pub use milestone::Milestone;
pub use outbound::{Outbound, receivers_needed};

use std::time::Duration;

use super::rounds::request_rounds;
use crate::identity::{BootNumber, NodeId};
use crate::protocol::effect::{Effect, Effects, Ticket, Timer};
use crate::protocol::store::ReadStore;
use crate::repair::exchange::{ExchangeOutcome, Pair, Schedule};
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, MoveReport, Transition};
use crate::ring::view::View;
use crate::step::StepContext;
use crate::token::{Partition, ShardSlot};

/// How often a shard polls moving partitions. Kept short, because a move waits on some node at every level.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The poll interval while there is more to read or drop.
pub(super) const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A shard's progress in the current ring change, which it reports to membership.
#[derive(Clone, Debug, Default)]
pub(super) struct Transfers {
    inbound: Inbound,
    outbound: Outbound,
    /// Whether [`Timer::Move`] is set.
    is_moving: bool,
    /// The ring for which this shard has reported that it has no misplaced hints.
    hints_placed_ring: Option<RingVersion>,
    /// Whether partitions were handed over or confirmed since the last report.
    has_unreported_progress: bool,
}

impl Transfers {
    /// Loads the handovers already completed in the transition to `ring`. Returns `false` if they were
    /// already loaded.
    pub(super) fn load_handovers(&mut self, ring: RingVersion, store: &dyn ReadStore) -> bool {
        let is_new = self.outbound.handed_over().ring() != ring;
        if is_new {
            self.outbound = Outbound::load(ring, store);
            self.has_unreported_progress = false;
        }
        is_new
    }

    /// Starts the transfers that a ring change requires at its current levels.
    pub(super) fn start(
        &mut self,
        transition: &Transition,
        boot: BootNumber,
        schedule: &mut Schedule,
        cx: &mut StepContext<'_>,
    ) {
        let now = cx.now.instant;
        self.outbound.start(transition, cx);
        for pair in self.outbound.pairs(cx) {
            schedule.schedule_for_move(now, pair);
        }
        if !transition.is_marked_settled() && !self.is_moving {
            self.is_moving = true;
            cx.set_timer(now.after(POLL_INTERVAL), Timer::Move);
        }
        self.inbound.start(transition, cx);
        let reclaimed = self.inbound.reclaim_lost(transition, boot, cx);
        for pair in self.inbound.pairs(cx).into_iter().chain(reclaimed) {
            schedule.schedule_for_move(now, pair);
        }
        request_rounds(|_| true, cx);
        self.inbound.confirm_pulled(cx);
        self.report_progress(cx.view, cx.out);
    }

    pub(super) const fn is_moving(&self) -> bool {
        self.is_moving
    }

    /// Handles [`Timer::Move`]. The caller must rearm the timer if partitions are still moving afterwards.
    pub(super) fn on_timer(&mut self, view: &View, out: &mut Effects) {
        self.report_new_progress(view, out);
        self.is_moving =
            view.transition.as_ref().is_some_and(|transition| !transition.is_marked_settled());
    }

    /// The (partition, peer) pairs that must be compared during the move. May contain duplicates.
    pub(super) fn pairs(&self, cx: &StepContext<'_>) -> Vec<Pair> {
        [old_pairs(cx.slot, cx.view), self.inbound.pairs(cx), self.outbound.pairs(cx)].concat()
    }

    /// Whether the peer is a new owner that has yet to receive this node's data.
    pub(super) fn must_push(&self, partition: Partition, peer: NodeId) -> bool {
        self.outbound.needs_exchange(partition, peer)
    }

    /// Whether the move waits for an exchange with the peer, in either direction.
    pub(super) fn awaits_exchange(
        &self,
        partition: Partition,
        peer: NodeId,
        cx: &StepContext<'_>,
    ) -> bool {
        self.inbound.must_pull(partition, peer, cx) || self.must_push(partition, peer)
    }

    pub(super) fn on_exchange_finished(
        &mut self,
        outcome: &ExchangeOutcome,
        cx: &mut StepContext<'_>,
    ) {
        self.inbound.record_pull(outcome, cx);
        self.outbound.record_push(outcome);
    }

    pub(super) fn confirm_pulled(&mut self, cx: &mut StepContext<'_>) {
        self.inbound.confirm_pulled(cx);
    }

    pub(super) fn start_drops(&mut self, view: &View) -> Vec<Partition> {
        self.outbound.start_drops(view)
    }

    pub(super) fn drop_handed_over(&mut self, cx: &mut StepContext<'_>) -> bool {
        self.outbound.drop_handed_over(cx)
    }

    /// Whether a partition's local data has been or is about to be dropped as part of the current ring
    /// change.
    pub(super) fn is_released(&self, partition: Partition, view: &View) -> bool {
        self.outbound.handed_over().ring() == view.ring_version()
            && self.outbound.is_released(partition)
    }

    /// Whether this shard may still hold hints that the current ring assigns to other nodes.
    pub(super) fn has_misplaced_hints(&self, view: &View) -> bool {
        self.hints_placed_ring != view.ring.as_ref().map(|ring| ring.version)
    }

    /// Reports to membership once this shard has no misplaced hints left. All hints must have been
    /// counted.
    pub(super) fn report_hints_in_place(&mut self, cx: &mut StepContext<'_>) {
        let Some(ring) = cx.view.ring.as_ref().map(|ring| ring.version) else { return };
        if self.hints_placed_ring == Some(ring) {
            return;
        }
        let mut owners = cx.hints.index.by_owner().into_keys();
        let has_strays = owners.any(|owner| {
            cx.hints.index.partitions_for(owner).into_iter().any(|p| !cx.view.is_fallback(p))
        });
        if !has_strays && !may_receive_stray_hints(cx) {
            self.hints_placed_ring = Some(ring);
            self.report_progress(cx.view, cx.out);
        }
    }

    /// Reports which partitions are confirmed and handed over, and whether all hints are where they belong.
    pub(super) fn report_progress(&self, view: &View, out: &mut Effects) {
        let Some(ring) = view.ring.as_ref().map(|ring| ring.version) else { return };
        out.push(Effect::Moved(MoveReport {
            ring,
            hints_in_place: self.hints_placed_ring == Some(ring),
            confirmed: self.inbound.confirmed().durable_in(ring),
            handed_over: self.outbound.handed_over().durable_in(ring),
            ..MoveReport::default()
        }));
    }

    /// Applies the confirmations and handovers that are on disk as of `ticket`.
    pub(super) fn on_synced(&mut self, ticket: Ticket, view: &View, out: &mut Effects) {
        self.has_unreported_progress |= self.inbound.on_synced(ticket);
        self.has_unreported_progress |= self.outbound.on_synced(ticket);
        // Each report costs every member a pass over all partitions, so the move timer batches them.
        if !self.is_moving {
            self.report_new_progress(view, out);
        }
    }

    fn report_new_progress(&mut self, view: &View, out: &mut Effects) {
        if std::mem::take(&mut self.has_unreported_progress) {
            self.report_progress(view, out);
        }
    }
}

/// Whether this node and the peer are both old owners of a moving partition. Old owners keep repairing each
/// other for as long as they may serve reads or be pulled from by new owners.
pub(super) fn are_old_co_owners(partition: Partition, peer: NodeId, view: &View) -> bool {
    let are_old_owners = |transition: &Transition| {
        let old = transition.old_owners(partition);
        let serves_reads = transition.level(partition) < Some(MoveLevel::New);
        serves_reads && old.contains(&view.me) && old.contains(&peer)
    };
    peer != view.me && view.transition.as_deref().is_some_and(are_old_owners)
}

/// All pairs of this shard for which [`are_old_co_owners`] is true.
fn old_pairs(slot: ShardSlot, view: &View) -> Vec<Pair> {
    let Some(transition) = &view.transition else { return Vec::new() };
    let local = transition.moving().filter(|(partition, _)| slot.owns(*partition));
    local
        .flat_map(|(p, _)| transition.old_owners(p).iter().map(move |&owner| (p, owner)))
        .filter(|&(partition, peer)| are_old_co_owners(partition, peer, view))
        .collect()
}

/// Whether this shard may still receive hints that will be misplaced once the move is complete.
fn may_receive_stray_hints(cx: &StepContext<'_>) -> bool {
    let mut moving = cx.view.transition.iter().flat_map(|transition| transition.moving());
    moving.any(|(partition, level)| cx.slot.owns(partition) && level < MoveLevel::New)
}

#[cfg(test)]
mod tests;
