//! Lists all buckets. Each node knows most of them by gossip, but perhaps not those that were created a
//! moment ago on other nodes. So every member is asked.
//!
//! A member is asked in two steps, which work with nodes of every version. First it confirms a push without
//! facts: everything it sends after that was sent after the question. Then a probe that matches nothing makes
//! it send its digest. If its buckets differ from those known here, the two nodes bring each other up to
//! date, and it is probed again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminDone, AdminError, AdminId};
use crate::membership::facts::Facts;
use crate::object::BucketName;
use crate::time::{Deadline, Instant};

/// How long to wait for members. Those that don't answer are named in the reply.
const PATIENCE: Duration = Duration::from_secs(3);
/// Two nodes need one or two exchanges to agree. If a node still differs after these, it is probed again only
/// with the next heartbeats.
const PROBES_AT_ONCE: u8 = 4;

/// A request for all buckets. It has the number of its push.
#[derive(Debug)]
pub(super) struct Listing {
    requester: AdminId,
    deadline: Instant,
    /// Members that have confirmed the push.
    heard: BTreeMap<NodeId, Probes>,
    /// Members that know the same buckets as this node.
    alike: BTreeSet<NodeId>,
    /// The bucket to drop once they do, and by when.
    to_drop: Option<(BucketName, Deadline)>,
}

#[derive(Clone, Copy, Debug)]
struct Probes {
    is_due: bool,
    /// How many probes may be sent before the next heartbeat.
    left: u8,
}

impl Default for Probes {
    fn default() -> Self {
        Self { is_due: true, left: PROBES_AT_ONCE }
    }
}

impl Listing {
    pub(super) const fn due(&self) -> Instant {
        self.deadline
    }

    pub(super) fn confirmed(&mut self, from: NodeId) {
        self.heard.entry(from).or_default();
    }
}

impl Membership {
    /// Begins to ask every member for the buckets that it knows.
    pub(in super::super) fn list_buckets(
        &mut self,
        requester: AdminId,
        deadline: Deadline,
        to_drop: Option<BucketName>,
    ) -> Result<(), AdminError> {
        if self.ring_as_member().is_none() {
            return Err(AdminError::NotMember);
        }
        self.pushes.last += 1;
        let number = self.pushes.last;
        let to_drop = to_drop.map(|bucket| (bucket, deadline));
        let deadline = deadline.at().min(self.now.instant.after(PATIENCE));
        let (heard, alike) = (BTreeMap::new(), [self.config.me].into());
        self.pushes.listings.insert(number, Listing { requester, deadline, heard, alike, to_drop });
        for peer in self.peers_of_ring() {
            self.ask_for_buckets(peer, number);
        }
        Ok(())
    }

    fn ask_for_buckets(&mut self, to: NodeId, number: u64) {
        let facts = Box::new(Facts::default());
        self.send(to, MembershipMessage::Push { number, facts });
    }

    /// A member has sent the digest of its buckets. If these differ from those known here, the exchange of
    /// facts is already in progress, and the member is probed again after it.
    pub(super) fn compare_buckets(&mut self, from: NodeId, theirs: u64) {
        if self.pushes.listings.is_empty() {
            return;
        }
        let is_alike = theirs == self.facts.digest().buckets;
        for listing in self.pushes.listings.values_mut() {
            let Some(probes) = listing.heard.get_mut(&from) else { continue };
            if is_alike {
                listing.alike.insert(from);
            } else {
                probes.is_due = true;
            }
        }
    }

    /// Asks the members again that have not answered.
    pub(super) fn repeat_listings(&mut self) {
        let peers = self.peers_of_ring();
        let mut silent = Vec::new();
        for (&number, listing) in &mut self.pushes.listings {
            listing.heard.values_mut().for_each(|probes| *probes = Probes::default());
            let unheard = peers.iter().filter(|peer| !listing.heard.contains_key(peer));
            silent.extend(unheard.map(|&peer| (peer, number)));
        }
        for (peer, number) in silent {
            self.ask_for_buckets(peer, number);
        }
    }

    /// Sends the probes that are due, and answers the operators for whom all members have been asked.
    pub(super) fn go_on_listing(&mut self) {
        if self.pushes.listings.is_empty() {
            return;
        }
        let mut due = BTreeSet::new();
        for listing in self.pushes.listings.values_mut() {
            let Listing { heard, alike, .. } = listing;
            let unlike = heard.iter_mut().filter(|(node, _)| !alike.contains(node));
            for (&node, probes) in unlike.filter(|(_, probes)| probes.is_due && probes.left > 0) {
                *probes = Probes { is_due: false, left: probes.left - 1 };
                due.insert(node);
            }
        }
        let unmatched = !self.facts.fingerprint();
        for node in due {
            self.send(node, MembershipMessage::Probe { fingerprint: unmatched });
        }
        let now = self.now.instant;
        let ended = |listing: &Listing| now >= listing.deadline || self.has_asked_all(listing);
        let ended: Vec<u64> = (self.pushes.listings.iter())
            .filter(|(_, listing)| ended(listing))
            .map(|(&number, _)| number)
            .collect();
        for number in ended {
            let Some(listing) = self.pushes.listings.remove(&number) else { continue };
            if let Some((bucket, deadline)) = listing.to_drop {
                self.drop_bucket(listing.requester, bucket, &listing.alike, deadline);
                continue;
            }
            let facts = self.facts.facts();
            let buckets = facts.buckets.iter().filter_map(|(name, fact)| {
                Some((name.clone(), fact.properties(facts.ring.as_ref()?)))
            });
            let done = AdminDone::Buckets {
                buckets: buckets.collect(),
                not_asked: self.missing(&listing.alike),
            };
            self.reply(listing.requester, Ok(done));
        }
    }

    /// Whether every member that is up knows the same buckets as this node.
    fn has_asked_all(&self, listing: &Listing) -> bool {
        let mut members = self.facts.ring().into_iter().flat_map(|ring| ring.members.keys());
        members.all(|node| listing.alike.contains(node) || self.is_silent(*node))
    }
}
