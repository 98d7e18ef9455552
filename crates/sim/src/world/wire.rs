//! Turns a sent message into the one that its receiver decodes, and reports to the checker `wire`.

use std::fmt;

use stator_core::feature::PROTOCOL;
use stator_core::membership::MembershipMessage;
use stator_core::protocol::message::ShardMessage;

use super::World;
use crate::codec::round_trip_membership;
use crate::event::DisplayTime;
use crate::network::Direction;

/// A broken encoder would otherwise be reported for most messages of a run.
const MAX_REPORTS: usize = 5;

impl World {
    /// Returns the message as the receiver decodes it, or `None` if it is dropped.
    pub(super) fn transmit(
        &mut self,
        direction: Direction,
        message: ShardMessage,
    ) -> Option<ShardMessage> {
        let decoded = self.codec.round_trip(self.now, direction, PROTOCOL, message);
        decoded.map_err(|error| self.report_message(direction, error)).ok()
    }

    /// Like [`Self::transmit`], but for membership.
    pub(super) fn transmit_gossip(
        &mut self,
        direction: Direction,
        message: MembershipMessage,
    ) -> Option<MembershipMessage> {
        round_trip_membership(&message).map_err(|error| self.report_message(direction, error)).ok()
    }

    fn report_message(&mut self, direction: Direction, description: impl fmt::Display) {
        if self.history.wire.len() < MAX_REPORTS {
            let (from, to, time) = (direction.from + 1, direction.to + 1, DisplayTime(self.now));
            self.history.wire.push(format!("at {time}, n{from} sent n{to} {description}"));
        }
    }
}
