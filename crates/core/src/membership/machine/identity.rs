//! What this node says about itself, and the safeguards against copied identities (rule 19, lost data).
//!
//! Peers remember, durably, the highest boot number and number of votes that a node has reported. If a node
//! learns that its peers remember higher numbers than its own, it runs on a copy or an old state of its
//! identity. It may have forgotten votes, so it stops.

use std::sync::Arc;

use super::Membership;
use crate::membership::effect::MembershipEffect;
use crate::membership::facts::{FactVersion, Facts, FactsDigest, NodeFact};
use crate::ring::transfer::Transition;

const COPY: &str = "another process uses, or has used, a copy of this node's identity: stop it, or \
                    give this node an empty data directory and let it join as a new node";
const OLD: &str = "this node's identity is older than what its peers remember of it (was it \
                   restored from a copy?): it may have forgotten votes, so give it an empty data \
                   directory and let it join as a new node";

/// What this node has last said about itself.
#[derive(Debug, Default)]
pub(super) struct OwnFact {
    sequence: u64,
    said: Option<NodeFact>,
    /// The transition from which its progress was derived.
    transition: Option<Arc<Transition>>,
    /// Whether a shard has reported since.
    pub(super) has_new_report: bool,
}

impl Membership {
    /// Updates what this node says about itself, if anything has changed.
    pub(super) fn renew_own_fact(&mut self) {
        if self.cluster.is_none() || self.is_own_fact_current() {
            return;
        }
        (self.own.transition, self.own.has_new_report) =
            (self.disk.facts.transition.clone(), false);
        let version = FactVersion { boot: self.config.boot, sequence: self.own.sequence };
        let fact = NodeFact {
            version,
            nonce: self.config.nonce,
            name: self.config.name.clone(),
            zone: self.config.zone.clone(),
            addresses: self.config.addresses.clone(),
            shards: self.config.shards,
            ring: self.disk.ring_version(),
            votes: self.disk.votes,
            progress: self.own_progress(),
            conversion: self.conversions.fact(self.config.shards),
        };
        if self.own.said.as_ref() == Some(&fact) {
            return;
        }
        self.own.sequence += 1;
        let version = FactVersion { sequence: self.own.sequence, ..version };
        let fact = NodeFact { version, ..fact };
        if self.facts.note(self.config.me, &fact) {
            self.disk.facts_changed();
        }
        let earlier = self.own.said.replace(fact.clone()).map(|said| said.conversion);
        if earlier.unwrap_or_default() != fact.conversion {
            // A database is closed meanwhile, so this can't wait for gossip.
            for peer in self.peers_of_ring() {
                self.send_fact_about(self.config.me, peer);
            }
        }
    }

    /// Whether the inputs of the fact are unchanged. Building it takes a pass over all partitions.
    fn is_own_fact_current(&self) -> bool {
        let OwnFact { said: Some(said), transition, has_new_report: false, .. } = &self.own else {
            return false;
        };
        let address = |transition: &Option<Arc<Transition>>| transition.as_ref().map(Arc::as_ptr);
        (said.ring, said.votes) == (self.disk.ring_version(), self.disk.votes)
            && address(transition) == address(&self.disk.facts.transition)
    }

    /// Whether the restored facts come from an earlier start, as they must.
    pub(super) fn check_restored(&mut self) -> bool {
        let restored = self.facts.facts().nodes.get(&self.config.me);
        let newer = restored.is_some_and(|fact| fact.version.boot >= self.config.boot);
        if newer {
            self.stop(COPY);
        }
        !newer
    }

    /// Checks what a peer's facts say about this node, and removes that from them, since only this node
    /// speaks for itself. Returns whether the node may continue.
    pub(super) fn check_facts(&mut self, facts: &mut Facts) -> bool {
        let Some(fact) = facts.nodes.remove(&self.config.me) else { return true };
        if fact.version.boot > self.config.boot {
            return self.stop(OLD);
        }
        if fact.version.boot == self.config.boot && fact.nonce != self.config.nonce {
            return self.stop(COPY);
        }
        if fact.votes > self.acceptor.votes().sequence {
            return self.stop(OLD);
        }
        true
    }

    /// Checks what a digest says about this node. Returns whether the node may continue.
    pub(super) fn check_digest(&mut self, digest: &FactsDigest) -> bool {
        let known = digest.nodes.get(&self.config.me);
        if known.is_some_and(|version| version.boot > self.config.boot) {
            return self.stop(OLD);
        }
        true
    }

    /// Another process has connected with this node's id.
    pub(super) fn met_copy(&mut self) {
        self.stop(COPY);
    }

    fn stop(&mut self, why: &str) -> bool {
        if !self.stopped {
            self.stopped = true;
            self.loopback.clear();
            self.out.push(MembershipEffect::Stop(why.to_owned()));
        }
        false
    }
}
