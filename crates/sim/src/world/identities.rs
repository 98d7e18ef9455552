//! Checks the safeguards against copied identities (rule 19), for the checker `bounds`.
//!
//! When a peer greets a node that has restarted, processes on old copies of the node's identity get the same greeting,
//! and must stop. They never join the cluster: no rule survives a node that has forgotten its votes.

use stator_core::membership::effect::{Introduction, MembershipEffect, MembershipInput};

use super::World;
use crate::members::Member;

impl World {
    /// Tells a node's membership who is at the other end of a new connection.
    pub(super) fn introduce(&mut self, node: usize, peer: Introduction) {
        let now = self.nodes[node].now(self.now);
        let Some(member) = &mut self.nodes[node].member else { return };
        let known = member.remembers(peer.node).map(|fact| (fact.version.boot.0, fact.votes));
        let greeting = member.step(now, MembershipInput::Introduced(peer));
        if let Some((boot, votes)) = known.filter(|(boot, _)| *boot < peer.boot.0) {
            let copies = [
                (boot > 1).then(|| (boot - 1, "has forgotten a start")),
                Some((boot, "repeats a start")),
                (votes > 0).then_some((peer.boot.0, "has forgotten votes")),
            ];
            let place = self.layout.place_of(peer.node);
            for (boot, what) in copies.into_iter().flatten() {
                if !self.stops_copy((place, boot), node, &greeting) {
                    self.amiss(place, &format!("would run on a copy of its identity that {what}"));
                }
            }
        }
        self.heed_membership(node, greeting);
    }

    /// Whether a greeting stops a process that has this start number and remembers no votes.
    fn stops_copy(
        &self,
        (place, boot): (usize, u64),
        greeter: usize,
        greeting: &[MembershipEffect],
    ) -> bool {
        let (me, from) = (self.layout.nodes[place], self.layout.nodes[greeter]);
        let now = self.nodes[place].now(self.now);
        let mut copy = Member::copy(me, &self.layout);
        let mut effects = copy.start((boot, now), (place, &self.layout), self.draw.child("copy"));
        for effect in greeting {
            if let MembershipEffect::Send { to, message } = effect
                && *to == me
            {
                let message = message.clone();
                effects.extend(copy.step(now, MembershipInput::Peer { from, message }));
            }
        }
        effects.iter().any(|effect| matches!(effect, MembershipEffect::Stop(_)))
    }
}
