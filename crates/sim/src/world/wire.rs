//! Passes each message through the wire format, and reports problems to the `wire` checker.

use std::fmt;

use stator_core::identity::NodeId;
use stator_core::membership::MembershipMessage;
use stator_core::protocol::message::ShardMessage;

use super::World;
use crate::codec::round_trip_membership;
use crate::event::DisplayTime;
use crate::network::Direction;
use crate::release::Release;

/// The maximum number of reports per run. Without a limit, a broken encoder would produce one for almost
/// every message.
const MAX_REPORTS: usize = 5;

impl World {
    /// Returns the message as the receiver decodes it, or `None` if it is dropped.
    pub(super) fn transmit(
        &mut self,
        direction: Direction,
        shard: u8,
        mut message: ShardMessage,
    ) -> Option<ShardMessage> {
        let release = self.common_release(direction);
        if release < Release::Current {
            self.check_understood(direction, shard, &message);
            if !release.decodes(&message) {
                return None;
            }
            release.strip(&mut message);
        }
        let decoded = self.codec.round_trip(self.now, direction, message);
        decoded.map_err(|error| self.report_message(direction, error)).ok()
    }

    /// Like [`Self::transmit`], but for membership.
    pub(super) fn transmit_gossip(
        &mut self,
        direction: Direction,
        mut message: MembershipMessage,
    ) -> Option<MembershipMessage> {
        let release = self.common_release(direction);
        if release < Release::Current {
            if let Some(fact) = release.unknown_fact(&message) {
                if self.is_member_or_leaving(self.layout.nodes[direction.to]) {
                    self.report_message(
                        direction,
                        format!("{fact}, unknown to release {release:?}"),
                    );
                }
                return None;
            }
            release.strip_gossip(&mut message);
        }
        round_trip_membership(&message).map_err(|error| self.report_message(direction, error)).ok()
    }

    /// Whether features must wait for the node. After its handover, they wait only while it is reachable.
    fn is_member_or_leaving(&self, node: NodeId) -> bool {
        let ring = &self.layout.ring;
        let mut views = (0..self.nodes.len())
            .filter_map(|index| self.view_of(index))
            .filter(|view| view.ring_version() == ring.version)
            .peekable();
        ring.members.contains_key(&node)
            || views.peek().is_some()
                && views.all(|view| {
                    let change =
                        view.transition.as_ref().filter(|change| !change.is_marked_settled());
                    !view.dead.contains(&node)
                        && change.is_some_and(|change| change.from().members.contains_key(&node))
                })
    }

    /// The older of the two nodes' releases, which limits their fields.
    fn common_release(&self, direction: Direction) -> Release {
        self.nodes[direction.from].release.min(self.nodes[direction.to].release)
    }

    fn check_understood(&mut self, direction: Direction, shard: u8, message: &ShardMessage) {
        let (sender, release) = (&self.nodes[direction.from], self.nodes[direction.to].release);
        let peer = self.layout.nodes[direction.to];
        // Releases with the same feature level must always be compatible, because heartbeats can't tell them
        // apart.
        let must_be_compatible = release.feature_level() == sender.release.feature_level()
            || self.releases.is_known(self.now, sender.process(), shard, peer);
        if release < sender.release && must_be_compatible {
            self.stats.frames_to_old_nodes += 1;
            if !release.decodes(message) {
                self.report_message(
                    direction,
                    format!("{message:?}, unknown to release {release:?}"),
                );
            }
        }
    }

    fn report_message(&mut self, direction: Direction, description: impl fmt::Display) {
        if self.history.wire.len() < MAX_REPORTS {
            let (from, to, time) = (direction.from + 1, direction.to + 1, DisplayTime(self.now));
            self.history.wire.push(format!("at {time}, n{from} sent n{to} {description}"));
        }
    }
}
