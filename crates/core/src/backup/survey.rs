//! Tracks which nodes are reachable, and which owners they hold hints for.

use std::collections::{BTreeMap, BTreeSet};

use crate::identity::NodeId;
use crate::ring::RingVersion;

/// A node's report on its hints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HintsReport {
    /// The newest ring that the node knows.
    pub ring: RingVersion,
    /// The owners that the node holds hints for.
    pub owners: BTreeSet<NodeId>,
    /// Whether the node may hold hints that belong on other nodes.
    pub is_misplaced: bool,
    /// Whether the node has lost data, including hints, and has not recovered it yet.
    pub is_missing_data: bool,
}

/// The members' reports since the backup started.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The members that responded to the last poll and are not missing data.
    reachable: BTreeSet<NodeId>,
    /// `(node, owner)` pairs where the node has reported having no hints for the owner. Any hints that it
    /// stores afterwards are for writes made after the backup started.
    drained: BTreeSet<(NodeId, NodeId)>,
    /// The members in other regions. They are read only where they differ from the near ones.
    pub distant: BTreeSet<NodeId>,
    /// Whether the distant members are not read at all.
    pub skips_distant: bool,
    /// The members of regions with a single replica, which acknowledge writes alone. None of them may be missing.
    pub required: BTreeSet<NodeId>,
    /// The members of each region. Those that are in none count as one more region.
    pub regions: Vec<BTreeSet<NodeId>>,
}

impl Survey {
    /// Records the reports of all members. An unreachable member has `None`.
    pub fn record(&mut self, reports: &BTreeMap<NodeId, Option<HintsReport>>) {
        let responses = reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?)));
        let responses = responses.filter(|(_, report)| !report.is_missing_data);
        self.reachable = responses.clone().map(|(node, _)| node).collect();
        let newest = responses.clone().map(|(_, report)| report.ring).max().unwrap_or_default();
        if responses.clone().any(|(_, report)| report.is_misplaced || report.ring < newest) {
            // Old hints may still go to other nodes, or become hints for other owners.
            return self.drained.clear();
        }
        for (node, report) in responses {
            let others = reports.keys().filter(|owner| !report.owners.contains(owner));
            self.drained.extend(others.map(|&owner| (node, owner)));
        }
    }

    /// The largest number of these nodes that share a region.
    pub(super) fn most_in_one_region(&self, nodes: &BTreeSet<NodeId>) -> usize {
        let region = |node| self.regions.iter().position(|members| members.contains(node));
        let neighbours = |node| nodes.iter().filter(|other| region(other) == region(node)).count();
        nodes.iter().map(neighbours).max().unwrap_or(0)
    }

    pub fn is_skipped(&self, node: NodeId) -> bool {
        self.skips_distant && self.distant.contains(&node)
    }

    pub fn is_reachable(&self, node: NodeId) -> bool {
        self.reachable.contains(&node)
    }

    /// Whether `owner` has received every hint that the reachable nodes held for it when the backup started.
    pub fn has_all_hints(&self, owner: NodeId) -> bool {
        self.reachable.iter().all(|&node| self.drained.contains(&(node, owner)))
    }
}
