//! Drops buckets (rule 27): learns what a majority knows of the bucket, then pushes its next generation. From
//! then on, gossip finishes the drop even without this node.

use std::collections::BTreeSet;

use super::Membership;
use super::spread::{NextStep, PushQuorum, PushWaiter};
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
use crate::membership::facts::Facts;
use crate::object::BucketName;
use crate::time::Deadline;

impl Membership {
    /// Starts a drop by syncing buckets with the members, since one of them may know of a drop that this node
    /// has missed.
    pub(super) fn start_drop(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        self.require_majority(self.member_ring()?)?;
        self.list_buckets(requester, deadline, NextStep::Drop(bucket, deadline))
    }

    /// Drops a bucket. `answered` are the members whose buckets this node has merged.
    pub(super) fn drop_bucket(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        answered: &BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        if !self.is_majority(answered) {
            return self.reply(
                requester,
                Err(AdminError::NoMajority { names: self.missing_members(answered) }),
            );
        }
        if !self.facts.facts().buckets.contains_key(&bucket) {
            return self.reply(requester, Err(AdminError::UnknownBucket(bucket)));
        }
        let (response, quorum) = (AdminResponse::BucketDropped, PushQuorum::MajorityAndAllLive);
        self.push(
            self.next_generation(bucket),
            PushWaiter { requester, response, quorum, deadline: deadline.at() },
        );
    }

    /// Returns the drops in `facts` that are new to this member and have no time, with the present time.
    pub(super) fn untimed_drops(&self, facts: &Facts) -> Facts {
        let mut drops = Facts::default();
        for (bucket, &generation) in &facts.generations {
            if generation > self.facts.facts().generation(bucket)
                && !facts.drop_times.contains_key(bucket)
                && self.ring_as_member().is_some()
            {
                drops.generations.insert(bucket.clone(), generation);
                drops.drop_times.insert(bucket.clone(), self.now.wall);
            }
        }
        drops
    }

    pub(super) fn next_generation(&self, bucket: BucketName) -> Facts {
        let generation = self.facts.facts().generation(&bucket).next();
        Facts {
            generations: [(bucket.clone(), generation)].into(),
            drop_times: [(bucket, self.now.wall)].into(),
            ..Facts::default()
        }
    }
}
