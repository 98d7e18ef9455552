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
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminError, AdminId, AdminResponse, PlanDigest};
use crate::membership::facts::{ChangeFacts, Facts};
use crate::membership::register::{Proposer, ProposerStep, RegisterMessage};
use crate::ring::{Plan, Ring, RingVersion, StagedChange};
use crate::time::{Deadline, Instant};

/// How long to wait for votes before the first retry.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
/// The maximum delay between rounds, before jitter.
const MAX_BACKOFF: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Requester {
    pub(super) id: AdminId,
    deadline: Deadline,
    proposed_ring: Arc<Ring>,
}

/// An attempt to choose the ring that follows `base`.
#[derive(Debug)]
pub(super) struct CommitAttempt {
    base: Arc<Ring>,
    proposed: Arc<Ring>,
    pub(super) requester: Option<Requester>,
    /// Proposes a ring, or adopts one that the register has already accepted.
    proposer: Proposer,
    voters: BTreeSet<NodeId>,
    /// Whether an accept was sent. If so, its ring may be chosen at any time. Otherwise the attempt can be
    /// abandoned.
    is_accepting: bool,
    backoff: Duration,
    next_round: Instant,
}

impl CommitAttempt {
    pub(super) fn next_deadline(&self) -> Instant {
        let deadline = self.requester.as_ref().map(|requester| requester.deadline.at());
        deadline.map_or(self.next_round, |deadline| deadline.min(self.next_round))
    }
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
        let plan = self.plan()?;
        if plan.changes.is_empty() {
            return Err(AdminError::NothingStaged);
        }
        let has_changed = reviewed.is_some_and(|digest| digest != PlanDigest::from_plan(&plan));
        if plan.version() != version || has_changed {
            return Err(AdminError::StaleVersion { requested: version, current: Box::new(plan) });
        }
        self.check_joiner_versions(&plan)?;
        if plan.ring.uses_regions() && !self.member_ring()?.uses_regions() {
            self.require_regions()?;
        }
        if self.is_change_in_progress() {
            return self.commit_while_moving(id, &plan, accepted_losses, deadline);
        }
        self.check_data_loss(&plan.give_up, &plan.warnings, accepted_losses)?;
        let requester = Requester { id, deadline, proposed_ring: Arc::new(plan.ring) };
        let Some(attempt) = &mut self.attempt else {
            self.start_attempt(Arc::clone(&requester.proposed_ring), Some(requester));
            return Ok(());
        };
        if attempt.requester.is_some() {
            return Err(AdminError::Busy);
        }
        // The earlier attempt must be decided first. The operator gets its result.
        attempt.requester = Some(requester);
        Ok(())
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
        let known_dead = self.facts.facts().dead();
        let dead: BTreeSet<NodeId> =
            removals.map(|change| change.node).filter(|node| !known_dead.contains(node)).collect();
        if dead.is_empty() {
            return Err(self.in_progress_error());
        }
        self.check_give_up(&dead, accepted_losses)?;
        self.declare_dead(id, dead, deadline);
        Ok(())
    }

    /// Fails if giving up these nodes would lose data without the operator's consent.
    pub(super) fn check_give_up(
        &self,
        dead: &BTreeSet<NodeId>,
        accepted_losses: &BTreeSet<String>,
    ) -> Result<(), AdminError> {
        let (give_up, dangers) = self.assess_data_loss(dead);
        self.check_data_loss(&give_up, &dangers, accepted_losses)
    }

    fn check_data_loss(
        &self,
        give_up: &BTreeSet<NodeId>,
        dangers: &[String],
        accepted_losses: &BTreeSet<String>,
    ) -> Result<(), AdminError> {
        let is_accepted = |node: &NodeId| {
            accepted_losses.contains(&self.name_of(*node))
                || accepted_losses.contains(&node.to_string())
        };
        if give_up.iter().all(is_accepted) {
            return Ok(());
        }
        let dangers = dangers.iter().filter(|text| text.starts_with("DANGER")).cloned().collect();
        let names = give_up.iter().map(|&node| self.name_of(node)).collect();
        Err(AdminError::Danger { dangers, names })
    }

    /// Notifies all members that these nodes are dead. This is irreversible, and takes effect even without a
    /// majority.
    pub(super) fn declare_dead(
        &mut self,
        requester: AdminId,
        dead: BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        let names = dead.iter().map(|&node| self.name_of(node)).collect();
        let change = ChangeFacts { dead, ..ChangeFacts::default() };
        let facts = Facts { change, ..Facts::default() };
        self.push_best_effort(requester, facts, AdminResponse::DeclaredDead { names }, deadline);
    }

    /// The error for a request that must wait for the change in progress.
    pub(super) fn in_progress_error(&self) -> AdminError {
        let version = self.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
        let names = self.blocking_nodes().into_iter().map(|node| self.name_of(node)).collect();
        AdminError::ChangeInProgress { version, partitions_left: self.partitions_left(), names }
    }

    /// Proposes the ring that cancels the change in progress. Withdraws an earlier proposal that further deaths
    /// have outdated, unless it may already be chosen.
    pub(super) fn propose_cancellation(&mut self, ring: Option<Arc<Ring>>) {
        self.attempt.take_if(|attempt| {
            attempt.proposed.cancellation.is_some()
                && !attempt.is_accepting
                && Some(&attempt.proposed) != ring.as_ref()
                && attempt.requester.is_none()
        });
        if let Some(ring) = ring.filter(|_| self.attempt.is_none()) {
            self.start_attempt(ring, None);
        }
    }

    pub(super) fn start_attempt(&mut self, proposed: Arc<Ring>, requester: Option<Requester>) {
        let base = Arc::clone(self.facts.ring().expect("the plan was made from a ring"));
        assert_eq!(proposed.version, base.version.next());
        let highest_round = self.acceptor.votes().promised.round;
        let mut proposer =
            Proposer::new(self.config.me, Arc::clone(&base), Arc::clone(&proposed), highest_round);
        let step = proposer.start();
        self.attempt = Some(CommitAttempt {
            base,
            proposed,
            requester,
            proposer,
            voters: BTreeSet::new(),
            is_accepting: false,
            backoff: INITIAL_BACKOFF,
            next_round: self.now.instant,
        });
        self.schedule_next_round();
        self.apply_proposer_step(step);
    }

    /// Times out the current attempt, or starts its next round when due.
    pub(super) fn continue_attempt(&mut self) {
        let now = self.now.instant;
        let Some(attempt) = &self.attempt else { return };
        if attempt.requester.as_ref().is_some_and(|requester| requester.deadline.is_expired(now)) {
            self.time_out_attempt();
        }
        let Some(attempt) = &mut self.attempt else { return };
        if now < attempt.next_round {
            return;
        }
        let step = attempt.proposer.start();
        attempt.backoff = (attempt.backoff * 2).min(MAX_BACKOFF);
        self.schedule_next_round();
        self.apply_proposer_step(step);
    }

    /// Schedules the next round after the backoff plus up to 100 % jitter, so that two proposers don't
    /// preempt each other forever.
    fn schedule_next_round(&mut self) {
        let attempt = self.attempt.as_mut().expect("an attempt is in progress");
        let max_jitter_ms =
            u32::try_from(attempt.backoff.as_millis()).expect("the backoff is capped");
        let jitter = Duration::from_millis(u64::from(self.random.below(max_jitter_ms)));
        attempt.next_round = self.now.instant.after(attempt.backoff + jitter);
    }

    /// Handles a member's vote on this node's proposal.
    pub(super) fn count_vote(&mut self, from: NodeId, base: RingVersion, message: RegisterMessage) {
        let Some(attempt) = &mut self.attempt else { return };
        if attempt.base.version != base {
            return;
        }
        attempt.voters.insert(from);
        let step = attempt.proposer.on_message(from, message);
        self.apply_proposer_step(step);
    }

    fn apply_proposer_step(&mut self, step: ProposerStep) {
        match step {
            ProposerStep::Wait => {}
            ProposerStep::Broadcast(message) => self.broadcast_proposal(&message),
            ProposerStep::Retry => self.schedule_next_round(),
            // Just adopt the ring. `end_decided_attempt` ends the attempt once a newer ring is known from any
            // source.
            ProposerStep::Chosen(ring) => {
                self.merge_facts(&Facts { ring: Some(ring), ..Facts::default() });
            }
        }
    }

    fn broadcast_proposal(&mut self, message: &RegisterMessage) {
        let attempt = self.attempt.as_mut().expect("an attempt is in progress");
        if matches!(message, RegisterMessage::Accept { .. }) {
            attempt.is_accepting = true;
        }
        let base = attempt.base.version;
        let members: Vec<NodeId> = attempt.base.members.keys().copied().collect();
        self.schedule_next_round();
        for to in members {
            let message = message.clone();
            self.send(to, MembershipMessage::Register { base, message });
        }
    }

    /// Reports the unresponsive members to the operator. Ends the attempt, unless its ring may already have
    /// been chosen.
    fn time_out_attempt(&mut self) {
        let attempt = self.attempt.as_mut().expect("an attempt is in progress");
        let unresponsive =
            attempt.base.members.keys().filter(|node| !attempt.voters.contains(node));
        let unresponsive: Vec<NodeId> = unresponsive.copied().collect();
        let (is_accepting, requester) = (attempt.is_accepting, attempt.requester.take());
        if !is_accepting {
            self.attempt = None;
        }
        let requester = requester.expect("only a requester has a deadline");
        let mut names: Vec<String> =
            unresponsive.into_iter().map(|node| self.name_of(node)).collect();
        if names.is_empty() {
            names.push("a majority of the members".to_owned());
        }
        self.reply(requester.id, Err(AdminError::Unreachable { names }));
    }

    /// Ends the current attempt if a newer ring is known.
    pub(super) fn end_decided_attempt(&mut self) {
        let Some(ring) = self.facts.ring().cloned() else { return };
        let Some(attempt) = self.attempt.take_if(|attempt| attempt.base.version < ring.version)
        else {
            return;
        };
        self.finish_attempt(attempt, &ring);
    }

    fn finish_attempt(&mut self, attempt: CommitAttempt, ring: &Arc<Ring>) {
        let Some(requester) = attempt.requester else { return self.broadcast_ring(ring) };
        if *requester.proposed_ring != **ring {
            let chosen = requester.proposed_ring.version;
            self.reply(requester.id, Err(AdminError::Superseded { chosen }));
            return self.broadcast_ring(ring);
        }
        self.push_ring(requester.id, Arc::clone(ring), requester.deadline);
    }

    fn broadcast_ring(&mut self, ring: &Arc<Ring>) {
        let me = self.config.me;
        for &member in ring.members.keys().filter(|member| **member != me) {
            self.send_ring(member);
        }
    }
}
