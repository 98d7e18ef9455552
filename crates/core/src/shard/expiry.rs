//! Frees the bytes of expired objects, and deletes those whose expiry other replicas must confirm (rule 25, garbage).

use super::{Shard, partition_of};
use crate::coordinator::start::start_get;
use crate::coordinator::{GetOrigin, PutOrigin};
use crate::object::ObjectKey;
use crate::protocol::effect::Scan;
use crate::protocol::request::{GetReply, NewValue, Precedence, PutRequest};
use crate::quorum::{Level, QuorumMode, QuorumOptions};
use crate::replica::{Chore, EXPIRY_GRACE, Expired};
use crate::ring::RingVersion;
use crate::time::Deadline;
use crate::token::Partition;
use crate::turn::Env;
use crate::types::{Change, Head};

impl Shard {
    /// Begins a pass over everything that has expired, unless one is in progress.
    pub(super) fn begin_expiry(&mut self, env: &mut Env<'_>) {
        if self.replica.passes(Chore::Expire).next().is_none() {
            for partition in self.partitions_here().collect::<Vec<_>>() {
                self.replica.begin_pass(
                    Chore::Expire,
                    partition,
                    env.now.wall.before(EXPIRY_GRACE),
                );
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
        // Confirmations are requests, and must leave room for clients.
        if self.requests() > self.config.max_requests / 2
            || !self.budget.allows(env.now.instant)
            || self.read_ahead.take(Scan::Expiry, page, env.out).is_none()
        {
            return false;
        }
        // Older releases never strip, so their replicas would differ for good.
        let may_strip = self.view.outdated.is_empty();
        let Expired { unconfirmed, bytes } =
            self.replica.expire((env.now.wall, may_strip), &partitions, env.store, env.out);
        self.budget.spend(env.now.instant, bytes);
        for key in unconfirmed {
            if !self.is_first_healthy_primary(&key, env) {
                continue;
            }
            if key.bucket().is_strong() {
                // The proposer deletes a value that has expired. Nobody waits for that.
                let nobody = self.ids.next();
                self.undecided.push((key, nobody));
            } else {
                self.confirm_expiry(key, env);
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

    /// Reads a typed object from so many primaries that one of them has any renewal that was acknowledged. If that fails,
    /// the object's mark leads to another attempt.
    fn confirm_expiry(&mut self, key: ObjectKey, env: &mut Env<'_>) {
        let Some(ring) = &self.view.ring else { return };
        let bucket = self.view.bucket(key.bucket());
        let n = ring.primaries(partition_of(&self.view, &key), bucket.fixed.n).len() as u8;
        let Ok(writes) = bucket.write_quorum(n, &QuorumOptions::default()) else { return };
        let r = Some(Level::Count((n + 1).saturating_sub(writes.w()).clamp(n / 2 + 1, n)));
        let quorum =
            QuorumOptions { r, pr: r, mode: Some(QuorumMode::Strict), ..QuorumOptions::default() };
        let Ok(info) = self.admit(env.now, deadline(env)) else { return };
        let origin = GetOrigin::Expiry(key.clone());
        let _ = self
            .start(info.id, env, |ring, turn| start_get(info, origin, key, &quorum, ring, turn));
    }

    /// Deletes a typed object if a quorum has found it expired.
    pub(super) fn delete_expired(&mut self, key: ObjectKey, found: &GetReply, env: &mut Env<'_>) {
        let head = Head::of(&found.state);
        let expiry = if head.value.is_some() { head.expires_at } else { found.state.last_expiry() };
        let has_expired = expiry.is_some_and(|expiry| expiry.after(EXPIRY_GRACE) <= env.now.wall);
        if !has_expired || !found.state.has_values() {
            return;
        }
        // Every change first removes what has expired. One without edits can't remove what a client has written since.
        let value =
            NewValue::Typed(Box::new(Change { seen: Some(found.seen()), ..Change::default() }));
        let put = PutRequest {
            key,
            context: None,
            value,
            quorum: QuorumOptions::default(),
            precedence: Precedence::Newest,
        };
        self.admit_put((PutOrigin::Expiry, RingVersion::NONE), put, deadline(env), env);
    }
}

fn deadline(env: &Env<'_>) -> Deadline {
    Deadline::after(env.now.instant, Deadline::MAX_TIMEOUT / 4)
}
