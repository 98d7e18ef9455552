//! Detects events by comparing the node's view of the cluster from one second to the next.

use std::collections::BTreeMap;

use stator_core::identity::NodeId;
use stator_core::membership::admin::{ClusterStatus, MemberState};
use stator_core::protocol::status::{Activity, PartitionStatus};
use stator_core::time::WallTime;
use stator_core::token::Partition;

/// Hints are reported once they have persisted for this many comparisons.
const HINT_EVENT_THRESHOLD: u32 = 3;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::http) struct Event {
    /// When this node observed the event, according to its local clock.
    pub(in crate::http) at: WallTime,
    pub(in crate::http) text: String,
}

/// A node's view of itself and its cluster at one moment.
#[derive(Clone, Copy)]
pub(in crate::http) struct NodeState<'a> {
    pub(in crate::http) activity: &'a Activity,
    /// May be empty while all of them count in reads.
    pub(in crate::http) replicas: &'a BTreeMap<Partition, PartitionStatus>,
    pub(in crate::http) cluster: &'a ClusterStatus,
}

/// Holds the state at the last comparison.
#[derive(Clone, Debug, Default)]
pub(super) struct EventDetector {
    members: BTreeMap<NodeId, (String, MemberState)>,
    ring: Option<u64>,
    moving: Option<u64>,
    /// The number of consecutive comparisons in which this node held hints, by hint owner.
    hints: BTreeMap<NodeId, u32>,
    unreadable_partitions: usize,
}

impl EventDetector {
    /// Describes what has changed since the last comparison, and remembers the present state.
    pub(super) fn compare(&mut self, id: NodeId, me: &str, state: NodeState<'_>) -> Vec<String> {
        let NodeState { activity, cluster, .. } = state;
        let mut events = Vec::new();
        // The status is empty if it has no ring: either the node has just started, or the membership request
        // timed out.
        if let Some(ring) = &cluster.ring {
            self.compare_ring(ring.version.0, &mut events);
            self.compare_members(cluster, &mut events);
            self.compare_change(cluster, &mut events);
            self.compare_hints(me, activity, &mut events);
        }
        let refill = self.compare_refill(id, me, state);
        // Log once for all partitions here. Logging in the shards would produce a line per partition.
        if let Some(refill) = &refill {
            tracing::info!("{refill}");
        }
        events.extend(refill);
        events
    }

    fn compare_ring(&mut self, ring: u64, events: &mut Vec<String>) {
        if self.ring.is_some_and(|before| before != ring) {
            events.push(format!("ring {ring} is in use"));
        }
        self.ring = Some(ring);
    }

    fn compare_members(&mut self, cluster: &ClusterStatus, events: &mut Vec<String>) {
        let current: BTreeMap<NodeId, (String, MemberState)> = cluster
            .members
            .iter()
            .map(|member| (member.id, (member.name.clone(), member.state)))
            .collect();
        for (node, (name, state)) in &current {
            let before = self.members.get(node).map(|(_, state)| *state);
            if before != Some(*state) && !self.members.is_empty() {
                events.push(format!("{name} {}", describe_state(*state)));
            }
        }
        self.members = current;
    }

    fn compare_change(&mut self, cluster: &ClusterStatus, events: &mut Vec<String>) {
        let current = cluster.change.as_ref();
        match (self.moving, current) {
            (None, Some(change)) => events.push(format!(
                "{} partitions start to move to their owners in ring {}",
                change.partitions, change.version.0
            )),
            (Some(version), None) => {
                events.push(format!("all partitions moved by ring {version} are settled"));
            }
            _ => {}
        }
        self.moving = current.map(|change| change.version.0);
    }

    /// Reports hints that persist, and their eventual delivery. Short-lived hints are ignored, since the peer
    /// was only briefly slow.
    fn compare_hints(&mut self, me: &str, activity: &Activity, events: &mut Vec<String>) {
        let name_of = |node: &NodeId| {
            self.members.get(node).map_or_else(|| node.to_string(), |(name, _)| name.clone())
        };
        let age = |owner: &NodeId| self.hints.get(owner).copied().unwrap_or(0);
        let current: BTreeMap<NodeId, u32> =
            activity.hints.keys().map(|owner| (*owner, age(owner).saturating_add(1))).collect();
        for (owner, _) in current.iter().filter(|(_, age)| **age == HINT_EVENT_THRESHOLD) {
            events.push(format!("{me} keeps hints for {}", name_of(owner)));
        }
        for (owner, age) in self.hints.iter().filter(|(owner, _)| !current.contains_key(owner)) {
            if *age >= HINT_EVENT_THRESHOLD {
                events.push(format!("{me} has no more hints for {}", name_of(owner)));
            }
        }
        self.hints = current;
    }

    fn compare_refill(&mut self, id: NodeId, me: &str, state: NodeState<'_>) -> Option<String> {
        let current = state.replicas.values().filter(|partition| !partition.is_readable).count();
        match (std::mem::replace(&mut self.unreadable_partitions, current), current) {
            (0, 1..) if state.cluster.change.is_some() => Some(format!(
                "{me} takes over {} partitions: they count in reads once they have been copied",
                partitions_to_copy(id, state).max(current)
            )),
            (0, 1..) => Some(format!(
                "{me} lost {current} partitions: they count in reads once the other owners have refilled them"
            )),
            (1.., 0) => Some(format!("all partitions of {me} are filled and count in reads")),
            _ => None,
        }
    }
}

/// Counts the partitions that a node owns but has yet to copy. Ownership comes from the ring, because shards
/// learn of a new ring at different times, so their reports may omit some partitions.
fn partitions_to_copy(me: NodeId, state: NodeState<'_>) -> usize {
    let Some(ring) = &state.cluster.ring else { return 0 };
    let is_copied =
        |partition| state.replicas.get(&partition).is_some_and(|replica| replica.is_readable);
    ring.partitions
        .all()
        .filter(|&partition| ring.owns(me, partition) && !is_copied(partition))
        .count()
}

const fn describe_state(state: MemberState) -> &'static str {
    match state {
        MemberState::Up => "is up",
        MemberState::Down => "is down",
        MemberState::Joining => "asks to join",
        MemberState::Leaving => "is leaving: its partitions are taken over",
        MemberState::Removed => "is no longer a member",
    }
}
