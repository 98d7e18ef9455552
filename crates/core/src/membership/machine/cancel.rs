//! Halts a change, and proposes the ring that cancels it (rule 17). Every member does both,
//! so a cancellation doesn't depend on one process. [`crate::ring::transfer::cancel`] has the conditions.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Membership;
use super::admin::AdminUpdate;
use super::moving::reports;
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminResponse, CancelStatus};
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{ChangeFacts, Facts};
use crate::ring::transfer::{Transition, cancel};
use crate::ring::{Ring, RingVersion};

impl Membership {
    /// Takes the next step of a cancellation, if one is needed.
    pub(super) fn continue_cancellation(&mut self) {
        // Each check takes a pass over all partitions. It is repeated in each heartbeat round.
        let inputs = (self.disk.revision, self.disk.ring_version(), self.peers.next_heartbeat);
        if self.stopped || self.moves.cancellation_inputs.replace(inputs) == Some(inputs) {
            return;
        }
        self.halt_if_needed();
        let ring = self.ring_as_member().and_then(|_| self.cancelling_ring());
        self.propose_cancellation(ring.map(Arc::new));
    }

    /// If the change must be halted, returns the live nodes that are not known to support that.
    pub(super) fn halt_blockers(&self) -> Option<BTreeSet<NodeId>> {
        let facts = self.facts.facts();
        let change =
            self.active_transition().filter(|change| facts.change.halted < change.to().version)?;
        cancel::must_halt(change, &reports(facts, &facts.dead()))
            .then(|| self.nodes_without_halt(change))
    }

    fn nodes_without_halt(&self, change: &Transition) -> BTreeSet<NodeId> {
        let nodes = change.from().members.keys().chain(change.to().members.keys());
        self.with_first_format(nodes.copied()).collect()
    }

    /// Returns the fact that halts the change to `version`, at an operator's request.
    pub(super) fn cancel(&self, version: RingVersion) -> Result<AdminUpdate, AdminError> {
        self.member_ring()?;
        let change = self
            .active_transition()
            .filter(|change| change.to().version == version && change.to().cancellation.is_none());
        let change = change.ok_or(AdminError::NothingToCancel)?;
        let names = self.names_of(self.nodes_without_halt(change).into_iter());
        if !names.is_empty() {
            return Err(AdminError::HaltUnsupported { names });
        }
        let dead = self.facts.facts().dead();
        let returning = cancel::returning_count(change, &reports(self.facts.facts(), &dead));
        let owners = change.moving().flat_map(|(partition, _)| {
            change.old_owners(partition).iter().chain(change.new_owners(partition))
        });
        let down: BTreeSet<NodeId> =
            owners.copied().filter(|node| self.is_down(*node) && !dead.contains(node)).collect();
        let status = CancelStatus {
            finishing: change.moving().count() - returning,
            returning,
            waits_for: self.names_of(down.into_iter()),
        };
        Ok((halt_facts(version), AdminResponse::Cancelling(status)))
    }

    fn halt_if_needed(&mut self) {
        if self.halt_blockers().is_some_and(|blockers| blockers.is_empty())
            && let Some(halted) = self.facts.ring().map(|ring| ring.version)
        {
            self.merge_facts(&halt_facts(halted));
            self.out.push(MembershipEffect::Observe(MembershipObservation::ChangeHalted(halted)));
        }
    }

    /// The ring that cancels the change in progress, once it is safe to choose.
    pub(super) fn cancelling_ring(&self) -> Option<Ring> {
        let change = self.active_transition().filter(|change| change.halted_with().is_some())?;
        let facts = self.facts.facts();
        cancel::cancelling_ring(change, &reports(facts, &facts.dead()))
    }
}

fn halt_facts(halted: RingVersion) -> Facts {
    Facts { change: ChangeFacts { halted, ..ChangeFacts::default() }, ..Facts::default() }
}
