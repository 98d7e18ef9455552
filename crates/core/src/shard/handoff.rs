//! Delivers hints to their owners (the paper, 4.6; rule 11). Hints are sent in batches, up to each owner's
//! in-flight limit, and each is deleted once its owner has it on disk.
//!
//! Hints for all owners are stored together in key order. A scan for one owner may therefore have to skip
//! many hints for another owner that is still down, so the number scanned per step is limited.

use std::collections::BTreeMap;
use std::time::Duration;

use super::partition_of;
use crate::hints::{Hint, HintKey, HintPage, HintWriter, warm_count, warm_page};
use crate::identity::NodeId;
use crate::peers::delivery::{Delivery, DeliveryReason};
use crate::protocol::effect::{Effect, Scan};
use crate::protocol::observe::Observation;
use crate::protocol::store::ReadPriority;
use crate::replica::Waiter;
use crate::ring::Ring;
use crate::step::StepContext;
use crate::time::Instant;
use crate::token::Partition;

/// Number of hints read per page.
const HINTS_PER_PAGE: usize = 64;
/// Maximum number of hints scanned per owner and step.
pub(super) const MAX_HINTS_PER_STEP: usize = 256;
/// Maximum number of hints counted per step after startup.
pub(super) const MAX_COUNTED_PER_STEP: usize = 512;
/// How long a hint must stay unreadable before it is deleted. It may be a write's only copy, and an I/O error may pass.
const DAMAGE_TIMEOUT: Duration = Duration::from_mins(30);

/// The position of the scan for one owner's hints.
#[derive(Clone, Debug, Default)]
struct Cursor {
    partition: Option<Partition>,
    after: Option<HintKey>,
}

/// The reason a scan of a partition's hints ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScanOutcome {
    Done,
    /// The owner's in-flight limit was reached. Completed deliveries free up capacity.
    AtCapacity,
    StepLimit,
    DeletedDamaged,
}

/// The progress of counting and delivering a shard's hints.
#[derive(Clone, Debug, Default)]
pub(super) struct Handoff {
    /// The scans that are waiting for capacity, by owner.
    cursors: BTreeMap<NodeId, Cursor>,
    /// The owner that was served first in the previous budget slice, for round-robin scheduling.
    first_owner: Option<NodeId>,
    is_counted: bool,
    damaged: DamagedHints,
}

/// When each hint that is still unreadable was first found so.
#[derive(Clone, Debug, Default)]
struct DamagedHints(BTreeMap<HintKey, Instant>);

impl DamagedHints {
    /// Reports a page's new damage, and deletes the hints whose damage has lasted. Returns whether it deleted any.
    fn on_page(&mut self, page: &HintPage, cx: &mut StepContext<'_>) -> bool {
        for (hint_key, _) in &page.hints {
            self.0.remove(hint_key);
        }
        let (now, mut has_deleted) = (cx.now.instant, false);
        for hint_key in &page.damaged {
            let found_at = *self.0.entry(hint_key.clone()).or_insert_with(|| {
                let minutes = DAMAGE_TIMEOUT.as_secs() / 60;
                let description = format!("the hint at {hint_key:?}, which is deleted unless it can be read within {minutes} minutes");
                cx.out.push(Effect::Observe(Observation::Damaged { description }));
                now
            });
            if now.since(found_at) >= DAMAGE_TIMEOUT {
                self.0.remove(hint_key);
                cx.hints.remove_damaged(hint_key, &mut cx.replica.commits, cx.out);
                has_deleted = true;
            }
        }
        has_deleted
    }
}

impl Handoff {
    /// Whether the hints from before startup have been counted.
    pub(super) const fn is_counted(&self) -> bool {
        self.is_counted
    }

    /// Counts a batch of the hints stored before startup.
    pub(super) fn count(&mut self, cx: &mut StepContext<'_>) {
        if self.is_counted {
            return;
        }
        let Some(ring) = &cx.view.ring else { return };
        let (index, mut remaining) = (&cx.hints.index, MAX_COUNTED_PER_STEP);
        let uncounted =
            cx.slot.partitions(cx.view).filter(|partition| !index.is_counted(*partition));
        let ranges = uncounted
            .map(|partition| (ring.partitions.range_of(partition), index.cursor(partition)));
        let warmup = || warm_count(ranges, remaining);
        if !cx.read_ahead.is_cached(Scan::HintCount, warmup, cx.store, cx.out) {
            return;
        }
        for partition in cx.slot.partitions(cx.view) {
            while !cx.hints.index.is_counted(partition) {
                if remaining == 0 {
                    return;
                }
                // If the hints can't be read now, the next tick tries again.
                let Ok(page) = cx.hints.count(ring.partitions, partition, remaining, cx.store)
                else {
                    return;
                };
                // An empty partition also costs a read.
                remaining =
                    remaining.saturating_sub((page.hints.len() + page.damaged.len()).max(1));
            }
        }
        self.is_counted = true;
    }

    /// Sends hints to all owners, as capacity allows. Returns whether any hints remain unscanned.
    pub(super) fn deliver(&mut self, cx: &mut StepContext<'_>) -> bool {
        let mut has_more = false;
        for owner in cx.hints.index.by_owner().into_keys() {
            has_more |= self.deliver_to(owner, cx);
        }
        has_more
    }

    /// Continues sending one owner's hints. Returns whether another step could make progress immediately.
    pub(super) fn deliver_to(&mut self, owner: NodeId, cx: &mut StepContext<'_>) -> bool {
        let Some(ring) = &cx.view.ring else { return false };
        if cx.view.dead.contains(&cx.view.me) {
            // Peers reject all writes from a node that was declared dead.
            return false;
        }
        if !cx.budget.allows(cx.now.instant) {
            // Don't read hints that can't be sent.
            self.cursors.entry(owner).or_default();
            return false;
        }
        let mut cursor = self.cursors.remove(&owner).unwrap_or_default();
        let mut remaining = MAX_HINTS_PER_STEP;
        for partition in cx.hints.index.partitions_for(owner) {
            if cursor.partition.is_some_and(|current| partition < current) {
                continue;
            }
            if cursor.partition != Some(partition) {
                cursor = Cursor { partition: Some(partition), after: None };
            }
            let outcome = send_partition(
                owner,
                partition,
                ring,
                &mut cursor,
                &mut remaining,
                &mut self.damaged,
                cx,
            );
            if outcome == ScanOutcome::DeletedDamaged {
                cx.hints.index.reset(partition);
                self.is_counted = false;
            } else if outcome != ScanOutcome::Done {
                self.cursors.insert(owner, cursor);
                return outcome == ScanOutcome::StepLimit;
            }
        }
        false
    }

    /// Deletes a hint for `owner` that is now on the receiver's disk, and sends more.
    pub(super) fn on_delivered(
        &mut self,
        owner: NodeId,
        delivery: &Delivery,
        cx: &mut StepContext<'_>,
    ) {
        let partition = partition_of(cx.view, &delivery.key);
        let commits = &mut cx.replica.commits;
        let mut writer = HintWriter { wall: cx.now.wall, commits, store: cx.store, out: cx.out };
        if cx.hints.remove_delivered(owner, &delivery.key, partition, delivery.digest, &mut writer)
        {
            cx.counts.hints_delivered += 1;
        }
        // Only resume a scan that is in progress. Once it has finished, any remaining hints wait for the next
        // tick, or else every delivery would start a new scan.
        if self.cursors.contains_key(&owner)
            && cx.deliveries.has_capacity_for_batch(delivery.to, cx.peers.scale(delivery.to))
        {
            self.deliver_to(owner, cx);
        }
    }

    /// Resumes hint deliveries that were waiting for capacity.
    pub(super) fn resume(&mut self, cx: &mut StepContext<'_>) -> bool {
        let mut owners: Vec<NodeId> = self.cursors.keys().copied().collect();
        let last = self.first_owner;
        let start = owners.partition_point(|&owner| last.is_some_and(|last| owner <= last));
        owners.rotate_left(start);
        self.first_owner = owners.first().copied();
        let mut has_more = false;
        for owner in owners {
            has_more |= self.deliver_to(owner, cx);
        }
        has_more
    }
}

fn send_partition(
    owner: NodeId,
    partition: Partition,
    ring: &Ring,
    cursor: &mut Cursor,
    remaining: &mut usize,
    damaged: &mut DamagedHints,
    cx: &mut StepContext<'_>,
) -> ScanOutcome {
    let is_healthy = cx.peers.is_healthy(cx.view, cx.now.instant, owner);
    let is_live_owner = cx.view.placement(ring, partition, None).owns(owner, partition)
        && !cx.view.dead.contains(&owner);
    if !is_healthy && is_live_owner && cx.view.is_fallback(partition) {
        return ScanOutcome::Done;
    }
    let range = ring.partitions.range_of(partition);
    while *remaining > 0 {
        let budget_limit = cx.budget.available(cx.now.instant) / cx.hints.average_bytes().max(1);
        let limit = HINTS_PER_PAGE
            .min(*remaining)
            .min(usize::try_from(budget_limit).unwrap_or(HINTS_PER_PAGE).max(1));
        let warmup = || warm_page(ReadPriority::Repair, range, cursor.after.as_ref(), limit);
        if !cx.is_cached(Scan::Hints(owner), warmup) {
            return ScanOutcome::AtCapacity;
        }
        *remaining -= limit;
        // On a read error, the next full scan retries these hints.
        let Ok(page) = cx.hints.stored.page(range, cursor.after.as_ref(), limit, cx.store) else {
            return ScanOutcome::Done;
        };
        if damaged.on_page(&page, cx) {
            return ScanOutcome::DeletedDamaged;
        }
        for (hint_key, hint) in page.hints {
            if hint.owner != owner {
                // Skipped, but the read still counts against the budget.
                cx.budget.spend(cx.now.instant, hint.state.as_bytes().len() as u64);
            } else if !deliver_or_readdress(&hint, partition, ring, cx) {
                return ScanOutcome::AtCapacity;
            }
            cursor.after = Some(hint_key);
        }
        if page.next.is_none() {
            return ScanOutcome::Done;
        }
        cursor.after = page.next;
    }
    ScanOutcome::StepLimit
}

/// Sends a hint to its owner, if reachable. If the owner is dead or no longer owns the partition, readdresses
/// the hint to the current primaries. If this node is no longer a fallback for the partition, passes the hint
/// to a node that is. Returns `false` if there was no capacity to send it.
fn deliver_or_readdress(
    hint: &Hint,
    partition: Partition,
    ring: &Ring,
    cx: &mut StepContext<'_>,
) -> bool {
    if cx.view.lifecycles.is_dropped(&hint.key) {
        let (wall, commits) = (cx.now.wall, &mut cx.replica.commits);
        cx.hints.remove(
            hint,
            partition,
            &mut HintWriter { wall, commits, store: cx.store, out: cx.out },
        );
        return true;
    }
    let owner = hint.owner;
    let n = cx.view.bucket(hint.key.bucket()).fixed.n;
    // While the partition moves, its old owners are still owners.
    let placement = cx.view.placement(ring, partition, None);
    let is_alive = |node: &NodeId| !cx.view.dead.contains(node);
    let (is_owner, is_fallback) =
        (placement.owns(owner, partition), cx.view.is_fallback(partition));
    // A hint for a dead node still counts as a copy, so a fallback keeps it until a new ring replaces that
    // node. If this node is not a fallback, the hint goes to all live owners of the partition.
    // Hints stay in their owner's region, unless that has left.
    let candidates = ring.region_of(owner).into_iter().chain([cx.view.region]);
    let mut candidates = candidates.chain(ring.regions.iter().map(|region| region.id));
    let region = candidates
        .find(|&region| !ring.primaries(region, partition, n).is_empty())
        .unwrap_or_default();
    let is_orphaned = !is_alive(&owner) && !is_fallback;
    if !is_owner || is_orphaned {
        let live_nodes =
            |nodes: &[NodeId]| nodes.iter().copied().filter(is_alive).collect::<Vec<_>>();
        let mut new_owners = live_nodes(ring.primaries(region, partition, n));
        // In a bucket with a low `n`, all primaries may be dead while other owners are alive. Keeping the
        // hint here would then block the ring change forever, so the dead nodes could never be removed.
        if is_orphaned || new_owners.is_empty() && !is_fallback {
            new_owners = live_nodes(&ring.table[partition.index()]);
        }
        if !new_owners.is_empty() {
            readdress(hint, partition, &new_owners, cx);
        }
        if !new_owners.is_empty() || is_fallback {
            return true;
        }
    }
    let is_healthy = |node: NodeId| cx.peers.is_healthy(cx.view, cx.now.instant, node);
    let to = if is_owner && is_healthy(owner) {
        Some(owner)
    } else if is_fallback {
        None
    } else {
        ring.fallbacks(region, partition, n).iter().copied().find(|&node| is_healthy(node))
    };
    let Some(to) = to.filter(|&to| !cx.deliveries.is_in_flight(to, &hint.key)) else { return true };
    let round = cx.replica.rounds.get(partition);
    cx.deliver(round, to, &hint.key, &hint.state, DeliveryReason::Hint { owner })
}

/// Replaces a hint with a new hint for each current primary. If this node is a primary, it merges the state
/// into its own replica. If the merge fails, the hint is kept (safety rule 11: a hint is never dropped).
fn readdress(hint: &Hint, partition: Partition, primaries: &[NodeId], cx: &mut StepContext<'_>) {
    let me = cx.view.me;
    if primaries.contains(&me) {
        // No need to wait for this write: batches sync in order, so it is durable before the hint is deleted.
        let unused_waiter = Waiter::Coordinator(cx.ids.next());
        let result = cx.replica.repair(&hint.key, &hint.state, unused_waiter, cx.store, cx.out);
        if result.is_err() {
            return;
        }
    }
    let others: Vec<NodeId> = primaries.iter().copied().filter(|&node| node != me).collect();
    let (wall, commits) = (cx.now.wall, &mut cx.replica.commits);
    let mut writer = HintWriter { wall, commits, store: cx.store, out: cx.out };
    // If the state can't be merged into a primary's existing hint, a later scan retries.
    let _ = cx.hints.readdress(hint, &others, partition, &mut writer);
}
