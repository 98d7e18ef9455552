//! Serves this node's replicas to backups.

use super::rounds::request_round;
use super::shared::Shared;
use crate::protocol::collect::CollectRound;
use crate::protocol::copy::{Copied, CopiedLeaves, CopyAnswer, CopyAsk, CopyRequest};
use crate::replica::duty::Duty;
use crate::ring::Ring;
use crate::ring::transfer::Epoch;
use crate::step::Env;
use crate::token::Partition;

/// `is_open` says whether the peers have confirmed that the store was not rolled back.
pub(super) fn serve_copy(
    shared: &mut Shared,
    is_open: bool,
    request: &CopyRequest,
    env: &mut Env<'_>,
) -> Copied {
    let partition = request.partition;
    let has_partition = |ring: &Ring| {
        partition.get() < ring.partitions.get()
            && shared.slot.owns(partition)
            && shared.view.has_data(ring, partition)
    };
    let Some(ring) = shared.view.ring.clone().filter(|ring| has_partition(ring)) else {
        let version = shared.view.ring_version();
        let (epoch, round) = (Epoch::settled(version), CollectRound::default());
        return Copied { epoch, round, answer: CopyAnswer::Unready };
    };
    let is_complete = is_open && shared.may_serve(Duty::Backup, partition);
    // A client's number can't be trusted: rounds never fall, and strong keys' versions follow them.
    if is_complete && request.round > shared.replica.rounds.get(partition) {
        request_round(partition, |_| true, &mut shared.context(env));
    }
    let response = match &request.ask {
        _ if !is_complete => CopyAnswer::Unready,
        CopyAsk::Leaves => leaves_to_copy(shared, &ring, partition),
        CopyAsk::Objects { .. } if !shared.budget.allows_backup(env.now.instant) => {
            CopyAnswer::Busy
        }
        CopyAsk::Objects { leaves, from } => {
            match shared.replica.rows(env.store).copy(
                ring.partitions,
                partition,
                leaves,
                from.as_ref(),
                request.page_bytes,
            ) {
                Ok(page) => {
                    shared.budget.spend_on_backup(env.now.instant, page.bytes as u64);
                    CopyAnswer::Objects { objects: page.objects, next: page.next }
                }
                Err(_) => CopyAnswer::Unready,
            }
        }
    };
    let (epoch, round) = (shared.view.epoch(partition), shared.replica.rounds.get(partition));
    Copied { epoch, round, answer: response }
}

fn leaves_to_copy(shared: &Shared, ring: &Ring, partition: Partition) -> CopyAnswer {
    let Some(tree) = shared.replica.trees.merkle(partition) else {
        return CopyAnswer::Unready;
    };
    let placement = shared.view.placement(ring, partition, None);
    CopyAnswer::Leaves(CopiedLeaves {
        owners: placement.read_ring.table[partition.index()].clone(),
        fallbacks: placement.rings().flat_map(|ring| ring.hint_holders(partition)).collect(),
        sums: tree.leaves(),
    })
}
