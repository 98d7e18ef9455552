//! The input of a plan in the planner's terms: sites with indices instead of members with ids.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::Membership;
use super::ideals::{Demand, Share, Site, ideals};
use crate::identity::NodeId;
use crate::ring::Ring;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Grounds {
    /// The members of the next ring, in the order of their ids.
    pub(super) sites: Vec<Site>,
    /// The names of the zones, by the index that sites use.
    pub(super) zones: Vec<String>,
    pub(super) demand: Demand,
    /// The ideal number of replicas of each site.
    pub(super) ideals: Vec<Share>,
    /// Which sites have each partition now. A replacement is treated as if it had the partitions of the
    /// node that it replaces.
    pub(super) holders: Vec<Vec<usize>>,
}

impl Grounds {
    /// The input for a plan without changes.
    pub(super) fn of(ring: &Ring) -> Self {
        Self::new(ring, &Membership::of(ring))
    }

    /// The input for a plan that leads from `ring` to `membership`.
    pub(super) fn new(ring: &Ring, membership: &Membership) -> Self {
        let names: BTreeSet<&str> =
            membership.members.values().map(|member| member.zone.as_str()).collect();
        let zones: Vec<String> = names.iter().map(|&zone| zone.to_owned()).collect();
        let numbers: BTreeMap<&str, usize> =
            names.into_iter().enumerate().map(|(number, zone)| (zone, number)).collect();
        let sites: Vec<Site> = membership
            .members
            .iter()
            .map(|(node, member)| Site {
                node: *node,
                weight: u64::from(member.weight.get()),
                zone: numbers[member.zone.as_str()],
            })
            .collect();
        let demand = Demand {
            partitions: u64::from(ring.partitions.get()),
            copies: u64::from(membership.replicas.max(1)).min(sites.len() as u64),
            zones: zones.len(),
        };
        let ideals = ideals(&sites, demand);
        let holders = holders(ring, membership, &sites);
        Self { sites, zones, demand, ideals, holders }
    }
}

fn holders(ring: &Ring, membership: &Membership, sites: &[Site]) -> Vec<Vec<usize>> {
    let index: BTreeMap<NodeId, usize> =
        sites.iter().enumerate().map(|(index, site)| (site.node, index)).collect();
    let now = |node: &NodeId| {
        let successor = membership.replaced.get(node).unwrap_or(node);
        index.get(successor).copied()
    };
    let sites_of = |replicas: &Vec<NodeId>| -> Vec<usize> {
        let distinct: BTreeSet<usize> = replicas.iter().filter_map(now).collect();
        distinct.into_iter().collect()
    };
    ring.table.iter().map(sites_of).collect()
}
