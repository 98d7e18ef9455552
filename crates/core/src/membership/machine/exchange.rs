//! Exchanges facts with a peer in each heartbeat interval, and receives those that peers push.
//!
//! Each node gossips with a random peer every second (section 4.8.1 of the paper). One round in ten also goes
//! to a suspected peer, and to a seed if no peer is reachable, so that two separated halves of a cluster find
//! each other again (the paper's logical partitions).

use super::join::Joiner;
use super::shared::Shared;
use super::{identity, versions};
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::effect::MembershipEffect;
use crate::membership::facts::{Facts, FactsDigest};
use crate::ring::RingVersion;

/// One gossip round in this many also goes to an unreachable node.
const ROUNDS_PER_DOWN_PROBE: u32 = 10;

/// Asks the members in another joiner's facts for the ring, if this node has none yet.
fn contact_members(facts: &Facts, cx: &mut Shared) {
    let (None, Some(ring)) = (cx.facts.ring(), &facts.ring) else { return };
    for fact in ring.members.keys().filter_map(|member| facts.nodes.get(member)) {
        cx.out.push(MembershipEffect::Introduce(fact.addresses.peer.clone()));
    }
}

pub(super) fn gossip_round(joiner: &Joiner, cx: &mut Shared) {
    let suspected = &cx.peers.suspected;
    let (down, live): (Vec<NodeId>, Vec<NodeId>) =
        cx.peers.all().partition(|node| suspected.contains_key(node));
    let probe_down = cx.random.below(ROUNDS_PER_DOWN_PROBE) == 0;
    if let Some(peer) = pick(&live, cx) {
        probe(peer, cx);
    }
    if (probe_down || live.is_empty())
        && let Some(peer) = pick(&down, cx)
    {
        probe(peer, cx);
    }
    let is_isolated = live.is_empty() && !joiner.is_searching() && !cx.config.seeds.is_empty();
    if probe_down && is_isolated {
        let seed = cx.random.below(cx.config.seeds.len() as u32) as usize;
        cx.out.push(MembershipEffect::Introduce(cx.config.seeds[seed].clone()));
    }
}

fn pick(nodes: &[NodeId], cx: &mut Shared) -> Option<NodeId> {
    let index = cx.random.below(u32::try_from(nodes.len()).ok()?);
    nodes.get(index as usize).copied()
}

/// Sends a peer the fingerprint of this node's facts.
fn probe(peer: NodeId, cx: &mut Shared) {
    let fingerprint = cx.facts.fingerprint();
    cx.send(peer, MembershipMessage::Probe { fingerprint });
}

/// Handles a peer's probe, and starts an exchange if the fingerprints differ.
pub(super) fn on_probe(from: NodeId, fingerprint: u64, cx: &mut Shared) {
    if fingerprint != cx.facts.fingerprint() {
        cx.sync_with(from);
    }
}

/// Requests a newer ring from a peer that has it.
pub(super) fn request_ring(peer: NodeId, version: RingVersion, cx: &mut Shared) {
    let current = cx.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
    if cx.disk.knows_cluster && !cx.peers.foreign.contains(&peer) && version > current {
        cx.sync_with(peer);
    }
}

pub(super) fn on_digest(from: NodeId, digest: &FactsDigest, cx: &mut Shared) {
    if !identity::check_digest(digest, cx) {
        return;
    }
    let facts = cx.facts.delta_for(digest);
    let wants = cx.facts.is_behind(digest).then(|| cx.facts.digest());
    if wants.is_some() || facts != Facts::default() {
        cx.send_facts(from, facts, wants);
    }
}

/// Merges a peer's facts. Returns whether they were its response to a digest.
pub(super) fn on_delta(
    from: NodeId,
    facts: &Facts,
    wants: Option<FactsDigest>,
    cx: &mut Shared,
) -> bool {
    let mut facts = facts.clone();
    if !identity::screen_facts(&mut facts, cx) || versions::may_omit_decision(from, cx) {
        return false;
    }
    if versions::may_have_stripped_ring(from, &facts, cx) {
        contact_members(&facts, cx);
        return false;
    }
    cx.merge_facts(&facts);
    let Some(wants) = wants else { return false };
    if identity::check_digest(&wants, cx) {
        let facts = cx.facts.delta_for(&wants);
        if facts != Facts::default() {
            cx.send_facts(from, facts, None);
        }
    }
    true
}

pub(super) fn on_push(from: NodeId, number: u64, facts: &Facts, cx: &mut Shared) {
    let mut facts = facts.clone();
    if !identity::screen_facts(&mut facts, cx)
        || versions::may_omit_decision(from, cx)
        || versions::may_have_stripped_ring(from, &facts, cx)
    {
        return;
    }
    cx.merge_facts(&facts);
    let current = cx.facts.facts();
    let is_outside_ring =
        current.ring.as_ref().is_some_and(|ring| !ring.members.contains_key(&from));
    // This is `AdminRequest::ConfirmNoUsers`, since a non-member pushes nothing else that is empty.
    if is_outside_ring && current.access.is_enforced() && facts == Facts::default() {
        let users = Facts { access: current.access.clone(), ..Facts::default() };
        return cx.send_facts(from, users, None);
    }
    cx.send_after_facts(from, MembershipMessage::PushAck { number });
}
