//! Frees the bytes of expired plain values and deleted members, and deletes expired strong keys (rule 25, garbage).
//! Expired collections wait for a collection round.

use super::{ShardConfig, partition_of};
use crate::object::ObjectKey;
use crate::protocol::effect::Scan;
use crate::replica::ExpiryOutcome;
use crate::step::{StepContext, StrongRepair};
use crate::token::Partition;

/// Paces the expiry passes within the background budget.
#[derive(Clone, Debug)]
pub(super) struct Expirer {
    /// Expiry pauses while more than this many requests are in progress, since deleting strong keys uses
    /// request slots.
    max_requests: usize,
}

impl Expirer {
    pub(super) const fn new(config: &ShardConfig) -> Self {
        Self { max_requests: config.max_requests / 2 }
    }

    /// Starts a pass over all expired data, unless one is in progress.
    pub(super) fn start(&mut self, request_count: usize, cx: &mut StepContext<'_>) {
        if cx.replica.expiry.marks().active_passes().next().is_none() {
            for partition in cx.slot.partitions(cx.view) {
                if cx.replica.expiry.marks().is_due(partition, cx.now.wall) {
                    let safe_time = cx.view.safe_time(partition, cx.now);
                    cx.replica.expiry.start_pass(partition, safe_time);
                }
            }
        }
        if self.step(request_count, cx) {
            cx.budget.request_wake();
        }
    }

    /// Runs one step of the pass. Returns whether there is more to do.
    pub(super) fn step(&mut self, request_count: usize, cx: &mut StepContext<'_>) -> bool {
        let partitions: Vec<Partition> = cx.replica.expiry.marks().active_passes().collect();
        let Some(warmup) =
            cx.replica.expiry.marks().warmup(&partitions, cx.replica.limits(), cx.now.wall)
        else {
            return false;
        };
        if request_count > self.max_requests
            || !cx.budget.allows(cx.now.instant)
            || !cx.read_ahead.is_warm(Scan::Expiry, || warmup, cx.out)
        {
            return false;
        }
        let safe_time = |key: &ObjectKey| cx.view.safe_time(partition_of(cx.view, key), cx.now);
        let ExpiryOutcome { strong_keys, bytes } =
            cx.replica.expire(safe_time, cx.disk, &partitions, cx.store, cx.out);
        cx.budget.spend(cx.now.instant, bytes);
        for key in strong_keys {
            if is_first_healthy_primary(&key, cx) {
                // The proposer deletes the expired value. No task waits for the result.
                let unused_id = cx.ids.next();
                cx.undecided.push(StrongRepair { key, task: unused_id, bytes: 0 });
            }
        }
        cx.replica.expiry.marks().active_passes().next().is_some()
    }
}

fn is_first_healthy_primary(key: &ObjectKey, cx: &StepContext<'_>) -> bool {
    let Some(ring) = &cx.view.ring else { return false };
    let (partition, me) = (partition_of(cx.view, key), cx.view.me);
    let n = cx.view.bucket(key.bucket()).fixed.n;
    let mut primaries =
        cx.view.placement(ring, partition, None).read_ring.all_primaries(partition, n);
    primaries.find(|&node| node == me || cx.peers.is_healthy(cx.view, cx.now.instant, node))
        == Some(me)
}
