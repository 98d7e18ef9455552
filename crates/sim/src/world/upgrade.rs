//! The `upgrade` life: members start on an older [`Release`], and are upgraded while faults are injected and
//! the ring changes. Nodes that join run the current release.

use std::collections::BTreeMap;
use std::time::Duration;

use stator_core::feature::DataFormat;
use stator_core::identity::NodeId;
use stator_core::membership::facts::Facts;
use stator_core::protocol::effect::Input;
use stator_core::time::Instant;

use super::{Life, World};
use crate::event::{Event, Process};
use crate::release::Release;
use crate::rng::{Chance, Rng};

/// The pairs of old release and workload that consecutive seeds cycle through.
const SCENARIOS: [(Release, Life); 14] = [
    (Release::V0_2, Life::Users),
    (Release::V0_3, Life::Strong),
    (Release::V0_2, Life::Strong),
    (Release::V0_2, Life::Feed),
    (Release::V0_3, Life::Feed),
    (Release::V0_2, Life::Commands),
    (Release::V0_3, Life::Lifecycle),
    (Release::V0_2, Life::Types),
    (Release::V0_2, Life::Lifecycle),
    (Release::V0_2, Life::Elastic),
    (Release::V0_3, Life::Types),
    (Release::V0_3, Life::Commands),
    (Release::V0_4, Life::Users),
    (Release::V0_4, Life::Lifecycle),
];

/// The maximum time between a shard planning a request and sending it.
const MAX_REQUEST_AGE: Duration = Duration::from_secs(2);

pub(super) const fn scenario(seed: u64) -> (Release, Life) {
    SCENARIOS[(seed % SCENARIOS.len() as u64) as usize]
}

/// The state that the checkers need in a cluster of mixed releases.
#[derive(Debug, Default)]
pub(super) struct MixedReleases {
    /// Whether the run began with an old release.
    has_old_release: bool,
    /// For each shard, the peers that it knows to be old, and since when.
    known_since: BTreeMap<(Process, u8), BTreeMap<NodeId, Instant>>,
}

impl MixedReleases {
    pub(super) fn record_input(
        &mut self,
        now: Instant,
        process: Process,
        shard: u8,
        input: &Input,
    ) {
        let Input::View(view) = input else { return };
        let known_since = self.known_since.entry((process, shard)).or_default();
        known_since.retain(|peer, _| view.feature_levels.contains_key(peer));
        for &peer in view.feature_levels.keys() {
            known_since.entry(peer).or_insert(now);
        }
    }

    /// Whether a shard knows that `peer` runs an old release, and so must send it only compatible messages.
    /// It can't know before the peer's first heartbeat.
    pub(super) fn is_known(&self, now: Instant, process: Process, shard: u8, peer: NodeId) -> bool {
        let since = self.known_since.get(&(process, shard)).and_then(|peers| peers.get(&peer));
        since.is_some_and(|&since| now.since(since) > MAX_REQUEST_AGE)
    }
}

impl World {
    /// Installs the seed's old release on some members, and schedules their upgrades before `end`.
    pub(super) fn install_old_release(&mut self, seed: u64, end: Instant) {
        let mut rng = Rng::from_seed(seed).child("upgrades");
        let ((release, _), duration) = (scenario(seed), end.since(self.now));
        self.releases.has_old_release = true;
        for node in self.live_members() {
            if node == 0 || rng.roll(Chance::percent(60)) {
                self.nodes[node].installed_release = release;
                self.schedule(rng.duration(duration / 5, duration * 9 / 10), Event::Upgrade(node));
            }
        }
    }

    /// Whether the run began with an old release, and a node doesn't know yet that all have left it.
    pub(super) fn is_upgrading(&self) -> bool {
        let present = self.nodes.iter().filter(|node| !node.is_absent);
        let mut views = present.filter_map(|node| Some(node.member.as_ref()?.view()));
        self.releases.has_old_release && views.any(|view| view.common_format < DataFormat::THIRD)
    }

    /// Checks that facts which need the current format are saved only after all members have raised their format
    /// numbers (rule 29).
    pub(super) fn check_formats(&mut self, node: usize, facts: &Facts) {
        let needs_format = facts.change.halted.0 != 0 || facts.converting.ring.0 != 0;
        let Some(ring) = facts.ring.as_ref().filter(|_| needs_format) else { return };
        let can_roll_back = |&id: &NodeId| {
            let index = self.layout.index_of(id);
            index != node
                && !self.admin_log.is_given_up(id)
                && self.nodes[index]
                    .member
                    .as_ref()
                    .is_some_and(|member| member.format() < DataFormat::SECOND)
        };
        if ring.members.keys().any(can_roll_back) {
            self.report_violation(
                node,
                "saves new kinds of facts while a member can be rolled back",
            );
        }
    }

    /// Installs the current release, and restarts the node if it is running.
    pub(super) fn upgrade(&mut self, node: usize) {
        self.stats.nodes_upgraded += 1;
        self.nodes[node].installed_release = Release::Current;
        self.stop(self.nodes[node].process());
    }
}
