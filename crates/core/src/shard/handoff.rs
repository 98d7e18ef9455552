//! Delivers hints to their owners (the paper, 4.6; rule 11). They are sent in batches, as many as there is
//! room for on the way to an owner, and each is deleted once its owner has it on disk.
//!
//! The hints of all owners are stored in one order, by key. A search for one owner's hints may therefore pass
//! many of another owner who stays away, so one step looks at a limited number.

use super::{Shard, partition_of};
use crate::hints::{Hint, HintKey, HintWriter};
use crate::identity::NodeId;
use crate::peers::delivery::{Delivery, Reason};
use crate::protocol::effect::Effect;
use crate::protocol::observe::Observation;
use crate::replica::Waiter;
use crate::ring::Ring;
use crate::token::Partition;
use crate::turn::{Env, Turn};

/// How many hints are read at once.
const PAGE: usize = 64;
/// How many hints one step looks at for one owner.
pub(super) const LOOKED_AT_ONCE: usize = 256;
/// How many hints one step counts after a start.
pub(super) const COUNTED_AT_ONCE: usize = 512;

/// How far the search for one owner's hints has got.
#[derive(Clone, Debug, Default)]
pub(super) struct Cursor {
    partition: Option<Partition>,
    after: Option<HintKey>,
}

/// Why the search through a partition's hints ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Searched {
    Done,
    /// There is no more room on the way to the owner. Completed deliveries make room.
    NoRoom,
    StepLimit,
}

impl Shard {
    /// Counts some of the hints that were stored before the node started. Returns whether there are more.
    pub(super) fn count_hints(&mut self, env: &mut Env<'_>) -> bool {
        let Some(ring) = self.view.ring.clone() else { return true };
        let (shard, shards) = (u32::from(self.config.shard), u32::from(self.config.shards));
        let mut left = COUNTED_AT_ONCE;
        for partition in ring.partitions.all().filter(|p| p.get() % shards == shard) {
            while !self.hints.index.is_counted(partition) {
                if left == 0 {
                    return true;
                }
                // If the hints can't be read now, the next tick tries again.
                let Ok(page) = self.hints.count(ring.partitions, partition, left, env.store) else {
                    return true;
                };
                // An empty partition takes a read as well.
                left = left.saturating_sub(page.hints.len().max(1));
                for at in page.damaged {
                    let what = format!("the hint at {at:?}");
                    env.out.push(Effect::Observe(Observation::Damaged { what }));
                }
            }
        }
        false
    }

    /// Sends hints to all owners, as far as there is room. Returns whether there are hints that were not looked at.
    pub(super) fn deliver_hints(&mut self, env: &mut Env<'_>) -> bool {
        let mut more = false;
        for owner in self.hints.index.by_owner().into_keys() {
            more |= self.deliver_hints_to(owner, env);
        }
        more
    }

    /// Continues to send one owner's hints. Returns whether there are more that could be looked at right away
    /// in another step.
    pub(super) fn deliver_hints_to(&mut self, owner: NodeId, env: &mut Env<'_>) -> bool {
        let Some(ring) = self.view.ring.clone() else { return false };
        if self.view.dead.contains(&self.config.me) {
            // Nobody accepts anything from a node that was declared dead.
            return false;
        }
        if !self.budget.allows(env.now.instant) {
            // Nothing is read that can't be sent.
            self.hint_deliveries.entry(owner).or_default();
            return false;
        }
        let mut cursor = self.hint_deliveries.remove(&owner).unwrap_or_default();
        let mut left = LOOKED_AT_ONCE;
        for partition in self.hints.index.partitions_for(owner) {
            if cursor.partition.is_some_and(|reached| partition < reached) {
                continue;
            }
            if cursor.partition != Some(partition) {
                cursor = Cursor { partition: Some(partition), after: None };
            }
            let mut turn = self.turn(env);
            let searched =
                send_partition((owner, partition), &ring, &mut cursor, &mut left, &mut turn);
            if searched != Searched::Done {
                self.hint_deliveries.insert(owner, cursor);
                return searched == Searched::StepLimit;
            }
        }
        false
    }

    /// A hint is on its owner's disk, or could not be delivered.
    pub(super) fn hint_delivered(
        &mut self,
        delivery: &Delivery,
        result: Result<(), ()>,
        env: &mut Env<'_>,
    ) {
        let Reason::Hint { owner } = delivery.reason else { return };
        if result.is_err() {
            return;
        }
        let partition = partition_of(&self.view, &delivery.key);
        let commits = &mut self.replica.commits;
        let mut writer = HintWriter { wall: env.now.wall, commits, store: env.store, out: env.out };
        if self.hints.delivered(owner, &delivery.key, partition, delivery.digest, &mut writer) {
            self.counts.hints_delivered += 1;
        }
        // After a complete search, the remaining hints wait for the next tick. Otherwise each delivery
        // would start a new search.
        if self.hint_deliveries.contains_key(&owner)
            && self.deliveries.has_room_for_many(delivery.to, self.peers.scale(delivery.to))
        {
            self.deliver_hints_to(owner, env);
        }
    }
}

fn send_partition(
    (owner, partition): (NodeId, Partition),
    ring: &Ring,
    cursor: &mut Cursor,
    left: &mut usize,
    turn: &mut Turn<'_>,
) -> Searched {
    let healthy = turn.peers.healthy(turn.view, turn.now.instant, owner);
    let keeps_its_place = turn.view.placement(ring, partition, None).owns(owner, partition)
        && !turn.view.dead.contains(&owner);
    if !healthy && keeps_its_place && turn.view.stands_in(partition) {
        return Searched::Done;
    }
    let range = ring.partitions.range_of(partition);
    while *left > 0 {
        let room = turn.budget.room(turn.now.instant) / turn.hints.usual_bytes().max(1);
        let limit = PAGE.min(*left).min(usize::try_from(room).unwrap_or(PAGE).max(1));
        *left -= limit;
        // If the hints can't be read now, the next complete search tries again.
        let Ok(page) = turn.hints.stored.page(range, cursor.after.as_ref(), limit, turn.store)
        else {
            return Searched::Done;
        };
        for (at, hint) in page.hints {
            if hint.owner != owner {
                // It was only read on the way.
                turn.budget.spend(turn.now.instant, hint.state.as_bytes().len() as u64);
            } else if !deliver_or_readdress(&hint, partition, ring, turn) {
                return Searched::NoRoom;
            }
            cursor.after = Some(at);
        }
        if page.next.is_none() {
            return Searched::Done;
        }
        cursor.after = page.next;
    }
    Searched::StepLimit
}

/// Sends a hint to its owner if that can be reached. If the owner has lost its place or is dead, the hint is
/// changed into hints for the present primaries. If this node may no longer store the hint by the ring that
/// it knows, the hint goes to a node that may. Returns whether there was room for it.
fn deliver_or_readdress(
    hint: &Hint,
    partition: Partition,
    ring: &Ring,
    turn: &mut Turn<'_>,
) -> bool {
    if turn.view.lifecycles.is_dropped(&hint.key) {
        let (wall, commits) = (turn.now.wall, &mut turn.replica.commits);
        turn.hints.remove(
            hint,
            partition,
            &mut HintWriter { wall, commits, store: turn.store, out: turn.out },
        );
        return true;
    }
    let owner = hint.owner;
    let n = turn.view.bucket(hint.key.bucket()).fixed.n;
    // While the partition moves, its old owners are still owners.
    let place = turn.view.placement(ring, partition, None);
    let lives = |node: &NodeId| !turn.view.dead.contains(node);
    let (has_place, stands_in) = (place.owns(owner, partition), turn.view.stands_in(partition));
    // A hint for a dead node is a copy like any other. It is stored by a node that may stand in, until a new
    // ring gives the dead node's place away. If this node may not stand in, all living owners of the
    // partition get the hint.
    let is_orphaned = !lives(&owner) && !stands_in;
    if !has_place || is_orphaned {
        let living = |nodes: &[NodeId]| nodes.iter().copied().filter(lives).collect::<Vec<_>>();
        let mut heirs = living(ring.primaries(partition, n));
        // In a bucket with fewer replicas than others have, all primaries may be dead while other owners live. If the
        // hint stayed here then, the change of the ring would never end, and the dead could never be removed.
        if is_orphaned || heirs.is_empty() && !stands_in {
            heirs = living(&ring.table[partition.index()]);
        }
        if !heirs.is_empty() {
            readdress(hint, partition, &heirs, turn);
        }
        if !heirs.is_empty() || stands_in {
            return true;
        }
    }
    let healthy = |node: NodeId| turn.peers.healthy(turn.view, turn.now.instant, node);
    let to = if has_place && healthy(owner) {
        Some(owner)
    } else if stands_in {
        None
    } else {
        ring.fallbacks(partition, n).iter().copied().find(|&node| healthy(node))
    };
    let Some(to) = to.filter(|&to| !turn.deliveries.carries(to, &hint.key)) else { return true };
    let round = turn.replica.rounds.of(partition);
    turn.deliver(round, to, (&hint.key, &hint.state), Reason::Hint { owner })
}

/// Replaces a hint by one for each present primary. If this node is one of them, it stores the state as its
/// own. If the state can't be merged, the hint stays as it is (rule 11: a hint is never dropped).
fn readdress(hint: &Hint, partition: Partition, primaries: &[NodeId], turn: &mut Turn<'_>) {
    let me = turn.view.me;
    if primaries.contains(&me) {
        // Nobody has to wait for this write: batches reach the disk in order, so it is there before the
        // hint is deleted.
        let nobody = Waiter::Coordinator(turn.ids.next());
        let merged = turn.replica.merge(&hint.key, &hint.state, nobody, turn.store, turn.out);
        if merged.is_err() {
            return;
        }
    }
    let others: Vec<NodeId> = primaries.iter().copied().filter(|&node| node != me).collect();
    let (wall, commits) = (turn.now.wall, &mut turn.replica.commits);
    let mut writer = HintWriter { wall, commits, store: turn.store, out: turn.out };
    // If the state can't be merged into another hint for one of them, this is tried again later.
    let _ = turn.hints.readdress(hint, &others, partition, &mut writer);
}
