//! Regions: groups of members that each keep `replicas` copies of every partition (rule 32).
//!
//! A partition's list is the regions' lists joined, oldest region first. [`Ring::region`] takes it apart again, so
//! that planning and routing work on one region as they do on a whole cluster.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::{Member, Ring, RingCache};
use crate::identity::{NodeId, RegionId};

const MAX_NAME_BYTES: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Region {
    pub id: RegionId,
    pub name: String,
    /// How often one of its members has been removed. `None` if the ring has never had another region.
    pub removals: Option<u64>,
}

impl Region {
    pub const DEFAULT_NAME: &str = "default";

    /// The founder's region.
    pub fn first(name: &str) -> Self {
        Self { id: RegionId::FIRST, name: name.to_owned(), removals: None }
    }

    /// Fails unless `name` can name a region. Upper case is refused, so that `EU` can't become a second region
    /// beside `eu`.
    pub fn check_name(name: &str) -> Result<(), InvalidRegionName> {
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'-' | b'_');
        let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len())
            && name.bytes().all(is_allowed)
            && name != "all";
        if is_valid { Ok(()) } else { Err(InvalidRegionName(name.to_owned())) }
    }
}

impl Default for Region {
    fn default() -> Self {
        Self::first(Self::DEFAULT_NAME)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} can't name a region: write 1 to {MAX_NAME_BYTES} lower-case letters, digits, dots, dashes or underscores, other than `all`"
)]
pub struct InvalidRegionName(String);

/// The regions of a ring that has several, each as a ring of its own.
#[derive(Default)]
pub(super) struct RegionRings(OnceLock<Box<[RegionRing]>>);

struct RegionRing {
    ring: Ring,
    /// Whether every partition has an owner. A cancellation can leave a region without some.
    is_complete: bool,
}

impl Ring {
    /// The part of the ring that lies in a region, or `None` if it has no such region.
    #[inline]
    pub fn region(&self, id: RegionId) -> Option<&Self> {
        match &self.regions[..] {
            [only] => (only.id == id).then_some(self),
            _ => self.region_ring(id).map(|region| &region.ring),
        }
    }

    /// The part of the ring in each region, oldest first.
    pub fn region_rings(&self) -> impl Iterator<Item = &Self> + Clone {
        self.regions.iter().filter_map(|region| self.region(region.id))
    }

    /// Whether the region has an owner for every partition.
    #[inline]
    pub fn is_complete_in(&self, id: RegionId) -> bool {
        match &self.regions[..] {
            [only] => only.id == id,
            _ => self.region_ring(id).is_some_and(|region| region.is_complete),
        }
    }

    #[inline(never)]
    fn region_ring(&self, id: RegionId) -> Option<&RegionRing> {
        let split = |region| {
            let ring = self.restricted_to(region);
            RegionRing { is_complete: ring.table.iter().all(|owners| !owners.is_empty()), ring }
        };
        let rings = self.cache.regions.0.get_or_init(|| self.regions.iter().map(split).collect());
        rings.get(self.regions.iter().position(|region| region.id == id)?)
    }

    /// A ring with only the members of `region`. Its lists are empty if the region is new.
    pub(super) fn restricted_to(&self, region: &Region) -> Self {
        let members: BTreeMap<NodeId, Member> = self
            .members
            .iter()
            .filter(|(_, member)| member.region == region.id)
            .map(|(&node, member)| (node, member.clone()))
            .collect();
        let local_owners = |owners: &Vec<NodeId>| {
            owners.iter().copied().filter(|owner| members.contains_key(owner)).collect()
        };
        let table = self.table.iter().map(local_owners).collect();
        let is_known = |node: &&NodeId| members.contains_key(node) || self.removed.contains(node);
        let dead = self.dead.iter().filter(is_known).copied().collect();
        Self {
            regions: vec![region.clone()],
            members,
            dead,
            table,
            cache: RingCache::default(),
            ..self.clone()
        }
    }

    pub const fn has_several_regions(&self) -> bool {
        self.regions.len() > 1
    }

    /// Whether a release without regions would misread the ring.
    pub fn uses_regions(&self) -> bool {
        self.regions != [Region::default()]
    }

    pub fn region_of(&self, node: NodeId) -> Option<RegionId> {
        self.members.get(&node).map(|member| member.region)
    }

    pub fn region_name(&self, id: RegionId) -> Option<&str> {
        self.regions.iter().find(|region| region.id == id).map(|region| region.name.as_str())
    }

    pub fn find_region(&self, name: &str) -> Option<RegionId> {
        self.regions.iter().find(|region| region.name == name).map(|region| region.id)
    }

    /// The names of all regions, separated by commas.
    pub fn region_names(&self) -> String {
        self.regions.iter().map(|region| region.name.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Those of `regions` that have members in the next ring, with their new removal counts.
    pub(super) fn next_regions(
        &self,
        mut regions: Vec<Region>,
        members: &BTreeMap<NodeId, Member>,
    ) -> Vec<Region> {
        let counts_separately = regions.len() > 1;
        for region in &mut regions {
            let is_removed = |(node, member): &(&NodeId, &Member)| {
                member.region == region.id && !members.contains_key(node)
            };
            let removed = self.members.iter().filter(is_removed).count() as u64;
            let before = region.removals.or(counts_separately.then(|| self.removal_count()));
            region.removals = before.map(|before| before.saturating_add(removed));
        }
        regions.retain(|region| members.values().any(|member| member.region == region.id));
        regions.sort_by_key(|region| region.id);
        regions
    }
}

#[cfg(test)]
mod tests;
