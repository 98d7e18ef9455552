//! This node's own fact, and the safeguards against copied identities (rule 19, lost data).
//!
//! Peers persist the highest boot number and vote count that each node has reported. If they remember higher
//! numbers than the node itself, its identity is a copy or was rolled back. The node may then have forgotten
//! votes, so it stops.

use std::sync::Arc;

use super::conversion::Conversions;
use super::moving;
use super::shared::Shared;
use crate::lifecycle::ConversionFact;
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

impl OwnFact {
    /// Updates this node's own fact if anything has changed.
    pub(super) fn update(&mut self, conversions: &Conversions, cx: &mut Shared) {
        if cx.cluster.is_none() || self.is_current(cx) {
            return;
        }
        (self.transition, self.has_new_report) = (cx.disk.facts.transition.clone(), false);
        let version = FactVersion { boot: cx.config.boot, sequence: self.sequence };
        let fact = NodeFact {
            version,
            nonce: cx.config.nonce,
            name: cx.config.name.clone(),
            zone: cx.config.zone.clone(),
            region: cx.config.region.clone(),
            addresses: cx.config.addresses.clone(),
            shards: cx.config.shards,
            ring: cx.disk.ring_version(),
            votes: cx.disk.votes,
            progress: moving::own_progress(cx),
            conversion: conversions.fact(cx.config.shards),
            format: cx.disk.facts.format,
        };
        if self.last_fact.as_ref() == Some(&fact) {
            return;
        }
        self.sequence += 1;
        let version = FactVersion { sequence: self.sequence, ..version };
        let fact = NodeFact { version, ..fact };
        if cx.facts.merge_node(cx.config.me, &fact) {
            cx.disk.mark_facts_changed();
        }
        let previous = self
            .last_fact
            .replace(fact.clone())
            .map(|last_fact| (last_fact.conversion, last_fact.format));
        if previous.unwrap_or((ConversionFact::default(), fact.format))
            != (fact.conversion, fact.format)
        {
            // Operators wait for both, so don't leave them to gossip.
            for peer in cx.ring_peers() {
                cx.send_fact_about(cx.config.me, peer);
            }
        }
    }

    /// Whether the fact's inputs are unchanged. This avoids rebuilding it, which takes a pass over all
    /// partitions.
    fn is_current(&self, cx: &Shared) -> bool {
        let OwnFact { last_fact: Some(last_fact), transition, has_new_report: false, .. } = &self
        else {
            return false;
        };
        let address = |transition: &Option<Arc<Transition>>| transition.as_ref().map(Arc::as_ptr);
        (last_fact.ring, last_fact.votes) == (cx.disk.ring_version(), cx.disk.votes)
            && last_fact.format == cx.disk.facts.format
            && address(transition) == address(&cx.disk.facts.transition)
    }
}

/// Stops the node unless the restored facts come from an earlier boot. Returns whether it may keep
/// running.
pub(super) fn check_restored(cx: &mut Shared) -> bool {
    let restored = cx.facts.facts().nodes.get(&cx.config.me);
    let is_newer = restored.is_some_and(|fact| fact.version.boot >= cx.config.boot);
    if is_newer {
        cx.stop(COPIED_IDENTITY);
    }
    !is_newer
}

/// Checks a peer's copy of this node's fact, and removes it from `facts`, since only this node may update
/// it. Returns whether the node may keep running.
pub(super) fn screen_facts(facts: &mut Facts, cx: &mut Shared) -> bool {
    let Some(fact) = facts.nodes.remove(&cx.config.me) else { return true };
    if fact.version.boot > cx.config.boot {
        return cx.stop(STALE_IDENTITY);
    }
    if fact.version.boot == cx.config.boot && fact.nonce != cx.config.nonce {
        return cx.stop(COPIED_IDENTITY);
    }
    if fact.votes > cx.acceptor.votes().sequence {
        return cx.stop(STALE_IDENTITY);
    }
    true
}

/// Checks this node's version in a peer's digest. Returns whether the node may keep running.
pub(super) fn check_digest(digest: &FactsDigest, cx: &mut Shared) -> bool {
    let version = digest.nodes.get(&cx.config.me);
    if version.is_some_and(|version| version.boot > cx.config.boot) {
        return cx.stop(STALE_IDENTITY);
    }
    true
}

/// Stops the node because another process has connected with its id.
pub(super) fn on_duplicate_identity(cx: &mut Shared) {
    cx.stop(COPIED_IDENTITY);
}
