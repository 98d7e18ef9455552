//! Frees the bytes of expired plain values and deleted members, and deletes expired strong keys (rule 25, garbage).
//! Expired collections wait for a collection round.

use super::{Shard, partition_of};
use crate::object::ObjectKey;
use crate::protocol::effect::Scan;
use crate::replica::{Chore, Expired};
use crate::token::Partition;
use crate::turn::Env;

impl Shard {
    /// Begins a pass over everything that has expired, unless one is in progress.
    pub(super) fn begin_expiry(&mut self, env: &mut Env<'_>) {
        if self.replica.passes(Chore::Expire).next().is_none() {
            for partition in self.partitions_here().collect::<Vec<_>>() {
                if self
                    .replica
                    .first_due(Chore::Expire, partition)
                    .is_some_and(|due| due <= env.now.wall)
                {
                    let safe_time = self.view.safe_time(partition, env.now);
                    self.replica.begin_pass(Chore::Expire, partition, safe_time);
                }
            }
        }
        if self.expire(env) {
            self.budget.wait();
        }
    }

    /// Takes one step of the pass. Returns whether another one can follow.
    pub(super) fn expire(&mut self, env: &mut Env<'_>) -> bool {
        let partitions: Vec<Partition> = self.replica.passes(Chore::Expire).collect();
        let Some(page) = self.replica.next_to_visit(Chore::Expire, &partitions) else {
            return false;
        };
        // Deletes of strong keys are requests, and must leave room for clients.
        if self.requests() > self.config.max_requests / 2
            || !self.budget.allows(env.now.instant)
            || self.read_ahead.take(Scan::Expiry, page, env.out).is_none()
        {
            return false;
        }
        // Older releases never strip, so their replicas would differ for good.
        let may_strip = self.view.outdated.is_empty();
        let safe_time =
            |key: &ObjectKey| self.view.safe_time(partition_of(&self.view, key), env.now);
        let Expired { strong_keys, bytes } =
            self.replica.expire((safe_time, may_strip), &partitions, env.store, env.out);
        self.budget.spend(env.now.instant, bytes);
        for key in strong_keys {
            if self.is_first_healthy_primary(&key, env) {
                // The proposer deletes a value that has expired. Nobody waits for that.
                let nobody = self.ids.next();
                self.undecided.push((key, nobody));
            }
        }
        self.replica.passes(Chore::Expire).next().is_some()
    }

    fn is_first_healthy_primary(&self, key: &ObjectKey, env: &Env<'_>) -> bool {
        let Some(ring) = &self.view.ring else { return false };
        let (partition, me) = (partition_of(&self.view, key), self.config.me);
        let n = self.view.bucket(key.bucket()).fixed.n;
        let mut primaries =
            self.view.placement(ring, partition, None).reads.primaries(partition, n).iter();
        primaries.find(|&&node| node == me || self.peers.healthy(&self.view, env.now.instant, node))
            == Some(&me)
    }
}
