//! Checks the safeguards against copied identities (safety rule 19). Violations are reported under `bounds`.
//!
//! When a peer greets a restarted node, the greeting is replayed to processes started from old copies of the
//! node's identity, and each of them must stop. The copies never join the cluster, because no safety rule
//! holds once a node has forgotten its votes.

use stator_core::membership::effect::{Introduction, MembershipEffect, MembershipInput};

use super::World;
use crate::members::Member;
use crate::release::Release;

impl World {
    /// Introduces a newly connected peer to a node's membership state machine.
    pub(super) fn introduce(&mut self, node: usize, peer: Introduction) {
        let now = self.nodes[node].now(self.now);
        let Some(member) = &mut self.nodes[node].member else { return };
        let saved = member.saved_fact(peer.node).map(|fact| (fact.version.boot.0, fact.votes));
        let greeting = member.step(now, MembershipInput::Introduced(peer));
        if let Some((boot, votes)) = saved.filter(|(boot, _)| *boot < peer.boot.0) {
            let copies = [
                (boot > 1).then(|| (boot - 1, "has forgotten a start")),
                Some((boot, "repeats a start")),
                (votes > 0).then_some((peer.boot.0, "has forgotten votes")),
            ];
            let index = self.layout.index_of(peer.node);
            for (boot, defect) in copies.into_iter().flatten() {
                if !self.stops_copy(index, boot, node, &greeting) {
                    self.report_violation(
                        index,
                        &format!("would run on a copy of its identity that {defect}"),
                    );
                }
            }
        }
        self.apply_membership_effects(node, greeting);
    }

    /// Whether a greeting stops a process that has this boot number and no saved votes.
    fn stops_copy(
        &self,
        index: usize,
        boot: u64,
        greeter: usize,
        greeting: &[MembershipEffect],
    ) -> bool {
        let (me, from) = (self.layout.nodes[index], self.layout.nodes[greeter]);
        let now = self.nodes[index].now(self.now);
        let mut copy = Member::copy(me, &self.layout);
        let mut effects =
            copy.start(boot, now, index, &self.layout, Release::Current, self.rng.child("copy"));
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
