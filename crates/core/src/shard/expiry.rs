//! Frees the bytes of expired plain values and deleted members, and deletes expired strong keys (rule 25, garbage).
//! Expired collections wait for a collection round.

use super::{Shard, partition_of};
use crate::feature::Feature;
use crate::object::ObjectKey;
use crate::protocol::effect::Scan;
use crate::replica::ExpiryOutcome;
use crate::step::Env;
use crate::token::Partition;

impl Shard {
    /// Starts a pass over all expired data, unless one is in progress.
    pub(super) fn start_expiry(&mut self, env: &mut Env<'_>) {
        if self.replica.expiry.marks().active_passes().next().is_none() {
            for partition in self.shard_partitions().collect::<Vec<_>>() {
                if self.replica.expiry.marks().is_due(partition, env.now.wall) {
                    let safe_time = self.view.safe_time(partition, env.now);
                    self.replica.expiry.start_pass(partition, safe_time);
                }
            }
        }
        if self.expire(env) {
            self.budget.request_wake();
        }
    }

    /// Runs one step of the pass. Returns whether there is more to do.
    pub(super) fn expire(&mut self, env: &mut Env<'_>) -> bool {
        let partitions: Vec<Partition> = self.replica.expiry.marks().active_passes().collect();
        let Some(page) = self.replica.expiry.marks().next_page(&partitions, self.replica.limits())
        else {
            return false;
        };
        // Deleting strong keys uses request slots, so leave capacity for clients.
        if self.request_count() > self.config.max_requests / 2
            || !self.budget.allows(env.now.instant)
            || self.read_ahead.take(Scan::Expiry, page, env.out).is_none()
        {
            return false;
        }
        // Older releases never strip, so their replicas would diverge permanently.
        let may_strip = self.view.all_support(Feature::Stripping);
        let safe_time =
            |key: &ObjectKey| self.view.safe_time(partition_of(&self.view, key), env.now);
        let ExpiryOutcome { strong_keys, bytes } =
            self.replica.expire(safe_time, may_strip, &partitions, env.store, env.out);
        self.budget.spend(env.now.instant, bytes);
        for key in strong_keys {
            if self.is_first_healthy_primary(&key, env) {
                // The proposer deletes the expired value. No task waits for the result.
                let unused_id = self.ids.next();
                self.undecided.push((key, unused_id));
            }
        }
        self.replica.expiry.marks().active_passes().next().is_some()
    }

    fn is_first_healthy_primary(&self, key: &ObjectKey, env: &Env<'_>) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        let (partition, me) = (partition_of(&self.view, key), self.config.me);
        let n = self.view.bucket(key.bucket()).fixed.n;
        let mut primaries =
            self.view.placement(ring, partition, None).read_ring.primaries(partition, n).iter();
        primaries
            .find(|&&node| node == me || self.peers.is_healthy(&self.view, env.now.instant, node))
            == Some(&me)
    }
}
