//! Halts a change, and proposes the ring that cancels it (rule 17). Every member does both,
//! so a cancellation doesn't depend on one process. [`crate::ring::transfer::cancel`] has the conditions.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::admin::AdminUpdate;
use super::commit::Attempts;
use super::moving::reports;
use super::shared::Shared;
use super::{moving, versions};
use crate::identity::NodeId;
use crate::membership::admin::{AdminError, AdminResponse, CancelStatus};
use crate::membership::effect::{MembershipEffect, MembershipObservation};
use crate::membership::facts::{ChangeFacts, Facts};
use crate::ring::transfer::{Transition, cancel};
use crate::ring::{Ring, RingVersion};

/// Takes the next step of a cancellation, if one is needed.
pub(super) fn continue_cancellation(attempts: &mut Attempts, cx: &mut Shared) {
    // Each check takes a pass over all partitions. It is repeated in each heartbeat round.
    let inputs = (cx.disk.revision, cx.disk.ring_version(), cx.peers.next_heartbeat);
    if cx.stopped || cx.moves.cancellation_inputs.replace(inputs) == Some(inputs) {
        return;
    }
    halt_if_needed(cx);
    let ring = cx.ring_as_member().and_then(|_| cancelling_ring(cx));
    attempts.propose_cancellation(ring.map(Arc::new), cx);
}

/// If the change must be halted, returns the live nodes that are not known to support that.
pub(super) fn halt_blockers(cx: &Shared) -> Option<BTreeSet<NodeId>> {
    let facts = cx.facts.facts();
    let change =
        moving::active_transition(cx).filter(|change| facts.change.halted < change.to().version)?;
    cancel::must_halt(change, &reports(facts, &facts.dead()))
        .then(|| nodes_without_halt(change, cx))
}

fn nodes_without_halt(change: &Transition, cx: &Shared) -> BTreeSet<NodeId> {
    let nodes = change.from().members.keys().chain(change.to().members.keys());
    versions::with_first_format(nodes.copied(), cx).collect()
}

/// Returns the fact that halts the change to `version`, at an operator's request.
pub(super) fn cancel(version: RingVersion, cx: &Shared) -> Result<AdminUpdate, AdminError> {
    cx.member_ring()?;
    let change = moving::active_transition(cx)
        .filter(|change| change.to().version == version && change.to().cancellation.is_none());
    let change = change.ok_or(AdminError::NothingToCancel)?;
    let names = cx.names_of(nodes_without_halt(change, cx).into_iter());
    if !names.is_empty() {
        return Err(AdminError::HaltUnsupported { names });
    }
    let dead = cx.facts.facts().dead();
    let returning = cancel::returning_count(change, &reports(cx.facts.facts(), &dead));
    let owners = change.moving().flat_map(|(partition, _)| {
        change.old_owners(partition).iter().chain(change.new_owners(partition))
    });
    let down: BTreeSet<NodeId> =
        owners.copied().filter(|node| cx.is_down(*node) && !dead.contains(node)).collect();
    let status = CancelStatus {
        finishing: change.moving().count() - returning,
        returning,
        waits_for: cx.names_of(down.into_iter()),
    };
    Ok((halt_facts(version), AdminResponse::Cancelling(status)))
}

fn halt_if_needed(cx: &mut Shared) {
    if halt_blockers(cx).is_some_and(|blockers| blockers.is_empty())
        && let Some(halted) = cx.facts.ring().map(|ring| ring.version)
    {
        cx.merge_facts(&halt_facts(halted));
        cx.out.push(MembershipEffect::Observe(MembershipObservation::ChangeHalted(halted)));
    }
}

/// The ring that cancels the change in progress, once it is safe to choose.
pub(super) fn cancelling_ring(cx: &Shared) -> Option<Ring> {
    let change = moving::active_transition(cx).filter(|change| change.halted_with().is_some())?;
    let facts = cx.facts.facts();
    cancel::cancelling_ring(change, &reports(facts, &facts.dead()))
}

fn halt_facts(halted: RingVersion) -> Facts {
    Facts { change: ChangeFacts { halted, ..ChangeFacts::default() }, ..Facts::default() }
}
