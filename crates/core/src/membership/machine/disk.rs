//! Makes sure that things are durable before others that depend on them happen.
//!
//! All facts are saved together. Changes during a save are included in the next one. Votes are saved at every
//! change. Whatever waits for a save is kept here until that save is reported by its number.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Membership;
use crate::access::Access;
use crate::bucket::BucketFact;
use crate::identity::NodeId;
use crate::lifecycle::Lifecycles;
use crate::membership::MembershipMessage;
use crate::membership::effect::{MembershipEffect, Save, SaveId};
use crate::membership::facts::Facts;
use crate::membership::register::Votes;
use crate::object::BucketName;
use crate::ring::transfer::Transition;
use crate::ring::{Ring, RingVersion};

/// A message that is sent once the state on which it depends is durable, and its receiver.
type Waiting = (NodeId, MembershipMessage);

/// The part of the facts that is used only once it is durable.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    /// The edition of the facts from which this was taken.
    edition: u64,
    pub(super) ring: Option<Arc<Ring>>,
    pub(super) buckets: Arc<BTreeMap<BucketName, BucketFact>>,
    pub(super) lifecycles: Arc<Lifecycles>,
    pub(super) access: Arc<Access>,
    /// The change in progress, at the levels that were saved.
    pub(super) transition: Option<Arc<Transition>>,
    /// The nodes that no move waits for.
    pub(super) dead: Arc<BTreeSet<NodeId>>,
}

/// What is on disk, what is being saved, and what waits for that.
#[derive(Debug)]
pub(super) struct Disk {
    last: SaveId,
    /// Whether the cluster of this node is on disk. Before that, the node sends nothing to peers.
    pub(super) knows_cluster: bool,
    /// The number of changes to the facts so far.
    pub(super) edition: u64,
    pub(super) facts: Snapshot,
    facts_under_way: Option<(SaveId, Snapshot)>,
    after_facts: Vec<(u64, Waiting)>,
    /// How many of this node's votes are durable.
    pub(super) votes: u64,
    votes_under_way: Vec<(SaveId, u64)>,
    after_votes: Vec<(SaveId, Waiting)>,
}

impl Disk {
    pub(super) fn new(
        knows_cluster: bool,
        facts: &Facts,
        transition: Option<Arc<Transition>>,
        votes: &Votes,
    ) -> Self {
        let snapshot = Snapshot {
            edition: 0,
            ring: facts.ring.clone(),
            buckets: Arc::new(facts.buckets.clone()),
            lifecycles: Arc::new(facts.lifecycles()),
            access: Arc::new(facts.access.clone()),
            transition,
            dead: Arc::new(facts.dead()),
        };
        Self {
            last: SaveId::default(),
            knows_cluster,
            edition: 0,
            facts: snapshot,
            facts_under_way: None,
            after_facts: Vec::new(),
            votes: votes.sequence,
            votes_under_way: Vec::new(),
            after_votes: Vec::new(),
        }
    }

    pub(super) const fn facts_changed(&mut self) {
        self.edition += 1;
    }

    /// The version of the newest durable ring; 0 if there is none.
    pub(super) fn ring_version(&self) -> RingVersion {
        self.facts.ring.as_ref().map_or(RingVersion::NONE, |ring| ring.version)
    }

    fn next_id(&mut self) -> SaveId {
        self.last = SaveId(self.last.0 + 1);
        self.last
    }

    /// Notes that the save `id` is durable. Returns the messages that have waited for it, in order.
    fn advance(&mut self, id: SaveId) -> Vec<Waiting> {
        if let Some((under_way, snapshot)) = self.facts_under_way.take() {
            if under_way <= id {
                self.knows_cluster = true;
                self.facts = snapshot;
            } else {
                self.facts_under_way = Some((under_way, snapshot));
            }
        }
        let incoming = self.votes_under_way.extract_if(.., |(save, _)| *save <= id);
        if let Some((_, votes)) = incoming.last() {
            self.votes = votes;
        }
        let edition = self.facts.edition;
        let votes = self.after_votes.extract_if(.., |(save, _)| *save <= id);
        let mut done: Vec<Waiting> = votes.map(|(_, message)| message).collect();
        let facts = self.after_facts.extract_if(.., |(after, _)| *after <= edition);
        done.extend(facts.map(|(_, message)| message));
        done
    }
}

/// The same pointer as long as nothing changes, by which views are compared.
fn shared<T: Clone + PartialEq>(before: &Arc<T>, now: &T) -> Arc<T> {
    if **before == *now { Arc::clone(before) } else { Arc::new(now.clone()) }
}

impl Membership {
    /// Saves the facts if they have changed and no save of them is in progress.
    pub(super) fn save_facts(&mut self) {
        let Some(cluster) = self.cluster else { return };
        if self.disk.facts_under_way.is_some() || self.disk.edition == self.disk.facts.edition {
            return;
        }
        let mut facts = self.facts.facts().clone();
        self.raise_levels(&mut facts);
        let saved = &self.disk.facts;
        let snapshot = Snapshot {
            edition: self.disk.edition,
            ring: facts.ring.clone(),
            buckets: shared(&saved.buckets, &facts.buckets),
            lifecycles: shared(&saved.lifecycles, &facts.lifecycles()),
            access: shared(&saved.access, &facts.access),
            transition: self.moving.transition.clone(),
            dead: shared(&saved.dead, &facts.dead()),
        };
        let save = Save::Cluster { cluster, facts: Box::new(facts) };
        let id = self.disk.next_id();
        self.disk.facts_under_way = Some((id, snapshot));
        self.out.push(MembershipEffect::Save { id, save });
    }

    /// Saves the votes. Must be called whenever they have changed.
    pub(super) fn save_votes(&mut self) {
        let votes = self.acceptor.votes().clone();
        let id = self.disk.next_id();
        self.disk.votes_under_way.push((id, votes.sequence));
        self.out.push(MembershipEffect::Save { id, save: Save::Votes(votes) });
    }

    /// Sends a message once the present votes are durable.
    pub(super) fn send_after_votes(&mut self, to: NodeId, message: MembershipMessage) {
        match self.disk.votes_under_way.last() {
            Some(&(id, _)) => self.disk.after_votes.push((id, (to, message))),
            None => self.send(to, message),
        }
    }

    /// Sends a message once the present facts are durable.
    pub(super) fn send_after_facts(&mut self, to: NodeId, message: MembershipMessage) {
        if self.disk.edition == self.disk.facts.edition {
            self.send(to, message);
        } else {
            self.disk.after_facts.push((self.disk.edition, (to, message)));
        }
    }

    pub(super) fn saved(&mut self, id: SaveId) {
        let known_before = self.disk.knows_cluster;
        for (to, message) in self.disk.advance(id) {
            self.send(to, message);
        }
        if !known_before && self.disk.knows_cluster {
            self.announce();
        }
    }
}
