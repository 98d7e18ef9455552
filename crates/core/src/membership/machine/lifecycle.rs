//! Drops buckets (rule 27): learns what a majority knows of the bucket, then pushes its next generation. From
//! then on, gossip finishes the drop even without this node.

use std::collections::BTreeSet;

use super::Membership;
use super::spread::{NextStep, PushQuorum, PushWaiter};
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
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
        self.shared.require_majority(self.shared.member_ring()?)?;
        self.pushes.list_buckets(
            requester,
            deadline,
            NextStep::Drop(bucket, deadline),
            &mut self.shared,
        )
    }

    /// Drops a bucket. `answered` are the members whose buckets this node has merged.
    pub(super) fn drop_bucket(
        &mut self,
        requester: AdminId,
        bucket: BucketName,
        answered: &BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        if !self.shared.is_majority(answered) {
            return self.shared.reply(
                requester,
                Err(AdminError::NoMajority { names: self.shared.missing_members(answered) }),
            );
        }
        if !self.shared.facts.facts().buckets.contains_key(&bucket) {
            return self.shared.reply(requester, Err(AdminError::UnknownBucket(bucket)));
        }
        let (response, quorum) = (AdminResponse::BucketDropped, PushQuorum::MajorityAndAllLive);
        self.pushes.push(
            self.shared.next_generation(bucket),
            PushWaiter { requester, response, quorum, deadline: deadline.at() },
            &mut self.shared,
        );
    }
}
