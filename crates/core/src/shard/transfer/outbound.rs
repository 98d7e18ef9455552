//! Hands over outgoing partitions: sends their data to the new owners, then drops it. Rule 17; the paper,
//! 4.9.
//!
//! Invariant: nothing is dropped until a majority of the new owners durably has all data that was here after
//! the last local write, and nothing is written here afterwards. Hints that this node may not store in the
//! new ring are handed off too. For a node that leaves the cluster, that means all of its hints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Effects, Ticket, Timer};
use crate::protocol::store::{ReadStore, StoreError};
use crate::repair::exchange::{ExchangeOutcome, Pair};
use crate::replica::StoreKey;
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, MoveReport, Transition};
use crate::ring::view::View;
use crate::shard::transfer::Milestone;
use crate::shard::{Phase, Shard};
use crate::step::Env;
use crate::time::Instant;
use crate::token::Partition;

/// The number of new owners that must have a partition before the old owner drops it: a majority, or all live
/// ones if there are fewer. Never 0, since this may be the last copy.
pub fn receivers_needed(new: &[NodeId], dead: &BTreeSet<NodeId>) -> usize {
    let live = new.iter().filter(|owner| !dead.contains(owner)).count();
    (new.len() / 2 + 1).min(live).max(1)
}

/// The partitions that a node hands over in one change of the ring.
#[derive(Clone, Debug, Default)]
pub struct Outbound {
    handovers: BTreeMap<Partition, Handover>,
    pub handed_over: Milestone,
    /// Whether partitions were handed over or confirmed since the last report to membership.
    has_unreported_progress: bool,
}

#[derive(Clone, Debug)]
enum Handover {
    /// The partition is being compared with the new owners. Only exchanges that started after the last local
    /// write count.
    Pushing { started_at: Instant, receivers: BTreeSet<NodeId> },
    /// Enough new owners have everything. The local data after this key has yet to be dropped.
    Dropping { after: Option<StoreKey> },
}

impl Outbound {
    /// Starts tracking a ring change, loading any earlier handovers for the same ring from the store.
    pub fn load(ring: RingVersion, store: &dyn ReadStore) -> Result<Self, StoreError> {
        let handed_over = Milestone::load(b"handed-over/", ring, store)?;
        Ok(Self { handed_over, ..Self::default() })
    }

    /// Starts sending a partition to its new owners. The local copy no longer receives writes.
    pub fn start_push(&mut self, partition: Partition, now: Instant) {
        if !self.handed_over.contains(partition) {
            let pushing = Handover::Pushing { started_at: now, receivers: BTreeSet::new() };
            self.handovers.entry(partition).or_insert(pushing);
        }
    }

    /// The partitions that are being sent.
    pub fn pushing(&self) -> impl Iterator<Item = Partition> {
        let is_pushing = |handover: &Handover| matches!(handover, Handover::Pushing { .. });
        self.handovers
            .iter()
            .filter(move |(_, handover)| is_pushing(handover))
            .map(|(&partition, _)| partition)
    }

    /// Whether the partition has yet to be compared with this new owner.
    pub fn needs_exchange(&self, partition: Partition, owner: NodeId) -> bool {
        match self.handovers.get(&partition) {
            Some(Handover::Pushing { receivers, .. }) => !receivers.contains(&owner),
            Some(Handover::Dropping { .. }) | None => false,
        }
    }

    /// Records that `owner` durably has all data that was here when the exchange started.
    pub fn add_receiver(&mut self, partition: Partition, owner: NodeId, exchange_start: Instant) {
        if let Some(Handover::Pushing { started_at, receivers }) =
            self.handovers.get_mut(&partition)
            && exchange_start >= *started_at
        {
            receivers.insert(owner);
        }
    }

    /// Whether enough new owners have everything.
    pub fn is_pushed(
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

    /// Starts dropping a partition that no longer belongs to this node.
    pub fn start_drop(&mut self, partition: Partition) {
        self.handovers.insert(partition, Handover::Dropping { after: None });
    }

    /// A partition with data that has yet to be dropped, and the last key that was dropped. A drop stops if all receivers
    /// are declared dead meanwhile.
    pub fn next_to_drop(&self, view: &View) -> Option<(Partition, Option<StoreKey>)> {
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

    pub fn set_drop_cursor(&mut self, partition: Partition, key: StoreKey) {
        self.handovers.insert(partition, Handover::Dropping { after: Some(key) });
    }

    /// Whether the data of a partition has been dropped, or will be.
    pub fn is_released(&self, partition: Partition) -> bool {
        self.handed_over.contains(partition)
            || matches!(self.handovers.get(&partition), Some(Handover::Dropping { .. }))
    }

    /// Marks a partition as handed over, effective once `ticket` is on disk.
    pub fn hand_over(&mut self, partition: Partition, ticket: Ticket) {
        self.handovers.remove(&partition);
        self.handed_over.insert(partition, ticket);
    }
}

/// Maximum number of objects dropped per step.
const MAX_DROPS_PER_STEP: usize = 512;
/// Large objects count for more, since the engine may have to read them.
const BYTES_PER_DROPPED_OBJECT: u64 = 4 << 10;
/// How often a shard polls moving partitions. Short, because each level of a move waits for some node.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The poll interval while there is more to read or drop.
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Shard {
    /// Starts handing over the partitions that the view moves away from this node.
    pub(in crate::shard) fn start_outbound(&mut self, env: &mut Env<'_>) {
        let Some(transition) =
            self.view.transition.clone().filter(|_| self.phase == Phase::Running)
        else {
            return;
        };
        let ring = transition.to().version;
        if self.outbound.handed_over.ring != ring {
            // On a read error, all partitions are handed over again.
            self.outbound = Outbound::load(ring, env.store).unwrap_or_default();
            self.update_replica();
        }
        for (partition, level) in transition.moving() {
            if level == MoveLevel::New
                && transition.is_moving(partition)
                && self.config.owns(partition)
                && transition.is_leaving(self.config.me, partition)
            {
                self.outbound.start_push(partition, env.now.instant);
            }
        }
        for pair in self.outbound_pairs() {
            self.schedule.schedule_for_move(env.now.instant, pair);
        }
    }

    /// Starts the timer for moving partitions, which are checked more often than the rest.
    pub(in crate::shard) fn start_move_timer(&mut self, env: &mut Env<'_>) {
        let moves = self.view.transition.as_ref().is_some_and(|moves| !moves.is_marked_settled());
        if moves && self.phase == Phase::Running && !self.is_moving {
            self.is_moving = true;
            env.out.push(Effect::SetTimer {
                at: env.now.instant.after(POLL_INTERVAL),
                timer: Timer::Move,
            });
        }
    }

    /// Continues to move partitions, until all are settled.
    pub(in crate::shard) fn on_move(&mut self, env: &mut Env<'_>) {
        self.report_new_progress(env.out);
        self.is_moving =
            self.view.transition.as_ref().is_some_and(|transition| !transition.is_marked_settled());
        if !self.is_moving {
            return;
        }
        // A replica can't be compared without a tree.
        let scrubbing = self.replica.trees.is_any_missing() && self.scrub(env);
        let dropping = self.drop_handed_over(env);
        self.report_hints_in_place(env.out);
        self.start_exchanges(env);
        let at = env.now.instant.after(if scrubbing || dropping {
            BUSY_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        });
        env.out.push(Effect::SetTimer { at, timer: Timer::Move });
    }

    /// The (partition, new owner) pairs that have yet to receive this node's data.
    pub(in crate::shard) fn outbound_pairs(&self) -> Vec<Pair> {
        let Some(transition) = &self.view.transition else { return Vec::new() };
        let owners = |partition: Partition| {
            let new = transition.new_owners(partition).iter().copied();
            new.filter(move |&owner| self.outbound.needs_exchange(partition, owner))
                .map(move |owner| (partition, owner))
        };
        self.outbound.pushing().flat_map(owners).collect()
    }

    /// Records a finished exchange. If it succeeded with a new owner, that owner has all of the local data.
    pub(in crate::shard) fn record_push(&mut self, outcome: &ExchangeOutcome) {
        if outcome.transferred.is_some() {
            self.outbound.add_receiver(outcome.partition, outcome.peer, outcome.started_at);
        }
    }

    /// Drops a batch of data that enough new owners have. Returns whether there is more.
    pub(in crate::shard) fn drop_handed_over(&mut self, env: &mut Env<'_>) -> bool {
        self.start_drops();
        let mut remaining = MAX_DROPS_PER_STEP;
        while let Some((partition, after)) = self.outbound.next_to_drop(&self.view) {
            if remaining < MAX_DROPS_PER_STEP / 2 || !self.replica.is_synced(partition) {
                return true;
            }
            let result = self.replica.purge(partition, after.as_ref(), remaining, env.store);
            // On a read error, retry in the next step.
            let Ok(mut step) = result else { return true };
            if let Some(last) = step.resume_after {
                self.replica.commits.write(step.batch, env.out);
                self.outbound.set_drop_cursor(partition, last);
                return true;
            }
            self.outbound.handed_over.record(&mut step.batch, partition);
            self.readable.mark_handed_over(partition, &mut step.batch);
            let freed = step.batch.freed_bytes / BYTES_PER_DROPPED_OBJECT;
            remaining = remaining.saturating_sub(step.batch.len() + freed as usize);
            let ticket = self.replica.commits.write(step.batch, env.out);
            self.outbound.hand_over(partition, ticket);
        }
        false
    }

    fn start_drops(&mut self) {
        let Some(transition) = self.view.transition.clone() else { return };
        let is_pushed = |partition: &Partition| {
            self.outbound.is_pushed(&transition, *partition, &self.view.dead)
        };
        let pushed: Vec<Partition> = self.outbound.pushing().filter(is_pushed).collect();
        if pushed.is_empty() {
            return;
        }
        for partition in pushed {
            self.outbound.start_drop(partition);
            self.tasks.retain(|_, task| !task.touches(partition));
        }
        self.update_replica();
    }

    /// Whether hints may still arrive that will be misplaced once the move is complete.
    fn may_receive_stray_hints(&self) -> bool {
        let mut moving = self.view.transition.iter().flat_map(|transition| transition.moving());
        moving.any(|(partition, level)| self.config.owns(partition) && level < MoveLevel::New)
    }

    /// Reports to membership once this shard has no misplaced hints left.
    pub(in crate::shard) fn report_hints_in_place(&mut self, out: &mut Effects) {
        let Some(ring) = self.view.ring.as_ref().map(|ring| ring.version) else { return };
        if self.hints_placed_ring == Some(ring) || !self.hints_counted {
            return;
        }
        let mut owners = self.hints.index.by_owner().into_keys();
        let has_strays = owners.any(|owner| {
            self.hints.index.partitions_for(owner).into_iter().any(|p| !self.view.is_fallback(p))
        });
        if !has_strays && !self.may_receive_stray_hints() {
            self.hints_placed_ring = Some(ring);
            self.report_progress(out);
        }
    }

    /// Reports which partitions are confirmed and handed over, and whether all hints are where they belong.
    pub(in crate::shard) fn report_progress(&self, out: &mut Effects) {
        let Some(ring) = self.view.ring.as_ref().map(|ring| ring.version) else { return };
        let mut progress = MoveReport {
            ring,
            hints_in_place: self.hints_placed_ring == Some(ring),
            ..MoveReport::default()
        };
        if self.inbound.confirmed.ring == ring {
            progress.confirmed.clone_from(&self.inbound.confirmed.durable);
        }
        if self.outbound.handed_over.ring == ring {
            progress.handed_over.clone_from(&self.outbound.handed_over.durable);
        }
        out.push(Effect::Moved(progress));
    }

    /// Applies the confirmations and handovers that are on disk as of `ticket`.
    pub(in crate::shard) fn on_moves_synced(&mut self, ticket: Ticket, out: &mut Effects) {
        let confirmed = self.inbound.confirmed.on_synced(ticket);
        self.outbound.has_unreported_progress |=
            self.outbound.handed_over.on_synced(ticket) || confirmed;
        // Each report costs every member a pass over all partitions, so the move timer batches them.
        if !self.is_moving {
            self.report_new_progress(out);
        }
    }

    fn report_new_progress(&mut self, out: &mut Effects) {
        if std::mem::take(&mut self.outbound.has_unreported_progress) {
            self.report_progress(out);
        }
    }
}
