//! Commits a plan by having a majority of the members choose its ring.
//!
//! ```text
//! commit --> nothing moves any more --> register --> chosen --> adopted, saved, pushed to all
//!                |  something does                                   |
//!                v                                                   v
//!             refused with the progress so far            partitions move (rule 17)
//! ```
//!
//! This module maintains two invariants. First, once an accept has been sent, the ring may be chosen at any
//! time, so the attempt continues until the register has decided, even if no operator is waiting (safety rule
//! 15, majorities; see [`crate::membership::register`]). Second, a new ring is chosen only after all moves of
//! the current one are settled, so writes never go to more than two rings. While a change is in progress, a
//! commit can only unblock it by declaring nodes dead. The exception is the ring that cancels the change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use super::shared::Shared;
use super::spread::Pushes;
use super::{moving, planning, versions};
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResponse, PlanDigest};
use crate::membership::facts::{ChangeFacts, Facts};
use crate::membership::register::{Proposer, ProposerStep, RegisterMessage};
use crate::ring::{Danger, Member, Plan, Ring, RingVersion, StagedChange};
use crate::time::{Deadline, Instant};

/// How long to wait for votes before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
/// The maximum delay between rounds, before jitter.
const MAX_BACKOFF: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Requester {
    id: AdminId,
    deadline: Deadline,
    proposed_ring: Arc<Ring>,
}

/// An attempt to choose the ring that follows `base`.
#[derive(Debug)]
struct CommitAttempt {
    base: Arc<Ring>,
    proposed: Arc<Ring>,
    requester: Option<Requester>,
    /// Proposes a ring, or adopts one that the register has already accepted.
    proposer: Proposer,
    voters: BTreeSet<NodeId>,
    /// Whether an accept was sent. If so, its ring may be chosen at any time. Otherwise the attempt can be
    /// abandoned.
    is_accepting: bool,
    backoff: Duration,
    next_round: Instant,
}

/// The attempt in progress, if there is one.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    current: Option<CommitAttempt>,
}

impl Membership {
    /// Commits the plan for `version`. `reviewed` is the digest of the changes that the operator has seen, if
    /// known. `accepted_losses` has the names or ids of members whose data may be lost.
    pub(super) fn commit(
        &mut self,
        id: AdminId,
        version: RingVersion,
        reviewed: Option<PlanDigest>,
        accepted_losses: &BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let plan = planning::plan(&self.shared)?;
        if plan.changes.is_empty() {
            return Err(AdminError::NothingStaged);
        }
        let has_changed = reviewed.is_some_and(|digest| digest != PlanDigest::from_plan(&plan));
        if plan.version() != version || has_changed {
            return Err(AdminError::StaleVersion { requested: version, current: Box::new(plan) });
        }
        self.check_joiners(&plan)?;
        if plan.ring.uses_regions() && !self.shared.member_ring()?.uses_regions() {
            versions::require_regions(&self.shared)?;
        }
        if moving::is_change_in_progress(&self.shared) {
            return self.commit_while_moving(id, &plan, accepted_losses, deadline);
        }
        check_data_loss(&plan.give_up, &plan.dangers, accepted_losses, &self.shared)?;
        let requester = Requester { id, deadline, proposed_ring: Arc::new(plan.ring) };
        self.attempts.propose_for(requester, &mut self.shared)
    }

    /// Fails if a node of the plan can't become a member as it is.
    pub(super) fn check_joiners(&self, plan: &Plan) -> Result<(), AdminError> {
        check_zones(&plan.ring, &self.shared)?;
        let format = self.published.common_format(&self.shared);
        versions::check_joiner_versions(plan, format, &self.shared)
    }

    /// Handles a commit while a change is in progress: stops waiting for the nodes that the plan declares
    /// dead, or fails if there are none.
    fn commit_while_moving(
        &mut self,
        id: AdminId,
        plan: &Plan,
        accepted_losses: &BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let removals = plan.changes.iter().filter(|c| c.change == StagedChange::RemoveDead);
        let known_dead = self.shared.facts.facts().dead();
        let dead: BTreeSet<NodeId> =
            removals.map(|change| change.node).filter(|node| !known_dead.contains(node)).collect();
        if dead.is_empty() {
            return Err(in_progress_error(&self.shared));
        }
        check_give_up(&dead, accepted_losses, &self.shared)?;
        self.declare_dead(id, dead, deadline);
        Ok(())
    }

    /// Notifies all members that these nodes are dead. This is irreversible, and takes effect even without a
    /// majority.
    pub(super) fn declare_dead(
        &mut self,
        requester: AdminId,
        dead: BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        let names = dead.iter().map(|&node| self.shared.name_of(node)).collect();
        let change = ChangeFacts { dead, ..ChangeFacts::default() };
        let facts = Facts { change, ..Facts::default() };
        self.pushes.push_best_effort(
            requester,
            facts,
            AdminResponse::DeclaredDead { names },
            deadline,
            &mut self.shared,
        );
    }
}

/// Fails if a new member lands in the default zone without having named it, while others have zones. The planner would
/// take it for a zone of its own, wherever it stands.
fn check_zones(next: &Ring, cx: &Shared) -> Result<(), AdminError> {
    let ring = cx.member_ring()?;
    let is_new = |node: NodeId| ring.awaits_members || !ring.members.contains_key(&node);
    let has_named_default = |node: NodeId| {
        cx.facts.facts().nodes.get(&node).is_some_and(|fact| fact.zone == Member::NO_ZONE)
    };
    let names: Vec<String> = (next.members.iter())
        .filter(|&(&node, member)| is_new(node) && !member.has_zone() && !has_named_default(node))
        .map(|(_, member)| member.name.clone())
        .collect();
    if names.is_empty() || !next.members.values().any(Member::has_zone) {
        return Ok(());
    }
    Err(AdminError::ZoneMissing { names })
}

impl Attempts {
    pub(super) const fn is_running(&self) -> bool {
        self.current.is_some()
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let attempt = self.current.as_ref()?;
        let deadline = attempt.requester.as_ref().map(|requester| requester.deadline.at());
        Some(deadline.map_or(attempt.next_round, |deadline| deadline.min(attempt.next_round)))
    }

    /// Ends the attempt. Returns the request that was waiting for it.
    pub(super) fn abandon(&mut self) -> Option<AdminId> {
        Some(self.current.take()?.requester?.id)
    }

    /// Proposes an operator's ring.
    fn propose_for(&mut self, requester: Requester, cx: &mut Shared) -> Result<(), AdminError> {
        let Some(attempt) = &mut self.current else {
            self.start(Arc::clone(&requester.proposed_ring), Some(requester), cx);
            return Ok(());
        };
        if attempt.requester.is_some() {
            return Err(AdminError::Busy);
        }
        // The earlier attempt must be decided first. The operator gets its result.
        attempt.requester = Some(requester);
        Ok(())
    }

    /// Proposes the ring that cancels the change in progress. Withdraws an earlier proposal that further deaths
    /// have outdated, unless it may already be chosen.
    pub(super) fn propose_cancellation(&mut self, ring: Option<Arc<Ring>>, cx: &mut Shared) {
        self.current.take_if(|attempt| {
            attempt.proposed.cancellation.is_some()
                && !attempt.is_accepting
                && Some(&attempt.proposed) != ring.as_ref()
                && attempt.requester.is_none()
        });
        if let Some(ring) = ring.filter(|_| self.current.is_none()) {
            self.start(ring, None, cx);
        }
    }

    pub(super) fn start(
        &mut self,
        proposed: Arc<Ring>,
        requester: Option<Requester>,
        cx: &mut Shared,
    ) {
        let base = Arc::clone(cx.facts.ring().expect("the plan was made from a ring"));
        assert_eq!(proposed.version, base.version.next());
        let highest_round = cx.acceptor.votes().promised.round;
        let mut proposer =
            Proposer::new(cx.config.me, Arc::clone(&base), Arc::clone(&proposed), highest_round);
        let step = proposer.start();
        self.current = Some(CommitAttempt {
            base,
            proposed,
            requester,
            proposer,
            voters: BTreeSet::new(),
            is_accepting: false,
            backoff: INITIAL_BACKOFF,
            next_round: cx.now.instant,
        });
        self.schedule_next_round(cx);
        self.apply_proposer_step(step, cx);
    }

    /// Times out the current attempt, or starts its next round when due.
    pub(super) fn advance(&mut self, cx: &mut Shared) {
        let now = cx.now.instant;
        let Some(attempt) = &self.current else { return };
        if attempt.requester.as_ref().is_some_and(|requester| requester.deadline.is_expired(now)) {
            self.time_out(cx);
        }
        let Some(attempt) = &mut self.current else { return };
        if now < attempt.next_round {
            return;
        }
        let step = attempt.proposer.start();
        attempt.backoff = (attempt.backoff * 2).min(MAX_BACKOFF);
        self.schedule_next_round(cx);
        self.apply_proposer_step(step, cx);
    }

    /// Schedules the next round after the backoff plus up to 100 % jitter, so that two proposers don't
    /// preempt each other forever.
    fn schedule_next_round(&mut self, cx: &mut Shared) {
        let attempt = self.current.as_mut().expect("an attempt is in progress");
        let max_jitter_ms =
            u32::try_from(attempt.backoff.as_millis()).expect("the backoff is capped");
        let jitter = Duration::from_millis(u64::from(cx.random.below(max_jitter_ms)));
        attempt.next_round = cx.now.instant.after(attempt.backoff + jitter);
    }

    /// Handles a member's vote on this node's proposal.
    pub(super) fn count_vote(
        &mut self,
        from: NodeId,
        base: RingVersion,
        message: RegisterMessage,
        cx: &mut Shared,
    ) {
        let Some(attempt) = &mut self.current else { return };
        if attempt.base.version != base {
            return;
        }
        attempt.voters.insert(from);
        let step = attempt.proposer.on_message(from, message);
        self.apply_proposer_step(step, cx);
    }

    fn apply_proposer_step(&mut self, step: ProposerStep, cx: &mut Shared) {
        match step {
            ProposerStep::Wait => {}
            ProposerStep::Broadcast(message) => self.broadcast_proposal(&message, cx),
            ProposerStep::Retry => self.schedule_next_round(cx),
            // Just adopt the ring. `end_decided_attempt` ends the attempt once a newer ring is known from any
            // source.
            ProposerStep::Chosen(ring) => {
                cx.merge_facts(&Facts { ring: Some(ring), ..Facts::default() });
            }
        }
    }

    fn broadcast_proposal(&mut self, message: &RegisterMessage, cx: &mut Shared) {
        let attempt = self.current.as_mut().expect("an attempt is in progress");
        if matches!(message, RegisterMessage::Accept { .. }) {
            attempt.is_accepting = true;
        }
        let base = attempt.base.version;
        let members: Vec<NodeId> = attempt.base.members.keys().copied().collect();
        self.schedule_next_round(cx);
        for to in members {
            let message = message.clone();
            cx.send(to, MembershipMessage::Register { base, message });
        }
    }

    /// Reports the unresponsive members to the operator. Ends the attempt, unless its ring may already have
    /// been chosen.
    fn time_out(&mut self, cx: &mut Shared) {
        let attempt = self.current.as_mut().expect("an attempt is in progress");
        let unresponsive =
            attempt.base.members.keys().filter(|node| !attempt.voters.contains(node));
        let unresponsive: Vec<NodeId> = unresponsive.copied().collect();
        let (is_accepting, requester) = (attempt.is_accepting, attempt.requester.take());
        if !is_accepting {
            self.current = None;
        }
        let requester = requester.expect("only a requester has a deadline");
        let mut names: Vec<String> =
            unresponsive.into_iter().map(|node| cx.name_of(node)).collect();
        if names.is_empty() {
            names.push("a majority of the members".to_owned());
        }
        cx.reply(requester.id, Err(AdminError::Unreachable { names }));
    }

    /// Ends the current attempt if a newer ring is known.
    pub(super) fn end_if_decided(&mut self, pushes: &mut Pushes, cx: &mut Shared) {
        let Some(ring) = cx.facts.ring().cloned() else { return };
        let Some(attempt) = self.current.take_if(|attempt| attempt.base.version < ring.version)
        else {
            return;
        };
        Self::finish(attempt, &ring, pushes, cx);
    }

    fn finish(attempt: CommitAttempt, ring: &Arc<Ring>, pushes: &mut Pushes, cx: &mut Shared) {
        let Some(requester) = attempt.requester else { return broadcast_ring(ring, cx) };
        if *requester.proposed_ring != **ring {
            let chosen = requester.proposed_ring.version;
            cx.reply(requester.id, Err(AdminError::Superseded { chosen }));
            return broadcast_ring(ring, cx);
        }
        pushes.push_ring(requester.id, Arc::clone(ring), requester.deadline, cx);
    }
}

/// Fails if giving up these nodes would lose data without the operator's consent.
pub(super) fn check_give_up(
    dead: &BTreeSet<NodeId>,
    accepted_losses: &BTreeSet<String>,
    cx: &Shared,
) -> Result<(), AdminError> {
    let (give_up, dangers) = planning::assess_data_loss(dead, cx);
    check_data_loss(&give_up, &dangers, accepted_losses, cx)
}

fn check_data_loss(
    give_up: &BTreeSet<NodeId>,
    dangers: &[Danger],
    accepted_losses: &BTreeSet<String>,
    cx: &Shared,
) -> Result<(), AdminError> {
    let is_accepted = |node: &NodeId| {
        accepted_losses.contains(&cx.name_of(*node)) || accepted_losses.contains(&node.to_string())
    };
    if give_up.iter().all(is_accepted) {
        return Ok(());
    }
    let names = give_up.iter().map(|&node| cx.name_of(node)).collect();
    Err(AdminError::Danger { dangers: dangers.to_vec(), names })
}

/// The error for a request that must wait for the change in progress.
pub(super) fn in_progress_error(cx: &Shared) -> AdminError {
    let version = cx.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
    let names = moving::blocking_nodes(cx).into_iter().map(|node| cx.name_of(node)).collect();
    AdminError::ChangeInProgress { version, partitions_left: moving::partitions_left(cx), names }
}

fn broadcast_ring(ring: &Arc<Ring>, cx: &mut Shared) {
    let me = cx.config.me;
    for &member in ring.members.keys().filter(|member| **member != me) {
        cx.send_ring(member);
    }
}
