//! Cancels a change at an operator's request, or because all new owners of a partition are dead (rule 17).
//!
//! The change is *halted* first. A partition that an owner already reads from the new owners still finishes.
//! The others are *held*, and the next ring returns them to their old owners. Restoring the old ring outright
//! would miss the writes that went to the new owners alone.

use std::collections::BTreeSet;

use super::{MoveReports, Transition};
use crate::identity::NodeId;
use crate::ring::{Cancellation, Member, Region, Ring};
use crate::token::Partition;

/// Whether all new owners of a partition are dead, while an old owner is alive.
fn is_orphaned(change: &Transition, partition: Partition, reports: &MoveReports<'_>) -> bool {
    !reports.any_live(change.new_owners(partition))
        && reports.any_live(change.old_owners(partition))
}

/// Whether some partition can't finish its move.
pub fn has_orphans(change: &Transition, reports: &MoveReports<'_>) -> bool {
    change.moving().any(|(partition, _)| is_orphaned(change, partition, reports))
}

/// Whether a change must be halted now.
///
/// The halt waits for partitions that have lost most of their old owners. Only their new owners may have the
/// last write of a strong key, so they should finish rather than return.
pub fn must_halt(change: &Transition, reports: &MoveReports<'_>) -> bool {
    let should_finish = |partition| {
        is_mostly_dead(change.old_owners(partition), reports.dead)
            && reports.any_live(change.new_owners(partition))
            && !change.any_owner_reads_new(partition, reports)
    };
    has_orphans(change, reports) && !change.moving().any(|(partition, _)| should_finish(partition))
}

/// Whether the dead among `owners` form a majority, and so may have decided writes that no survivor knows.
pub fn is_mostly_dead(owners: &[NodeId], dead: &BTreeSet<NodeId>) -> bool {
    2 * owners.iter().filter(|owner| dead.contains(owner)).count() > owners.len()
}

/// Whether writes may have bypassed the old owners of a partition whose new owners are all dead. The old
/// owners may also have dropped their copies.
pub fn is_lost(change: &Transition, partition: Partition, reports: &MoveReports<'_>) -> bool {
    is_orphaned(change, partition, reports) && change.old_owners_read_new(partition, reports)
}

/// The number of partitions that a halt would return to their old owners.
pub fn returning_count(change: &Transition, reports: &MoveReports<'_>) -> usize {
    let mut halted = change.clone();
    halted.halt(reports.dead);
    change.moving().filter(|(partition, _)| halted.is_stopped(*partition, reports)).count()
}

/// The ring that ends a halted change. Returns `None` until each partition is either done or held, and if
/// none is held.
pub fn cancelling_ring(change: &Transition, reports: &MoveReports<'_>) -> Option<Ring> {
    let moving = change.moving().map(|(partition, _)| partition);
    let unfinished: Vec<Partition> =
        moving.filter(|&partition| !change.is_done(partition, reports)).collect();
    let is_held = |&partition: &Partition| {
        change.is_stopped(partition, reports)
            && change.unhalted_owners(partition, reports).next().is_none()
    };
    if unfinished.is_empty() || !unfinished.iter().all(is_held) {
        return None;
    }

    let mut ring = Ring { version: change.to().version.next(), ..Ring::clone(change.to()) };
    for &partition in &unfinished {
        ring.table[partition.index()] = change.old_owners(partition).to_vec();
    }
    let old_lists = change.from().region_rings().flat_map(|region| {
        unfinished.iter().map(|partition| region.table[partition.index()].len() as u8)
    });
    let replicas = old_lists.fold(ring.replicas, u8::max);
    (ring.replica_history, ring.replicas) = (ring.history_with(replicas), replicas);
    // If most old owners are dead, only a new owner may have a strong key's last write. A recovery pulls it.
    let lost = unfinished.into_iter().filter(|&partition| {
        is_lost(change, partition, reports)
            || is_mostly_dead(change.old_owners(partition), reports.dead)
    });
    ring.cancellation = Some(Cancellation { lost: lost.collect() });
    update_members(&mut ring, change.from(), reports.dead);
    let (from, to) = (change.from(), change.to());
    let departed =
        from.regions.iter().filter(|region| to.region(region.id).is_none()).map(|region| {
            let members = from.region(region.id).map_or(0, |part| part.members.len() as u64);
            Region {
                removals: region.removals.map(|count| count.saturating_add(members)),
                ..region.clone()
            }
        });
    ring.regions =
        to.next_regions(to.regions.iter().cloned().chain(departed).collect(), &ring.members);
    Some(ring)
}

/// Reinstates the leavers, and removes the dead. A dead owner stays a member until the next plan, so that
/// quorums and primaries don't shift.
fn update_members(ring: &mut Ring, old_ring: &Ring, dead: &BTreeSet<NodeId>) {
    let owners: BTreeSet<NodeId> = ring.table.iter().flatten().copied().collect();
    let stays = |node: &NodeId| owners.contains(node) || !dead.contains(node);
    ring.removed.extend(ring.members.extract_if(.., |node, _| !stays(node)).map(|(node, _)| node));
    for (&node, member) in old_ring.members.iter().filter(|(node, _)| stays(node)) {
        if ring.removed.remove(&node) {
            // A replacement may have inherited the name.
            let is_taken = ring.members.values().any(|other| other.name == member.name);
            let name =
                if is_taken { format!("{}-{node}", member.name) } else { member.name.clone() };
            ring.members.insert(node, Member { name, ..member.clone() });
            ring.reinstated += 1;
        }
    }
    let is_known = |node: &&NodeId| ring.members.contains_key(node) || ring.removed.contains(node);
    ring.dead = dead.iter().filter(is_known).copied().collect();
}
