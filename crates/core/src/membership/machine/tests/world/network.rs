//! The network: which nodes can reach each other, and what happens to a message.

use super::{Event, World, id};
use crate::identity::NodeId;
use crate::membership::MembershipMessage;
use crate::membership::register::RegisterMessage as Register;

fn kind(message: &MembershipMessage) -> &'static str {
    match message {
        MembershipMessage::Heartbeat { .. } => "heartbeat",
        MembershipMessage::Probe { .. } => "probe",
        MembershipMessage::Digest(_) => "digest",
        MembershipMessage::Delta { .. } => "delta",
        MembershipMessage::Push { .. } => "push",
        MembershipMessage::PushAck { .. } => "pushed",
        MembershipMessage::Register { message, .. } => match message {
            Register::Prepare { .. } => "prepare",
            Register::Promise { .. } => "promise",
            Register::Accept { .. } => "accept",
            Register::Accepted { .. } => "accepted",
            Register::Refused { .. } => "refused",
        },
    }
}

impl World {
    fn can_reach(&self, from: NodeId, to: NodeId) -> bool {
        let is_up = self.nodes.get(&to).is_some_and(|node| node.machine.is_some());
        is_up && !self.cut_links.contains(&(from, to))
    }

    pub(super) fn send(&mut self, from: NodeId, to: NodeId, mut message: MembershipMessage) {
        if let MembershipMessage::Heartbeat { feature_level, .. } = &mut message
            && self.old_nodes.contains(&from)
        {
            *feature_level = 5;
        }
        self.sent.push((from, to, kind(&message)));
        let is_two_way = self.can_reach(from, to) && self.can_reach(to, from);
        if !self.nodes[&from].links.contains(&to) {
            let address = self.nodes[&from].addresses.get(&to);
            if !is_two_way || address != Some(&self.nodes[&to].address) {
                return self.schedule(from, Event::LinkDown { peer: to }, 1);
            }
            if !self.connect(from, to, None) {
                return;
            }
        }
        if !self.can_reach(from, to) || self.random.below(100) < self.faults.loss_percent {
            return;
        }
        if self.random.below(100) < self.faults.duplicate_percent {
            let duplicate = Event::Message { from, message: message.clone() };
            self.schedule(to, duplicate, self.faults.delay_max_millis);
        }
        self.schedule(to, Event::Message { from, message }, self.faults.delay_max_millis);
    }

    /// Whether `receiver` refuses `node` because it was removed from the ring and no longer takes part in a
    /// change.
    fn refuses(&self, receiver: NodeId, node: NodeId) -> bool {
        let Some(view) = &self.nodes[&receiver].view else { return false };
        let was_removed = view.ring.as_ref().is_some_and(|ring| ring.removed.contains(&node));
        let transition = view.transition.as_ref();
        let has_just_left =
            transition.is_some_and(|change| change.from().members.contains_key(&node));
        was_removed && (!has_just_left || view.dead.contains(&node))
    }

    fn connect(&mut self, from: NodeId, to: NodeId, seed: Option<String>) -> bool {
        if self.refuses(to, from) {
            self.schedule(from, Event::Expelled(seed.is_none().then_some(to)), 1);
            return false;
        }
        self.node(from).links.insert(to);
        self.schedule(from, Event::Link { peer: to, seed }, 1);
        self.schedule(to, Event::Link { peer: from, seed: None }, 1);
        true
    }

    pub(super) fn introduce(&mut self, from: NodeId, address: String) {
        let target = self.nodes.iter().find(|(_, node)| node.address == address);
        let target = target.map(|(&node, _)| node);
        if let Some(to) = target
            && self.can_reach(from, to)
            && self.can_reach(to, from)
        {
            self.connect(from, to, Some(address));
        }
    }

    /// Cuts all links between `left` and `right`, in both directions.
    pub(in super::super) fn split(&mut self, left: &[u64], right: &[u64]) {
        for &a in left {
            for &b in right {
                self.cut_links.insert((id(a), id(b)));
                self.cut_links.insert((id(b), id(a)));
            }
        }
    }

    pub(in super::super) fn heal(&mut self) {
        self.cut_links.clear();
    }
}
