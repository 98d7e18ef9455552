//! This node's own fact, and the safeguards against copied identities (rule 19, lost data).
//!
//! Peers persist the highest boot number and vote count that each node has reported. If they remember higher
//! numbers than the node itself, its identity is a copy or was rolled back. The node may then have forgotten
//! votes, so it stops.

use std::sync::Arc;

use super::Membership;
use crate::lifecycle::ConversionFact;
use crate::membership::effect::MembershipEffect;
use crate::membership::facts::{FactVersion, Facts, FactsDigest, NodeFact};
use crate::ring::transfer::Transition;

const COPIED_IDENTITY: &str = "another process uses, or has used, a copy of this node's identity: stop it, or \
                    give this node an empty data directory and let it join as a new node";
const STALE_IDENTITY: &str = "this node's identity is older than what its peers remember of it (was it \
                   restored from a copy?): it may have forgotten votes, so give it an empty data \
                   directory and let it join as a new node";

/// The fact that this node last published about itself, and its inputs.
#[derive(Debug, Default)]
pub(super) struct OwnFact {
    sequence: u64,
    last_fact: Option<NodeFact>,
    /// The transition that the fact's progress was derived from.
    transition: Option<Arc<Transition>>,
    /// Whether a shard has reported since the fact was built.
    pub(super) has_new_report: bool,
}

impl Membership {
    /// Updates this node's own fact if anything has changed.
    pub(super) fn update_own_fact(&mut self) {
        if self.cluster.is_none() || self.is_own_fact_current() {
            return;
        }
        (self.own_fact.transition, self.own_fact.has_new_report) =
            (self.disk.facts.transition.clone(), false);
        let version = FactVersion { boot: self.config.boot, sequence: self.own_fact.sequence };
        let fact = NodeFact {
            version,
            nonce: self.config.nonce,
            name: self.config.name.clone(),
            zone: self.config.zone.clone(),
            region: self.config.region.clone(),
            addresses: self.config.addresses.clone(),
            shards: self.config.shards,
            ring: self.disk.ring_version(),
            votes: self.disk.votes,
            progress: self.own_progress(),
            conversion: self.conversions.fact(self.config.shards),
            format: self.disk.facts.format,
        };
        if self.own_fact.last_fact.as_ref() == Some(&fact) {
            return;
        }
        self.own_fact.sequence += 1;
        let version = FactVersion { sequence: self.own_fact.sequence, ..version };
        let fact = NodeFact { version, ..fact };
        if self.facts.merge_node(self.config.me, &fact) {
            self.disk.mark_facts_changed();
        }
        let previous = self
            .own_fact
            .last_fact
            .replace(fact.clone())
            .map(|last_fact| (last_fact.conversion, last_fact.format));
        if previous.unwrap_or((ConversionFact::default(), fact.format))
            != (fact.conversion, fact.format)
        {
            // Operators wait for both, so don't leave them to gossip.
            for peer in self.ring_peers() {
                self.send_fact_about(self.config.me, peer);
            }
        }
    }

    /// Whether the fact's inputs are unchanged. This avoids rebuilding it, which takes a pass over all
    /// partitions.
    fn is_own_fact_current(&self) -> bool {
        let OwnFact { last_fact: Some(last_fact), transition, has_new_report: false, .. } =
            &self.own_fact
        else {
            return false;
        };
        let address = |transition: &Option<Arc<Transition>>| transition.as_ref().map(Arc::as_ptr);
        (last_fact.ring, last_fact.votes) == (self.disk.ring_version(), self.disk.votes)
            && last_fact.format == self.disk.facts.format
            && address(transition) == address(&self.disk.facts.transition)
    }

    /// Stops the node unless the restored facts come from an earlier boot. Returns whether it may keep
    /// running.
    pub(super) fn check_restored(&mut self) -> bool {
        let restored = self.facts.facts().nodes.get(&self.config.me);
        let is_newer = restored.is_some_and(|fact| fact.version.boot >= self.config.boot);
        if is_newer {
            self.stop(COPIED_IDENTITY);
        }
        !is_newer
    }

    /// Checks a peer's copy of this node's fact, and removes it from `facts`, since only this node may update
    /// it. Returns whether the node may keep running.
    pub(super) fn screen_facts(&mut self, facts: &mut Facts) -> bool {
        let Some(fact) = facts.nodes.remove(&self.config.me) else { return true };
        if fact.version.boot > self.config.boot {
            return self.stop(STALE_IDENTITY);
        }
        if fact.version.boot == self.config.boot && fact.nonce != self.config.nonce {
            return self.stop(COPIED_IDENTITY);
        }
        if fact.votes > self.acceptor.votes().sequence {
            return self.stop(STALE_IDENTITY);
        }
        true
    }

    /// Checks this node's version in a peer's digest. Returns whether the node may keep running.
    pub(super) fn check_digest(&mut self, digest: &FactsDigest) -> bool {
        let version = digest.nodes.get(&self.config.me);
        if version.is_some_and(|version| version.boot > self.config.boot) {
            return self.stop(STALE_IDENTITY);
        }
        true
    }

    /// Stops the node because another process has connected with its id.
    pub(super) fn on_duplicate_identity(&mut self) {
        self.stop(COPIED_IDENTITY);
    }

    pub(super) fn stop(&mut self, reason: &str) -> bool {
        if !self.stopped {
            self.stopped = true;
            self.loopback.clear();
            self.out.push(MembershipEffect::Stop(reason.to_owned()));
        }
        false
    }
}
