//! Regions (rule 32): they are cut off, join, leave and are destroyed. The checks here report under `bounds`.

use std::collections::BTreeSet;
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::protocol::effect::Effect;
use stator_core::protocol::message::{Purpose, ShardMessage};
use stator_core::protocol::request::PutResponse;
use stator_core::protocol::snapshot::MemberQuery;
use stator_core::quorum::{Level, QuorumSettings};
use stator_core::ring::{Ring, StagedChange};
use stator_core::version::VersionVector;

use super::World;
use super::tasks::SimulatedNode;
use crate::event::{Event, OperatorAction};
use crate::faults::{FaultKind, MAX_REGION_CUT};
use crate::history::Write;
use crate::inspect::{covers_write, durable_object, durable_states, is_collected, latest_hint};
use crate::layout::Layout;
use crate::network::{Direction, Site};
use crate::payload::CallId;
use crate::rng::{Chance, Rng};

/// The regions of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct RegionPlan {
    /// The number of members in each region at the start.
    pub(super) sizes: &'static [usize],
    pub(super) replicas: u8,
    /// Whether a fault may destroy a region.
    pub(super) is_destructible: bool,
}

impl RegionPlan {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let sizes: [&[usize]; 7] =
            [&[3], &[3, 3], &[3, 3], &[4, 3], &[2, 4], &[2, 2, 2], &[3, 3, 3]];
        Self {
            sizes: *rng.pick(&sizes),
            replicas: *rng.pick(&[2, 3, 3]),
            is_destructible: rng.roll(Chance::percent(35)),
        }
    }

    /// If the ring changes, there are a spare for each region, and the nodes of one more region.
    pub(super) fn layout(self, is_elastic: bool, rng: &mut Rng) -> Layout {
        let (layout, count) =
            (Layout::with_regions(self.sizes, self.replicas, rng), self.sizes.len());
        let spares = (0..count).chain(vec![count; self.replicas.into()]);
        layout.with_spares(spares.filter(|_| is_elastic), rng)
    }

    pub(super) fn faults(self, is_elastic: bool) -> impl Iterator<Item = FaultKind> {
        let optional = [
            is_elastic.then_some(FaultKind::RegionChange),
            self.is_destructible.then_some(FaultKind::RegionLoss),
        ];
        optional.into_iter().flatten().chain([FaultKind::RegionCut])
    }
}

impl World {
    /// The sites that have members in the newest ring.
    pub(super) fn live_sites(&self) -> Vec<Site> {
        let sites: BTreeSet<Site> =
            self.live_members().into_iter().map(|node| self.layout.sites[node]).collect();
        sites.into_iter().collect()
    }

    pub(super) fn nodes_at(&self, site: Site) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.layout.sites[node] == site).collect()
    }

    /// Whether a cancelled change has left a region out of service until the next rebalance.
    pub(super) fn has_incomplete_region(&self) -> bool {
        let ring = &self.layout.ring;
        ring.regions.iter().any(|region| !ring.is_complete_in(region.id))
    }

    /// Cuts one region off from the others, often for longer than any timeout.
    pub(super) fn cut_region(&mut self) -> bool {
        let site = self.layout.sites[self.rng.index(self.nodes.len())];
        let until = self.now.after(self.rng.exponential(MAX_REGION_CUT / 3).min(MAX_REGION_CUT));
        for inside in self.nodes_at(site) {
            for outside in 0..self.nodes.len() {
                if self.layout.sites[outside] != site {
                    self.schedule(
                        Duration::ZERO,
                        Event::Cut(Direction { from: inside, to: outside }, until),
                    );
                    self.schedule(
                        Duration::ZERO,
                        Event::Cut(Direction { from: outside, to: inside }, until),
                    );
                }
            }
        }
        true
    }

    /// Lets the spare region join, or one of several regions leave.
    pub(super) fn change_regions(&mut self) -> bool {
        let (sites, spare) = (self.live_sites(), self.nodes_at(self.layout.spare_site()));
        if spare.iter().all(|&node| self.nodes[node].boot == 0)
            && self.rng.index(sites.len().max(1)) == 0
        {
            for node in spare {
                self.nodes[node].is_absent = false;
                self.start(node);
            }
        } else if sites.len() > 1 {
            let site = *self.rng.pick(&sites);
            self.stage_for_site(site, &StagedChange::Leave);
        } else {
            return false;
        }
        self.commit_soon();
        true
    }

    fn stage_for_site(&mut self, site: Site, change: &StagedChange) {
        for node in
            self.nodes_at(site).into_iter().map(|node| self.layout.nodes[node]).collect::<Vec<_>>()
        {
            if self.layout.ring.members.contains_key(&node) {
                self.schedule_action(OperatorAction::Stage { node, change: change.clone() });
            }
        }
    }

    /// Destroys a region, unless that would exceed the guarantees: another fault's damage must have been repaired,
    /// and the region must not have a majority of any partition's owners.
    pub(super) fn lose_region(&mut self) -> bool {
        let site = self.layout.sites[self.rng.index(self.nodes.len())];
        let is_inside = |node: &&NodeId| self.layout.site_of(**node) == site;
        let is_expendable =
            |owners: &Vec<NodeId>| 2 * owners.iter().filter(is_inside).count() <= owners.len();
        if !self.live_sites().contains(&site)
            || self.data_loss_node.is_some()
            || !self.rings_in_use().all(|ring| ring.table.iter().all(is_expendable))
        {
            return false;
        }
        self.destroy_site(site);
        if self.is_elastic() {
            self.stage_for_site(site, &StagedChange::RemoveDead);
            self.commit_soon();
        }
        true
    }

    /// Wipes the disks of a region. With a fixed ring its nodes return empty, and otherwise never.
    pub(super) fn destroy_site(&mut self, site: Site) {
        let nodes = self.nodes_at(site);
        self.mark_lost_with(site);
        self.lost_site = Some(site);
        (self.data_loss_node, self.data_loss_at) = (nodes.first().copied(), self.now);
        for node in nodes {
            if self.is_elastic() {
                self.nodes[node].is_absent = true;
            } else {
                self.record_lost_rounds(node, self.layout.ring.partitions.all());
            }
            self.crash(node);
            self.nodes[node].disk.wipe();
            self.nodes[node].store_lost = true;
        }
    }

    /// Marks the writes that have not left a region as destroyed. One that two regions have confirmed must survive.
    fn mark_lost_with(&mut self, site: Site) {
        for key in 0..self.layout.keys.len() {
            let (history, owners) = (&self.history.keys[key], self.owners(key));
            let mut elsewhere = VersionVector::new();
            for node in self.nodes.iter().filter(|node| self.layout.sites[node.index] != site) {
                for state in durable_states(&node.disk, &history.name, &owners) {
                    elsewhere.join(state.vector());
                }
            }
            let is_lost = |write: &Write| {
                write.regions_at_ack < 2
                    && write.mints.first().is_some_and(|mint| !elsewhere.covers(mint.dot))
            };
            let lost: Vec<usize> = (0..history.writes.len())
                .filter(|&index| is_lost(&history.writes[index]))
                .collect();
            for index in lost {
                self.history.record_destroyed(key, index);
            }
        }
    }

    /// Checks that a write has its durable quorum in as many other regions as it has asked for and reports.
    pub(super) fn check_region_confirms(&mut self, call: CallId, response: &PutResponse) {
        let Some((key, index)) = self.history.write_of(call) else { return };
        let (history, home) =
            (&self.history.keys[key], self.layout.sites[self.history.call(call).node]);
        let (write, reported) = (&history.writes[index], response.replicas.regions);
        let Some(mint) = write.mints.first() else { return };
        let is_damaged = self.data_loss_node.is_some() && self.data_loss_at >= mint.at;
        let has_copy = |owner: &&NodeId| {
            let state =
                durable_object(&self.nodes[self.layout.index_of(**owner)].disk, &history.name);
            state.is_some_and(|state| covers_write(history, index, &state))
        };
        let has_quorum = |site: Site, ring: &Ring| {
            let primaries = self.layout.primaries_in(ring, site, key);
            let needed = if self.has_fixed_quorums() {
                usize::from(write.quorum.dw).min(primaries.len())
            } else {
                1
            };
            !primaries.is_empty() && primaries.iter().filter(has_copy).count() >= needed
        };
        let sites = (0..=self.layout.spare_site()).filter(|&site| site != home);
        let actual = 1 + sites
            .filter(|&site| self.rings_in_use().any(|ring| has_quorum(site, ring)))
            .count() as u8;
        let is_wrong = reported.max(1) < write.quorum.regions
            || actual < reported && !is_damaged && !is_collected(history, index);
        let needed = write.quorum.regions;
        self.history.keys[key].writes[index].regions_at_ack = reported;
        if is_wrong {
            let violation = format!(
                "#{} needs {needed} regions and reports {reported}, but is in {actual}",
                call.0
            );
            self.history.violations.push(violation);
        }
    }

    /// Confirms a random key in two regions. That must change nothing that the checkers can see.
    pub(super) fn confirm_random_key(&mut self, random: usize) {
        let key = self.history.keys[random % self.history.keys.len()].name.clone();
        let quorum =
            QuorumSettings { region_confirms: Some(Level::Count(2)), ..QuorumSettings::default() };
        let confirm = move |node: SimulatedNode| async move {
            node.db().with_quorum(quorum).get_confirmed(&key).await.is_ok()
        };
        let node = self.node_for_task(random / self.history.keys.len() % self.nodes.len());
        self.spawn(node, confirm, |_, _| {});
    }

    /// Whether a write's `dw` is the same in all regions. A `quorum` of two owners and of three is, for example, not.
    fn has_fixed_quorums(&self) -> bool {
        let sizes: BTreeSet<usize> =
            self.layout.ring.region_rings().map(Ring::target_replicas).collect();
        !self.is_elastic() && sizes.len() == 1
    }

    /// Checks that an ordinary request involves another region only to send it a write.
    pub(super) fn check_locality(&mut self, node: usize, effects: &[Effect]) {
        for effect in effects {
            let Effect::Send { to, message } = effect else { continue };
            let is_distant = |peer: NodeId| self.layout.site_of(peer) != self.layout.sites[node];
            let kind = match message {
                // A checkout asks the region of its context which members have changed.
                ShardMessage::Read { members: Some(query), .. }
                    if matches!(**query, MemberQuery::AllIn(_)) =>
                {
                    continue;
                }
                ShardMessage::Read { key, .. } if !key.bucket().is_strong() => "a read",
                ShardMessage::List { body, .. }
                    if !body.bucket.is_strong() && body.quorum.region_confirms.is_none() =>
                {
                    "a listing"
                }
                ShardMessage::ForwardPut { .. } => "a forwarded put",
                ShardMessage::Replicate { purpose: Purpose::Hint { owner }, key, .. } => {
                    // A dead owner's hint may be readdressed to a distant one, and then goes to that one's fallback.
                    let is_handed_over = self.layout.site_of(*owner) == self.layout.site_of(*to)
                        && latest_hint(&self.nodes[node].disk, key, *owner).is_some();
                    if is_handed_over {
                        continue;
                    }
                    "a hint"
                }
                _ => continue,
            };
            if self.layout.has_regions && is_distant(*to) {
                self.report_violation(node, &format!("sent {kind} to another region"));
            }
        }
    }
}
