//! Hands over partitions that leave this node: sends their data to the new owners, then drops it. Rule 17;
//! the paper, 4.9.
//!
//! The invariant: nothing is dropped before a majority of the new owners has on disk everything that was here
//! after the last write to this copy, and nothing is written here afterwards. Hints that this node may not
//! store in the new ring leave it as well. For a node that leaves the cluster, these are all its hints.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::identity::NodeId;
use crate::protocol::effect::{Effect, Effects, Ticket, Timer};
use crate::protocol::store::{ReadStore, StoreError};
use crate::repair::exchange::{ExchangeEnded, Pair};
use crate::replica::StoreKey;
use crate::ring::RingVersion;
use crate::ring::transfer::{MoveLevel, MoveReport, Transition};
use crate::ring::view::View;
use crate::shard::transfer::Marks;
use crate::shard::{Phase, Shard};
use crate::time::Instant;
use crate::token::Partition;
use crate::turn::Env;

/// How many new owners must have a partition before the old owner drops it: a majority, or all living ones if
/// those are fewer. Never 0, since this may be the last copy.
pub fn receivers_needed(new: &[NodeId], dead: &BTreeSet<NodeId>) -> usize {
    let living = new.iter().filter(|owner| !dead.contains(owner)).count();
    (new.len() / 2 + 1).min(living).max(1)
}

/// The partitions that a node hands over in one change of the ring.
#[derive(Clone, Debug, Default)]
pub struct Outbound {
    going: BTreeMap<Partition, Going>,
    pub handed_over: Marks,
    /// Whether partitions were handed over or confirmed since membership was last told.
    has_unreported_progress: bool,
}

#[derive(Clone, Debug)]
enum Going {
    /// The partition is being compared with the new owners. Only exchanges count that began after the
    /// last write here.
    Pushing { since: Instant, has_all: BTreeSet<NodeId> },
    /// Enough new owners have everything. The local data after this key has yet to be dropped.
    Dropping { after: Option<StoreKey> },
}

impl Outbound {
    /// Begins when this node learns of the change. Earlier handovers for the same ring are read from the store.
    pub fn begin(ring: RingVersion, store: &dyn ReadStore) -> Result<Self, StoreError> {
        let handed_over = Marks::load(b"handed-over/", ring, store)?;
        Ok(Self { handed_over, ..Self::default() })
    }

    /// Begins to send a partition to its new owners. Nobody writes to this node's copy any more.
    pub fn begin_push(&mut self, partition: Partition, now: Instant) {
        if !self.handed_over.has(partition) {
            let pushing = Going::Pushing { since: now, has_all: BTreeSet::new() };
            self.going.entry(partition).or_insert(pushing);
        }
    }

    /// The partitions that are being sent.
    pub fn pushing(&self) -> impl Iterator<Item = Partition> {
        let pushing = |going: &Going| matches!(going, Going::Pushing { .. });
        self.going.iter().filter(move |(_, going)| pushing(going)).map(|(&partition, _)| partition)
    }

    /// Whether the partition has yet to be compared with this new owner.
    pub fn wants(&self, partition: Partition, owner: NodeId) -> bool {
        match self.going.get(&partition) {
            Some(Going::Pushing { has_all, .. }) => !has_all.contains(&owner),
            Some(Going::Dropping { .. }) | None => false,
        }
    }

    /// This new owner has on disk everything that was here when the exchange began.
    pub fn has_all(&mut self, partition: Partition, owner: NodeId, began: Instant) {
        if let Some(Going::Pushing { since, has_all }) = self.going.get_mut(&partition)
            && began >= *since
        {
            has_all.insert(owner);
        }
    }

    /// Whether enough new owners have everything.
    pub fn is_pushed(
        &self,
        transition: &Transition,
        partition: Partition,
        dead: &BTreeSet<NodeId>,
    ) -> bool {
        let Some(Going::Pushing { has_all, .. }) = self.going.get(&partition) else {
            return false;
        };
        let new = transition.new_owners(partition);
        let receivers = new.iter().filter(|owner| has_all.contains(owner) && !dead.contains(owner));
        receivers.count() >= receivers_needed(new, dead)
    }

    /// Begins to drop the data of a partition, which no longer belongs to this node.
    pub fn begin_to_drop(&mut self, partition: Partition) {
        self.going.insert(partition, Going::Dropping { after: None });
    }

    /// A partition with data that has yet to be dropped, and the last key that was dropped. A drop stops if all receivers
    /// are declared dead meanwhile.
    pub fn next_to_drop(&self, view: &View) -> Option<(Partition, Option<StoreKey>)> {
        let transition = view.transition.as_ref()?;
        let has_receiver = |partition| {
            transition.new_owners(partition).iter().any(|owner| !view.dead.contains(owner))
        };
        self.going.iter().find_map(|(&partition, going)| match going {
            Going::Dropping { after } => {
                has_receiver(partition).then(|| (partition, after.clone()))
            }
            Going::Pushing { .. } => None,
        })
    }

    pub fn dropped_up_to(&mut self, partition: Partition, key: StoreKey) {
        self.going.insert(partition, Going::Dropping { after: Some(key) });
    }

    /// Whether the data of a partition has been dropped, or will be.
    pub fn has_given_up(&self, partition: Partition) -> bool {
        self.handed_over.has(partition)
            || matches!(self.going.get(&partition), Some(Going::Dropping { .. }))
    }

    /// Marks a partition as handed over, with effect once this batch is on disk.
    pub fn hand_over(&mut self, partition: Partition, ticket: Ticket) {
        self.going.remove(&partition);
        self.handed_over.reached(partition, ticket);
    }
}

/// How many objects one step drops.
const DROPPED_AT_ONCE: usize = 512;
/// Large objects count for more, since the engine may have to read them.
const BYTES_PER_DROPPED_OBJECT: u64 = 4 << 10;
/// How often a shard checks partitions that move, since each of their levels waits for some node.
const EVERY: Duration = Duration::from_millis(50);
/// The pause before the next check if there is more to read or drop.
const SOON: Duration = Duration::from_millis(10);

impl Shard {
    /// Begins to hand over the partitions that leave this node according to the view.
    pub(in crate::shard) fn begin_outbound(&mut self, env: &mut Env<'_>) {
        let Some(transition) =
            self.view.transition.clone().filter(|_| self.phase == Phase::Running)
        else {
            return;
        };
        let ring = transition.to().version;
        if self.outbound.handed_over.ring != ring {
            // If this can't be read, everything is handed over once more.
            self.outbound = Outbound::begin(ring, env.store).unwrap_or_default();
            self.update_replica();
        }
        for (partition, level) in transition.moving() {
            if level == MoveLevel::New
                && transition.is_moving(partition)
                && self.config.is_mine(partition)
                && transition.leaves(self.config.me, partition)
            {
                self.outbound.begin_push(partition, env.now.instant);
            }
        }
        for pair in self.leaving_pairs() {
            self.schedule.for_a_move(env.now.instant, pair);
        }
    }

    /// Starts the timer for moving partitions, which are checked more often than the rest.
    pub(in crate::shard) fn keep_moving(&mut self, env: &mut Env<'_>) {
        let moves = self.view.transition.as_ref().is_some_and(|moves| !moves.is_over());
        if moves && self.phase == Phase::Running && !self.is_moving {
            self.is_moving = true;
            env.out.push(Effect::SetTimer { at: env.now.instant.after(EVERY), timer: Timer::Move });
        }
    }

    /// Continues to move partitions, until all are settled.
    pub(in crate::shard) fn on_move(&mut self, env: &mut Env<'_>) {
        self.report_new_progress(env.out);
        self.is_moving = self.view.transition.as_ref().is_some_and(|moves| !moves.is_over());
        if !self.is_moving {
            return;
        }
        // A replica can't be compared without a tree.
        let scrubbing = self.replica.lacks_trees() && self.scrub(env);
        let dropping = self.drop_handed_over(env);
        self.report_hints_in_place(env.out);
        self.begin_exchanges(env);
        let at = env.now.instant.after(if scrubbing || dropping { SOON } else { EVERY });
        env.out.push(Effect::SetTimer { at, timer: Timer::Move });
    }

    /// The new owners that have yet to get the data of a partition that leaves this node.
    pub(in crate::shard) fn leaving_pairs(&self) -> Vec<Pair> {
        let Some(transition) = &self.view.transition else { return Vec::new() };
        let owners = |partition: Partition| {
            let new = transition.new_owners(partition).iter().copied();
            new.filter(move |&owner| self.outbound.wants(partition, owner))
                .map(move |owner| (partition, owner))
        };
        self.outbound.pushing().flat_map(owners).collect()
    }

    /// An exchange has ended. If it was with a new owner and succeeded, that owner has everything that was here.
    pub(in crate::shard) fn pushed_to(&mut self, ended: &ExchangeEnded) {
        if ended.transferred.is_some() {
            self.outbound.has_all(ended.partition, ended.peer, ended.began);
        }
    }

    /// Drops some of the data that enough new owners have. Returns whether there is more.
    pub(in crate::shard) fn drop_handed_over(&mut self, env: &mut Env<'_>) -> bool {
        self.begin_drops();
        let mut room = DROPPED_AT_ONCE;
        while let Some((partition, after)) = self.outbound.next_to_drop(&self.view) {
            if room < DROPPED_AT_ONCE / 2 || !self.replica.is_synced(partition) {
                return true;
            }
            let forgotten = self.replica.forget(partition, after.as_ref(), room, env.store);
            // If the data can't be read now, this is tried again.
            let Ok(mut forgotten) = forgotten else { return true };
            if let Some(last) = forgotten.more_after {
                self.replica.commits.write(forgotten.batch, env.out);
                self.outbound.dropped_up_to(partition, last);
                return true;
            }
            self.outbound.handed_over.record(&mut forgotten.batch, partition);
            self.readable.given_up(partition, &mut forgotten.batch);
            let freed = forgotten.batch.freed / BYTES_PER_DROPPED_OBJECT;
            room = room.saturating_sub(forgotten.batch.len() + freed as usize);
            let ticket = self.replica.commits.write(forgotten.batch, env.out);
            self.outbound.hand_over(partition, ticket);
        }
        false
    }

    fn begin_drops(&mut self) {
        let Some(transition) = self.view.transition.clone() else { return };
        let brought = |partition: &Partition| {
            self.outbound.is_pushed(&transition, *partition, &self.view.dead)
        };
        let brought: Vec<Partition> = self.outbound.pushing().filter(brought).collect();
        if brought.is_empty() {
            return;
        }
        for partition in brought {
            self.outbound.begin_to_drop(partition);
            self.tasks.retain(|_, task| !task.is_about(partition));
        }
        self.update_replica();
    }

    /// Whether hints may still arrive that this node may not store once everything has moved.
    fn may_take_strays(&self) -> bool {
        let mut moving = self.view.transition.iter().flat_map(|transition| transition.moving());
        moving.any(|(partition, level)| self.config.is_mine(partition) && level < MoveLevel::New)
    }

    /// Reports when there are no more hints here that this node may not store.
    pub(in crate::shard) fn report_hints_in_place(&mut self, out: &mut Effects) {
        let Some(ring) = self.view.ring.as_ref().map(|ring| ring.version) else { return };
        if self.in_place_for == Some(ring) || !self.hints_counted {
            return;
        }
        let mut kept = self.hints.index.by_owner().into_keys();
        let strays = kept.any(|owner| {
            self.hints.index.partitions_for(owner).into_iter().any(|p| !self.view.stands_in(p))
        });
        if !strays && !self.may_take_strays() {
            self.in_place_for = Some(ring);
            self.report_progress(out);
        }
    }

    /// Reports which partitions are confirmed and handed over, and whether all hints are where they belong.
    pub(in crate::shard) fn report_progress(&self, out: &mut Effects) {
        let Some(ring) = self.view.ring.as_ref().map(|ring| ring.version) else { return };
        let mut progress = MoveReport {
            ring,
            hints_in_place: self.in_place_for == Some(ring),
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

    /// All batches up to this ticket are on disk.
    pub(in crate::shard) fn moves_synced(&mut self, ticket: Ticket, out: &mut Effects) {
        let confirmed = self.inbound.confirmed.synced(ticket);
        self.outbound.has_unreported_progress |=
            self.outbound.handed_over.synced(ticket) || confirmed;
        // Each report costs every member a pass over all partitions, so the timer sends them together.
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
