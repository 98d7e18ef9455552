//! Drives the nodes' membership state machines: their inputs, messages, saves and views.

use std::sync::Arc;
use std::time::Duration;

use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::membership::effect::{MembershipEffect, MembershipInput, SaveId};
use stator_core::protocol::effect::Input;
use stator_core::ring::Ring;
use stator_core::ring::view::View;
use stator_core::token::Partition;

use super::World;
use crate::event::{Event, Process};
use crate::network::{Direction, Site};

impl World {
    /// Passes an input to a node's membership, if it has one.
    pub(super) fn step_membership(&mut self, node: usize, input: MembershipInput) {
        let now = self.nodes[node].now(self.now);
        let Some(member) = &mut self.nodes[node].member else { return };
        let effects = member.step(now, input);
        self.apply_membership_effects(node, effects);
    }

    pub(super) fn apply_membership_effects(&mut self, node: usize, effects: Vec<MembershipEffect>) {
        let process = self.nodes[node].process();
        for effect in effects {
            self.check_membership(node, &effect);
            match effect {
                MembershipEffect::Send { to, message } => self.gossip(process, to, message),
                MembershipEffect::Save { id, .. } => {
                    let disk_delay = self.nodes[node].disk_delay;
                    let latency =
                        self.rng.duration(Duration::from_micros(300), Duration::from_millis(6));
                    self.schedule(latency + disk_delay, Event::Saved(process, id));
                }
                MembershipEffect::Publish { view, .. } => {
                    self.record_ring(&view);
                    self.keep_clocks_in_minority();
                    self.check_users(node, &view.access);
                    self.record_lifecycle(&view);
                    if self.nodes[node].is_up() {
                        self.broadcast_to_shards(node, &Input::View(view));
                    }
                }
                MembershipEffect::SetTimer(due) => {
                    let due = self.nodes[node].world_time(due).max(self.now);
                    if let Some(member) = &mut self.nodes[node].member {
                        member.timer = Some(due);
                    }
                    self.queue.push(due, Event::Tick(process, due));
                }
                MembershipEffect::Reply { id, result } => self.on_admin_response(id, result),
                MembershipEffect::Stop(reason) => {
                    self.report_violation(node, &format!("stops: {reason}"));
                }
                MembershipEffect::Introduce(_) | MembershipEffect::Observe(_) => {}
            }
        }
    }

    fn gossip(&mut self, from: Process, to: NodeId, message: MembershipMessage) {
        let index = self.layout.index_of(to);
        let to = self.nodes[index].process();
        if !self.nodes[index].is_up() {
            return;
        }
        let direction = Direction { from: from.node, to: index };
        let Some(message) = self.transmit_gossip(direction, message) else { return };
        let send_delay = self.nodes[from.node].send_delay;
        for arrival in self.network.arrivals(self.now, direction, &mut self.faults) {
            let message = Box::new(message.clone());
            self.queue.push(arrival.after(send_delay), Event::Gossip { from, to, message });
        }
    }

    pub(super) fn on_gossip(&mut self, from: Process, to: Process, message: MembershipMessage) {
        if self.is_current(to) {
            let from = self.layout.nodes[from.node];
            self.step_membership(to.node, MembershipInput::Peer { from, message });
        }
    }

    pub(super) fn on_saved(&mut self, process: Process, id: SaveId) {
        if !self.is_current(process) {
            return;
        }
        if let Some(member) = &mut self.nodes[process.node].member {
            member.on_synced(id);
        }
        self.step_membership(process.node, MembershipInput::Saved(id));
    }

    pub(super) fn on_tick(&mut self, process: Process, due: stator_core::time::Instant) {
        if !self.is_current(process) {
            return;
        }
        let Some(member) = &mut self.nodes[process.node].member else { return };
        if member.timer.take_if(|timer| *timer == due).is_some() {
            self.step_membership(process.node, MembershipInput::Tick);
        }
    }

    /// Records a ring in use. The checks use the newest one.
    fn record_ring(&mut self, view: &View) {
        let Some(ring) = &view.ring else { return };
        if let Some(existing) = self.rings.get(&ring.version) {
            if existing != ring {
                self.history.violations.push(format!("two rings have version {}", ring.version.0));
            }
            return;
        }
        self.rings.insert(ring.version, Arc::clone(ring));
        if ring.version > self.layout.ring.version {
            self.stats.replicas_raised += u64::from(ring.replicas > self.layout.ring.replicas);
            self.stats.replicas_lowered += u64::from(ring.replicas < self.layout.ring.replicas);
            let (before, after) = (self.layout.ring.regions.len(), ring.regions.len());
            self.stats.regions_joined += u64::from(after > before);
            self.stats.regions_removed += u64::from(after < before);
            self.stats.cancelled += u64::from(ring.cancellation.is_some());
            self.stats.rebalanced += u64::from(self.admin_log.rebalances(ring.version));
            self.layout.ring = Arc::clone(ring);
        }
    }

    /// Whether rings change in this world.
    pub(super) fn is_elastic(&self) -> bool {
        !self.rings.is_empty()
    }

    /// Returns a node's view of the cluster, or `None` if the ring is fixed.
    pub(super) fn view_of(&self, node: usize) -> Option<&View> {
        self.nodes[node].member.as_ref().map(|member| member.view().as_ref())
    }

    /// The rings that may be used for writes: the newest, and all that any node still uses.
    pub(super) fn rings_in_use(&self) -> impl Iterator<Item = &Arc<Ring>> {
        let versions = self.nodes.iter().filter(|node| node.is_up()).filter_map(|node| {
            let (ring, previous) = node.member.as_ref()?.rings();
            Some(previous.or(ring)?.version)
        });
        let oldest = versions.min().unwrap_or(self.layout.ring.version);
        let older = self.rings.range(oldest..self.layout.ring.version).map(|(_, ring)| ring);
        std::iter::once(&self.layout.ring).chain(older)
    }

    /// The lowest replica count of a key among the rings in use. While a cluster shrinks to one node and
    /// grows again, quorums require no more than this.
    pub(super) fn min_replicas(&self, key: usize) -> u8 {
        self.rings_in_use()
            .flat_map(|ring| self.layout.replica_counts(ring, key))
            .min()
            .unwrap_or(0)
    }

    /// A key's replica count at a site, in each ring in use that has the site.
    pub(super) fn replica_counts(&self, site: Site, key: usize) -> impl Iterator<Item = u8> {
        let counts = self
            .rings_in_use()
            .map(move |ring| self.layout.primaries_in(ring, site, key).len() as u8);
        counts.filter(|&count| count > 0)
    }

    /// The owners of a partition in any ring in use, starting with those of the newest.
    pub(super) fn owners_in_use(&self, partition: Partition) -> Vec<NodeId> {
        let mut owners: Vec<NodeId> = Vec::new();
        for ring in self.rings_in_use() {
            let ring_owners = ring.table[partition.index()].iter();
            owners.extend(
                ring_owners.filter(|owner| !owners.contains(owner)).copied().collect::<Vec<_>>(),
            );
        }
        owners
    }
}
