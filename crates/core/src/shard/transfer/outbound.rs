//! Hands over outgoing partitions by sending their data to the new owners and then dropping it (safety rule
//! 17; section 4.9 of the paper).
//!
//! Invariant: a partition is dropped only after it has stopped receiving local writes and a majority of the
//! new owners have its final contents on disk.
//!
//! Hints that the new ring assigns elsewhere are handed off too. A node that is leaving the cluster hands off
//! all of its hints.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::NodeId;
use crate::protocol::effect::Scan;
use crate::protocol::effect::Ticket;
use crate::protocol::store::ReadStore;
use crate::repair::exchange::{ExchangeOutcome, Pair};
use crate::replica::StoreKey;
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, Transition};
use crate::ring::view::View;
use crate::shard::transfer::Milestone;
use crate::step::StepContext;
use crate::time::Instant;
use crate::token::Partition;

/// Maximum number of objects dropped per step.
const MAX_DROPS_PER_STEP: usize = 512;
/// The number of dropped bytes charged as one extra object against `MAX_DROPS_PER_STEP`, since the engine may
/// have to read large objects.
const BYTES_PER_DROPPED_OBJECT: u64 = 4 << 10;

/// The number of new owners that must have a partition before the old owner drops it: a majority, or all live
/// new owners if fewer than a majority are alive. Never 0, since the old owner may hold the last copy.
pub fn receivers_needed(new: &[NodeId], dead: &BTreeSet<NodeId>) -> usize {
    let live = new.iter().filter(|owner| !dead.contains(owner)).count();
    (new.len() / 2 + 1).min(live).max(1)
}

/// Tracks the partitions that a node hands over during one ring change.
#[derive(Clone, Debug, Default)]
pub struct Outbound {
    handovers: BTreeMap<Partition, Handover>,
    handed_over: Milestone,
}

#[derive(Clone, Debug)]
enum Handover {
    /// The partition is being compared with the new owners. Only exchanges that started after the last local
    /// write count.
    Pushing { started_at: Instant, receivers: BTreeSet<NodeId> },
    /// Enough new owners have the data, so the local copy is being dropped. `after` is the last key dropped
    /// so far.
    Dropping { after: Option<StoreKey> },
}

impl Outbound {
    /// Starts tracking a ring change, loading any earlier handovers for the same ring from the store.
    pub(super) fn load(ring: RingVersion, store: &dyn ReadStore) -> Self {
        let handed_over = Milestone::load(b"handed-over/", ring, store);
        Self { handed_over, ..Self::default() }
    }

    /// Starts sending a partition to its new owners. The local copy no longer receives writes.
    fn start_push(&mut self, partition: Partition, now: Instant) {
        if !self.handed_over.contains(partition) {
            let pushing = Handover::Pushing { started_at: now, receivers: BTreeSet::new() };
            self.handovers.entry(partition).or_insert(pushing);
        }
    }

    /// The partitions that are being sent.
    fn pushing(&self) -> impl Iterator<Item = Partition> {
        let is_pushing = |handover: &Handover| matches!(handover, Handover::Pushing { .. });
        self.handovers
            .iter()
            .filter(move |(_, handover)| is_pushing(handover))
            .map(|(&partition, _)| partition)
    }

    /// Whether the partition has yet to be compared with this new owner.
    pub(super) fn needs_exchange(&self, partition: Partition, owner: NodeId) -> bool {
        match self.handovers.get(&partition) {
            Some(Handover::Pushing { receivers, .. }) => !receivers.contains(&owner),
            Some(Handover::Dropping { .. }) | None => false,
        }
    }

    /// Records that `owner` has durably stored everything that this node held when the exchange started.
    fn add_receiver(&mut self, partition: Partition, owner: NodeId, exchange_start: Instant) {
        if let Some(Handover::Pushing { started_at, receivers }) =
            self.handovers.get_mut(&partition)
            && exchange_start >= *started_at
        {
            receivers.insert(owner);
        }
    }

    /// Whether enough live new owners have all of the partition's data.
    fn is_pushed(
        &self,
        transition: &Transition,
        partition: Partition,
        dead: &BTreeSet<NodeId>,
    ) -> bool {
        let Some(Handover::Pushing { receivers, .. }) = self.handovers.get(&partition) else {
            return false;
        };
        let new = transition.new_owners(partition);
        let live_receivers =
            new.iter().filter(|owner| receivers.contains(owner) && !dead.contains(owner));
        live_receivers.count() >= receivers_needed(new, dead)
    }

    /// Returns the next partition to continue dropping, and the last key dropped from it. Skips partitions
    /// whose new owners have all since been declared dead.
    fn next_to_drop(&self, view: &View) -> Option<(Partition, Option<StoreKey>)> {
        let transition = view.transition.as_ref()?;
        let has_receiver = |partition| {
            transition.new_owners(partition).iter().any(|owner| !view.dead.contains(owner))
        };
        self.handovers.iter().find_map(|(&partition, handover)| match handover {
            Handover::Dropping { after } => {
                has_receiver(partition).then(|| (partition, after.clone()))
            }
            Handover::Pushing { .. } => None,
        })
    }

    fn set_drop_cursor(&mut self, partition: Partition, key: StoreKey) {
        self.handovers.insert(partition, Handover::Dropping { after: Some(key) });
    }

    /// Whether the data of a partition has been dropped, or will be.
    pub(super) fn is_released(&self, partition: Partition) -> bool {
        self.handed_over.contains(partition)
            || matches!(self.handovers.get(&partition), Some(Handover::Dropping { .. }))
    }

    /// Marks a partition as handed over, effective once `ticket` is on disk.
    fn hand_over(&mut self, partition: Partition, ticket: Ticket) {
        self.handovers.remove(&partition);
        self.handed_over.insert(partition, ticket);
    }

    pub(super) const fn handed_over(&self) -> &Milestone {
        &self.handed_over
    }

    /// Returns whether the sync made any progress durable.
    pub(super) fn on_synced(&mut self, ticket: Ticket) -> bool {
        self.handed_over.on_synced(ticket)
    }

    /// Starts handing over the outgoing partitions that no longer receive writes on this node.
    pub(super) fn start(&mut self, transition: &Transition, cx: &StepContext<'_>) {
        for (partition, level) in transition.moving() {
            if level == MoveLevel::New
                && transition.is_moving(partition)
                && cx.slot.owns(partition)
                && transition.is_leaving(cx.view.me, partition)
            {
                self.start_push(partition, cx.now.instant);
            }
        }
    }

    /// Starts dropping the partitions that enough new owners have, and returns them.
    pub(super) fn start_drops(&mut self, view: &View) -> Vec<Partition> {
        let Some(transition) = &view.transition else { return Vec::new() };
        let is_pushed = |partition: &Partition| self.is_pushed(transition, *partition, &view.dead);
        let pushed: Vec<Partition> = self.pushing().filter(is_pushed).collect();
        for &partition in &pushed {
            self.handovers.insert(partition, Handover::Dropping { after: None });
        }
        pushed
    }

    /// The (partition, new owner) pairs that have yet to receive this node's data.
    pub(super) fn pairs(&self, cx: &StepContext<'_>) -> Vec<Pair> {
        let Some(transition) = &cx.view.transition else { return Vec::new() };
        let owners = |partition: Partition| {
            let new = transition.new_owners(partition).iter().copied();
            new.filter(move |&owner| self.needs_exchange(partition, owner))
                .map(move |owner| (partition, owner))
        };
        self.pushing().flat_map(owners).collect()
    }

    /// Records a finished exchange. If it succeeded with a new owner, that owner has all of the local data.
    pub(super) fn record_push(&mut self, outcome: &ExchangeOutcome) {
        if outcome.transferred.is_some() {
            self.add_receiver(outcome.partition, outcome.peer, outcome.started_at);
        }
    }

    /// Deletes a batch of data that has been handed over to enough new owners. Returns whether there is more
    /// to delete.
    pub(super) fn drop_handed_over(&mut self, cx: &mut StepContext<'_>) -> bool {
        let mut remaining = MAX_DROPS_PER_STEP;
        while let Some((partition, after)) = self.next_to_drop(cx.view) {
            if remaining < MAX_DROPS_PER_STEP / 2 || !cx.replica.is_synced(partition) {
                return true;
            }
            let warmup = cx.replica.warm_purge(partition, after.as_ref(), remaining);
            if warmup.is_some_and(|warmup| !cx.is_cached(Scan::Purge, || warmup)) {
                return true;
            }
            let result = cx.replica.purge(partition, after.as_ref(), remaining, cx.store);
            // On a read error, retry in the next step.
            let Ok(mut step) = result else { return true };
            if let Some(last) = step.resume_after {
                cx.replica.commits.write(step.batch, cx.out);
                self.set_drop_cursor(partition, last);
                return true;
            }
            self.handed_over.record(&mut step.batch, partition);
            cx.readable.mark_handed_over(partition, &mut step.batch);
            let freed = step.batch.freed_bytes / BYTES_PER_DROPPED_OBJECT;
            remaining = remaining.saturating_sub(step.batch.len() + freed as usize);
            let ticket = cx.replica.commits.write(step.batch, cx.out);
            self.hand_over(partition, ticket);
        }
        false
    }
}
