//! Saves membership state, and delays dependent actions until it is durable.
//!
//! All facts are saved together, and changes made during a save go into the next one. Votes are saved on
//! every change. Messages that depend on a save are queued here until it completes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::moving;
use super::shared::Shared;
use crate::access::Access;
use crate::bucket::BucketFact;
use crate::feature::DataFormat;
use crate::identity::NodeId;
use crate::lifecycle::Lifecycles;
use crate::membership::MembershipMessage;
use crate::membership::effect::{MembershipEffect, Save, SaveId};
use crate::membership::facts::Facts;
use crate::membership::register::Votes;
use crate::object::BucketName;
use crate::ring::transfer::Transition;
use crate::ring::{Ring, RingVersion};

/// A recipient and a message that is held back until the state it depends on is durable.
type DeferredMessage = (NodeId, MembershipMessage);

/// The part of the facts that is used only once it is durable.
#[derive(Clone, Debug)]
pub(super) struct Snapshot {
    /// The revision of the facts that this snapshot was taken from.
    revision: u64,
    pub(super) format: DataFormat,
    pub(super) ring: Option<Arc<Ring>>,
    pub(super) buckets: Arc<BTreeMap<BucketName, BucketFact>>,
    pub(super) lifecycles: Arc<Lifecycles>,
    pub(super) access: Arc<Access>,
    /// The change in progress, at the levels that were saved.
    pub(super) transition: Option<Arc<Transition>>,
    /// The dead nodes, which moves don't wait for.
    pub(super) dead: Arc<BTreeSet<NodeId>>,
    pub(super) restored: RingVersion,
}

/// The durable state, the saves in flight, and the messages waiting for them.
#[derive(Debug)]
pub(super) struct Disk {
    last_save_id: SaveId,
    /// Whether this node's cluster id is on disk. Until it is, the node sends nothing to peers.
    pub(super) knows_cluster: bool,
    /// The number of changes to the facts so far.
    pub(super) revision: u64,
    /// The format number for the next save.
    pub(super) format: DataFormat,
    pub(super) facts: Snapshot,
    facts_in_flight: Option<(SaveId, Snapshot)>,
    awaiting_facts: Vec<(u64, DeferredMessage)>,
    /// How many of this node's votes are durable.
    pub(super) votes: u64,
    votes_in_flight: Vec<(SaveId, u64)>,
    awaiting_votes: Vec<(SaveId, DeferredMessage)>,
}

impl Disk {
    pub(super) fn new(
        knows_cluster: bool,
        format: DataFormat,
        facts: &Facts,
        transition: Option<Arc<Transition>>,
        votes: &Votes,
    ) -> Self {
        let snapshot = Snapshot {
            revision: 0,
            format,
            ring: facts.ring.clone(),
            buckets: Arc::new(facts.buckets.clone()),
            lifecycles: Arc::new(facts.lifecycles()),
            access: Arc::new(facts.access.clone()),
            transition,
            dead: Arc::new(facts.dead()),
            restored: facts.change.restored,
        };
        Self {
            last_save_id: SaveId::default(),
            knows_cluster,
            revision: 0,
            format,
            facts: snapshot,
            facts_in_flight: None,
            awaiting_facts: Vec::new(),
            votes: votes.sequence,
            votes_in_flight: Vec::new(),
            awaiting_votes: Vec::new(),
        }
    }

    pub(super) const fn mark_facts_changed(&mut self) {
        self.revision += 1;
    }

    /// The version of the newest durable ring; 0 if there is none.
    pub(super) fn ring_version(&self) -> RingVersion {
        self.facts.ring.as_ref().map_or(RingVersion::NONE, |ring| ring.version)
    }

    /// Keeps a message until the current votes are durable. Returns it if they already are.
    pub(super) fn hold_for_votes(
        &mut self,
        to: NodeId,
        message: MembershipMessage,
    ) -> Option<MembershipMessage> {
        let Some(&(id, _)) = self.votes_in_flight.last() else { return Some(message) };
        self.awaiting_votes.push((id, (to, message)));
        None
    }

    /// Like [`Self::hold_for_votes`], for the current facts.
    pub(super) fn hold_for_facts(
        &mut self,
        to: NodeId,
        message: MembershipMessage,
    ) -> Option<MembershipMessage> {
        if self.revision == self.facts.revision {
            return Some(message);
        }
        self.awaiting_facts.push((self.revision, (to, message)));
        None
    }

    fn next_id(&mut self) -> SaveId {
        self.last_save_id = SaveId(self.last_save_id.0 + 1);
        self.last_save_id
    }

    /// Marks all saves up to `id` as durable. Returns the messages that were waiting for them, in order.
    pub(super) fn advance(&mut self, id: SaveId) -> Vec<DeferredMessage> {
        assert!(id <= self.last_save_id, "only a requested save can complete");
        if let Some((save_id, snapshot)) = self.facts_in_flight.take() {
            if save_id <= id {
                self.knows_cluster = true;
                let old_ring = self.ring_version();
                self.facts = snapshot;
                assert!(old_ring <= self.ring_version(), "the durable ring never goes back");
            } else {
                self.facts_in_flight = Some((save_id, snapshot));
            }
        }
        let completed = self.votes_in_flight.extract_if(.., |(save, _)| *save <= id);
        if let Some((_, votes)) = completed.last() {
            self.votes = votes;
        }
        let revision = self.facts.revision;
        let votes = self.awaiting_votes.extract_if(.., |(save, _)| *save <= id);
        let mut ready: Vec<DeferredMessage> = votes.map(|(_, message)| message).collect();
        let facts = self.awaiting_facts.extract_if(.., |(required, _)| *required <= revision);
        ready.extend(facts.map(|(_, message)| message));
        ready
    }
}

/// Reuses the `Arc` if the value is unchanged, because views are compared by pointer.
fn reuse_if_equal<T: Clone + PartialEq>(old: &Arc<T>, new: &T) -> Arc<T> {
    if **old == *new { Arc::clone(old) } else { Arc::new(new.clone()) }
}

/// Saves the facts if they have changed and are not already being saved.
pub(super) fn save_facts(cx: &mut Shared) {
    let Some(cluster) = cx.cluster else { return };
    if cx.disk.facts_in_flight.is_some() || cx.disk.revision == cx.disk.facts.revision {
        return;
    }
    let mut facts = cx.facts.facts().clone();
    moving::raise_levels(&mut facts, cx);
    let format = cx.disk.format;
    facts.nodes.entry(cx.config.me).and_modify(|own_fact| own_fact.format = format);
    let saved = &cx.disk.facts;
    let snapshot = Snapshot {
        revision: cx.disk.revision,
        format,
        ring: facts.ring.clone(),
        buckets: reuse_if_equal(&saved.buckets, &facts.buckets),
        lifecycles: reuse_if_equal(&saved.lifecycles, &facts.lifecycles()),
        access: reuse_if_equal(&saved.access, &facts.access),
        transition: cx.moves.transition.clone(),
        dead: reuse_if_equal(&saved.dead, &facts.dead()),
        restored: facts.change.restored,
    };
    let save = Save::Cluster { cluster, format, facts: Box::new(facts) };
    let id = cx.disk.next_id();
    cx.disk.facts_in_flight = Some((id, snapshot));
    cx.out.push(MembershipEffect::Save { id, save });
}

/// Saves the votes. Must be called whenever they have changed.
pub(super) fn save_votes(cx: &mut Shared) {
    let votes = cx.acceptor.votes().clone();
    let id = cx.disk.next_id();
    cx.disk.votes_in_flight.push((id, votes.sequence));
    cx.out.push(MembershipEffect::Save { id, save: Save::Votes(votes) });
}

/// Saves an expulsion, so that the node takes no writes if it restarts while it is cut off.
pub(super) fn save_expulsion(version: RingVersion, cx: &mut Shared) {
    let id = cx.disk.next_id();
    cx.out.push(MembershipEffect::Save { id, save: Save::Expulsion(version) });
}
