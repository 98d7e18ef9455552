//! Simulated operators, who add, remove, replace and reweight nodes while the workload runs and faults are
//! injected. They commit concurrently, and declare permanently lost nodes dead.

use std::time::Duration;

use stator_core::membership::admin::{
    AdminError, AdminId, AdminRequest, AdminResponse, AdminResult,
};
use stator_core::membership::effect::MembershipInput;
use stator_core::protocol::store::Keyspace;
use stator_core::replica::StoreKey;
use stator_core::ring::{MAX_REPLICAS, RingVersion, StagedChange, WHOLE_RING, Weight};
use stator_core::time::Deadline;

use super::World;
use crate::event::{Event, OperatorAction};
use crate::rng::Chance;

/// The minimum ring size, which equals the initial number of replicas.
const MIN_MEMBERS: usize = 3;
/// The timeout of an operator's request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval between attempts of the final cleanup.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// Counts of operator actions and workload events in a run.
#[derive(Clone, Debug, Default)]
pub struct RunStats {
    admin_requests: u64,
    cleanups: u64,
    /// Nodes that left gracefully and were stopped.
    pub nodes_left: u64,
    /// Rings that operators committed.
    pub committed: u64,
    /// Rings that raised the replica count.
    pub replicas_raised: u64,
    /// Rings that lowered the replica count.
    pub replicas_lowered: u64,
    /// Rings for which a rebalance was staged.
    pub rebalanced: u64,
    /// Rings that added a region.
    pub regions_joined: u64,
    /// Rings that removed a region.
    pub regions_removed: u64,
    /// Rings that cancelled a change.
    pub cancelled: u64,
    /// Frames between zones that are far apart.
    pub cross_zone_frames: u64,
    /// Commits that were refused because another change was in progress.
    pub commits_blocked: u64,
    /// Commits that lost a race with another commit.
    pub commits_overtaken: u64,
    /// Nodes that were declared dead.
    pub declared_dead: u64,
    /// Users that were created or changed.
    pub users_changed: u64,
    /// Backups that were completed.
    pub backups: u64,
    /// Changes that feed consumers received.
    pub changes_consumed: u64,
    /// Feed consumers that were killed.
    pub consumers_killed: u64,
    /// Feed positions that expired, forcing a consumer to start over.
    pub positions_expired: u64,
    /// Calls on typed objects.
    pub typed_calls: u64,
    /// Increments that were retried.
    pub increments_repeated: u64,
    /// Counters that ended with a folded sum.
    pub counters_folded: u64,
    /// Redis commands and transactions that were sent.
    pub commands: u64,
    /// Redis commands and transactions whose replies were checked.
    pub commands_replied: u64,
    /// Pipelines whose clients gave up and went on at another node.
    pub pipelines_abandoned: u64,
    /// The keys of pipelines whose final values were checked.
    pub pipelined_keys_checked: u64,
    /// Listings that were checked.
    pub listings: u64,
    /// Bucket drops that were acknowledged.
    pub buckets_dropped: u64,
    /// Redis databases that were made strong.
    pub databases_converted: u64,
    /// Nodes that crashed just after they were asked for a conversion.
    pub leaders_killed: u64,
    pub sessions_checked: u64,
    /// Shared collections whose ledger was checked.
    pub episodes_checked: u64,
    /// Runs of the operator's tools, by their end.
    pub tools_killed: u64,
    pub tools_failed: u64,
    pub tool_runs_checked: u64,
    /// Successes of `verify`, the status and `safe-to-stop` that were held against the disks.
    pub claims_checked: u64,
    pub nodes_upgraded: u64,
    /// Shard messages that were checked for compatibility with a receiver on an older release.
    pub frames_to_old_nodes: u64,
}

impl RunStats {
    /// The id of the next admin request.
    pub(super) const fn next_request(&self) -> AdminId {
        AdminId(self.admin_requests + 1)
    }
}

impl World {
    /// Starts a random ring change. Returns whether one was possible.
    pub(super) fn change_ring(&mut self) -> bool {
        let members = self.live_members();
        if members.is_empty() {
            return false;
        }
        let started = match self.rng.below(10) {
            0..=2 => self.join_spare(),
            3 | 4 => self.remove_member(&members),
            5 => self.replace_member(&members),
            6 => self.kill_member(&members),
            7 => {
                let weights = [50, 100, 100, 200];
                let weight = Weight::new(*self.rng.pick(&weights)).unwrap_or(Weight::DEFAULT);
                self.stage_for_any(&members, StagedChange::Weight(weight))
            }
            8 => {
                let zone = format!("z{}", self.rng.below(3));
                self.stage_for_any(&members, StagedChange::Zone(zone))
            }
            _ => {
                self.rng.roll(Chance::percent(20)) && self.schedule_action(OperatorAction::Discard)
            }
        };
        self.change_whole_ring();
        self.commit_soon();
        if self.rng.roll(Chance::percent(25)) {
            self.commit_soon();
        }
        for node in self.departed_nodes() {
            self.schedule_action(OperatorAction::StopDeparted(node));
        }
        started
    }

    /// Occasionally stages a replica count change or a rebalance.
    fn change_whole_ring(&mut self) {
        let change = match self.rng.below(10) {
            0..=2 => StagedChange::Replicas(*self.rng.pick(&[2, 3, 3, 4, 5])),
            3 | 4 => StagedChange::Rebalance(self.layout.ring.version),
            _ => return,
        };
        self.schedule_action(OperatorAction::Stage { node: WHOLE_RING, change });
    }

    pub(super) fn commit_soon(&mut self) {
        let delay = self.rng.duration(Duration::from_secs(1), Duration::from_secs(12));
        self.schedule(delay, Event::Operate(OperatorAction::Commit));
        if self.rng.roll(Chance::percent(25)) {
            let lag = Duration::from_millis(20 << self.rng.below(8));
            self.schedule(delay + lag, Event::Operate(OperatorAction::Cancel));
        }
    }

    pub(super) fn schedule_action(&mut self, action: OperatorAction) -> bool {
        let delay = self.rng.duration(Duration::ZERO, Duration::from_secs(4));
        self.schedule(delay, Event::Operate(action));
        true
    }

    /// The members of the newest ring that are not permanently gone.
    pub(super) fn live_members(&self) -> Vec<usize> {
        let members = self.layout.ring.members.keys().map(|&node| self.layout.index_of(node));
        members.filter(|&index| !self.nodes[index].is_absent).collect()
    }

    fn find_spare(&mut self) -> Option<usize> {
        let (ring, sites) = (&self.layout.ring, self.live_sites());
        let is_unused = |index: &usize| {
            let id = self.layout.nodes[*index];
            self.nodes[*index].boot == 0
                && sites.contains(&self.layout.sites[*index])
                && !ring.members.contains_key(&id)
                && !ring.removed.contains(&id)
        };
        (0..self.nodes.len()).find(is_unused)
    }

    fn join_spare(&mut self) -> bool {
        let Some(spare) = self.find_spare() else { return false };
        self.nodes[spare].is_absent = false;
        self.start(spare);
        true
    }

    fn remove_member(&mut self, members: &[usize]) -> bool {
        if members.len() <= MIN_MEMBERS {
            return false;
        }
        let node = self.layout.nodes[*self.rng.pick(members)];
        self.schedule_action(OperatorAction::Stage { node, change: StagedChange::Leave })
    }

    fn replace_member(&mut self, members: &[usize]) -> bool {
        let Some(spare) = self.find_spare() else { return false };
        let neighbors: Vec<usize> = self.neighbors(spare, members).collect();
        let old = self.layout.nodes[*self.rng.pick(&neighbors)];
        self.nodes[spare].is_absent = false;
        self.start(spare);
        let change = StagedChange::ReplaceBy(self.layout.nodes[spare]);
        self.schedule_action(OperatorAction::Stage { node: old, change })
    }

    /// Permanently destroys a random member and its data.
    fn kill_member(&mut self, members: &[usize]) -> bool {
        let victim = *self.rng.pick(members);
        self.may_kill(victim, members) && self.kill(victim)
    }

    pub(super) fn may_kill(&mut self, victim: usize, members: &[usize]) -> bool {
        let min_members = if self.layout.has_regions { 2 } else { MIN_MEMBERS };
        self.neighbors(victim, members).count() > min_members && self.may_destroy(victim)
    }

    pub(super) fn kill(&mut self, victim: usize) -> bool {
        self.nodes[victim].is_absent = true;
        self.destroy_node(victim);
        let node = self.layout.nodes[victim];
        self.schedule_action(OperatorAction::Stage { node, change: StagedChange::RemoveDead })
    }

    /// Those of `members` that are in a node's region.
    fn neighbors(&self, node: usize, members: &[usize]) -> impl Iterator<Item = usize> {
        members
            .iter()
            .copied()
            .filter(move |&member| self.layout.sites[member] == self.layout.sites[node])
    }

    fn stage_for_any(&mut self, members: &[usize], change: StagedChange) -> bool {
        let node = self.layout.nodes[*self.rng.pick(members)];
        self.schedule_action(OperatorAction::Stage { node, change })
    }

    /// Running nodes that know that they are no longer members.
    pub(super) fn departed_nodes(&self) -> Vec<usize> {
        let has_left = |&index: &usize| {
            let id = self.layout.nodes[index];
            let knows_removal = self.nodes[index].member.as_ref().is_some_and(|member| {
                let (ring, previous) = member.rings();
                ring.is_some_and(|ring| ring.removed.contains(&id)) && previous.is_none()
            });
            self.nodes[index].is_up() && knows_removal
        };
        (0..self.nodes.len()).filter(has_left).collect()
    }

    /// Executes an operator's action through a random running node.
    pub(super) fn execute_action(&mut self, action: OperatorAction) {
        match action {
            OperatorAction::StopDeparted(node) => return self.stop_departed(node),
            OperatorAction::CleanUp => return self.clean_up(),
            OperatorAction::ChangeUsers => return self.change_users(),
            OperatorAction::ChangeBuckets => return self.change_buckets(),
            OperatorAction::Stage { .. }
            | OperatorAction::Commit
            | OperatorAction::Discard
            | OperatorAction::Cancel
            | OperatorAction::Recover => {}
        }
        let running: Vec<usize> =
            self.live_members().into_iter().filter(|&node| self.nodes[node].is_up()).collect();
        if running.is_empty() {
            return;
        }
        let via = *self.rng.pick(&running);
        match action {
            OperatorAction::Stage { node, change } => {
                self.send_admin_request(via, AdminRequest::Stage { node, change });
            }
            OperatorAction::Discard => self.send_admin_request(via, AdminRequest::Discard),
            OperatorAction::Recover => self.send_admin_request(via, AdminRequest::Recover),
            OperatorAction::Cancel => self.cancel_change(via),
            OperatorAction::Commit => {
                let ring = self.view_of(via).and_then(|view| view.ring.as_ref());
                let next = ring.map_or(RingVersion::NONE, |ring| ring.version.next());
                // Nothing can be recovered from nodes that are gone for good.
                let absent_nodes = self.nodes.iter().filter(|node| node.is_absent);
                let give_up =
                    absent_nodes.map(|node| self.layout.nodes[node.index].to_string()).collect();
                self.send_admin_request(via, AdminRequest::Commit { version: next, give_up });
            }
            OperatorAction::StopDeparted(_)
            | OperatorAction::CleanUp
            | OperatorAction::ChangeUsers
            | OperatorAction::ChangeBuckets => {}
        }
    }

    pub(super) fn cancel_change(&mut self, via: usize) {
        if let Some(view) = self.view_of(via) {
            self.send_admin_request(via, AdminRequest::Cancel(view.ring_version()));
        }
    }

    pub(super) fn send_admin_request(&mut self, node: usize, request: AdminRequest) {
        self.record_admin_request(&request);
        let id = self.stats.next_request();
        self.stats.admin_requests += 1;
        let deadline = Deadline::after(self.nodes[node].now(self.now).instant, ADMIN_TIMEOUT);
        self.step_membership(node, MembershipInput::Admin { id, request, deadline });
    }

    pub(super) fn on_admin_response(&mut self, id: AdminId, reply: AdminResult) {
        self.record_drop(id, &reply);
        self.record_choice(id, &reply);
        if let Some(tools) = &mut self.tools {
            tools.on_admin_response(id, &reply);
        }
        match &reply {
            Ok(AdminResponse::Committed(_)) => self.stats.committed += 1,
            Ok(AdminResponse::DeclaredDead { names }) => {
                self.stats.declared_dead += names.len() as u64;
            }
            Err(AdminError::ChangeInProgress { .. }) => self.stats.commits_blocked += 1,
            Err(AdminError::Superseded { .. }) => self.stats.commits_overtaken += 1,
            Ok(AdminResponse::UserChanged(_)) => self.stats.users_changed += 1,
            Ok(_) | Err(_) => {}
        }
        self.admin_log.last_response = reply.ok();
    }

    /// Stops a node that has left gracefully, and checks that its disk holds no data.
    fn stop_departed(&mut self, node: usize) {
        if !self.nodes[node].is_up() || !self.departed_nodes().contains(&node) {
            return;
        }
        let id = self.layout.nodes[node];
        let is_dead = self.view_of(node).is_some_and(|view| view.dead.contains(&id));
        let partitions = self.layout.ring.partitions;
        let full_range = StoreKey::range(
            partitions.range_of(stator_core::token::Partition::new(0)).0,
            partitions.range_of(stator_core::token::Partition::new(partitions.get() - 1)).1,
        );
        for (keyspace, violation) in
            [(Keyspace::Hints, "left with hints"), (Keyspace::Objects, "left with objects")]
        {
            if !is_dead && self.nodes[node].disk.has_any(keyspace, &full_range) {
                self.report_violation(node, violation);
            }
        }
        self.stats.nodes_left += 1;
        self.nodes[node].is_absent = true;
        self.crash(node);
    }

    /// Completes the last ring change once all faults have healed.
    pub(super) fn clean_up(&mut self) {
        self.stats.cleanups += 1;
        if self.stats.cleanups % 4 == 3 {
            // The staged changes may have become impossible to plan.
            self.execute_action(OperatorAction::Discard);
            return self.schedule(CLEANUP_INTERVAL, Event::Operate(OperatorAction::CleanUp));
        }
        let ring = &self.layout.ring;
        // Force a new ring if the majority is lost. Also try it during the final reads, when it is
        // unnecessary and must be refused.
        if self.in_final_reads || self.live_members().len() < ring.majority() {
            self.execute_action(OperatorAction::Recover);
        }
        if self.has_incomplete_region() {
            // A cancellation may have brought back more regions than these replicas allow.
            let max_replicas = MAX_REPLICAS / self.layout.ring.regions.len() as u8;
            if self.layout.ring.replicas > max_replicas {
                let change = StagedChange::Replicas(max_replicas);
                self.execute_action(OperatorAction::Stage { node: WHOLE_RING, change });
            }
            let change = StagedChange::Rebalance(self.layout.ring.version);
            self.execute_action(OperatorAction::Stage { node: WHOLE_RING, change });
            self.schedule_action(OperatorAction::Commit);
        }
        for index in 0..self.nodes.len() {
            let id = self.layout.nodes[index];
            let is_member = self.rings_in_use().any(|ring| ring.members.contains_key(&id));
            if self.nodes[index].is_absent && self.nodes[index].boot > 0 && is_member {
                self.execute_action(OperatorAction::Stage {
                    node: id,
                    change: StagedChange::RemoveDead,
                });
                self.execute_action(OperatorAction::Commit);
            }
        }
        if self.healing && !self.in_final_reads {
            self.schedule(CLEANUP_INTERVAL, Event::Operate(OperatorAction::CleanUp));
        }
    }

    /// Lists the reasons why the ring is not settled.
    pub(super) fn unsettled_reasons(&self) -> Vec<String> {
        let mut reasons = self.divergent_users();
        for node in self.nodes.iter().filter(|node| node.is_up()) {
            let Some(view) = self.view_of(node.index) else { continue };
            let version = view.ring.as_ref().map(|ring| ring.version);
            let name = format!("n{}", node.index + 1);
            if version != Some(self.layout.ring.version) {
                reasons.push(format!("{name} knows ring {version:?}"));
            } else if let Some(member) = node.member.as_ref().filter(|m| m.rings().1.is_some()) {
                let progress = member.progress();
                reasons.push(format!("ring {version:?} is not settled at {name}: {progress}"));
            }
        }
        reasons
            .extend(self.has_incomplete_region().then(|| "a region lacks partitions".to_owned()));
        let ring = &self.layout.ring;
        for node in self.nodes.iter().filter(|node| node.is_absent && node.boot > 0) {
            if ring.members.contains_key(&self.layout.nodes[node.index]) {
                reasons.push(format!("n{} is gone but still a member", node.index + 1));
            }
        }
        reasons
    }
}
