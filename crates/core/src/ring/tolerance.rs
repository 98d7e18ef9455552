//! How many more nodes or zones a cluster can lose before some partition has too few copies left.
//!
//! Three replicas in one rack look safe until the rack fails, so operators are shown the worst case as a
//! number. Only copies that exist and are in sync count, since a running node doesn't protect data that it is
//! missing. The partition with the fewest spare copies determines the result, and the zones with the most
//! copies are assumed to fail first.

use std::collections::BTreeMap;

/// The copies of one partition that exist and are in sync.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copies<'a> {
    /// The zone of each copy.
    pub zones: Vec<&'a str>,
    /// The intended number of copies.
    pub target: usize,
}

/// The number of failures that a cluster can currently tolerate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tolerance {
    pub nodes: u32,
    /// The number of whole zones that can fail, in the worst case.
    pub zones: u32,
    /// How many partitions already have too few copies. If there are any, `nodes` and `zones` are 0.
    pub under_replicated: u32,
}

impl Tolerance {
    /// The failures that both can tolerate.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        Self {
            nodes: self.nodes.min(other.nodes),
            zones: self.zones.min(other.zones),
            under_replicated: self.under_replicated.max(other.under_replicated),
        }
    }
}

/// Computes how many failures can be tolerated if each partition must keep `min_copies` copies (or its
/// target, if that is lower).
pub fn tolerance<'a>(
    partitions: impl IntoIterator<Item = Copies<'a>>,
    min_copies: u8,
) -> Tolerance {
    let mut worst: Option<(usize, usize)> = None;
    let mut under_replicated = 0;
    for copies in partitions {
        let min_copies = usize::from(min_copies).min(copies.target).max(1);
        let Some(spare) = copies.zones.len().checked_sub(min_copies) else {
            under_replicated += 1;
            continue;
        };
        let zones = zones_to_spare(&copies.zones, spare);
        worst = Some(worst.map_or((spare, zones), |(a, b)| (a.min(spare), b.min(zones))));
    }
    let (nodes, zones) = worst.filter(|_| under_replicated == 0).unwrap_or_default();
    Tolerance { nodes: nodes as u32, zones: zones as u32, under_replicated }
}

/// How many zones can fail without losing more than `spare` copies, if the fullest zones fail first.
fn zones_to_spare(zones: &[&str], spare: usize) -> usize {
    let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
    for zone in zones {
        *by_zone.entry(zone).or_default() += 1;
    }
    let mut copies: Vec<usize> = by_zone.into_values().collect();
    copies.sort_unstable_by(|a, b| b.cmp(a));
    let mut lost = 0;
    let tolerable_zones = copies.into_iter().take_while(|copies| {
        lost += copies;
        lost <= spare
    });
    tolerable_zones.count()
}

#[cfg(test)]
mod tests;
