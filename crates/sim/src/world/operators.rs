//! Operators who add, remove, replace and re-weigh nodes while clients call and faults strike. They
//! commit at the same moment as others, and declare dead the nodes that will not return.

use std::time::Duration;

use stator_core::membership::admin::{
    AdminError, AdminId, AdminRequest, AdminResponse, AdminResult,
};
use stator_core::membership::effect::MembershipInput;
use stator_core::protocol::store::Keyspace;
use stator_core::replica::StoreKey;
use stator_core::ring::{RingVersion, StagedChange, WHOLE_RING, Weight};
use stator_core::time::Deadline;

use super::World;
use crate::draw::Chance;
use crate::event::{Act, Event};

/// The fewest members of the ring, which is the number of replicas at its founding.
const FEWEST: usize = 3;
/// How long an operator waits for an answer.
const PATIENCE: Duration = Duration::from_secs(20);
/// How often the final cleanup checks again.
const TIDY_UP: Duration = Duration::from_secs(5);

/// What operators have done.
#[derive(Clone, Debug, Default)]
pub struct Deeds {
    asked: u64,
    tidied_up: u64,
    /// Nodes that left in good order and were stopped.
    pub left: u64,
    /// Rings that were chosen on their request.
    pub committed: u64,
    /// Rings with more or fewer replicas than the one before, and rings for which a rebalance was staged.
    pub replicas_raised: u64,
    pub replicas_lowered: u64,
    pub rebalanced: u64,
    /// Frames between zones that are far apart.
    pub distant_frames: u64,
    /// Commits that were refused because another change was in progress.
    pub told_to_wait: u64,
    /// Commits that lost against another one.
    pub overtaken: u64,
    /// Nodes that were declared dead.
    pub declared_dead: u64,
    /// Users that were created or changed.
    pub users_changed: u64,
    /// Backups that were completed.
    pub backups: u64,
    /// Changes that consumers of the feed have got, how often they were killed, and how often they had to begin again.
    pub changes_consumed: u64,
    pub consumers_killed: u64,
    pub positions_expired: u64,
    /// Calls of typed objects, increments that were sent again, and counters that had a folded sum in the end.
    pub typed_calls: u64,
    pub increments_repeated: u64,
    pub counters_folded: u64,
    /// Redis commands and transactions that were sent, and those whose replies were checked.
    pub commands: u64,
    pub commands_replied: u64,
    /// Listings that were checked, drops that were acknowledged, and Redis databases that became strong.
    pub listings: u64,
    pub buckets_dropped: u64,
    pub databases_converted: u64,
    pub sessions_checked: u64,
}

impl Deeds {
    /// The id that an operator's next request gets.
    pub(super) const fn next_request(&self) -> AdminId {
        AdminId(self.asked + 1)
    }
}

impl World {
    /// Begins a random change of the ring. Returns whether there was one to begin.
    pub(super) fn change_ring(&mut self) -> bool {
        let members = self.living_members();
        if members.is_empty() {
            return false;
        }
        let begun = match self.draw.below(10) {
            0..=2 => self.let_one_join(&members),
            3 | 4 => self.let_one_leave(&members),
            5 => self.replace_one(&members),
            6 => self.let_one_die(&members),
            7 => {
                let weights = [50, 100, 100, 200];
                let weight = Weight::new(*self.draw.pick(&weights)).unwrap_or(Weight::DEFAULT);
                self.stage_for_any(&members, StagedChange::Weight(weight))
            }
            8 => {
                let zone = format!("z{}", self.draw.below(3));
                self.stage_for_any(&members, StagedChange::Zone(zone))
            }
            _ => self.draw.happens(Chance::percent(20)) && self.operate(Act::Discard),
        };
        self.change_whole_ring();
        self.commit_soon();
        if self.draw.happens(Chance::percent(25)) {
            self.commit_soon();
        }
        for node in self.who_has_left() {
            self.operate(Act::StopWhoLeft(node));
        }
        begun
    }

    /// Sometimes stages a new number of replicas or a rebalance as well.
    fn change_whole_ring(&mut self) {
        let change = match self.draw.below(10) {
            0..=2 => StagedChange::Replicas(*self.draw.pick(&[2, 3, 3, 4, 5])),
            3 | 4 => StagedChange::Rebalance(self.layout.ring.version),
            _ => return,
        };
        self.operate(Act::Stage { node: WHOLE_RING, change });
    }

    fn commit_soon(&mut self) {
        let wait = self.draw.duration(Duration::from_secs(1), Duration::from_secs(12));
        self.after(wait, Event::Operate(Act::Commit));
    }

    fn operate(&mut self, act: Act) -> bool {
        let wait = self.draw.duration(Duration::ZERO, Duration::from_secs(4));
        self.after(wait, Event::Operate(act));
        true
    }

    /// Members of the newest ring that are not gone for good.
    pub(super) fn living_members(&self) -> Vec<usize> {
        let members = self.layout.ring.members.keys().map(|&node| self.layout.place_of(node));
        members.filter(|&place| !self.nodes[place].is_away).collect()
    }

    fn a_spare(&mut self) -> Option<usize> {
        let ring = &self.layout.ring;
        let fresh = |place: &usize| {
            let id = self.layout.nodes[*place];
            self.nodes[*place].boot == 0
                && !ring.members.contains_key(&id)
                && !ring.removed.contains(&id)
        };
        (0..self.nodes.len()).find(fresh)
    }

    fn let_one_join(&mut self, _: &[usize]) -> bool {
        let Some(spare) = self.a_spare() else { return false };
        self.nodes[spare].is_away = false;
        self.start(spare);
        true
    }

    fn let_one_leave(&mut self, members: &[usize]) -> bool {
        if members.len() <= FEWEST {
            return false;
        }
        let node = self.layout.nodes[*self.draw.pick(members)];
        self.operate(Act::Stage { node, change: StagedChange::Leave })
    }

    fn replace_one(&mut self, members: &[usize]) -> bool {
        let Some(spare) = self.a_spare() else { return false };
        let old = self.layout.nodes[*self.draw.pick(members)];
        self.nodes[spare].is_away = false;
        self.start(spare);
        let change = StagedChange::ReplaceBy(self.layout.nodes[spare]);
        self.operate(Act::Stage { node: old, change })
    }

    /// Removes a machine for good, with all its data.
    fn let_one_die(&mut self, members: &[usize]) -> bool {
        let victim = *self.draw.pick(members);
        if members.len() <= FEWEST || !self.may_destroy(victim) {
            return false;
        }
        self.nodes[victim].is_away = true;
        self.lose_for_good(victim);
        let node = self.layout.nodes[victim];
        self.operate(Act::Stage { node, change: StagedChange::RemoveDead })
    }

    fn stage_for_any(&mut self, members: &[usize], change: StagedChange) -> bool {
        let node = self.layout.nodes[*self.draw.pick(members)];
        self.operate(Act::Stage { node, change })
    }

    /// Running nodes that know that they are no longer members.
    fn who_has_left(&self) -> Vec<usize> {
        let has_left = |&place: &usize| {
            let id = self.layout.nodes[place];
            let knows = self.nodes[place].member.as_ref().is_some_and(|member| {
                let (ring, left) = member.rings();
                ring.is_some_and(|ring| ring.removed.contains(&id)) && left.is_none()
            });
            self.nodes[place].is_up() && knows
        };
        (0..self.nodes.len()).filter(has_left).collect()
    }

    /// Carries out an operator's action at any node that answers.
    pub(super) fn act(&mut self, act: Act) {
        match act {
            Act::StopWhoLeft(node) => return self.stop_who_left(node),
            Act::TidyUp => return self.tidy_up(),
            Act::ChangeUsers => return self.change_users(),
            Act::ChangeBuckets => return self.change_buckets(),
            Act::Stage { .. } | Act::Commit | Act::Discard | Act::Recover => {}
        }
        let up: Vec<usize> =
            self.living_members().into_iter().filter(|&node| self.nodes[node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let through = *self.draw.pick(&up);
        match act {
            Act::Stage { node, change } => {
                self.ask(through, AdminRequest::Stage { node, change });
            }
            Act::Discard => self.ask(through, AdminRequest::Discard),
            Act::Recover => self.ask(through, AdminRequest::Recover),
            Act::Commit => {
                let known = self.view_of(through).and_then(|view| view.ring.as_ref());
                let next = known.map_or(RingVersion::NONE, |ring| ring.version.next());
                // Nothing can be recovered from nodes that are gone for good.
                let gone = self.nodes.iter().filter(|node| node.is_away);
                let give_up = gone.map(|node| self.layout.nodes[node.place].to_string()).collect();
                self.ask(through, AdminRequest::Commit { version: next, give_up });
            }
            Act::StopWhoLeft(_) | Act::TidyUp | Act::ChangeUsers | Act::ChangeBuckets => {}
        }
    }

    pub(super) fn ask(&mut self, node: usize, request: AdminRequest) {
        self.note_order(&request);
        let id = self.deeds.next_request();
        self.deeds.asked += 1;
        let deadline = Deadline::after(self.nodes[node].now(self.now).instant, PATIENCE);
        self.tell_membership(node, MembershipInput::Admin { id, request, deadline });
    }

    pub(super) fn operator_hears(&mut self, id: AdminId, reply: AdminResult) {
        self.note_drop(id, &reply);
        match reply {
            Ok(AdminResponse::Committed(_)) => self.deeds.committed += 1,
            Ok(AdminResponse::DeclaredDead { names }) => {
                self.deeds.declared_dead += names.len() as u64;
            }
            Err(AdminError::ChangeInProgress { .. }) => self.deeds.told_to_wait += 1,
            Err(AdminError::Superseded { .. }) => self.deeds.overtaken += 1,
            Ok(AdminResponse::UserChanged(_)) => self.deeds.users_changed += 1,
            Ok(_) | Err(_) => {}
        }
    }

    /// Stops a node that has left in good order: its disk has nothing that others need.
    fn stop_who_left(&mut self, node: usize) {
        if !self.nodes[node].is_up() || !self.who_has_left().contains(&node) {
            return;
        }
        let id = self.layout.nodes[node];
        let is_dead = self.view_of(node).is_some_and(|view| view.dead.contains(&id));
        let partitions = self.layout.ring.partitions;
        let all = StoreKey::range(
            partitions.range_of(stator_core::token::Partition::new(0)).0,
            partitions.range_of(stator_core::token::Partition::new(partitions.get() - 1)).1,
        );
        for (keyspace, what) in
            [(Keyspace::Hints, "left with hints"), (Keyspace::Objects, "left with objects")]
        {
            if !is_dead && self.nodes[node].disk.has_any(keyspace, &all) {
                self.amiss(node, what);
            }
        }
        self.deeds.left += 1;
        self.nodes[node].is_away = true;
        self.crash(node);
    }

    /// Finishes the last change of the ring once everything has healed.
    pub(super) fn tidy_up(&mut self) {
        self.deeds.tidied_up += 1;
        if self.deeds.tidied_up % 4 == 3 {
            // The staged changes may have become impossible to plan.
            self.act(Act::Discard);
            return self.after(TIDY_UP, Event::Operate(Act::TidyUp));
        }
        let ring = &self.layout.ring;
        // At the very end, an operator tries to force a ring without need, which must be refused.
        if self.last || self.living_members().len() < ring.majority() {
            self.act(Act::Recover);
        }
        for place in 0..self.nodes.len() {
            let id = self.layout.nodes[place];
            let is_waited_for = self.rings_in_use().any(|ring| ring.members.contains_key(&id));
            if self.nodes[place].is_away && self.nodes[place].boot > 0 && is_waited_for {
                self.act(Act::Stage { node: id, change: StagedChange::RemoveDead });
                self.act(Act::Commit);
            }
        }
        if self.healing && !self.last {
            self.after(TIDY_UP, Event::Operate(Act::TidyUp));
        }
    }

    /// What keeps the ring from being settled.
    pub(super) fn ring_unrest(&self) -> Vec<String> {
        let mut found = self.users_unrest();
        for node in self.nodes.iter().filter(|node| node.is_up()) {
            let Some(view) = self.view_of(node.place) else { continue };
            let known = view.ring.as_ref().map(|ring| ring.version);
            let name = format!("n{}", node.place + 1);
            if known != Some(self.layout.ring.version) {
                found.push(format!("{name} knows ring {known:?}"));
            } else if let Some(member) = node.member.as_ref().filter(|m| m.rings().1.is_some()) {
                let how = member.progress();
                found.push(format!("ring {known:?} is not settled at {name}: {how}"));
            }
        }
        let ring = &self.layout.ring;
        for node in self.nodes.iter().filter(|node| node.is_away && node.boot > 0) {
            if ring.members.contains_key(&self.layout.nodes[node.place]) {
                found.push(format!("n{} is gone and a member still", node.place + 1));
            }
        }
        found
    }
}
