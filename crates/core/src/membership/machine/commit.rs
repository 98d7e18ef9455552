//! Commits a plan: a majority of the members chooses the ring that it makes.
//!
//! ```text
//! commit --> nothing moves any more --> register --> chosen --> adopted, saved, pushed to all
//!                |  something does                                   |
//!                v                                                   v
//!             refused with the progress so far            partitions move (rule 17)
//! ```
//!
//! Two invariants are kept here. Once any member was asked to accept a ring, it may be chosen at any time, so
//! the attempt continues until the register has decided, whether or not an operator still waits (rule 15,
//! majorities; the register is [`crate::membership::register`]). And a ring is followed by another only when
//! everything that it moved is settled, so that writes never go to more than two rings. If a commit declares
//! nodes dead that the change in progress waits for, it does only that, and chooses no ring yet.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Membership;
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::admin::{AdminDone, AdminError, AdminId, PlanDigest};
use crate::membership::facts::{ChangeFacts, Facts};
use crate::membership::register::{Proposer, ProposerStep, RegisterMessage};
use crate::ring::{Plan, Ring, RingVersion, StagedChange};
use crate::time::{Deadline, Instant};

/// How long to wait for votes before asking for them again.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest such pause, after many rounds without success.
const LONGEST_PAUSE: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub(super) struct Requester {
    pub(super) id: AdminId,
    deadline: Deadline,
    wanted: Arc<Ring>,
}

/// An attempt to have the ring after `base` chosen.
#[derive(Debug)]
pub(super) struct Attempt {
    base: Arc<Ring>,
    pub(super) requester: Option<Requester>,
    /// Proposes a ring to the register, unless there already is one.
    proposer: Proposer,
    voted: BTreeSet<NodeId>,
    /// Whether a member was asked to accept a ring. If so, that ring may be chosen at any time. Otherwise the
    /// attempt can be abandoned.
    is_accepting: bool,
    pause: Duration,
    next_round: Instant,
}

impl Attempt {
    pub(super) fn due(&self) -> Instant {
        let deadline = self.requester.as_ref().map(|requester| requester.deadline.at());
        deadline.map_or(self.next_round, |deadline| deadline.min(self.next_round))
    }
}

impl Membership {
    /// An operator commits the plan that would create this version. `reviewed` identifies the changes that the
    /// operator has seen, if that is known. `named` are the names or ids of members whose data may be lost.
    pub(super) fn commit(
        &mut self,
        id: AdminId,
        (version, reviewed): (RingVersion, Option<PlanDigest>),
        named: &BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let plan = self.plan()?;
        if plan.changes.is_empty() {
            return Err(AdminError::NothingStaged);
        }
        let is_other = reviewed.is_some_and(|digest| digest != PlanDigest::of(&plan));
        if plan.version() != version || is_other {
            return Err(AdminError::StaleVersion { asked: version, current: Box::new(plan) });
        }
        self.may_join(&plan)?;
        if self.is_change_under_way() {
            return self.commit_while_moving(id, &plan, named, deadline);
        }
        self.may_lose(&plan.give_up, &plan.warnings, named)?;
        let requester = Requester { id, deadline, wanted: Arc::new(plan.ring) };
        let Some(attempt) = &mut self.attempt else {
            self.begin_attempt(requester);
            return Ok(());
        };
        if attempt.requester.is_some() {
            return Err(AdminError::Busy);
        }
        // The earlier attempt must be decided first. The operator gets its result.
        attempt.requester = Some(requester);
        Ok(())
    }

    /// Stops waiting for the nodes that the plan declares dead. If there are none, the commit has to wait.
    fn commit_while_moving(
        &mut self,
        id: AdminId,
        plan: &Plan,
        named: &BTreeSet<String>,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let declared = plan.changes.iter().filter(|c| c.change == StagedChange::RemoveDead);
        let known = self.facts.facts().dead();
        let dead: BTreeSet<NodeId> =
            declared.map(|change| change.node).filter(|node| !known.contains(node)).collect();
        if dead.is_empty() {
            return Err(self.under_way());
        }
        self.may_give_up(&dead, named)?;
        self.declare_dead(id, dead, deadline);
        Ok(())
    }

    /// Whether these nodes can be given up without loss, or the operator has allowed it.
    pub(super) fn may_give_up(
        &self,
        dead: &BTreeSet<NodeId>,
        named: &BTreeSet<String>,
    ) -> Result<(), AdminError> {
        let (give_up, dangers) = self.dangers(dead);
        self.may_lose(&give_up, &dangers, named)
    }

    fn may_lose(
        &self,
        give_up: &BTreeSet<NodeId>,
        dangers: &[String],
        named: &BTreeSet<String>,
    ) -> Result<(), AdminError> {
        let is_named = |node: &NodeId| {
            named.contains(&self.name_of(*node)) || named.contains(&node.to_string())
        };
        if give_up.iter().all(is_named) {
            return Ok(());
        }
        let dangers = dangers.iter().filter(|text| text.starts_with("DANGER")).cloned().collect();
        let names = give_up.iter().map(|&node| self.name_of(node)).collect();
        Err(AdminError::Danger { dangers, names })
    }

    /// Tells all members that these nodes are dead. This can't be taken back, and counts even if no majority is
    /// left that could hear it.
    pub(super) fn declare_dead(
        &mut self,
        requester: AdminId,
        dead: BTreeSet<NodeId>,
        deadline: Deadline,
    ) {
        let names = dead.iter().map(|&node| self.name_of(node)).collect();
        let change = ChangeFacts { dead, ..ChangeFacts::default() };
        let facts = Facts { change, ..Facts::default() };
        self.push_done(requester, facts, AdminDone::DeclaredDead { names }, deadline);
    }

    /// Why no other change can be committed yet.
    pub(super) fn under_way(&self) -> AdminError {
        let version = self.facts.ring().map_or(RingVersion::NONE, |ring| ring.version);
        let names = self.waited_for().into_iter().map(|node| self.name_of(node)).collect();
        AdminError::UnderWay { version, partitions_left: self.partitions_left(), names }
    }

    fn begin_attempt(&mut self, requester: Requester) {
        let Some(base) = self.facts.ring().cloned() else { return };
        let seen = self.acceptor.votes().promised.round;
        let proposed = Arc::clone(&requester.wanted);
        let mut proposer = Proposer::new(self.config.me, Arc::clone(&base), proposed, seen);
        let step = proposer.start();
        self.attempt = Some(Attempt {
            base,
            requester: Some(requester),
            proposer,
            voted: BTreeSet::new(),
            is_accepting: false,
            pause: PAUSE,
            next_round: self.now.instant,
        });
        self.set_next_round();
        self.take_proposer_step(step);
    }

    /// Continues the present attempt: ends it at its deadline, or begins its next round.
    pub(super) fn continue_attempt(&mut self) {
        let now = self.now.instant;
        let Some(attempt) = &self.attempt else { return };
        if attempt.requester.as_ref().is_some_and(|requester| requester.deadline.expired(now)) {
            self.run_out_of_time();
        }
        let Some(attempt) = &mut self.attempt else { return };
        if now < attempt.next_round {
            return;
        }
        let step = attempt.proposer.start();
        attempt.pause = (attempt.pause * 2).min(LONGEST_PAUSE);
        self.set_next_round();
        self.take_proposer_step(step);
    }

    /// Schedules the next round after the present pause plus a random time of up to the same length, so that
    /// two proposers don't overtake each other for ever.
    fn set_next_round(&mut self) {
        let Some(attempt) = &mut self.attempt else { return };
        let spread = u32::try_from(attempt.pause.as_millis()).unwrap_or(u32::MAX);
        let spread = Duration::from_millis(u64::from(self.random.below(spread)));
        attempt.next_round = self.now.instant.after(attempt.pause + spread);
    }

    /// A member has accepted or refused this node's proposal.
    pub(super) fn count_vote(&mut self, from: NodeId, base: RingVersion, message: RegisterMessage) {
        let Some(attempt) = &mut self.attempt else { return };
        if attempt.base.version != base {
            return;
        }
        attempt.voted.insert(from);
        let step = attempt.proposer.on_message(from, message);
        self.take_proposer_step(step);
    }

    fn take_proposer_step(&mut self, step: ProposerStep) {
        match step {
            ProposerStep::Wait => {}
            ProposerStep::Broadcast(message) => self.ask_members(&message),
            ProposerStep::Retry => self.set_next_round(),
            // The attempt ends when this node knows a newer ring, wherever that comes from.
            ProposerStep::Chosen(ring) => {
                self.learn(&Facts { ring: Some(ring), ..Facts::default() });
            }
        }
    }

    fn ask_members(&mut self, message: &RegisterMessage) {
        let Some(attempt) = &mut self.attempt else { return };
        if matches!(message, RegisterMessage::Accept { .. }) {
            attempt.is_accepting = true;
        }
        let base = attempt.base.version;
        let members: Vec<NodeId> = attempt.base.members.keys().copied().collect();
        self.set_next_round();
        for to in members {
            let message = message.clone();
            self.send(to, MembershipMessage::Register { base, message });
        }
    }

    /// Tells the operator who has not answered. The attempt ends unless a ring may be chosen already.
    fn run_out_of_time(&mut self) {
        let Some(attempt) = &mut self.attempt else { return };
        let silent = attempt.base.members.keys().filter(|node| !attempt.voted.contains(node));
        let silent: Vec<NodeId> = silent.copied().collect();
        let (is_accepting, requester) = (attempt.is_accepting, attempt.requester.take());
        if !is_accepting {
            self.attempt = None;
        }
        let Some(requester) = requester else { return };
        let mut names: Vec<String> = silent.into_iter().map(|node| self.name_of(node)).collect();
        if names.is_empty() {
            names.push("a majority of the members".to_owned());
        }
        self.reply(requester.id, Err(AdminError::Unreachable { names }));
    }

    /// Ends the present attempt if a newer ring is known.
    pub(super) fn follow_ring(&mut self) {
        let Some(ring) = self.facts.ring().cloned() else { return };
        let Some(attempt) = self.attempt.take_if(|attempt| attempt.base.version < ring.version)
        else {
            return;
        };
        self.conclude(attempt, &ring);
    }

    fn conclude(&mut self, attempt: Attempt, ring: &Arc<Ring>) {
        let Some(requester) = attempt.requester else { return self.tell_members(ring) };
        if *requester.wanted != **ring {
            let chosen = requester.wanted.version;
            self.reply(requester.id, Err(AdminError::Overtaken { chosen }));
            return self.tell_members(ring);
        }
        self.push_ring(requester.id, Arc::clone(ring), requester.deadline);
    }

    fn tell_members(&mut self, ring: &Arc<Ring>) {
        let me = self.config.me;
        for &member in ring.members.keys().filter(|member| **member != me) {
            self.send_ring(member);
        }
    }
}
