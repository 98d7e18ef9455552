//! The planner's input. Members are called sites here, and are identified by index instead of id.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::PlannedMembers;
use super::ideals::{Demand, Share, Site, ideals};
use crate::identity::NodeId;
use crate::ring::Ring;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlanInput {
    /// The members of the next ring, in the order of their ids.
    pub(super) sites: Vec<Site>,
    /// The zone names, indexed by a site's `zone`.
    pub(super) zones: Vec<String>,
    pub(super) demand: Demand,
    /// The ideal number of replicas of each site.
    pub(super) ideals: Vec<Share>,
    /// The current holders of each partition. A replacement counts as holding the partitions of the node it
    /// replaces.
    pub(super) holders: Vec<Vec<usize>>,
}

impl PlanInput {
    /// The input for a plan without changes.
    pub(super) fn from_ring(ring: &Ring) -> Self {
        Self::new(ring, &PlannedMembers::from_ring(ring))
    }

    /// The input for a plan that leads from `ring` to `membership`.
    pub(super) fn new(ring: &Ring, membership: &PlannedMembers) -> Self {
        let names: BTreeSet<&str> =
            membership.members.values().map(|member| member.zone.as_str()).collect();
        let zones: Vec<String> = names.iter().map(|&zone| zone.to_owned()).collect();
        let zone_indices: BTreeMap<&str, usize> =
            names.into_iter().enumerate().map(|(index, zone)| (zone, index)).collect();
        let sites: Vec<Site> = membership
            .members
            .iter()
            .map(|(node, member)| Site {
                node: *node,
                weight: u64::from(member.weight.get()),
                zone: zone_indices[member.zone.as_str()],
            })
            .collect();
        let demand = Demand {
            partitions: u64::from(ring.partitions.get()),
            replicas: u64::from(membership.replicas.max(1)).min(sites.len() as u64),
            zones: zones.len(),
        };
        let ideals = ideals(&sites, demand);
        let holders = holders(ring, membership, &sites);
        Self { sites, zones, demand, ideals, holders }
    }
}

fn holders(ring: &Ring, membership: &PlannedMembers, sites: &[Site]) -> Vec<Vec<usize>> {
    let index: BTreeMap<NodeId, usize> =
        sites.iter().enumerate().map(|(index, site)| (site.node, index)).collect();
    let site_of = |node: &NodeId| {
        let successor = membership.replaced.get(node).unwrap_or(node);
        index.get(successor).copied()
    };
    let sites_of = |replicas: &Vec<NodeId>| -> Vec<usize> {
        let distinct: BTreeSet<usize> = replicas.iter().filter_map(site_of).collect();
        distinct.into_iter().collect()
    };
    ring.table.iter().map(sites_of).collect()
}
