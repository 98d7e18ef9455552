//! Lists all buckets. Every member is queried, because gossip may not have spread recently created buckets
//! yet.
//!
//! The query has two steps, which work with nodes of every version. First the member acknowledges an empty
//! push, which proves that its later messages are newer than the request. Then a probe with a wrong
//! fingerprint makes it send its digest. If its buckets differ from this node's, the two nodes reconcile, and
//! it is probed again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResponse};
use crate::membership::facts::Facts;
use crate::object::BucketName;
use crate::time::{Deadline, Instant};

/// How long to wait for members. The response lists those that timed out.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of probes to a member per heartbeat round. Two nodes normally converge in one or two
/// exchanges.
const MAX_PROBES_PER_ROUND: u8 = 4;

/// A request for all buckets, identified by the number of its push.
#[derive(Debug)]
pub(super) struct BucketListing {
    requester: AdminId,
    deadline: Instant,
    /// Members that have acknowledged the push.
    acked: BTreeMap<NodeId, ProbeState>,
    /// Members that know the same buckets as this node.
    in_sync: BTreeSet<NodeId>,
    /// The bucket to drop once the members are in sync, and the deadline for the drop.
    to_drop: Option<(BucketName, Deadline)>,
}

#[derive(Clone, Copy, Debug)]
struct ProbeState {
    is_due: bool,
    /// How many probes may be sent before the next heartbeat.
    remaining: u8,
}

impl Default for ProbeState {
    fn default() -> Self {
        Self { is_due: true, remaining: MAX_PROBES_PER_ROUND }
    }
}

impl BucketListing {
    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }

    pub(super) fn on_ack(&mut self, from: NodeId) {
        self.acked.entry(from).or_default();
    }
}

impl Membership {
    /// Starts querying every member for its buckets.
    pub(in super::super) fn list_buckets(
        &mut self,
        requester: AdminId,
        deadline: Deadline,
        to_drop: Option<BucketName>,
    ) -> Result<(), AdminError> {
        if self.ring_as_member().is_none() {
            return Err(AdminError::NotMember);
        }
        self.pushes.last_number += 1;
        let number = self.pushes.last_number;
        let to_drop = to_drop.map(|bucket| (bucket, deadline));
        let deadline = deadline.at().min(self.now.instant.after(LIST_TIMEOUT));
        let (acked, in_sync) = (BTreeMap::new(), [self.config.me].into());
        self.pushes
            .listings
            .insert(number, BucketListing { requester, deadline, acked, in_sync, to_drop });
        for peer in self.ring_peers() {
            self.request_buckets(peer, number);
        }
        Ok(())
    }

    fn request_buckets(&mut self, to: NodeId, number: u64) {
        let facts = Box::new(Facts::default());
        self.send(to, MembershipMessage::Push { number, facts });
    }

    /// Compares a member's bucket hash with the local one. If they differ, the member is probed again after
    /// the gossip exchange that is already under way.
    pub(super) fn compare_buckets(&mut self, from: NodeId, theirs: u64) {
        if self.pushes.listings.is_empty() {
            return;
        }
        let is_in_sync = theirs == self.facts.digest().buckets;
        for listing in self.pushes.listings.values_mut() {
            let Some(probes) = listing.acked.get_mut(&from) else { continue };
            if is_in_sync {
                listing.in_sync.insert(from);
            } else {
                probes.is_due = true;
            }
        }
    }

    /// Retries the members that have not responded.
    pub(super) fn retry_listings(&mut self) {
        let peers = self.ring_peers();
        let mut retries = Vec::new();
        for (&number, listing) in &mut self.pushes.listings {
            listing.acked.values_mut().for_each(|probes| *probes = ProbeState::default());
            let unacked = peers.iter().filter(|peer| !listing.acked.contains_key(peer));
            retries.extend(unacked.map(|&peer| (peer, number)));
        }
        for (peer, number) in retries {
            self.request_buckets(peer, number);
        }
    }

    /// Sends the probes that are due, and completes the finished listings.
    pub(super) fn advance_listings(&mut self) {
        if self.pushes.listings.is_empty() {
            return;
        }
        let mut due = BTreeSet::new();
        for listing in self.pushes.listings.values_mut() {
            let BucketListing { acked, in_sync, .. } = listing;
            let divergent = acked.iter_mut().filter(|(node, _)| !in_sync.contains(node));
            for (&node, probes) in
                divergent.filter(|(_, probes)| probes.is_due && probes.remaining > 0)
            {
                *probes = ProbeState { is_due: false, remaining: probes.remaining - 1 };
                due.insert(node);
            }
        }
        let wrong_fingerprint = !self.facts.fingerprint();
        for node in due {
            self.send(node, MembershipMessage::Probe { fingerprint: wrong_fingerprint });
        }
        let now = self.now.instant;
        let is_finished =
            |listing: &BucketListing| now >= listing.deadline || self.is_listing_complete(listing);
        let finished: Vec<u64> = (self.pushes.listings.iter())
            .filter(|(_, listing)| is_finished(listing))
            .map(|(&number, _)| number)
            .collect();
        for number in finished {
            let Some(listing) = self.pushes.listings.remove(&number) else { continue };
            if let Some((bucket, deadline)) = listing.to_drop {
                self.drop_bucket(listing.requester, bucket, &listing.in_sync, deadline);
                continue;
            }
            let facts = self.facts.facts();
            let buckets = facts.buckets.iter().filter_map(|(name, fact)| {
                Some((name.clone(), fact.properties(facts.ring.as_ref()?)))
            });
            let response = AdminResponse::Buckets {
                buckets: buckets.collect(),
                unreachable: self.missing_members(&listing.in_sync),
            };
            self.reply(listing.requester, Ok(response));
        }
    }

    /// Whether every member that is up knows the same buckets as this node.
    fn is_listing_complete(&self, listing: &BucketListing) -> bool {
        let mut members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys());
        members.all(|node| listing.in_sync.contains(node) || self.is_down(*node))
    }
}
